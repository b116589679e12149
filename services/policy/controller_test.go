package policy

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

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
	s.changeRole(promote(false), "release the old role")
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
	m, err := published.NextMsg(sitetest.WaitTimeout)
	if err != nil {
		t.Fatal(err)
	}
	fact, err := events.Unmarshal(m.Data)
	if err != nil {
		t.Fatal(err)
	}
	return fact
}

// A policy that has read the release, but not yet the demotion that caused it, must not promote again.
func TestLaggingPolicyDoesNotUndoADemotion(t *testing.T) {
	s := held(t, tracked())
	s.changeRole(promote(false), "release the old role")
	unread := len(s.facts)
	s.fold(demote())
	s.acknowledge(s.step("demote"), "")

	got := firstDecision(t, laggingPolicy(t, s.facts, events.StreamDirectories, unread))
	if f, ok := got.(*events.DirectoryMapped); !ok || f.Role != events.Slave {
		t.Errorf("published %T %+v, want a mapping as a replica", got, got)
	}
}

// A policy that has not yet read the acquire must not treat the directory as unowned.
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
	due, _ := p.controller.takeDue(statelog.Now())
	p.stateLog.View(func(st *state.State) {
		p.applyLocked(st, 3, demote())
		if plans, err := p.controller.plan(st, due, nil); err != nil || len(plans) > 0 {
			t.Errorf("%d plans, %v", len(plans), err)
		}
	})
	if due, _ = p.controller.takeDue(statelog.Now()); len(due) != 1 {
		t.Errorf("due next: %v", due)
	}
}

// A holder that a policy has not yet heard of is not gone.
func TestLaggingPolicyKeepsADirectoryAtAnUnreadNode(t *testing.T) {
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
	if due, _ := p.controller.takeDue(statelog.Now() + events.Instant(publishRetryDelay)); len(due) != 1 {
		t.Errorf("due later: %v", due)
	}
}

func TestAPolicyGivesWayToOneAtWork(t *testing.T) {
	s, at := threeNodes(t), time.Unix(1, 0)
	for node, want := range map[string]time.Duration{"x": 0, "y": yieldPerNode, "z": 2 * yieldPerNode} {
		r := contention{node: node, lastDecidedAt: 5}
		r.observe(&events.CopyMapped{At: 5}, at)
		idle := r.delay(s.state, at)
		if r.observe(&events.CopyMapped{At: 6}, at); idle != 0 || r.delay(s.state, at) != want {
			t.Errorf("%s waits %s for itself and %s for another", node, idle, r.delay(s.state, at))
		}
	}
}

// Two policies that have heard different reports would else contradict each other as fast as the log takes it.
func TestAPolicyYieldsToAnothersQuorumChange(t *testing.T) {
	s, at, r := threeNodes(t), time.Unix(1, 0), contention{node: "y", lastDecidedAt: 5}
	if r.observe(&events.QuorumChanged{At: 6}, at); r.delay(s.state, at) != yieldPerNode {
		t.Errorf("it waits %s", r.delay(s.state, at))
	}
}

func threeNodes(t *testing.T) *script {
	s := newScript(t)
	for _, node := range []string{"x", "y", "z"} {
		s.fold(up(node, "1")...)
	}
	return s
}

// What is to be looked at in a while does not wait for as long again as the clock is set back.
func TestWakesAfterTheClockWasSetBack(t *testing.T) {
	const hour = events.Instant(time.Hour)
	s := &controller{stateLog: statelog.New(nil, bus.FoldConfig{}, Timeouts{}), stale: map[events.DirectoryID]bool{}, wakes: map[events.DirectoryID]events.Instant{"d": 100*hour + 30}}
	if due, next := s.takeDue(100 * hour); len(due) != 0 || next != 100*hour+30 {
		t.Fatalf("due before its time: %v, next %d", due, next)
	}
	if due, _ := s.takeDue(40 * hour); !slices.Equal(due, []events.DirectoryID{"d"}) {
		t.Errorf("after the clock was set back %v is due", due)
	}
}

// A proposal that was observed as it was made blocks other promotions for its timeout, whatever happens to the clock.
// One that was found at startup expires by its timestamp.
func TestProposalsAndClocks(t *testing.T) {
	for _, c := range []struct {
		name      string
		serving   bool
		age       time.Duration // by the clock, as it is now
		at, after bool          // in force at once, and when its time has passed
	}{
		{"heard", true, 0, true, false},
		{"heard, and the clock was set back", true, -48 * time.Hour, true, false},
		{"heard, and the clock was set ahead", true, 48 * time.Hour, true, false},
		{"found", false, time.Second, true, false},
		{"found, of yesterday", false, 24 * time.Hour, false, false},
		{"found, and the clock was set back", false, -48 * time.Hour, false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := statelog.New(nil, bus.FoldConfig{}, Timeouts{})
			s := &Service{stateLog: l, controller: newController(l, nil, nil, nil, "", Timeouts{}), ready: make(chan struct{})}
			if c.serving {
				close(s.ready)
			}
			s.apply(1, &events.PoolCreated{Pool: "p"})
			s.apply(1, &events.DirectoryTracked{Directory: "d", Pool: "p", Path: "/"})
			s.apply(2, &events.PromotionProposed{Directory: "d", Pool: "p", At: statelog.Now() - events.Instant(c.age)})
			proposes := func() bool {
				return statelog.Get(l, func(st *state.State) bool { return st.HasProposal("d", statelog.Now()) })
			}
			if got := proposes(); got != c.at {
				t.Errorf("%s: in force: %v", c.name, got)
			}
			time.Sleep(state.ProposalTimeout + time.Second)
			synctest.Wait()
			if got := proposes(); got != c.after {
				t.Errorf("%s: in force when its time has passed: %v", c.name, got)
			}
		})
	}
}
