package rpc

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
)

// remindInterval is how long a caller waits in silence before it repeats an untaken request, or sends a keep-alive to
// the sender of a series.
const remindInterval = time.Second

// exchange is the caller's end of one request. It receives the frames and sends the control messages.
type exchange struct {
	nc      *nats.Conn
	request *nats.Msg
	options options
	inbox   *nats.Subscription
	begun   bool   // a member got the go-ahead, or has executed the request without one
	pace    string // where that member waits for control messages; empty if it does not
}

// openExchange sends a request, and returns the exchange from which the caller reads the answer.
func openExchange(nc *nats.Conn, subject string, body []byte, opts options, header nats.Header) (*exchange, error) {
	inbox, err := nc.SubscribeSync(nc.NewInbox())
	if err != nil {
		return nil, err
	}
	request := &nats.Msg{Subject: subject, Reply: inbox.Subject, Header: withLevel(header), Data: body}
	opts.announce(request.Header)
	x := &exchange{nc: nc, request: request, options: opts, inbox: inbox}
	if err := nc.PublishMsg(request); err != nil {
		x.close()
		return nil, err
	}
	return x, nil
}

func (x *exchange) close() { _ = x.inbox.Unsubscribe() } // fails only with the connection

// untaken reports whether the request needs a go-ahead, and no instance of the service has been given one yet.
func (x *exchange) untaken() bool { return x.options.has(optionTake) && !x.begun }

// next returns the next frame that has progress or a part of the answer. Before that, it handles the handshake which
// ensures that only one instance of a service executes the request. An instance offers to execute the request with
// frameTaken, and only the first to offer gets the go-ahead. If that instance stops without having received the
// go-ahead (frameReturned), the request is sent again.
func (x *exchange) next(ctx context.Context) (frame, error) {
	for {
		msg, err := x.receive(ctx)
		if err != nil {
			return frame{}, err
		}
		switch f := frameOf(msg); f.kind {
		case frameTaken:
			if x.untaken() {
				x.begun = true
				x.pace = f.pace
				err = x.sendControl(controlGo)
			}
		case frameReturned:
			// x.pace is the subject of the instance to which the go-ahead was sent. A return by any other is ignored.
			if x.pace != "" && x.pace == string(f.data) {
				x.begun = false
				x.pace = ""
				err = x.nc.PublishMsg(x.request)
			}
		case frameProgress, framePart, frameEnd:
			x.begun = true
			x.pace = f.pace
			return f, nil
		}
		if err != nil {
			return frame{}, err
		}
	}
}

// nextWithin is next with a timeout.
func (x *exchange) nextWithin(ctx context.Context, timeout time.Duration) (frame, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return x.next(ctx)
}

// receive waits for the next message of the answer. After each remindInterval of silence, it repeats a request that no
// instance of the service has offered to execute, or sends a keep-alive to the sender of a series.
func (x *exchange) receive(ctx context.Context) (*nats.Msg, error) {
	for x.untaken() || x.options.has(optionPaced) {
		msg, err := receiveWithin(ctx, x.inbox, remindInterval)
		timeToRemind := errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil
		if !timeToRemind {
			return msg, err
		}
		if err := x.remind(); err != nil {
			return nil, err
		}
	}
	return x.inbox.NextMsgWithContext(ctx)
}

// remind sends the request again if it still waits for an instance of the service to take it. Otherwise it sends a
// keep-alive to the instance that answers.
func (x *exchange) remind() error {
	if x.untaken() {
		return x.nc.PublishMsg(x.request)
	}
	return x.sendControl(controlHold)
}

func (x *exchange) sendControl(control string) error {
	if x.pace == "" {
		return nil
	}
	return x.nc.Publish(x.pace, []byte(control))
}

// receiveWithin waits for a message. It returns [nats.ErrNoResponders] if the server reports that there is no
// subscriber.
func receiveWithin(ctx context.Context, sub *nats.Subscription, timeout time.Duration) (*nats.Msg, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return sub.NextMsgWithContext(ctx)
}

// Series is the answer to a request of [OnSeries]. The receiver requests every message after the first, so that a large
// transfer neither occupies a slow link for long nor arrives faster than it is consumed.
type Series struct {
	exchange *exchange
	pending  int // messages requested and not yet received
}

// CallSeries sends a request that is answered with a series.
func CallSeries(nc *nats.Conn, subject string, request any) (*Series, error) {
	body, err := encodeRequest(request)
	if err != nil {
		return nil, err
	}
	x, err := openExchange(nc, subject, body, Paced.options(), nil)
	if err != nil {
		return nil, fmt.Errorf("ask for %s: %w", subject, err)
	}
	return &Series{exchange: x, pending: 1}, nil // the series' first message comes without a call of Request
}

// Request requests one more message, in addition to the pending ones.
func (s *Series) Request() error {
	s.pending++
	return s.exchange.sendControl(controlNext)
}

// Pending returns how many messages are requested and not yet received.
func (s *Series) Pending() int { return s.pending }

// Next waits, until ctx ends, for the next message of the series. It requests one if none is pending. If the series has
// failed, it returns the error as decoded by [AnsweredError].
func (s *Series) Next(ctx context.Context) ([]byte, error) {
	if s.pending == 0 {
		if err := s.Request(); err != nil {
			return nil, err
		}
	}
	f, err := s.exchange.next(ctx)
	s.pending--
	if f.kind == frameEnd {
		err = AnsweredError(f.data)
	}
	return f.data, err
}

// KeepAlive calls f, which may be slow, and returns its error. Meanwhile it sends keep-alives, so that the sender of
// the series does not time out while it waits for the next request.
func (s *Series) KeepAlive(f func() error) error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	tick := time.NewTicker(remindInterval)
	defer tick.Stop()
	for {
		select {
		case err := <-done:
			return err
		case <-tick.C:
			_ = s.exchange.remind() // an error means that the connection is gone, which Next will report
		}
	}
}

// Close stops receiving. If the sender has more, the server reports to it that there is no subscriber.
func (s *Series) Close() { s.exchange.close() }
