package rpc

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"
)

// Mux serves like [Serve], for a service that has tens of subjects for each of thousands of directories. A subscription
// takes more than a KiB in the client and the server together, and a goroutine if it has a callback. Here many subjects
// share a subscription, all subscriptions deliver to one channel, and a subject has a goroutine only while requests wait.
//
// Its handlers must have subjects without wildcards, and none may come from [OnEach].
type Mux struct {
	nc    *nats.Conn
	log   *slog.Logger
	start sync.Once
	inbox chan *nats.Msg

	mu     sync.Mutex
	routes map[string]*route        // by subject
	queues map[*route]*requestQueue // of the routes at which requests wait
}

// route leads a subject's requests to a handler.
type route struct {
	serving *serving
	handler *Handler
	earlier *route // has the same subject, and takes over when this one ends
}

// requestQueue has the waiting requests of one route, in order. The first is being passed to its handler.
type requestQueue struct {
	waiting  []*nats.Msg
	bytes    int
	dropping bool // it has dropped requests
}

// NewMux returns a Mux that stops when the connection closes.
func NewMux(nc *nats.Conn, log *slog.Logger) *Mux {
	return &Mux{nc: nc, log: log, routes: map[string]*route{}, queues: map[*route]*requestQueue{}}
}

// Serve answers requests with the handlers until stop is called, which waits for the running handlers. answered is
// called after each request. If a subject already has a handler, the new handler takes its requests, and the earlier
// handler takes over again after stop.
func (m *Mux) Serve(ctx context.Context, log *slog.Logger, answered func(), handlers ...Handler) (stop func(), err error) {
	m.start.Do(func() {
		m.inbox = make(chan *nats.Msg, nats.DefaultMaxChanLen)
		go m.dispatch(m.nc.StatusChanged(nats.CLOSED))
	})

	s := newServing(ctx, m.nc, log)
	s.answered = answered
	routes := make([]route, len(handlers))
	m.mu.Lock()
	for i := range handlers {
		h := &handlers[i]
		routes[i] = route{serving: s, handler: h, earlier: m.routes[h.Subject]}
		m.routes[h.Subject] = &routes[i]
	}
	m.mu.Unlock()

	stop = func() {
		m.remove(routes)
		s.stop()
	}
	err = subscribe(s, subjectsFor(handlers), func(subject string) (*nats.Subscription, error) {
		return m.nc.ChanQueueSubscribe(subject, sharedQueue, m.inbox)
	})
	if err != nil {
		stop()
		return nil, err
	}
	return stop, nil
}

// wildcardMin is the least number of subjects that share a wildcard subscription. A wildcard also attracts requests that
// only another instance serves. A host without an open copy serves only a few subjects, perhaps while its successor
// serves the rest, so those few must not get a wildcard.
const wildcardMin = 12

// subjectsFor returns the subjects to subscribe to for the handlers. If at least wildcardMin subjects differ only in
// their last two tokens, one wildcard replaces them, which saves memory. It does no harm if subscriptions overlap,
// because the server delivers a request to only one member of a queue group.
func subjectsFor(handlers []Handler) (subjects []string) {
	matching := map[string][]string{}
	for _, h := range handlers {
		if h.Wildcard != "" {
			subjects = append(subjects, h.Wildcard)
			continue
		}
		tokens := strings.Split(h.Subject, ".")
		common := tokens[:max(len(tokens)-2, 0)]
		wildcard := strings.Join(append(common, "*", "*"), ".")
		matching[wildcard] = append(matching[wildcard], h.Subject)
	}
	for wildcard, matched := range matching {
		if len(matched) >= wildcardMin {
			matched = []string{wildcard}
		}
		subjects = append(subjects, matched...)
	}
	slices.Sort(subjects)
	return slices.Compact(subjects)
}

// remove unregisters routes, so that each subject goes back to its earlier handler, if it has one. It ignores routes
// that are already unregistered.
func (m *Mux) remove(routes []route) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for i := range routes {
		r := &routes[i]
		if left := m.routes[r.handler.Subject].without(r); left != nil {
			m.routes[r.handler.Subject] = left
		} else {
			delete(m.routes, r.handler.Subject)
		}
	}
}

// without removes gone from the list of one subject's routes, which starts at r and is linked by the field earlier. It
// returns the new head of the list, or nil if the list is empty.
func (r *route) without(gone *route) *route {
	switch r {
	case nil:
		return nil
	case gone:
		return r.earlier
	}
	r.earlier = r.earlier.without(gone)
	return r
}

// dispatch routes requests to their queues. It waits for no handler, so that one directory cannot block another.
func (m *Mux) dispatch(closed <-chan nats.Status) {
	if m.nc.IsClosed() {
		return
	}
	for {
		select {
		case msg := <-m.inbox:
			if !m.enqueue(msg) {
				m.answerNoResponder(msg)
			}
		case <-closed:
			return
		}
	}
}

// answerNoResponder answers as the server does for a subject without a subscription; see [IsNoResponder].
func (m *Mux) answerNoResponder(request *nats.Msg) {
	if request.Reply != "" && Answerable(request.Reply) {
		_ = m.nc.PublishMsg(&nats.Msg{Subject: request.Reply, Header: nats.Header{"Status": {"503"}}}) // fails only with the connection
	}
}

// enqueue adds a request to the queue of its subject's handler, and starts a goroutine for that queue if it was empty.
// If the queue has reached the limits of a NATS subscription, the request is dropped. enqueue returns false only if the
// subject has no handler.
func (m *Mux) enqueue(msg *nats.Msg) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.routes[msg.Subject]
	q := m.queues[r]
	switch {
	case r == nil:
		return false
	case q == nil:
		q = new(requestQueue)
		m.queues[r] = q
		go m.drain(r, q, msg)
	case len(q.waiting) >= nats.DefaultSubPendingMsgsLimit || q.bytes+len(msg.Data) > nats.DefaultSubPendingBytesLimit:
		if !q.dropping {
			m.log.Warn("requests are dropped: too many wait", "subject", msg.Subject)
		}
		q.dropping = true
		return true
	}
	q.waiting = append(q.waiting, msg)
	q.bytes += len(msg.Data)
	return true
}

// drain passes the requests in q to the handler of route r, in order, and removes the queue when it is empty. msg is
// the first request in q.
func (m *Mux) drain(r *route, q *requestQueue, msg *nats.Msg) {
	for msg != nil {
		r.serving.answer(*r.handler, msg)
		m.mu.Lock()
		q.bytes -= len(msg.Data)
		q.waiting[0] = nil
		msg = nil
		q.waiting = q.waiting[1:]
		if len(q.waiting) > 0 {
			msg = q.waiting[0]
		} else {
			delete(m.queues, r)
		}
		m.mu.Unlock()
	}
}
