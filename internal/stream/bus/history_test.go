package bus_test

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/stream/bus"
)

// A server of its own sets aside what each stream may hold: history gets what is left, and gives it back
// for a higher limit.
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
	if err := l.Room(diskspace.Data, 1<<20); err != nil || l.Kept() != 10<<20 || l.Crowded() {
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
