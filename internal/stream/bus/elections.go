package bus

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"tidemark/events"
)

// cluster is what a bus does otherwise when its server is one of several, whose streams have leaders that change.
type cluster struct {
	bus        *Bus
	replicates atomic.Bool
	elections  elections
}

// known reports whether the site is known to replicate its streams: its servers are embedded ones, this bus makes such
// streams, or it has met one. An outside cluster with streams of one replica is used as a single server is, for which
// its users need fewer permissions.
func (c *cluster) known() bool {
	if !c.replicates.Load() {
		name := c.bus.nc.ConnectedClusterName() // empty while the connection is lost
		if strings.HasPrefix(name, events.EmbeddedCluster) || name != "" && c.bus.Replicas() > 1 {
			c.replicates.Store(true)
		}
	}
	return c.replicates.Load()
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

// term returns what ends when a stream has a new leader or is deleted, or that may have gone unheard.
func (c *cluster) term(stream string) context.Context {
	e := &c.elections
	e.listen.Do(func() {
		go e.missed(c.bus.nc, c.bus.nc.StatusChanged(nats.CONNECTED, nats.CLOSED))
		if c.bus.guest { // it may hear only of the streams that it reads
			return
		}
		for _, subject := range []string{events.ElectedSubject("*"), events.DeletedSubject("*")} {
			if _, err := c.bus.nc.Subscribe(subject, e.heard); err != nil {
				c.bus.log.Debug("elections are not heard of", "error", err)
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

// missed ends all terms whenever the connection is made anew, until it is closed: a server that ends takes both its
// clients and the news of its successors with it.
func (e *elections) missed(nc *nats.Conn, changes <-chan nats.Status) {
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

func (e *elections) heard(m *nats.Msg) {
	stream := m.Subject[strings.LastIndexByte(m.Subject, '.')+1:]
	e.mu.Lock()
	defer e.mu.Unlock()
	if t, known := e.terms[stream]; known {
		t.end()
		delete(e.terms, stream)
	}
}
