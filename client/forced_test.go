package client_test

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// missOpenings takes steps under a tag that is some generations on, and promotes a site that knows of none of that.
func (s *site) missOpenings(generations events.Tag, lost string) {
	s.t.Helper()
	point := s.point()
	s.ahead = generations * (events.MaxSiteNumber + 1)
	s.restart()
	s.back("a")
	s.play(lost)
	s.ahead, s.tag = 0, 0
	s.promoteByForce(point)
}

func TestSiteThatHasMissedOpeningsTakesTheirWrites(t *testing.T) {
	t.Parallel()
	for name, generations := range map[string]events.Tag{"a few": 3, "very many": 1000} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, endless)
			s.play("a create n; a write n 0 a")
			s.missOpenings(generations, "a write n 0 b; a write n 2 c")
			s.wantRecovered("a")
			s.play("a write n 1 d")
			s.want("n:bdc")
		})
	}
}

func TestReplayFromMissedOpeningsDoesNotUndoAnEviction(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; b join")
	s.missOpenings(1000, "a write n 0 a")
	ask(s, api.ClientEvict, api.ClientRequest{Client: "a"})
	s.back("a")
	s.awaitWaitingFor("a", "b")
	s.wantRecovered("b a!")
	s.want("n n.conflict:a")
}

func TestLateReplayFromMissedOpeningsDestroysNothingNewer(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, c := range map[string]struct {
		generations events.Tag
		then        func(*site)
	}{
		"a few":     {3, func(*site) {}},
		"very many": {1000, func(*site) {}},
		"very many, which the site has passed": {1000, func(s *site) {
			s.ahead = 2000 * (events.MaxSiteNumber + 1)
			s.restart()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brief)
			s.play("a create n")
			s.missOpenings(c.generations, "a remove n")
			s.play("b write n 0 b; b close n")
			c.then(s)
			s.wantRecovered("a!")
			s.want("n:b")
		})
	}
}
