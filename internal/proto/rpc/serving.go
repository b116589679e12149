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

// requestTime bounds the handling of one request: a client that waits longer has a
// timeout of its own, and nobody holds a handler for ever.
const requestTime = 60 * time.Second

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

// subscribe returns when the server knows of a subscription for each handler.
func (s *serving) subscribe(handlers []Handler, one func(h Handler, queue string) (*nats.Subscription, error)) error {
	for _, h := range handlers {
		queue := "tidemark"
		if h.each {
			queue = nuid.Next() // shared with nobody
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
	ctx           context.Context //nolint:containedctx // the life of the subscriptions, which outlive the call
	cancel        context.CancelFunc
	nc            *nats.Conn
	log           *slog.Logger
	subscriptions []*nats.Subscription
	slots         chan struct{}
	longSlots     chan struct{} // of requests that may go on for hours
	answered      func()        // is called after each request; it may be nil

	// mu makes sure that no handler starts once stop waits for those that run.
	mu      sync.Mutex
	stopped bool
	running sync.WaitGroup
}

func newServing(ctx context.Context, nc *nats.Conn, log *slog.Logger) *serving {
	ctx, cancel := context.WithCancel(ctx)
	return &serving{ctx: ctx, cancel: cancel, nc: nc, log: log, slots: make(chan struct{}, requestsMax), longSlots: make(chan struct{}, requestsMax)}
}

// answer starts a request's handler. The subscription's own goroutine waits for a slot.
func (s *serving) answer(h Handler, msg *nats.Msg) {
	if !Answerable(msg.Reply) {
		s.log.Warn("request not answered: its reply would go to where facts are", "subject", h.Subject)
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
		ctx, cancel := s.bounded(h, r)
		defer cancel()
		if err := h.respond(ctx, r); err != nil {
			s.log.Warn("answer not sent", "subject", h.Subject, "error", err)
		}
		if s.answered != nil {
			s.answered()
		}
	})
}

// bounded returns the context of a request. Its cancel is to be called, or it stays until
// serving ends. The asker of a paced series decides how long that takes.
func (s *serving) bounded(h Handler, r *response) (context.Context, context.CancelFunc) {
	if h.long || h.series && r.terms.has(termPaced) {
		return context.WithCancel(s.ctx)
	}
	return context.WithTimeout(s.ctx, requestTime)
}

// refuseLate answers a request that arrived while serving ended: its sender would wait for
// an answer that nobody gives. Who waits for its request to be taken asks again by itself.
func (s *serving) refuseLate(h Handler, r *response) {
	if r.terms.has(termTake) {
		return
	}
	err := fault.New(fault.NotReady, "who answers %s is stopping, or begins anew", h.Subject)
	if err := r.end(encodeAnswer(nil, err)); err != nil {
		s.log.Warn("refusal not sent", "subject", h.Subject, "error", err)
	}
}

// Answerable reports whether an answer may go to a subject: not where facts, requests or the
// server's own commands are. The server lets a user name any subject for the reply, also one
// that the user may not publish to, and the service may.
func Answerable(reply string) bool {
	return !strings.HasPrefix(reply, "tidemark.") && !strings.HasPrefix(reply, "$")
}

// stop ends the subscriptions and waits for the handlers that run. What the server has
// sent before it hears of that still arrives, and is refused; nobody waits for it.
func (s *serving) stop() {
	for _, sub := range s.subscriptions {
		end := sub.Drain
		if !s.nc.IsConnected() {
			// Nothing can arrive; and what is being drained would be subscribed to anew at the
			// server when the connection is back, for nobody.
			end = sub.Unsubscribe
		}
		_ = end() // the connection is gone: so is the subscription
	}
	s.cancel()
	s.mu.Lock()
	s.stopped = true
	s.mu.Unlock()
	s.running.Wait()
}
