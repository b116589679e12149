package api_test

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// More requests than one directory handles at a time wait for their turn, and hold up no other directory.
func TestSwitchboardHoldsUpNobody(t *testing.T) {
	t.Parallel()
	const requests, handled = 200, 64
	nc, log := conn(t), slog.New(slog.DiscardHandler)
	board, goOn := api.NewSwitchboard(nc, log), make(chan struct{})
	var begun, answered atomic.Int64
	for _, h := range []api.Handler{
		api.On("test.slow", func(context.Context, question) (answer, error) { begun.Add(1); <-goOn; return answer{}, nil }),
		api.On("test.quick", func(context.Context, question) (answer, error) { return answer{}, nil }),
	} {
		stop, err := board.Serve(t.Context(), log, func() { answered.Add(1) }, h)
		if err != nil {
			t.Fatal(err)
		}
		defer stop()
	}
	ask := func(subject string) {
		if _, err := api.Call[answer](within(t), nc, subject, question{}); err != nil {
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

// TestSwitchboardBeginsAnew is TestServingBeginsAnew.
func TestSwitchboardBeginsAnew(t *testing.T) {
	var board *api.Switchboard
	beginAnew(t, api.Call[answer], func(t testing.TB, nc *nats.Conn, handlers ...api.Handler) func() {
		log := slog.New(slog.DiscardHandler)
		if board == nil {
			board = api.NewSwitchboard(nc, log)
		}
		stop, err := board.Serve(t.Context(), log, nil, handlers...)
		if err != nil {
			t.Fatal(err)
		}
		return stop
	})
}
