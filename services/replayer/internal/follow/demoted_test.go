package follow

import (
	"testing"
	"time"

	"tidemark/events"
)

func TestTimeAsPrimaryIsNoSilence(t *testing.T) {
	t.Parallel()
	now := time.Unix(1e9, 0)
	for site, want := range map[string]time.Duration{"here": 0, "there": time.Hour} {
		p := primaryState{began: now, head: &events.HeadAdvanced{}, headAt: now.Add(-time.Hour)}
		demotion := events.Mark{Time: events.InstantOf(now.Add(-time.Second))}
		p.recordOwnClaim(&events.TagClaimed{Site: site, Reason: events.TagDemoted, Mark: demotion}, "here")
		if got := p.lagSample(demotion).lag(now).SilentFor; got != want.Seconds() {
			t.Errorf("demoted %s: silent for %v s, want %v", site, got, want)
		}
	}
}
