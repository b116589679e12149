package admin

import (
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
)

func TestLossNamesThePeriodThatItCannotCount(t *testing.T) {
	for _, l := range []Loss{{}, {Entries: 3, Bytes: 4096}} {
		l.Known, l.Site, l.Heard = true, "east", 180
		if text := l.String(); strings.Contains(text, " 0s") || !strings.Contains(text, "wrote in the last "+quantity.Seconds(l.Heard)) {
			t.Error(text)
		}
	}
}

func TestSlowClockOfTheOperatorShortensNoLoss(t *testing.T) {
	then := events.InstantOf(time.Now().Add(time.Hour))
	for _, s := range []api.Status{
		{Ahead: &api.Ahead{Known: true, LastSeen: then}}, {Ahead: &api.Ahead{ReplacedAt: then}}, {Replaced: &api.Replacement{At: then}},
	} {
		if l := LossOf(s, time.Now()); l.Known || l.AtRisk != 0 {
			t.Errorf("from a site that does not tell its time: %+v", *l)
		}
		s.Now = then + events.Instant(time.Minute)
		if l := LossOf(s, time.Now()); l.AtRisk < 60 || !l.ByClocks {
			t.Errorf("%+v", *l)
		}
	}
}
