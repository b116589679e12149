package lease

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
)

// Servers is the site's NATS servers, as the one in this process knows them.
type Servers interface {
	// Route returns where this one listens for the others; empty if that is not known.
	Route(ctx context.Context) string
	// OthersDown reports whether each other one was found not to run. route says where one listens, by its name.
	OthersDown(ctx context.Context, route func(name string) string) bool
}

// others learns from heartbeats where the servers of the other nodes listen. The list that this node was started
// with would not do: it lacks those that joined later.
type others struct {
	routes sync.Map // by node
	stop   func()
}

func watchOthers(cfg Config) *others {
	o := &others{stop: func() {}}
	if cfg.Servers == nil {
		return o
	}
	sub, err := cfg.Bus.Conn().Subscribe(events.HeartbeatSubjects(cfg.Service), func(m *nats.Msg) {
		fact, _ := events.Unmarshal(m.Data) // the notifier counts what makes no sense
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

func (o *others) route(node string) string {
	known, _ := o.routes.Load(node)
	route, _ := known.(string)
	return route
}

// extendAlone extends the lease if no other server runs. Then no revocation can be stored, and a notifier at one
// of them waits afresh when it is back. Those at this server have been waiting all along, so they are told first.
func (k *Keeper) extendAlone(ctx context.Context, others *others, heartbeat func() (sent bool)) {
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
	told := heartbeat()
	k.change(func(s *events.LeaseState) { s.Alone = false })
	if told && k.cfg.Bus.Conn().FlushWithContext(ctx) == nil {
		k.lease.Alone(from, time.Now())
	}
}
