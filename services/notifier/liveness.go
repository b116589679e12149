package notifier

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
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

// lastHeartbeat is the latest heartbeat of one incarnation.
type lastHeartbeat struct {
	incarnation string
	at          time.Time
	leaving     bool
	traits      events.Traits
	lease       uint64 // see [events.InstanceAdded]
}

// Detector is the failure detector: it tracks the heartbeats received since this notifier started. It is not part of
// the fold, so a starting notifier gives every instance in the log a new grace period.
type Detector struct {
	// Leases decides about the instances that have a lease. Their silence alone does not remove them.
	Leases *Leases

	silence    time.Duration
	heartbeats map[Key]lastHeartbeat
	last       time.Time // time of the last tick
}

// NewDetector returns a detector that counts silence from now.
func NewDetector(silence time.Duration, now time.Time) *Detector {
	return &Detector{Leases: NewLeases(silence, now), silence: silence, heartbeats: map[Key]lastHeartbeat{}, last: now}
}

// RecordHeartbeat records a heartbeat of a node's service. It ignores a heartbeat from an incarnation (one run of the
// service) that the stream INSTANCES shows as gone. The sender will find its own removal in that stream, and start a
// new incarnation.
func (d *Detector) RecordHeartbeat(s *State, h *events.Heartbeat, now time.Time) {
	k := Key{h.Node, h.Service}
	_, tracked := d.heartbeats[k]
	noRoom := !tracked && len(d.heartbeats) >= instancesMax
	if s.Instances[k].isFormer(h.Incarnation) || noRoom {
		return
	}
	seen := lastHeartbeat{incarnation: h.Incarnation, at: now, leaving: h.Leaving, traits: h.Traits}
	if h.Lease != nil {
		seen.lease = h.Lease.Taken
	}
	d.heartbeats[k] = seen
	d.Leases.RecordHeartbeat(s, h, now)
}

// RestartGrace restarts the grace period of all instances, because this process may have missed their heartbeats.
func (d *Detector) RestartGrace(now time.Time) {
	for k, s := range d.heartbeats {
		s.at = now
		d.heartbeats[k] = s
	}
	d.last = now
}

// Decide compares the received heartbeats with s, the recorded state of the service instances. It returns the facts
// that the stream INSTANCES lacks, such as that an instance has joined or gone silent, in a fixed order. A long gap
// since the last call means that this process was paused and may have missed heartbeats, so every instance's silence is
// then counted from now.
func (d *Detector) Decide(s *State, now time.Time) []events.Fact {
	if now.Sub(d.last) > d.silence/2 {
		d.RestartGrace(now)
	}
	d.last = now
	for k, i := range s.Instances {
		// Another notifier may have added an incarnation whose heartbeat has not arrived here yet. It must not inherit its
		// predecessor's silence, and the predecessor must not count as new.
		latest, ok := d.heartbeats[k]
		switch {
		case i.Alive && (!ok || i.isFormer(latest.incarnation)):
			d.heartbeats[k] = lastHeartbeat{incarnation: i.Incarnation, at: now}
		case i.isFormer(latest.incarnation):
			delete(d.heartbeats, k)
		}
	}

	var facts []events.Fact
	for _, k := range d.keys() {
		if f := d.decideInstance(s, k, now); f != nil {
			facts = append(facts, f)
		}
	}
	return facts
}

func (d *Detector) keys() []Key {
	return slices.SortedFunc(maps.Keys(d.heartbeats), func(a, b Key) int {
		return cmp.Or(strings.Compare(a.Node, b.Node), strings.Compare(a.Service, b.Service))
	})
}

// decideInstance compares the latest heartbeat of the service instance k with the instance's record in the stream
// INSTANCES. It returns the fact that brings the record up to date, by adding or removing an incarnation (one run of
// the service), or nil if none is needed. An incarnation that has a lease is not removed for silence alone: its lease
// must have ended.
func (d *Detector) decideInstance(s *State, k Key, now time.Time) events.Fact {
	latest := d.heartbeats[k]
	known := s.Instances[k]
	silent := now.Sub(latest.at) > d.silence
	removed := func(incarnation, reason string) events.Fact {
		return &events.InstanceRemoved{
			Node: k.Node, Service: k.Service, Incarnation: incarnation, Reason: reason, At: events.InstantOf(now),
		}
	}
	leaseDecides := known.Alive && known.Lease != 0

	switch {
	case known.Alive && known.Incarnation == latest.incarnation && latest.leaving:
		return removed(known.Incarnation, reasonLeft)
	case leaseDecides && (silent || latest.leaving || latest.lease <= known.Lease):
		// Only a live incarnation that took the lease later would prove that the recorded incarnation has ended. The
		// heartbeat is not from such an incarnation, so the lease itself must be known to have ended.
		if d.Leases.HasEnded(k, known.Incarnation) {
			return removed(known.Incarnation, reasonSilent)
		}
	case known.Alive && silent:
		return removed(known.Incarnation, reasonSilent)
	case latest.leaving || silent:
		// The incarnation ended before it was added, or a former one is leaving. The log needs no record of either.
		if !known.Alive {
			delete(d.heartbeats, k)
		}
		return nil
	case !known.Alive || known.Incarnation != latest.incarnation:
		return &events.InstanceAdded{
			Node: k.Node, Service: k.Service, Incarnation: latest.incarnation, Traits: latest.traits, Lease: latest.lease,
			At: events.InstantOf(now),
		}
	}
	// A notifier of release 0.6.0 records an instance without its level.
	if known.Incarnation == latest.incarnation && known.Level < latest.traits.Level {
		return &events.InstanceAdded{
			Node: k.Node, Service: k.Service, Incarnation: known.Incarnation, Traits: latest.traits, Lease: known.Lease, At: known.Since,
		}
	}
	return nil
}

const (
	retryMax = 5 * time.Second
)

// listen subscribes to heartbeats, and requests one from every instance.
func (s *Service) listen() (*nats.Subscription, error) {
	nc := s.bus.Conn()
	sub, err := nc.Subscribe("tidemark.heartbeat.*.*", s.handleHeartbeat)
	if err != nil {
		return nil, fmt.Errorf("listen for heartbeats: %w", err)
	}
	if err = nc.Flush(); err == nil {
		err = nc.Publish(events.RollCallSubject, nil)
	}
	if err != nil {
		_ = sub.Unsubscribe() // fails only with the connection
		return nil, fmt.Errorf("request heartbeats: %w", err)
	}
	return sub, nil
}

// handleHeartbeat records a heartbeat, and wakes watchLiveness if the instance is new or leaving. It ignores a new
// instance whose release is no longer supported.
func (s *Service) handleHeartbeat(m *nats.Msg) {
	fact, err := events.Unmarshal(m.Data)
	h, ok := fact.(*events.Heartbeat)
	valid := err == nil && ok && isValidHeartbeat(h)
	if !valid || m.Subject != h.Subject() {
		s.metrics.malformed.Inc()
		s.log.Debug("heartbeat ignored", "subject", m.Subject, "error", err)
		return
	}
	// Releases 0.5.0 and 0.6.0 send the same heartbeat, so only an older one can be told.
	tooOld := h.Level == 0 && !h.Ends
	if tooOld {
		s.logTooOld.Do(func() {
			s.log.Error("a node's release is too old to run beside this one: upgrade all nodes to 0.6.0 first, or upgrade with all of them stopped",
				"node", h.Node)
		})
	}

	s.mu.Lock()
	known := s.state.Instances[Key{h.Node, h.Service}]
	registered := known.Alive && known.Incarnation == h.Incarnation
	// An old node's own notifier may have registered it. To call it silent would make it lose its directories again and again.
	if !tooOld || registered {
		s.detector.RecordHeartbeat(s.state, h, time.Now())
	}
	s.mu.Unlock()
	if registered && !h.Leaving {
		return
	}
	wait.Wake(s.livenessChanged)
}

func isValidHeartbeat(h *events.Heartbeat) bool {
	return events.CheckName(h.Node) == nil && events.CheckName(h.Service) == nil && events.CheckName(h.Incarnation) == nil
}

// publishLiveness records in the stream INSTANCES the service instances that have joined, left or gone silent, as far
// as the stream does not show that yet. While this notifier is disconnected it can receive no heartbeats, so that time
// does not count as silence.
func (s *Service) publishLiveness(ctx context.Context) error {
	s.mu.Lock()
	if !s.bus.Conn().IsConnected() {
		s.detector.RestartGrace(time.Now())
	}
	s.mu.Unlock()
	ctx, cancel := s.logRequestContext(ctx)
	defer cancel()
	return s.fold.Reconcile(ctx, events.StreamInstances, func() events.Fact {
		facts := s.detector.Decide(s.state, time.Now())
		s.metrics.instances.Set(float64(s.countAlive()))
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

func (s *Service) countAlive() int {
	n := 0
	for _, i := range s.state.Instances {
		if i.Alive {
			n++
		}
	}
	return n
}

// watchLiveness publishes changes of liveness until ctx ends.
func (s *Service) watchLiveness(ctx context.Context) error {
	for {
		if err := s.publishLiveness(ctx); err != nil && ctx.Err() == nil {
			s.log.Warn("liveness not published", "error", err)
			if s.replicated() && wait.Sleep(ctx, leaseTick) {
				continue // retry soon: a take-over may depend on it
			}
		}
		select {
		case <-wait.Tick(min(s.timeouts.Silence/ticksPerSilence, tickMax)):
		case <-s.livenessChanged:
		case <-ctx.Done():
			return nil
		}
	}
}
