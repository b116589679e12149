package policy_test

import (
	"maps"
	"testing"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/harness/sitetest/histories"
	"tidemark/internal/mirror/peers"
	"tidemark/services/notifier"
	"tidemark/services/policy"
	"tidemark/services/policy/internal/state"
)

// The journal service and the replayer test their readers in the same way.
func TestSnapshotGivesEachReaderItsState(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		streams []string
		reader  func() histories.Reader
	}{
		"policy": {events.CompactedStreams(), func() histories.Reader {
			s := state.NewState()
			return histories.Reader{Evolve: func(_ string, seq uint64, f events.Fact) { s.Evolve(seq, f) }, State: func() any { return s }}
		}},
		"notifier": {[]string{events.StreamInstances, events.StreamNotifications}, func() histories.Reader {
			s := notifier.NewState()
			return histories.Reader{Evolve: func(_ string, seq uint64, f events.Fact) { s.Evolve(seq, f) }, State: func() any { return s }}
		}},
		"users of NATS": {[]string{events.StreamPools, events.StreamDirectories}, func() histories.Reader {
			s := grants.NewPeerUsers("east")
			return histories.Reader{Evolve: func(_ string, _ uint64, f events.Fact) { s.Evolve(f) }, State: func() any { return s }}
		}},
		"peers": {[]string{events.StreamPools}, func() histories.Reader {
			s := peers.New()
			return histories.Reader{Evolve: func(_ string, seq uint64, f events.Fact) { s.Evolve(seq, f) }, State: func() any { return s }}
		}},
		"lifecycle events": {notifier.EventSources(), eventsSinceSnapshot},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			histories.Check(t, policy.NewCompaction, c.streams, c.reader)
		})
	}
}

// eventsSinceSnapshot is a reader whose state is the events that it has derived from the newest beginning of a snapshot on.
func eventsSinceSnapshot() histories.Reader {
	derivers, derived := map[string]*notifier.EventDeriver{}, map[events.Cause]events.LifecycleNoted{}
	return histories.Reader{State: func() any { return derived }, Evolve: func(stream string, seq uint64, f events.Fact) {
		if derivers[stream] == nil {
			derivers[stream] = notifier.NewEventDeriver()
		}
		for _, event := range derivers[stream].Derive(stream, seq, f) {
			if event.What == events.CompactionBegan {
				maps.DeleteFunc(derived, func(c events.Cause, _ events.LifecycleNoted) bool { return c.Stream == stream })
			}
			derived[*event.Cause] = event
		}
	}}
}
