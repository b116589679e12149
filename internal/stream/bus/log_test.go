package bus_test

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/stream/bus"
)

func appendAndRead(t *testing.T, b *bus.Bus) {
	l, subject := newLog(t, b, 0)
	ctx := within(t)
	fill(t, l, subject, 1, 300)
	if err := l.Sync(ctx); err != nil {
		t.Fatal(err)
	}
	sizeIsKnown(t, b, l)
	if err := l.ReadTo(ctx, 1, 300, expect(t, 1)); err != nil {
		t.Error(err)
	}
	if err := l.ReadTo(ctx, 0, 2, expect(t, 1)); err != nil {
		t.Error(err)
	}
	if err := l.ReadTo(ctx, 299, 300, expect(t, 299)); err != nil {
		t.Error(err)
	}
	if err := l.ReadTo(ctx, 301, 300, func(bus.Message) error { return errors.New("called") }); err != nil {
		t.Error(err)
	}
	m, err := l.Get(ctx, 7)
	if err != nil || m.Sequence != 7 || m.Subject != subject || string(m.Data) != string(text(7)) {
		t.Errorf("got %+v, %v", m, err)
	}
	if m, err := b.Last(ctx, l.Name(), subject); err != nil || m.Sequence != 300 {
		t.Errorf("last: %+v, %v", m, err)
	}
	if st, err := l.State(ctx); err != nil || st.First != 1 || st.Last != 300 || st.Bytes == 0 || st.MaxBytes != 0 {
		t.Errorf("state: %+v, %v", st, err)
	}
}

// sizeIsKnown: what a log holds is known without asking, closely enough, and exactly once it
// was asked.
func sizeIsKnown(t *testing.T, b *bus.Bus, l *bus.Log) {
	t.Helper()
	counted, _ := l.Size()
	began := l.Since()
	is, err := b.State(within(t), l.Name())
	if err != nil {
		t.Fatal(err)
	}
	if apart := float64(counted) / float64(is.Bytes); apart < 0.9 || apart > 1.1 {
		t.Errorf("%d bytes were counted, the log holds %d", counted, is.Bytes)
	}
	if off := is.Since.Sub(began.Time()); off.Abs() > 5*time.Second {
		t.Errorf("its first message is of %s, noted was %s", is.Since, began.Time())
	}
	if _, err := l.State(within(t)); err != nil {
		t.Fatal(err)
	}
	if asked, _ := l.Size(); asked != is.Bytes {
		t.Errorf("%d bytes after it was asked, which has %d", asked, is.Bytes)
	}
}

func fence(t *testing.T, b *bus.Bus) {
	l, subject := newLog(t, b, 0)
	fill(t, l, subject, 1, 3)
	for last, want := range map[uint64]error{
		0: bus.ErrOvertaken, 1: bus.ErrOvertaken, 2: bus.ErrOvertaken, 4: bus.ErrRolledBack, 100: bus.ErrRolledBack,
	} {
		if seq, err := l.Append(within(t), subject, []byte("of the overtaken writer"), last); !errors.Is(err, want) || seq != 0 {
			t.Errorf("behind %d: %d, %v", last, seq, err)
		}
	}
	if err := l.ReadTo(within(t), 1, 3, expect(t, 1)); err != nil {
		t.Error(err)
	}
	fill(t, l, subject, 4, 4)
}

// lostAnswer: a message that was stored already is the one that was to be stored.
func lostAnswer(t *testing.T, b *bus.Bus) {
	l, subject := newLog(t, b, 0)
	fill(t, l, subject, 1, 5)
	for _, last := range []uint64{4, 2, 0} {
		if seq, err := l.Append(within(t), subject, text(last+1), last); err != nil || seq != last+1 {
			t.Errorf("again behind %d: %d, %v", last, seq, err)
		}
	}
	if st, err := l.State(within(t)); err != nil || st.Last != 5 {
		t.Errorf("stored again: %+v, %v", st, err)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := l.Append(ended, subject, text(6), 5); !errors.Is(err, bus.ErrUndecided) {
		t.Errorf("of a caller that is gone: %v", err)
	}
}

func asErrFull(t *testing.T, b *bus.Bus) {
	l, subject := newLog(t, b, 64<<10)
	data := make([]byte, 10<<10)
	last := uint64(0)
	for {
		data[0] = byte(last)
		seq, err := l.Append(within(t), subject, data, last)
		if errors.Is(err, bus.ErrFull) {
			break
		}
		if err != nil || last > 10 {
			t.Fatalf("append %d: %v", last+1, err)
		}
		last = seq
	}
	if st, err := l.State(within(t)); err != nil || st.Last != last || st.First != 1 || st.MaxBytes != 64<<10 {
		t.Errorf("what was there is not untouched: %+v, %v", st, err)
	}
	if _, err := l.Append(within(t), subject, data, last-1); !errors.Is(err, bus.ErrOvertaken) && !errors.Is(err, bus.ErrFull) {
		t.Errorf("an overtaken writer of a full log: %v", err)
	}
	if err := l.Trim(within(t), 3); err != nil {
		t.Fatal(err)
	}
	if seq, err := l.Append(within(t), subject, data, last); err != nil || seq != last+1 {
		t.Errorf("after a purge: %d, %v", seq, err)
	}
}

func tooLarge(t *testing.T, b *bus.Bus) {
	l, subject := newLog(t, b, 0)
	if _, err := l.Append(within(t), subject, make([]byte, 3<<20), 0); !errors.Is(err, nats.ErrMaxPayload) {
		t.Errorf("got %v", err)
	}
	fill(t, l, subject, 1, 1)
}

func deleted(t *testing.T, b *bus.Bus) {
	l, subject := newLog(t, b, 0)
	fill(t, l, subject, 1, 1)
	for range 2 {
		if err := b.RemoveLog(within(t), l.Name()); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := l.Append(within(t), subject, text(2), 1); !errors.Is(err, bus.ErrNotFound) {
		t.Errorf("append: %v", err)
	}
	if _, err := b.ExistingLog(within(t), l.Name()); !errors.Is(err, bus.ErrNotFound) {
		t.Errorf("open: %v", err)
	}
}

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
		if err := l.CheckSpace(diskspace.Data, 0); errors.Is(err, bus.ErrBound) != full {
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

// An external server reserves each stream's limit: history gets the rest, and gives it back for a higher limit.
func TestHistoryOnASmallServer(t *testing.T) {
	t.Parallel()
	s, err := server.NewServer(&server.Options{DontListen: true, NoSigs: true, JetStream: true, StoreDir: t.TempDir(), JetStreamMaxStore: 16 << 20})
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	if !s.ReadyForConnections(time.Minute) {
		t.Fatal("the server does not start")
	}
	b, ctx := connect(t, bus.Config{Options: []nats.Option{nats.InProcessServer(s)}}), within(t)
	l, subject := newLog(t, b, 4<<20)
	grant := func(wants, want uint64) {
		t.Helper()
		if got, err := l.Grant(ctx, wants, wants); got != want || err != nil {
			t.Fatalf("of %d bytes %d are granted, want %d: %v", wants, got, want, err)
		}
	}
	grant(10<<20, 10<<20)
	grant(13<<20, 10<<20)
	for i := range uint64(22) {
		if _, err := l.Append(ctx, subject, bytes.Repeat([]byte("x"), 512<<10), i); err != nil {
			t.Fatal(err)
		}
	}
	if l, err = b.OpenLog(ctx, events.Stream{Name: l.Name(), MaxBytes: 3 << 20}); err != nil {
		t.Fatal(err)
	}
	if err := l.CheckSpace(diskspace.Data, 1<<20); err != nil || l.Kept() != 10<<20 || l.Crowded() {
		t.Errorf("opened again, %d bytes are history: %v", l.Kept(), err)
	}
	if err := l.Limit(ctx, 32<<20); !errors.Is(err, bus.ErrFull) || l.Crowded() {
		t.Errorf("a limit that the server has no room for anyway: %v", err)
	}
	if err := l.Limit(ctx, 8<<20); err != nil || !l.Crowded() {
		t.Errorf("history does not give way to a higher limit: %v", err)
	}
	grant(10<<20, 5<<20)
	state, err := l.State(ctx)
	if _, limit := l.Size(); err != nil || limit != 8<<20 || state.First != 1 {
		t.Errorf("a limit of %d, the first message is %d: %v", limit, state.First, err)
	}
}
