package bus

import (
	"context"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"

	"tidemark/events"
)

// clustered reports whether the server is, or was, one of several. Then its streams have leaders, which change.
func (b *Bus) clustered() bool {
	if !b.inCluster.Load() && b.nc.ConnectedClusterName() != "" { // which has no name while the connection is lost
		b.inCluster.Store(true)
	}
	return b.inCluster.Load()
}

// elections hears of the new leaders of streams, so that nobody has to ask, or to wait for one that is gone. It
// only saves time: whoever misses an election finds out by silence.
type elections struct {
	listen sync.Once
	mu     sync.Mutex
	terms  map[string]term // by stream; only those that were asked for
}

// term is the time for which a stream keeps its leader.
type term struct {
	lasts context.Context //nolint:containedctx // it is a time span, and no call's
	end   context.CancelFunc
}

// term returns what ends when a stream has a new leader, or is deleted.
func (b *Bus) term(stream string) context.Context {
	e := &b.elections
	e.listen.Do(func() {
		if b.guest { // it may hear only of the streams that it reads
			return
		}
		for _, subject := range []string{events.ElectedSubject("*"), events.DeletedSubject("*")} {
			if _, err := b.nc.Subscribe(subject, e.heard); err != nil {
				b.log.Debug("elections are not heard of", "error", err)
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
		t.lasts, t.end = context.WithCancel(context.Background())
		e.terms[stream] = t
	}
	return t.lasts
}

func (e *elections) heard(m *nats.Msg) {
	stream := m.Subject[strings.LastIndexByte(m.Subject, '.')+1:]
	e.mu.Lock()
	defer e.mu.Unlock()
	if t, known := e.terms[stream]; known {
		t.end()
		delete(e.terms, stream)
	}
}
