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
type Switchboard struct {
	nc    *nats.Conn
	log   *slog.Logger
	begin sync.Once
	calls chan *nats.Msg

	mu    sync.Mutex
	lines map[*nats.Subscription]*line
}

// requestQueue has the waiting requests of one subscription, in order. The first is being passed to its handler.
type line struct {
	serving  *serving
	handler  Handler
	waiting  []*nats.Msg
	bytes    int
	dropping bool // it has dropped requests since it was last empty
}

// NewMux returns a Mux that stops when the connection closes.
func NewSwitchboard(nc *nats.Conn, log *slog.Logger) *Switchboard {
	return &Switchboard{nc: nc, log: log, lines: map[*nats.Subscription]*line{}}
}

// Serve is [Serve]. answered is called after each request.
func (b *Switchboard) Serve(ctx context.Context, log *slog.Logger, answered func(), handlers ...Handler) (stop func(), err error) {
	b.begin.Do(func() {
		b.calls = make(chan *nats.Msg, nats.DefaultMaxChanLen)
		go b.operate(b.nc.StatusChanged(nats.CLOSED))
	})
	s := newServing(ctx, b.nc, log)
	s.answered = answered
	stop = func() {
		s.stop()
		b.mu.Lock()
		defer b.mu.Unlock()
		for _, sub := range s.subscriptions {
			delete(b.lines, sub)
		}
	}
	err = s.subscribe(handlers, func(h Handler, queue string) (*nats.Subscription, error) {
		b.mu.Lock() // otherwise the first request might find no queue
		defer b.mu.Unlock()
		sub, err := b.nc.ChanQueueSubscribe(h.Subject, queue, b.calls)
		if err == nil {
			b.lines[sub] = &line{serving: s, handler: h}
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
func (b *Switchboard) operate(closed <-chan nats.Status) {
	if b.nc.IsClosed() {
		return
	}
	stopped := newServing(context.Background(), b.nc, b.log)
	stopped.stop()
	for {
		select {
		case msg := <-b.calls:
			if !b.connect(msg) {
				stopped.answer(Handler{Subject: msg.Subject}, msg) // which refuses it
			}
		case <-closed:
			return
		}
	}
}

// enqueue adds a request to its queue, which has the limits of a subscription. It reports false if the queue is gone.
func (b *Switchboard) connect(msg *nats.Msg) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	l := b.lines[msg.Sub]
	switch {
	case l == nil:
		return false
	case len(l.waiting) >= nats.DefaultSubPendingMsgsLimit || l.bytes+len(msg.Data) > nats.DefaultSubPendingBytesLimit:
		if !l.dropping {
			b.log.Warn("requests are dropped: too many wait", "subject", msg.Subject)
		}
		l.dropping = true
		return true
	case len(l.waiting) == 0:
		l.dropping = false
		go b.handOver(l, msg)
	}
	l.waiting, l.bytes = append(l.waiting, msg), l.bytes+len(msg.Data)
	return true
}

// drain starts the handlers of a queue's requests, in order, until the queue is empty.
func (b *Switchboard) handOver(l *line, msg *nats.Msg) {
	for msg != nil {
		l.serving.answer(l.handler, msg)
		b.mu.Lock()
		l.bytes -= len(msg.Data)
		l.waiting[0], msg = nil, nil
		if l.waiting = l.waiting[1:]; len(l.waiting) > 0 {
			msg = l.waiting[0]
		}
		b.mu.Unlock()
	}
}
