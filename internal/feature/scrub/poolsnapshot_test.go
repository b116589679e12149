package scrub

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

func TestSnapshotChangesOnlyTheScrubIntervalsThatDiffer(t *testing.T) {
	var p poolSettings
	daily := &events.PoolConfigured{Pool: "vms", ScrubEvery: 24 * time.Hour}
	snapshot := &events.StreamSnapshot{Stream: events.StreamPools, Facts: []events.SequencedFact{
		{Sequence: 2, Fact: &events.PoolRemoved{Pool: "vms"}}, {Sequence: 4, Fact: daily},
	}}
	for _, differs := range []bool{true, false} {
		_, changed := p.scrubInterval("vms")
		p.evolve(snapshot)
		if every, _ := p.scrubInterval("vms"); every != daily.ScrubEvery || wait.Fired(changed) != differs {
			t.Errorf("every %s; signalled: %t, want %t", every, wait.Fired(changed), differs)
		}
	}
}
