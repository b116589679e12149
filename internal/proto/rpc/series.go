package rpc

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
)

// Series is the answer to a request of [OnSeries]. Its receiver asks for every message after the
// first, so that what is large neither fills a slow link for long nor comes faster than it is wanted.
type Series struct {
	exchange *exchange
	asked    int // how many messages are on their way
}

// CallSeries sends a request that is answered with a series.
func CallSeries(nc *nats.Conn, subject string, request any) (*Series, error) {
	body, err := encodeRequest(request)
	if err != nil {
		return nil, err
	}
	x, err := openExchange(nc, subject, body, terms{termPaced})
	if err != nil {
		return nil, fmt.Errorf("ask for %s: %w", subject, err)
	}
	return &Series{exchange: x, asked: 1}, nil // the first comes by itself
}

// Ask asks for one more message, beside those that are on their way.
func (s *Series) Ask() error {
	s.asked++
	return s.exchange.say(wordNext)
}

// Asked returns how many messages are on their way.
func (s *Series) Asked() int { return s.asked }

// Next returns the next message of the series, for which it waits until ctx ends; it asks for it
// if none is on its way. The error that the series ended with is returned as [AnsweredError] has it.
func (s *Series) Next(ctx context.Context) ([]byte, error) {
	if s.asked == 0 {
		if err := s.Ask(); err != nil {
			return nil, err
		}
	}
	f, err := s.exchange.next(ctx)
	s.asked--
	if f.kind == frameEnd {
		err = AnsweredError(f.data)
	}
	return f.data, err
}

// KeepAlive calls f, which may take its time, while the sender is told that the receiver is
// still there.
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
			_ = s.exchange.remind() // the connection is gone: Next will say so
		}
	}
}

// Close ends the receiving. A sender that has more is told by the server that nobody
// listens.
func (s *Series) Close() { s.exchange.close() }
