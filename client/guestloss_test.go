package client_test

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/gateway"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

func TestReplayNeedsItsBase(t *testing.T) {
	tier.Medium(t)
	sitetest.OnDisk(t)
	runLosses(t, []loss{
		{name: "another's write", safe: "a create n", lost: "b write n 2 b; b close n; a write n 4 c", primary: "a!", want: "n n.conflict:....c"},
		{name: "an idle writer", safe: "a create n", lost: "b write n 2 b; b close n; a open n", primary: "a!", want: "n"},
		{
			name: "a write under a snapshot", safe: "a create n", lost: "b write n 2 b; b close n; b snapshot n s; a write n 4 c",
			primary: "a!", want: "n n.conflict:....c",
		},
		{
			name: "a shrinking", safe: "a create n; a write n 7 a; a close n", lost: "b resize n 1; b resize n 4; a write n 0 c",
			primary: "a!", want: "n.conflict:c n:.......a",
		},
		{
			name: "its own refused write", safe: "a create n 1", lost: "b resize n 2; a write n 2 a; a write n 0 b",
			primary: "a!", want: "n.conflict/2:b.a n/1",
		},
		{name: "but not a lost snapshot", safe: "a create n; a write n 0 a; a close n", lost: "b snapshot n s; a write n 2 b", primary: "a", want: "n:a.b"},
	})
}

func TestFailOverAfterAGatewayRestartLeavesNoHole(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, end := range map[string]func(session){"killed": func(session) {}, "stopped": session.drop} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := withImage(t)
			h := s.host("h", gateway.Config{Writeback: true})
			guest := h.connect().put(0, 'a')
			point := s.point()
			end(guest.put(2, 'b'))
			h.restart()
			guest = h.connect().put(4, 'c')
			s.promoteByForce(point)
			s.back("h")
			guest.want("a.b.c")
		})
	}
}

// loseClosedWrite has a fail-over lose a write that no front log has any more.
func loseClosedWrite(t *testing.T, meanwhile func(*host)) (*site, *host) {
	t.Helper()
	s := withImage(t)
	h := s.host("h", gateway.Config{})
	s.play("a create m")
	s.connect(h.client.Exports(), "m").put(0, 'm').disconnect()
	h.connect().put(0, 'a').disconnect()
	point := s.point()
	h.connect().put(2, 'b').disconnect()
	h.awaitLeft()
	h.restart()
	meanwhile(h)
	s.promoteByForce(point)
	s.back("h")
	return s, h
}

func TestLossReachesAnIdleSession(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	var idle session
	s, h := loseClosedWrite(t, func(h *host) { idle = h.connect() })
	idle.wantEIO()
	s.connect(h.client.Exports(), "m").want("m")
	s.clearImage()
	h.connect().want("a")
	idle.wantEIO()
}

func TestLossIsRememberedUntilItWasTold(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s, h := loseClosedWrite(t, func(*host) {})
	h.connect().disconnect() // it has got no error
	h.connect().wantEIO().drop()
	h.restart()
	h.connect().wantEIO().disconnect() // it has only looked
	s.await("the loss is shown without a session", func() bool { return len(s.status().Losses) == 1 })
	writer := h.connect()
	s.wantError("a write", <-writer.begin(0, 'x', true), "version_mismatch")
	writer.disconnect()
	h.restart()
	h.connect().put(1, 'x').want("ax")
}

func TestClearReachesAGatewayThatIsAway(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s, h := loseClosedWrite(t, (*host).kill)
	s.clearImage()
	s.restart()
	h.start()
	h.connect().want("a")
}

func TestClearDoesNotCoverALaterLoss(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{})
	guest := h.connect().put(0, 'a')
	s.clearImage()
	guest.want("a")
	ask(s, api.ClientEvict, api.ClientRequest{Client: "h"})
	guest.wantEIO().drop()
	h.connect().wantEIO()
}

func TestEvictionReachesAGuestAfterAGatewayRestart(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, c := range map[string]struct {
		cached, late bool
		then         func(session) session
	}{
		"with a refused write, however late": {true, true, session.wantEIO},
		"within the patience":                {false, false, session.wantEIO},
		"but not a later guest":              {false, true, func(c session) session { return c.want("ab") }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := withImage(t)
			h := s.host("h", gateway.Config{Writeback: true})
			guest := h.connect().put(0, 'a')
			if s.sever("h"); c.cached {
				must(t, <-guest.begin(0, 'x', false))
			}
			h.kill()
			ask(s, api.ClientEvict, api.ClientRequest{Client: "h"})
			s.play("b write n 1 b; b close n")
			if c.late {
				h.config.Timeout = brief
				h.start()
				h.awaitLeftOrLoss()
				h.kill()
				h.config.Timeout = 0
			}
			h.start()
			c.then(h.connect())
		})
	}
}

// After a fail-back the primary cannot say where its history has diverged from the one that the gateway served.
func TestClearDoesNotCoverALossFoundAfterAFailBack(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{})
	s.clearImage()
	point := s.point()
	s.restart()
	s.back("h")
	h.connect().put(0, 'a').disconnect()
	h.awaitLeft()
	s.promoteByForce(point)
	must(t, s.demote())
	s.acquire(events.TagPromoted)
	s.back("h")
	h.connect().wantEIO().drop()
	s.clearImage()
	h.connect().want("")
}
