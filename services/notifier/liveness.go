package notifier

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

// Reasons of an InstanceRemoved.
const (
	reasonLeft   = "left"
	reasonSilent = events.ReasonSilent
)

// sighting is the newest heartbeat of one incarnation.
type sighting struct {
	incarnation string
	at          time.Time
	leaving     bool
	traits      events.Traits
	lease       uint64 // see [events.InstanceAdded]
}

// Roster is what was heard since this notifier started. It is not part of the fold: a
// notifier that starts gives everybody that the log knows a fresh grace.
type Roster struct {
	// Leases judges those who have one. Their silence alone decides nothing.
	Leases *Leases

	silence time.Duration
	heard   map[Key]sighting
	last    time.Time // of the last tick
}

// NewRoster starts listening: now is when silence is counted from.
func NewRoster(silence time.Duration, now time.Time) *Roster {
	return &Roster{Leases: NewLeases(silence, now), silence: silence, heard: map[Key]sighting{}, last: now}
}

// Heard notes a heartbeat, unless it comes from an incarnation that is gone by the log: its
// agent finds that there, and comes back with another.
func (r *Roster) Heard(s *State, h *events.Heartbeat, now time.Time) {
	k := Key{h.Node, h.Service}
	_, heard := r.heard[k]
	if s.Instances[k].gone(h.Incarnation) || !heard && len(r.heard) >= instancesMax {
		return
	}
	seen := sighting{incarnation: h.Incarnation, at: now, leaving: h.Leaving, traits: h.Traits}
	if h.Lease != nil {
		seen.lease = h.Lease.Taken
	}
	r.heard[k] = seen
	r.Leases.Heard(s, h, now)
}

// Refresh gives everybody a fresh grace: this process could not have heard them.
func (r *Roster) Refresh(now time.Time) {
	for k, s := range r.heard {
		s.at = now
		r.heard[k] = s
	}
	r.last = now
}

// Decide returns the facts about instances that the log lacks, in a fixed order. A clock
// that jumped (this process was stopped) refreshes everybody instead.
func (r *Roster) Decide(s *State, now time.Time) []events.Fact {
	if now.Sub(r.last) > r.silence/2 {
		r.Refresh(now)
	}
	r.last = now
	for k, i := range s.Instances {
		// Another notifier may have added an incarnation that was not heard here yet: it must
		// not be taken for silent because the one before it is, nor that for a new one.
		heard, ok := r.heard[k]
		switch {
		case i.Alive && (!ok || i.gone(heard.incarnation)):
			r.heard[k] = sighting{incarnation: i.Incarnation, at: now}
		case i.gone(heard.incarnation):
			delete(r.heard, k)
		}
	}
	var facts []events.Fact
	for _, k := range r.keys() {
		if f := r.about(s, k, now); f != nil {
			facts = append(facts, f)
		}
	}
	return facts
}

func (r *Roster) keys() []Key {
	keys := make([]Key, 0, len(r.heard))
	for k := range r.heard {
		keys = append(keys, k)
	}
	slices.SortFunc(keys, func(a, b Key) int {
		return cmp.Or(strings.Compare(a.Node, b.Node), strings.Compare(a.Service, b.Service))
	})
	return keys
}

func (r *Roster) about(s *State, k Key, now time.Time) events.Fact {
	heard, known := r.heard[k], s.Instances[k]
	silent := now.Sub(heard.at) > r.silence
	removed := func(incarnation, reason string) events.Fact {
		return &events.InstanceRemoved{
			Node: k.Node, Service: k.Service, Incarnation: incarnation, Reason: reason, At: events.InstantOf(now),
		}
	}
	switch {
	case known.Alive && known.Incarnation == heard.incarnation && heard.leaving:
		return removed(known.Incarnation, reasonLeft)
	case known.Alive && known.Lease != 0 && (silent || heard.leaving || heard.lease <= known.Lease):
		// Only who took the lease later proves by that alone that this one is over.
		if r.Leases.Over(k, known.Incarnation) {
			return removed(known.Incarnation, reasonSilent)
		}
	case known.Alive && silent:
		return removed(known.Incarnation, reasonSilent)
	case heard.leaving || silent:
		// It came and went, or a former incarnation says goodbye: the log need not know.
		if !known.Alive {
			delete(r.heard, k)
		}
		return nil
	case !known.Alive || known.Incarnation != heard.incarnation:
		return &events.InstanceAdded{
			Node: k.Node, Service: k.Service, Incarnation: heard.incarnation, Traits: heard.traits, Lease: heard.lease, At: events.InstantOf(now),
		}
	}
	// A notifier of release 0.2.0 leaves the failure timeout out of the record, which status and policy go by.
	if known.Incarnation == heard.incarnation && known.FailureTimeout == 0 && heard.traits.FailureTimeout != 0 {
		return &events.InstanceAdded{
			Node: k.Node, Service: k.Service, Incarnation: known.Incarnation, Traits: heard.traits, Lease: known.Lease, At: known.Since,
		}
	}
	return nil
}

const (
	retryMax = 5 * time.Second
)

// listen subscribes to heartbeats and calls the roll.
func (s *Service) listen() (*nats.Subscription, error) {
	nc := s.bus.Conn()
	sub, err := nc.Subscribe("tidemark.heartbeat.*.*", s.heard)
	if err != nil {
		return nil, fmt.Errorf("listen for heartbeats: %w", err)
	}
	if err = nc.Flush(); err == nil {
		err = nc.Publish(events.RollCallSubject, nil)
	}
	if err != nil {
		_ = sub.Unsubscribe() // fails only with the connection
		return nil, fmt.Errorf("call the roll: %w", err)
	}
	return sub, nil
}

func (s *Service) heard(m *nats.Msg) {
	fact, err := events.Unmarshal(m.Data)
	h, ok := fact.(*events.Heartbeat)
	if err != nil || !ok || !plausible(h) || m.Subject != h.Subject() {
		s.metrics.malformed.Inc()
		s.log.Debug("heartbeat ignored", "subject", m.Subject, "error", err)
		return
	}
	s.mu.Lock()
	s.roster.Heard(s.state, h, time.Now())
	known := s.state.Instances[Key{h.Node, h.Service}]
	s.mu.Unlock()
	if known.Alive && known.Incarnation == h.Incarnation && !h.Leaving {
		return
	}
	wake(s.beat)
}

func plausible(h *events.Heartbeat) bool {
	for _, name := range []string{h.Node, h.Service, h.Incarnation} {
		if events.CheckName(name) != nil {
			return false
		}
	}
	return true
}

// publishLiveness brings the log up to what the roster knows.
func (s *Service) publishLiveness(ctx context.Context) error {
	s.mu.Lock()
	if !s.bus.Conn().IsConnected() {
		s.roster.Refresh(time.Now())
	}
	s.mu.Unlock()
	ctx, cancel := s.asking(ctx)
	defer cancel()
	return s.fold.Reconcile(ctx, events.StreamInstances, func() events.Fact {
		facts := s.roster.Decide(s.state, time.Now())
		s.metrics.instances.Set(float64(s.alive()))
		if len(facts) == 0 {
			return nil
		}
		switch f := facts[0].(type) {
		case *events.InstanceAdded:
			s.log.Info("instance added", "node", f.Node, "of", f.Service, "incarnation", f.Incarnation)
		case *events.InstanceRemoved:
			level := slog.LevelWarn
			if f.Reason == reasonLeft {
				level = slog.LevelInfo
			}
			s.log.Log(ctx, level, "instance removed", "node", f.Node, "of", f.Service, "incarnation", f.Incarnation, "reason", f.Reason)
		}
		return facts[0]
	})
}

func (s *Service) alive() int {
	n := 0
	for _, i := range s.state.Instances {
		if i.Alive {
			n++
		}
	}
	return n
}

// watch publishes what the log lacks about instances.
func (s *Service) watch(ctx context.Context) error {
	for {
		if err := s.publishLiveness(ctx); err != nil && ctx.Err() == nil {
			s.log.Warn("liveness not published", "error", err)
			if s.replicated() && wait.Sleep(ctx, leaseTick) {
				continue // a take-over may wait for it
			}
		}
		select {
		case <-wait.Tick(min(s.timeouts.Silence/ticksPerSilence, tickMax)):
		case <-s.beat:
		case <-ctx.Done():
			return nil
		}
	}
}
