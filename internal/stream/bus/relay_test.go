package bus_test

import (
	"context"
	"errors"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/stream/bus"
)

func TestRelayedLogReadsLikeTheLog(t *testing.T) {
	t.Parallel()
	const last = 1100 // more than one excerpt has
	b := sitetest.Start(t, "east").Bus
	l, subject := newLog(t, b, 0)
	ctx := within(t)
	fill(t, l, subject, 1, last)
	if err := l.Trim(ctx, 5); err != nil {
		t.Fatal(err)
	}
	recreated := false
	relayed, err := b.RelayedLog(ctx, l.Name(), func(ctx context.Context, from, to uint64) (bus.Excerpt, error) {
		e, err := l.Excerpt(ctx, from, to)
		if recreated {
			e.Created = e.Created.Add(1)
		}
		return e, err
	})
	if err != nil {
		t.Fatal(err)
	}

	if state, err := relayed.State(ctx); err != nil || state.First != 5 || state.Last != last {
		t.Errorf("state: %+v, %v", state, err)
	}
	if m, err := relayed.Get(ctx, 7); err != nil || string(m.Data) != string(text(7)) {
		t.Errorf("got %+v, %v", m, err)
	}
	check, count := expect(t, 5), 0
	if err := relayed.ReadTo(ctx, 5, last, func(m bus.Message) error { count++; return check(m) }); err != nil || count != last-4 {
		t.Errorf("read %d messages: %v", count, err)
	}
	if _, err := relayed.Get(ctx, 4); !errors.Is(err, bus.ErrNotFound) {
		t.Errorf("a trimmed message: %v", err)
	}
	if err := relayed.ReadTo(ctx, 4, last, expect(t, 4)); !errors.Is(err, bus.ErrGap) {
		t.Errorf("from a trimmed message on: %v", err)
	}
	recreated = true
	if _, err := relayed.Get(ctx, 7); !errors.Is(err, bus.ErrNotFound) {
		t.Errorf("a message of another stream: %v", err)
	}
}
