package scrub

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

func TestScrubIntervalFollowsThePool(t *testing.T) {
	var p poolSettings
	for _, step := range []struct {
		fact  events.Fact
		want  time.Duration
		wakes bool
	}{
		{&events.PoolCreated{Pool: "vms"}, events.ScrubEveryDefault, false},
		{&events.PoolConfigured{Pool: "vms", Masters: 3}, events.ScrubEveryDefault, false},
		{&events.PoolConfigured{Pool: "vms", ScrubEvery: time.Hour}, time.Hour, true},
		{&events.PoolConfigured{Pool: "other", ScrubEvery: time.Second}, time.Hour, true},
		{&events.PoolConfigured{Pool: "vms", ScrubEvery: events.ScrubNever}, 0, true},
		{&events.PoolRemoved{Pool: "vms"}, events.ScrubEveryDefault, true},
	} {
		_, changed := p.scrubInterval("vms")
		p.evolve(step.fact)
		if got, _ := p.scrubInterval("vms"); got != step.want || wait.Fired(changed) != step.wakes {
			t.Errorf("after %+v: every %v and woken %t, want %v and %t", step.fact, got, wait.Fired(changed), step.want, step.wakes)
		}
	}
}
