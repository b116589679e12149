package rpc

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
)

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
	x, err := openExchange(nc, subject, body, options{optionPaced})
	if err != nil {
		return nil, fmt.Errorf("ask for %s: %w", subject, err)
	}
	return &Series{exchange: x, pending: 1}, nil // the first is sent without a request
}

// Request requests one more message, in addition to the pending ones.
func (s *Series) Ask() error {
	s.pending++
	return s.exchange.sendControl(controlNext)
}

// Pending returns how many messages are requested and not yet received.
func (s *Series) Asked() int { return s.pending }

// Next waits, until ctx ends, for the next message of the series. It requests one if none is pending. If the series has
// failed, it returns the error as decoded by [AnsweredError].
func (s *Series) Next(ctx context.Context) ([]byte, error) {
	if s.pending == 0 {
		if err := s.Ask(); err != nil {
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

// KeepAlive calls f, which may be slow, and meanwhile sends keep-alives to the sender.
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
			_ = s.exchange.remind() // the connection is gone, which Next will report
		}
	}
}

// Close stops receiving. If the sender has more, the server reports to it that there is no subscriber.
func (s *Series) Close() { s.exchange.close() }
