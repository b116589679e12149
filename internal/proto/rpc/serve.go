package rpc

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"tidemark/internal/base/fault"
)

// requestsMax bounds the requests that one Serve handles at a time; further ones wait
// in the subscription.
const requestsMax = 64

// requestTimeout bounds the handling of one request, so that no request occupies a handler forever. A caller that waits
// longer has its own timeout.
const requestTimeout = 60 * time.Second

// Serve answers requests until the returned function is called, which waits for the
// handlers that run. Each request has a goroutine of its own; instances that serve the
// same subject share the requests.
func Serve(ctx context.Context, nc *nats.Conn, log *slog.Logger, handlers ...Handler) (stop func(), err error) {
	s := newServing(ctx, nc, log)
	err = s.subscribe(handlers, func(h Handler, queue string) (*nats.Subscription, error) {
		return nc.QueueSubscribe(h.Subject, queue, func(msg *nats.Msg) { s.answer(h, msg) })
	})
	if err != nil {
		s.stop()
		return nil, err
	}
	return s.stop, nil
}

// subscribe returns when the server has a subscription for each handler.
func (s *serving) subscribe(handlers []Handler, one func(h Handler, queue string) (*nats.Subscription, error)) error {
	for _, h := range handlers {
		queue := "tidemark"
		if h.each {
			queue = nuid.Next() // a queue group of its own
		}
		sub, err := one(h, queue)
		if err != nil {
			return err
		}
		s.subscriptions = append(s.subscriptions, sub)
	}
	return s.nc.Flush()
}

// serving is one call of Serve: its subscriptions and the requests under way.
type serving struct {
	ctx           context.Context //nolint:containedctx // the lifetime of the subscriptions, which outlive the call
	cancel        context.CancelFunc
	nc            *nats.Conn
	log           *slog.Logger
	subscriptions []*nats.Subscription
	slots         chan struct{}
	longSlots     chan struct{} // of requests that may go on for hours
	answered      func()        // is called after each request; it may be nil

	// mu ensures that no handler starts once stop waits for the running ones.
	mu      sync.Mutex
	stopped bool
	running sync.WaitGroup
}

func newServing(ctx context.Context, nc *nats.Conn, log *slog.Logger) *serving {
	ctx, cancel := context.WithCancel(ctx)
	return &serving{ctx: ctx, cancel: cancel, nc: nc, log: log, slots: make(chan struct{}, requestsMax), longSlots: make(chan struct{}, requestsMax)}
}

// answer waits for a free slot, and then starts the request's handler in a goroutine.
func (s *serving) answer(h Handler, msg *nats.Msg) {
	if !Answerable(msg.Reply) {
		s.log.Warn("request not answered: its reply subject is reserved", "subject", h.Subject)
		return
	}
	r := newResponse(s.nc, msg)
	slots := s.slots
	if h.long {
		slots = s.longSlots
	}
	select {
	case slots <- struct{}{}:
	case <-s.ctx.Done():
		s.refuseLate(h, r)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		s.refuseLate(h, r)
		return
	}
	s.running.Go(func() {
		defer func() { <-slots }()
		ctx, cancel := s.requestContext(h, r)
		defer cancel()
		if err := h.respond(ctx, r); err != nil {
			s.log.Warn("answer not sent", "subject", h.Subject, "error", err)
		}
		if s.answered != nil {
			s.answered()
		}
	})
}

// requestContext returns the context of a request. The caller must cancel it, or it leaks until serving ends. A paced
// series has no timeout, because its receiver determines how long it takes.
func (s *serving) requestContext(h Handler, r *response) (context.Context, context.CancelFunc) {
	if h.long || h.series && r.options.has(optionPaced) {
		return context.WithCancel(s.ctx)
	}
	return context.WithTimeout(s.ctx, requestTimeout)
}

// refuseLate rejects a request that arrived while serving was ending, so that its caller does not wait in vain. A
// caller that waits for its request to be taken retries on its own.
func (s *serving) refuseLate(h Handler, r *response) {
	if r.options.has(optionTake) {
		return
	}
	err := fault.New(fault.NotReady, "the service for %s is stopping or restarting", h.Subject)
	if err := r.sendEnd(encodeAnswer(nil, err)); err != nil {
		s.log.Warn("refusal not sent", "subject", h.Subject, "error", err)
	}
}

// Answerable reports whether an answer may be sent to a subject. It excludes the subjects of facts, requests and server
// commands. The server lets a user name any reply subject, even one to which only the service may publish.
func Answerable(reply string) bool {
	return !strings.HasPrefix(reply, "tidemark.") && !strings.HasPrefix(reply, "$")
}

// stop ends the subscriptions and waits for the running handlers. Requests that the server sent before it processed the
// unsubscribe still arrive and are rejected. stop does not wait for those.
func (s *serving) stop() {
	for _, sub := range s.subscriptions {
		end := sub.Drain
		if !s.nc.IsConnected() {
			// Nothing can arrive. A draining subscription would also be restored on reconnect, with no handler.
			end = sub.Unsubscribe
		}
		_ = end() // fails only if the connection, and so the subscription, is gone
	}
	s.cancel()
	s.mu.Lock()
	s.stopped = true
	s.mu.Unlock()
	s.running.Wait()
}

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
				stopped.answer(Handler{Subject: msg.Subject}, msg) // a stopped serving refuses the request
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
