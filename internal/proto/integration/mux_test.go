package integration_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/rpc"
)

// More requests than one directory handles at a time wait for their turn, and hold up no other directory.
func TestMuxBlocksNoOtherSubject(t *testing.T) {
	t.Parallel()
	const requests, handled = 200, 64
	nc, log := conn(t), slog.New(slog.DiscardHandler)
	board, goOn := rpc.NewMux(nc, log), make(chan struct{})
	var begun, answered atomic.Int64
	for _, h := range []rpc.Handler{
		rpc.On("test.slow", func(context.Context, question) (answer, error) { begun.Add(1); <-goOn; return answer{}, nil }),
		rpc.On("test.quick", func(context.Context, question) (answer, error) { return answer{}, nil }),
	} {
		stop, err := board.Serve(t.Context(), log, func() { answered.Add(1) }, h)
		if err != nil {
			t.Fatal(err)
		}
		defer stop()
	}
	ask := func(subject string) {
		if _, err := callPlain[answer](within(t), nc, subject, question{}); err != nil {
			t.Error(err)
		}
	}
	var asking sync.WaitGroup
	for range requests {
		asking.Go(func() { ask("test.slow") })
	}
	sitetest.Eventually(t, "all slots are taken", func() bool { return begun.Load() == handled })
	ask("test.quick")
	close(goOn)
	asking.Wait()
	sitetest.Eventually(t, "each is told of", func() bool { return answered.Load() == requests+1 })
}

// TestMuxRestarts is TestServingRestarts.
func TestMuxRestarts(t *testing.T) {
	var board *rpc.Mux
	restart(t, callPlain[answer], func(t testing.TB, nc *nats.Conn, handlers ...rpc.Handler) func() {
		log := slog.New(slog.DiscardHandler)
		if board == nil {
			board = rpc.NewMux(nc, log)
		}
		stop, err := board.Serve(t.Context(), log, nil, handlers...)
		if err != nil {
			t.Fatal(err)
		}
		return stop
	})
}

// Many subjects share one subscription, and callers cannot tell.
func TestMuxSharesASubscription(t *testing.T) {
	t.Parallel()
	nc, log := conn(t), slog.New(slog.DiscardHandler)
	mux, before := rpc.NewMux(nc, log), nc.NumSubscriptions()
	var calls atomic.Int64
	serve := func(text, noun string, verbs int) func() {
		var handlers []rpc.Handler
		for i := range verbs {
			handlers = append(handlers, rpc.On(fmt.Sprintf("test.%s.%d", noun, i), func(context.Context, question) (answer, error) {
				calls.Add(1)
				return answer{text}, nil
			}))
		}
		stop, err := mux.Serve(t.Context(), log, nil, handlers...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(stop)
		return stop
	}
	answered := int64(0)
	want := func(subject, text string) {
		t.Helper()
		for _, call := range []func(context.Context, *nats.Conn, string, any) (answer, error){callPlain[answer], callTaken[answer]} {
			got, err := call(within(t), nc, subject, question{})
			if got != (answer{text}) || (text == "") != rpc.IsNoResponder(err) {
				t.Errorf("%s: %v, %v", subject, got, err)
			}
			if err == nil {
				answered++
			}
		}
	}
	stopImages := serve("image", "image", 50)
	if n := nc.NumSubscriptions() - before; n != 1 {
		t.Errorf("%d subscriptions", n)
	}
	want("test.trash.0", "")
	serve("trash", "trash", 2)
	stopLater := serve("later", "trash", 1)
	want("test.image.49", "image")
	want("test.trash.0", "later")
	stopLater()
	want("test.trash.0", "trash")
	stopImages()
	want("test.image.49", "")
	want("test.trash.1", "trash")
	if calls.Load() != answered {
		t.Errorf("%d requests were handled %d times", answered, calls.Load())
	}
}
