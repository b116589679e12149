package rpc

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// TestLateRequest: a request that its subscription hands over while stop goes on starts
// no handler, and is refused: TestServingRestarts.
func TestLateRequest(t *testing.T) {
	s := newServing(t.Context(), nil, slog.New(slog.DiscardHandler))
	var ran atomic.Int64
	h := On("test", func(context.Context, struct{}) (struct{}, error) { ran.Add(1); return struct{}{}, nil })
	s.stop()
	for range requestsMax {
		s.answer(h, &nats.Msg{Data: []byte("{}")})
	}
	s.running.Wait()
	if n := ran.Load(); n != 0 {
		t.Errorf("%d handlers ran after stop", n)
	}
}

// watched is a context that counts what waits for its end.
type watched struct {
	context.Context //nolint:containedctx // it is a context
	waiting         atomic.Int64
}

// Value hides that the context within is one of package context's own.
func (w *watched) Value(any) any { return nil }

// AfterFunc is how package context waits for any other.
func (w *watched) AfterFunc(func()) (stop func() bool) {
	w.waiting.Add(1)
	return func() bool { w.waiting.Add(-1); return true }
}

// TestRequestLeaksNothing: a server that runs for months retains nothing of an answered request.
func TestRequestLeaksNothing(t *testing.T) {
	s := newServing(t.Context(), nil, slog.New(slog.DiscardHandler))
	ctx := &watched{Context: s.ctx}
	s.ctx = ctx
	short := On("test", func(context.Context, struct{}) (struct{}, error) { return struct{}{}, nil })
	long := OnLong("test", func(context.Context, struct{}, func(Progress)) (struct{}, error) { return struct{}{}, nil })
	for range requestsMax {
		s.answer(short, &nats.Msg{Data: []byte("{}")})
		s.answer(long, &nats.Msg{Data: []byte("{}")})
	}
	s.running.Wait()
	if n := ctx.waiting.Load(); n != 0 {
		t.Errorf("%d of %d requests are held", n, 2*requestsMax)
	}
	s.stop()
}

// An answer decodes to a reply, even an empty one, or to an error, and never to both.
func TestEncode(t *testing.T) {
	type pool struct {
		Name string `json:"pool"`
	}
	for _, c := range []struct {
		reply any
		err   error
		want  string
	}{
		{pool{"a<b"}, nil, `{"reply":{"pool":"a\u003cb"}}`},
		{struct{}{}, nil, `{"reply":{}}`},
		{[]pool(nil), nil, `{"reply":null}`},
		{nil, nil, `{"reply":null}`},
		{pool{}, fault.New(fault.Busy, "no"), `{"error":{"code":"busy","message":"no"}}`},
		{nil, errors.New("broken"), `{"error":{"code":"internal","message":"broken"}}`},
		{func() {}, nil, `{"error":{"code":"internal","message":"json: unsupported type: func()"}}`},
	} {
		if got := string(encodeAnswer(c.reply, c.err, events.LevelNewest)); got != c.want {
			t.Errorf("%T, %v: %s, want %s", c.reply, c.err, got, c.want)
		}
	}
}

// A null reply is an empty one, and a missing reply is an error.
func TestDecodeAnswer(t *testing.T) {
	for data, want := range map[string]int{`{"reply":7}`: 7, `{"reply":null}`: 0, `{"more":1,"reply":7}`: 7} {
		var got int
		if err := decodeAnswer("test", []byte(data), &got); err != nil || got != want {
			t.Errorf("%s: %d, %v", data, got, err)
		}
	}
	for _, data := range []string{``, `{}`, `null`, `7`, `{"reply":"7"}`, `{"reply":7`} {
		if err := decodeAnswer("test", []byte(data), new(int)); fault.CodeOf(err) != fault.Corrupt {
			t.Errorf("%s: %v", data, err)
		}
	}
}
