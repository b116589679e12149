package lease

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
)

// Servers is the site's NATS servers, as seen by the one in this process.
type Servers interface {
	// Route returns where this server listens for the others; empty if that is not known.
	Route(ctx context.Context) string
	// OthersDown reports whether every other server was found not to run. route maps a server's name to its address.
	OthersDown(ctx context.Context, route func(name string) string) bool
}

// otherRoutes collects the route addresses of the other nodes from their heartbeats. This node's configured list is not
// enough: it lacks the nodes that joined later.
type otherRoutes struct {
	routes sync.Map // by node
	stop   func()
}

func watchOthers(cfg Config) *otherRoutes {
	o := &otherRoutes{stop: func() {}}
	if cfg.Servers == nil {
		return o
	}
	sub, err := cfg.Bus.Conn().Subscribe(events.HeartbeatSubjects(cfg.Service), func(m *nats.Msg) {
		fact, _ := events.Unmarshal(m.Data) // the notifier counts invalid heartbeats
		if h, ok := fact.(*events.Heartbeat); ok && h.Lease != nil {
			o.routes.Store(h.Node, h.Lease.Route)
		}
	})
	if err != nil {
		cfg.Log.Warn("the other servers are not known: reads will wait while they are down", "error", err)
		return o
	}
	o.stop = func() { _ = sub.Unsubscribe() } // fails only with the connection
	return o
}

func (o *otherRoutes) route(node string) string {
	known, _ := o.routes.Load(node)
	route, _ := known.(string)
	return route
}

// extendAlone extends the lease if no other server runs. Then no revocation can be stored, and a notifier on another
// server restarts its wait when that is back. The notifiers on this server have been waiting all along, so they get a
// heartbeat first.
func (k *Keeper) extendAlone(ctx context.Context, others *otherRoutes, heartbeat func() (sent bool)) {
	if k.cfg.Servers == nil || !k.lease.Good() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, AskTime)
	defer cancel()
	from := time.Now()
	if !k.cfg.Servers.OthersDown(ctx, others.route) {
		return
	}
	k.change(func(s *events.LeaseState) { s.Alone = true })
	sent := heartbeat()
	k.change(func(s *events.LeaseState) { s.Alone = false })
	if sent && k.cfg.Bus.Conn().FlushWithContext(ctx) == nil {
		k.lease.Alone(from, time.Now())
	}
}
