package bus_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
)

func trimmed(t *testing.T, b *bus.Bus) {
	l, subject := newLog(t, b, 0)
	fill(t, l, subject, 1, 20)
	if err := l.Trim(within(t), 11); err != nil {
		t.Fatal(err)
	}
	for _, from := range []uint64{1, 10} {
		err := l.ReadTo(within(t), from, 20, func(m bus.Message) error { return fmt.Errorf("given message %d", m.Sequence) })
		var gap *bus.GapError
		if !errors.Is(err, bus.ErrGap) || !errors.As(err, &gap) || gap.Want != from || gap.Got != 11 {
			t.Errorf("from %d: %v", from, err)
		}
	}
	if err := l.ReadTo(within(t), 11, 20, expect(t, 11)); err != nil {
		t.Error(err)
	}
	if _, err := l.Get(within(t), 10); !errors.Is(err, bus.ErrNotFound) {
		t.Errorf("a trimmed message: %v", err)
	}
	// All of it: the sequence goes on, and what is asked for is said to be missing.
	if err := l.Trim(within(t), 21); err != nil {
		t.Fatal(err)
	}
	if err := l.ReadTo(within(t), 15, 20, expect(t, 0)); !errors.Is(err, bus.ErrGap) {
		t.Errorf("a log that was emptied: %v", err)
	}
	fill(t, l, subject, 21, 22)
	if err := l.ReadTo(within(t), 21, 22, expect(t, 21)); err != nil {
		t.Error(err)
	}
}

var errEnough = errors.New("enough")

// A live reader is woken by what comes.
//
// followGoesOn reads what is there, what comes meanwhile, and from the middle again.
func followGoesOn(t *testing.T, b *bus.Bus) {
	l, subject := newLog(t, b, 0)
	fill(t, l, subject, 1, 50)
	var writers sync.WaitGroup
	defer writers.Wait()
	check := expect(t, 1)
	err := l.FollowBy(within(t), 1, 0, func(m bus.Message) error {
		if m.Sequence == 50 {
			writers.Go(func() { fill(t, l, subject, 51, 100) })
		}
		if err := check(m); err != nil || m.Sequence < 100 {
			return err
		}
		return errEnough
	})
	if !errors.Is(err, errEnough) {
		t.Fatal(err)
	}
	check = expect(t, 99)
	err = l.FollowBy(within(t), 99, 0, func(m bus.Message) error {
		if m.Sequence == 100 {
			writers.Wait()
			writers.Go(func() { fill(t, l, subject, 101, 101) })
		}
		if err := check(m); err != nil || m.Sequence < 101 {
			return err
		}
		return errEnough
	})
	if !errors.Is(err, errEnough) {
		t.Fatal(err)
	}
}

// A reader that is told to end does, while it reads and while it waits.
func followEnds(t *testing.T, b *bus.Bus) {
	l, subject := newLog(t, b, 0)
	fill(t, l, subject, 1, 1)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := l.FollowBy(ctx, 1, 0, func(bus.Message) error { cancel(); return nil })
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
	fill(t, l, subject, 2, 20)
	ctx, cancel = context.WithCancel(t.Context())
	defer cancel()
	err = l.ReadTo(ctx, 1, 20, func(m bus.Message) error {
		if m.Sequence > 3 {
			t.Errorf("message %d comes long after the end", m.Sequence)
		}
		cancel()
		return ctx.Err()
	})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("while it reads: %v", err)
	}
	waiting, done := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer done()
	if err := l.FollowBy(waiting, 21, 0, nil); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("while it waits: %v", err)
	}
	if err := b.Follow(within(t), "NONE", 1, nil); !errors.Is(err, bus.ErrNotFound) {
		t.Errorf("no stream: %v", err)
	}
}

// deleteUnderReader deletes a log of which a reader has had all three messages, and returns
// how that ends.
func deleteUnderReader(ctx context.Context, t *testing.T) (b *bus.Bus, name, subject string, followed <-chan error) {
	t.Helper()
	server := start(t, t.TempDir(), "127.0.0.1:0")
	b = connect(t, bus.Config{URL: server.URL()})
	l, subject := newLog(t, b, 0)
	fill(t, l, subject, 1, 3)
	ctx, cancel := context.WithCancel(ctx)
	t.Cleanup(cancel)
	seen, ended := make(chan uint64, 100), make(chan error, 1)
	go func() {
		ended <- l.FollowBy(ctx, 1, 0, func(m bus.Message) error {
			seen <- m.Sequence
			return nil
		})
	}()
	awaitSequence(t, seen, 3)
	if err := b.RemoveLog(ctx, l.Name()); err != nil {
		t.Fatal(err)
	}
	return b, l.Name(), subject, ended
}

// TestStreamIsDeletedUnderItsReader: a reader of a stream that is no more is told, and does
// not wait for it to come back.
func TestStreamIsDeletedUnderItsReader(t *testing.T) {
	t.Parallel()
	_, _, _, followed := deleteUnderReader(within(t), t)
	if err := <-followed; !errors.Is(err, bus.ErrNotFound) {
		t.Errorf("its reader ended with %v", err)
	}
}

// TestStreamIsReplacedUnderItsReader: a stream that was deleted and created again under the
// same name has other messages at the same sequences; its reader is told, and does not wait
// for those that follow.
func TestStreamIsReplacedUnderItsReader(t *testing.T) {
	t.Parallel()
	ctx := within(t)
	b, name, subject, followed := deleteUnderReader(ctx, t)
	again, err := b.OpenLog(ctx, events.Stream{Name: name, Subjects: []string{subject}})
	if err != nil {
		t.Fatal(err)
	}
	fill(t, again, subject, 1, 2)
	if err := <-followed; !errors.Is(err, bus.ErrNotFound) {
		t.Errorf("its reader ended with %v", err)
	}
}

// A reader that takes so long over a message that the server drops its consumer goes on with another.
func TestReaderOutlivesItsConsumer(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const last = 100
	ctx := within(t)
	b := connect(t, bus.Config{URL: start(t, t.TempDir(), "127.0.0.1:0").URL()})
	l, subject := newLog(t, b, 0)
	fill(t, l, subject, 1, last)
	_, stream := bareStream(t, b, l.Name())
	check := expect(t, 1)
	// It asks for so little at a time that no request waits at the server, to be told of the end.
	err := l.FollowBy(ctx, 1, 2<<10, func(m bus.Message) error {
		switch err := check(m); {
		case err != nil:
			return err
		case m.Sequence == 1:
			return stream.DeleteConsumer(ctx, <-stream.ConsumerNames(ctx).Name())
		case m.Sequence == last:
			return errEnough
		}
		return nil
	})
	if !errors.Is(err, errEnough) {
		t.Errorf("it ended with %v", err)
	}
}

// TestReadersLeaveNoConsumers: a reader that has ended has no consumer at the server,
// which allows only so many.
func TestReadersLeaveNoConsumers(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	if _, err := at.Bus.Publish(t.Context(), events.StreamPools, &events.PoolCreated{Pool: "vms"}); err != nil {
		t.Fatal(err)
	}
	for range 20 {
		if err := at.Bus.ReadTo(t.Context(), events.StreamPools, 1, 1, func(bus.Message) error { return nil }); err != nil {
			t.Fatal(err)
		}
	}
	js, err := jetstream.New(at.Bus.Conn())
	if err != nil {
		t.Fatal(err)
	}
	stream, err := js.Stream(t.Context(), events.StreamPools)
	if err != nil {
		t.Fatal(err)
	}
	if n := stream.CachedInfo().State.Consumers; n != 0 {
		t.Errorf("%d consumers are left at the server", n)
	}
}
