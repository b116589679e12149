package bus

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
)

// clustered reports whether the site is known to replicate its streams: its servers are an embedded cluster, or this
// bus creates replicated streams, or it has seen one. An external cluster with streams of one replica is treated as a
// single server, which needs fewer permissions.
func (b *Bus) clustered() bool {
	if !b.knownClustered.Load() {
		name := b.nc.ConnectedClusterName() // empty while the connection is lost
		if strings.HasPrefix(name, events.EmbeddedCluster) || (name != "" && b.Replicas() > 1) {
			b.knownClustered.Store(true)
		}
	}
	return b.knownClustered.Load()
}

// ProbeLeader returns nil if a leader of the site's streams that has a majority answers through a connection. Every
// service may send that request.
func ProbeLeader(ctx context.Context, nc *nats.Conn) error {
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}
	s, err := js.Stream(ctx, events.StreamPools)
	if err == nil && !fromCurrentLeader(s.CachedInfo()) {
		return errUnsettled
	}
	return err
}

// elections tracks the leader changes of streams, so that requests need not poll, or wait for a leader that is gone. It
// only saves time: a missed election shows as a timeout.
type elections struct {
	listen sync.Once
	mu     sync.Mutex
	terms  map[string]term // by stream; only those in use
	known  knownStreams
}

// term is the period in which a stream keeps its leader.
type term struct {
	ctx context.Context //nolint:containedctx // it is a time span, and no call's
	end context.CancelFunc
}

// term returns a context that ends when a stream has a new leader or is deleted, or when such an event may have been
// missed.
func (b *Bus) term(stream string) context.Context {
	e := &b.elections
	e.listen.Do(func() {
		go e.endOnReconnect(b.nc, b.nc.StatusChanged(nats.CONNECTED, nats.CLOSED))
		if b.peerUser { // a peer user may subscribe only to the advisories of the streams that it reads; see roam
			return
		}
		for _, subject := range []string{events.ElectedSubject("*"), events.DeletedSubject("*")} {
			if _, err := b.nc.Subscribe(subject, e.onAdvisory); err != nil {
				b.log.Debug("cannot subscribe to leader elections", "error", err)
			}
		}
	})

	e.mu.Lock()
	defer e.mu.Unlock()
	t, known := e.terms[stream]
	if !known {
		if e.terms == nil {
			e.terms = map[string]term{}
		}
		t.ctx, t.end = context.WithCancel(context.Background())
		e.terms[stream] = t
	}
	return t.ctx
}

// endOnReconnect ends all terms at each reconnect, until the connection is closed: a server that stops disconnects its
// clients, which then miss the advisories about the new leaders.
func (e *elections) endOnReconnect(nc *nats.Conn, changes <-chan nats.Status) {
	for !nc.IsClosed() {
		<-changes
		e.mu.Lock()
		for _, t := range e.terms {
			t.end()
		}
		clear(e.terms)
		e.mu.Unlock()
	}
}

// onAdvisory ends the term of the stream that an advisory of an election or a deletion names in its subject.
func (e *elections) onAdvisory(m *nats.Msg) {
	stream := m.Subject[strings.LastIndexByte(m.Subject, '.')+1:]
	if m.Subject == events.DeletedSubject(stream) {
		e.known.forget(stream)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if t, known := e.terms[stream]; known {
		t.end()
		delete(e.terms, stream)
	}
}

// withReplicas returns cfg with the given number of replicas, which may be placed on any servers.
func withReplicas(cfg jetstream.StreamConfig, replicas int) jetstream.StreamConfig {
	cfg.Replicas = replicas
	cfg.Placement = nil
	// Only facts are published in batches, and they go to the site's own streams.
	hasName := func(s events.Stream) bool { return s.Name == cfg.Name }
	cfg.AllowAtomicPublish = replicas > 1 && slices.ContainsFunc(events.SiteStreams(), hasName)
	return cfg
}

// Replicate reconfigures a stream as this bus would create it: with [Bus.Replicas] replicas, and no placement. It does
// not wait until the replicas have caught up. Writers and readers continue.
func (b *Bus) Replicate(ctx context.Context, stream string) error {
	s, err := b.js.Stream(ctx, stream)
	if err == nil {
		cfg := withReplicas(s.CachedInfo().Config, b.Replicas())
		cfg.AllowDirect = true
		_, err = b.js.UpdateStream(ctx, cfg)
	}
	if err != nil {
		return fmt.Errorf("give stream %s %d replicas: %w", stream, b.Replicas(), streamError(err))
	}
	return nil
}

// StreamReplicas returns the configured number of replicas of a stream, or [ErrNotFound].
func (b *Bus) StreamReplicas(ctx context.Context, stream string) (int, error) {
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return 0, fmt.Errorf("look at stream %s: %w", stream, streamError(err))
	}
	return max(s.CachedInfo().Config.Replicas, 1), nil
}
