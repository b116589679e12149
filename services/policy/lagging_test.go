package policy

import (
	"context"
	"log/slog"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// Each stream has its own reader, so a policy can know an effect before its cause when another
// policy published the cause.

func streamOf(f events.Fact) string {
	switch f.(type) {
	case *events.InstanceAdded:
		return events.StreamInstances
	case *events.AcquireRequested, *events.AcquireAcknowledged, *events.ReleaseRequested, *events.ReleaseAcknowledged:
		return events.StreamNotifications
	}
	return events.StreamDirectories
}

// changeRole carries out a promotion or demotion, whose release is decided by row.
func (s *script) changeRole(request events.Fact, row string) {
	s.fold(request)
	s.acknowledge(s.step(row), "")
	s.step("map in the new role")
	s.acknowledge(s.step("acquire"), "")
}

// From the request on, other sites hear "promoting" or "primary", however far NOTIFICATIONS lags.
func TestPromotionIsShownByALaggingPolicy(t *testing.T) {
	s := held(t, created())
	s.changeRole(demote(), "demote")
	requested := len(s.facts)
	s.changeRole(promote(false), "let go of the old role")
	for read := range s.facts {
		st := state.NewState()
		for i, f := range s.facts {
			if i < read || streamOf(f) != events.StreamNotifications {
				st.Evolve(uint64(i+1), f)
			}
			if i < requested {
				continue
			}
			if d := st.Describe("d", s.now); d.Role != events.Master && !d.Promoting {
				t.Fatalf("at fact %d, with NOTIFICATIONS read up to fact %d: %+v", i, read, d)
			}
		}
	}
}

// apply takes a fact as if a stream had brought it.
func (s *Service) apply(seq uint64, fact events.Fact) {
	s.stateLog.View(func(st *state.State) { s.applyLocked(st, seq, fact) })
}

func (s *Service) applyLocked(st *state.State, seq uint64, fact events.Fact) {
	st.Evolve(seq, fact)
	s.observe(st, seq, fact)
}

// laggingPolicy stores facts and returns a policy that has folded them, but for those of one
// stream from an index on. That stream's reader goes on when the policy asks where the stream ends.
func laggingPolicy(t *testing.T, facts []events.Fact, lagging string, from int) *Service {
	site := sitetest.Start(t, "west")
	p := New(Deps{Bus: site.Bus, Node: site.Node, Log: slog.New(slog.DiscardHandler), Timeouts: sitetest.Timeouts(t, DefaultTimeouts())})
	folded := map[string]uint64{}
	for i, f := range facts {
		seq, err := site.Bus.Publish(t.Context(), streamOf(f), f)
		if err != nil {
			t.Fatal(err)
		}
		if i < from || streamOf(f) != lagging {
			p.apply(seq, f)
			folded[streamOf(f)] = seq
		}
	}
	st := statelog.Get(p.stateLog, func(st *state.State) *state.State { return st })
	evolve := func(seq uint64, fact events.Fact) { p.applyLocked(st, seq, fact) } // the fold holds the lock
	asked := overhear(t, site.Bus, "$JS.API.STREAM.INFO."+lagging)
	for _, stream := range statelog.Streams() {
		sitetest.Run(t, func(ctx context.Context) error {
			if stream == lagging {
				_, _ = asked.NextMsgWithContext(ctx) // or the test has ended
			}
			return p.stateLog.Fold.Follow(ctx, bus.Source{Stream: stream, From: folded[stream] + 1, Evolve: evolve})
		})
	}
	return p
}

func overhear(t *testing.T, b *bus.Bus, subject string) *nats.Subscription {
	sub, err := b.Conn().SubscribeSync(subject)
	if err != nil {
		t.Fatal(err)
	}
	return sub
}

// firstDecision lets a policy steer, and returns the first fact that it publishes.
func firstDecision(t *testing.T, p *Service) events.Fact {
	published := overhear(t, p.bus, "tidemark.>")
	sitetest.Run(t, func(ctx context.Context) error { p.controller.run(ctx); return nil })
	m, err := published.NextMsg(sitetest.Patience)
	if err != nil {
		t.Fatal(err)
	}
	fact, err := events.Unmarshal(m.Data)
	if err != nil {
		t.Fatal(err)
	}
	return fact
}

// A policy that has read the release, and not yet the demotion behind it, must not promote again.
func TestLaggingPolicyDoesNotUndoADemotion(t *testing.T) {
	s := held(t, tracked())
	s.changeRole(promote(false), "let go of the old role")
	unread := len(s.facts)
	s.fold(demote())
	s.acknowledge(s.step("demote"), "")

	got := firstDecision(t, laggingPolicy(t, s.facts, events.StreamDirectories, unread))
	if f, ok := got.(*events.DirectoryMapped); !ok || f.Role != events.Slave {
		t.Errorf("published %T %+v, want a mapping as a replica", got, got)
	}
}

// A policy that has not yet read the acquire must not take the directory for one that nobody owns.
func TestLaggingPolicyDoesNotSkipADemotion(t *testing.T) {
	s := held(t, created())
	s.fold(demote())

	got := firstDecision(t, laggingPolicy(t, s.facts, events.StreamNotifications, 0))
	if f, ok := got.(*events.ReleaseRequested); !ok || !f.Demote {
		t.Errorf("published %T %+v, want a release that demotes", got, got)
	}
}

// A command that another policy answered after the acknowledgement is complete at this one too.
func TestLaggingPolicyAnswersWithWhatWasAcknowledged(t *testing.T) {
	p := laggingPolicy(t, held(t, created()).facts, events.StreamNotifications, 0)
	if _, err := p.bus.Publish(t.Context(), events.StreamPools, &events.PoolCreated{Pool: "p"}); err != nil {
		t.Fatal(err)
	}
	d, err := p.commands.DirectoryResolve(t.Context(), events.DirectoryName{Pool: "p", Path: "/d"})
	if err != nil || d.State != "mapped" {
		t.Errorf("resolved: %+v, %v", d, err)
	}
}

// A fact that arrives within a round may be ahead of its cause too.
func TestLaggingPolicyLeavesNewFactsToTheNextRound(t *testing.T) {
	p := laggingPolicy(t, held(t, created()).facts, events.StreamNotifications, 0)
	due, _ := p.controller.due(statelog.Now())
	p.stateLog.View(func(st *state.State) {
		p.applyLocked(st, 3, demote())
		if plans, err := p.controller.plan(st, due, nil); err != nil || len(plans) > 0 {
			t.Errorf("%d plans, %v", len(plans), err)
		}
	})
	if due, _ = p.controller.due(statelog.Now()); len(due) != 1 {
		t.Errorf("due next: %v", due)
	}
}

// A holder that a policy has not yet heard of is not gone.
func TestLaggingPolicyKeepsADirectoryAtANewNode(t *testing.T) {
	s := newScript(t)
	s.fold(up("b", "2")...)
	unread := len(s.facts)
	s.fold(up("a", "1")...)
	s.fold(tracked())
	s.step("map")

	got := firstDecision(t, laggingPolicy(t, s.facts, events.StreamInstances, unread))
	if f, ok := got.(*events.AcquireRequested); !ok || f.Node != "a" {
		t.Errorf("published %T %+v, want an acquire at node a", got, got)
	}
}

func TestRoundIsRepeatedWhenTheLogIsUnreachable(t *testing.T) {
	t.Parallel()
	site := sitetest.Start(t, "west")
	p := New(Deps{Bus: site.Bus, Node: site.Node, Log: slog.New(slog.DiscardHandler), Timeouts: sitetest.Timeouts(t, DefaultTimeouts())})
	site.Bus.Conn().Close()
	p.controller.round(t.Context(), []events.DirectoryID{"d"})
	if due, _ := p.controller.due(statelog.Now() + events.Instant(publishRetryDelay)); len(due) != 1 {
		t.Errorf("due later: %v", due)
	}
}
