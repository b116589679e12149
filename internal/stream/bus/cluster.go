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

// clustered reports whether the site is known to replicate its streams. That is the case if the servers are a cluster
// embedded in Tidemark, if this bus creates replicated streams in another cluster, or if the bus has seen a replicated
// stream. An external cluster whose streams have one replica is treated as a single server, because the bus then needs
// fewer permissions.
func (b *Bus) clustered() bool {
	if !b.knownClustered.Load() {
		name := b.nc.ConnectedClusterName() // empty while the connection is lost
		if strings.HasPrefix(name, events.EmbeddedCluster) || (name != "" && b.Replicas() > 1) {
			b.knownClustered.Store(true)
		}
	}
	return b.knownClustered.Load()
}

// ProbeLeader returns nil if a stream leader that is in contact with a majority of the servers answers through nc. It
// asks for the info of the stream of pools, because every service is allowed to send that request.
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

// term returns a context that lasts for the term of a stream's current leader. The context ends when the stream gets a
// new leader or is deleted, which the server announces in advisory messages. It also ends at a reconnect, because an
// advisory may have been missed.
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

// endOnReconnect cancels the terms of all streams at each reconnect, until the connection is closed. A term is the
// context that tells requests that a stream still has the same leader. A server that stops disconnects its clients,
// which then miss the announcements of the new leaders. So after a reconnect, any stream may have a new leader.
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

// onAdvisory handles the server's announcement that a stream has elected a leader or was deleted. It cancels the
// stream's term, the context on which requests and readers wait for a change of leader. The stream's name is the last
// token of the subject.
func (e *elections) onAdvisory(m *nats.Msg) {
	_, stream, _ := strings.CutLast(m.Subject, ".")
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
	// Only facts are published in atomic batches, so only the site's control streams need to allow such batches.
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
