package rpc

import (
	"context"
	"log/slog"
	"sync"

	"github.com/nats-io/nats.go"
)

// Mux serves like [Serve], for a service that has tens of subjects for each of thousands of directories. nats.go runs a
// goroutine for each subscription with a callback, whose stack takes memory and is scanned by every garbage collection.
// Here all subscriptions deliver to one channel, and a subject has a goroutine only while requests wait.
type Mux struct {
	nc    *nats.Conn
	log   *slog.Logger
	start sync.Once
	inbox chan *nats.Msg

	mu     sync.Mutex
	queues map[*nats.Subscription]*requestQueue
}

// requestQueue has the waiting requests of one subscription, in order. The first is being passed to its handler.
type requestQueue struct {
	serving  *serving
	handler  Handler
	waiting  []*nats.Msg
	bytes    int
	dropping bool // it has dropped requests since it was last empty
}

// NewMux returns a Mux that stops when the connection closes.
func NewMux(nc *nats.Conn, log *slog.Logger) *Mux {
	return &Mux{nc: nc, log: log, queues: map[*nats.Subscription]*requestQueue{}}
}

// Serve is [Serve]. answered is called after each request.
func (m *Mux) Serve(ctx context.Context, log *slog.Logger, answered func(), handlers ...Handler) (stop func(), err error) {
	m.start.Do(func() {
		m.inbox = make(chan *nats.Msg, nats.DefaultMaxChanLen)
		go m.dispatch(m.nc.StatusChanged(nats.CLOSED))
	})
	s := newServing(ctx, m.nc, log)
	s.answered = answered
	stop = func() {
		s.stop()
		m.mu.Lock()
		defer m.mu.Unlock()
		for _, sub := range s.subscriptions {
			delete(m.queues, sub)
		}
	}
	err = s.subscribe(handlers, func(h Handler, queue string) (*nats.Subscription, error) {
		m.mu.Lock() // otherwise the first request might find no queue
		defer m.mu.Unlock()
		sub, err := m.nc.ChanQueueSubscribe(h.Subject, queue, m.inbox)
		if err == nil {
			m.queues[sub] = &requestQueue{serving: s, handler: h}
		}
		return sub, err
	})
	if err != nil {
		stop()
		return nil, err
	}
	return stop, nil
}

// dispatch routes requests to their queues. It waits for no handler, so that one directory cannot block another.
func (m *Mux) dispatch(closed <-chan nats.Status) {
	if m.nc.IsClosed() {
		return
	}
	stopped := newServing(context.Background(), m.nc, m.log)
	stopped.stop()
	for {
		select {
		case msg := <-m.inbox:
			if !m.enqueue(msg) {
				stopped.answer(Handler{Subject: msg.Subject}, msg) // which refuses it
			}
		case <-closed:
			return
		}
	}
}

// enqueue adds a request to its queue, which has the limits of a subscription. It reports false if the queue is gone.
func (m *Mux) enqueue(msg *nats.Msg) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	q := m.queues[msg.Sub]
	switch {
	case q == nil:
		return false
	case len(q.waiting) >= nats.DefaultSubPendingMsgsLimit || q.bytes+len(msg.Data) > nats.DefaultSubPendingBytesLimit:
		if !q.dropping {
			m.log.Warn("requests are dropped: too many wait", "subject", msg.Subject)
		}
		q.dropping = true
		return true
	case len(q.waiting) == 0:
		q.dropping = false
		go m.drain(q, msg)
	}
	q.waiting, q.bytes = append(q.waiting, msg), q.bytes+len(msg.Data)
	return true
}

// drain starts the handlers of a queue's requests, in order, until the queue is empty.
func (m *Mux) drain(q *requestQueue, msg *nats.Msg) {
	for msg != nil {
		q.serving.answer(q.handler, msg)
		m.mu.Lock()
		q.bytes -= len(msg.Data)
		q.waiting[0], msg = nil, nil
		if q.waiting = q.waiting[1:]; len(q.waiting) > 0 {
			msg = q.waiting[0]
		}
		m.mu.Unlock()
	}
}
