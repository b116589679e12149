package bus_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
)

// TestDurable: a consumer outlives its readers. One message is outstanding at a time, and is redelivered when it was
// returned, or when its reader is silent.
func TestDurable(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := start(t, t.TempDir(), "127.0.0.1:0")
	b := inProcess(t, s)
	l, subject := newLog(t, b, 0)
	fill(t, l, subject, 1, 2)
	open := func(name string, fromStart bool) *bus.Durable {
		t.Helper()
		d, err := b.OpenDurable(within(t), l.Name(), bus.DurableConfig{Name: name, Wait: time.Second, Idle: time.Hour, FromStart: fromStart})
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	next := func(d *bus.Durable, seq, tries uint64) bus.Delivery {
		t.Helper()
		m, err := d.Next(within(t))
		if err != nil || m.Sequence != seq || m.Tries != tries || string(m.Data) != string(text(seq)) || time.Since(m.Stored) > time.Minute {
			t.Fatalf("message %d at try %d, %v; want %d at %d", m.Sequence, m.Tries, err, seq, tries)
		}
		return m
	}
	done := func(m bus.Delivery) {
		t.Helper()
		if err := m.Done(within(t)); err != nil {
			t.Fatal(err)
		}
	}
	late, all := open("late", false), open("all", true)
	done(next(all, 1, 1))
	m := next(all, 2, 1)
	fill(t, l, subject, 3, 3)
	// The server tells a consumer of what was stored a moment later.
	await(t, func() bool {
		n, err := all.Pending(within(t))
		return err == nil && n == 2
	})
	if err := m.Again(0); err != nil {
		t.Fatal(err)
	}
	m = next(all, 2, 2)
	if err := m.Working(); err != nil {
		t.Fatal(err)
	}

	again := open("all", true) // the first reader says no more
	done(next(again, 2, 3))
	done(next(again, 3, 1))
	done(next(late, 3, 1))
	if n, err := again.Pending(within(t)); err != nil || n != 0 {
		t.Errorf("%d behind, %v", n, err)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := again.Next(ended); !errors.Is(err, context.Canceled) {
		t.Errorf("of a reader that ended: %v", err)
	}
	if _, err := b.OpenDurable(within(t), "NONE", bus.DurableConfig{Name: "all"}); !errors.Is(err, bus.ErrNotFound) {
		t.Errorf("in no stream: %v", err)
	}
}

// TestDurableAfterTheClockWasSetBack: the clock was an hour ahead, so the server would redeliver an outstanding message
// only in an hour. A reader that reopens the consumer gets it soon.
func TestDurableAfterTheClockWasSetBack(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := start(t, t.TempDir(), "127.0.0.1:0")
	b := inProcess(t, s)
	l, subject := newLog(t, b, 0)
	fill(t, l, subject, 1, 1)
	for tries := range uint64(2) {
		d, err := b.OpenDurable(within(t), l.Name(), bus.DurableConfig{Name: "place", Wait: time.Second, Idle: time.Hour, FromStart: true})
		if err != nil {
			t.Fatal(err)
		}
		m, err := d.Next(within(t))
		if err != nil || m.Tries != tries+1 {
			t.Fatalf("try %d: %d, %v", tries+1, m.Tries, err)
		}
		if err := m.Again(time.Hour); err != nil {
			t.Fatal(err)
		}
		await(t, func() bool { _, err := d.Pending(within(t)); return err == nil })
	}
}

// A reader that asks while its server is away gets the message once the server is back, and ends if its
// connection is closed first.
func TestDurableAsksDuringAnOutage(t *testing.T) {
	t.Parallel()
	for _, want := range []error{nil, nats.ErrConnectionClosed} {
		dir, listen := t.TempDir(), sitetest.FreeAddress(t)
		s := start(t, dir, listen)
		b := connect(t, bus.Config{URL: s.URL()})
		l, subject := newLog(t, b, 0)
		fill(t, l, subject, 1, 1)
		d := must(b.OpenDurable(within(t), l.Name(), bus.DurableConfig{Name: "place", Wait: time.Hour, FromStart: true}))(t)
		s.Stop()
		await(t, b.Conn().IsReconnecting)
		before := b.Conn().NumSubscriptions()
		var reading sync.WaitGroup
		reading.Go(func() {
			if m, err := d.Next(within(t)); !errors.Is(err, want) || err == nil && m.Sequence != 1 {
				t.Errorf("message %d, %v, want %v", m.Sequence, err, want)
			}
		})
		await(t, func() bool { return b.Conn().NumSubscriptions() > before })
		if want == nil {
			start(t, dir, listen)
		} else {
			b.Close()
		}
		reading.Wait()
	}
}
