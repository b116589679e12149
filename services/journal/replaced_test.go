package journal

import (
	"math"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/cluster/site"
	"tidemark/services/journal/internal/attach"
)

func TestTakeOverIsNoSiteStart(t *testing.T) {
	ready := time.Unix(1e9, 0)
	for name, c := range map[string]struct {
		node, incarnation string
		end, now          time.Duration // since the service became ready
		want              bool
	}{
		"a restart with the clock set back": {"n1", "old", time.Hour, time.Second, true},
		"a reopening":                       {"n1", "new?started=1", time.Second, time.Second, false},
		"a start without the last owner":    {"n2", "old", -time.Hour, time.Second, true},
		"a take-over just after the start":  {"n2", "old", time.Second, time.Second, false},
		"a take-over of an idle directory":  {"n2", "old", -time.Hour, time.Hour, false},
	} {
		last := &events.TagClaimed{Node: c.node, Incarnation: c.incarnation}
		if got := isSiteStart(last, ready.Add(c.end), site.Node{Name: "n1", Incarnation: "new"}, ready, ready.Add(c.now)); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestAPeerCannotUseUpTheTagsOfAnOverrule(t *testing.T) {
	for promotion, want := range map[events.Tag]events.Tag{attach.ForcedLead + 0x2002: 0x2002, math.MaxUint32 - 1: 0} {
		var last events.TagClaimed
		last.SetNote(events.ClaimNote{ReplacedBy: "west", Promotion: promotion})
		if got := overruledRank(last.Note()); got != want {
			t.Errorf("after a promotion with tag %d: rank %d, want %d", promotion, got, want)
		}
	}
}
