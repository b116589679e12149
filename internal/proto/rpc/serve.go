package rpc

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"tidemark/events"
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
	err = subscribe(s, handlers, func(h Handler) (*nats.Subscription, error) {
		queue := sharedQueue
		if h.each {
			queue = nuid.Next() // a queue group of its own
		}
		return nc.QueueSubscribe(h.Subject, queue, func(msg *nats.Msg) { s.answer(h, msg) })
	})
	if err != nil {
		s.stop()
		return nil, err
	}
	return s.stop, nil
}

// sharedQueue is the queue group in which the instances of a service share its requests.
const sharedQueue = "tidemark"

// subscribe creates a subscription for each element of all by calling the function one, and adds it to s. It returns
// when the NATS server has registered them all.
func subscribe[T any](s *serving, all []T, one func(T) (*nats.Subscription, error)) error {
	for _, each := range all {
		sub, err := one(each)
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
	return &serving{
		ctx: ctx, cancel: cancel, nc: nc, log: log,
		slots: make(chan struct{}, requestsMax), longSlots: make(chan struct{}, requestsMax),
	}
}

// answer starts the handler of a request in a goroutine. It first waits for a free slot, because the number of
// concurrent requests is bounded. Long requests have slots of their own, so that they cannot block the other requests.
// If serving ends meanwhile, the request is refused.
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

// requestContext returns the context in which a request is handled. The caller must cancel it, or it leaks until
// serving ends. A request gets a timeout unless it is a long request, or a series of messages whose receiver sets the
// pace.
func (s *serving) requestContext(h Handler, r *response) (context.Context, context.CancelFunc) {
	if h.long || (h.series && r.options.has(optionPaced)) {
		return context.WithCancel(s.ctx)
	}
	return context.WithTimeout(s.ctx, requestTimeout)
}

// refuseLate rejects a request that arrived while serving was ending, so that its caller does not wait in vain. A
// request with optionTake gets no refusal, because its caller repeats the request until some instance of the service
// offers to execute it.
func (s *serving) refuseLate(h Handler, r *response) {
	if r.options.has(optionTake) {
		return
	}
	err := fault.New(fault.NotReady, "the service for %s is stopping or restarting", h.Subject)
	if err := r.sendEnd(encodeAnswer(nil, err, events.LevelOldest)); err != nil {
		s.log.Warn("refusal not sent", "subject", h.Subject, "error", err)
	}
}

// Answerable reports whether an answer may be sent to the reply subject of a request. It refuses the subjects of facts,
// of requests and of the NATS server's commands. NATS lets a sender name any reply subject, so a sender could otherwise
// make the service publish where only the service is permitted to.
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
