package bus_test

import (
	"bytes"
	"errors"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/stream/bus"
)

// A limit below what a log holds drops nothing, and leaves room for a tag; a higher one lets all in again.
func TestLimitOfALog(t *testing.T) {
	t.Parallel()
	b := inProcess(t, start(t, t.TempDir(), "127.0.0.1:0"))
	ctx := within(t)
	l, subject := newLog(t, b, 64<<20)
	data := bytes.Repeat([]byte("x"), 512<<10)
	const count = 20
	for i := range uint64(count) {
		if _, err := l.Append(ctx, subject, data, i); err != nil {
			t.Fatal(err)
		}
	}
	demand := func(what string, limit uint64, full bool) {
		t.Helper()
		state, err := l.State(ctx)
		if _, has := l.Size(); err != nil || has != limit || state.First != 1 || state.Last < count {
			t.Errorf("%s: a limit of %d, messages %d to %d, %v", what, has, state.First, state.Last, err)
		}
		if err := l.Room(diskspace.Data, 0); errors.Is(err, bus.ErrBound) != full {
			t.Errorf("%s: room for data: %v", what, err)
		}
	}
	demand("as it was opened", 64<<20, false)
	for _, c := range []struct {
		what  string
		limit uint64
		full  bool
	}{{"lowered", 4 << 20, true}, {"raised", 32 << 20, false}, {"none", 0, false}, {"lowered again", 8 << 20, true}} {
		if err := l.Limit(ctx, c.limit); err != nil {
			t.Fatal(err)
		}
		demand(c.what, c.limit, c.full)
	}
	if _, err := l.Append(ctx, subject, []byte("a tag"), count); err != nil {
		t.Errorf("a tag has no room: %v", err)
	}
	js, stream := bareStream(t, b, l.Name())
	cfg := stream.CachedInfo().Config
	cfg.MaxBytes = 100 << 20
	if _, err := js.UpdateStream(ctx, cfg); err != nil {
		t.Fatal(err)
	}
	demand("changed by an operator", 100<<20, false)
}

// bareStream returns a stream as an operator's tools see it.
func bareStream(t *testing.T, b *bus.Bus, name string) (jetstream.JetStream, jetstream.Stream) {
	t.Helper()
	js, err := jetstream.New(b.Conn())
	if err != nil {
		t.Fatal(err)
	}
	stream, err := js.Stream(within(t), name)
	if err != nil {
		t.Fatal(err)
	}
	return js, stream
}
