package link

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"testing"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/natsd"
)

// A refusal takes longer than dialInterval, so some attempt is always under way. Waiting for them all would hide the
// cause, and keep a replica from a peer's new address for dialTimeout.
func TestDialEndsWhenEveryNodeHasRefused(t *testing.T) {
	tier.Medium(t)
	log := slog.New(slog.DiscardHandler)
	server, err := natsd.Start(t.Context(), natsd.Config{Name: "east", Dir: t.TempDir(), Listen: "127.0.0.1:0", Sync: natsd.SyncNever, Auth: true, Log: log})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Stop()
	if _, err := dial(t.Context(), address{name: "west", urls: []string{server.URL()}, log: log}); fault.CodeOf(err) != fault.Denied {
		t.Errorf("the dial ends with: %v", err)
	}
}

// The NATS client drops the data of a write that times out, and would go on in the middle of a message.
func TestWireEndsWhenAWriteTimesOut(t *testing.T) {
	near, far := net.Pipe()
	defer far.Close()
	conn, err := (&dialer{ctx: t.Context(), traffic: newTraffic()}).watch(near, nil)
	if err = errors.Join(err, near.SetDeadline(time.Unix(1, 0))); err != nil {
		t.Fatal(err)
	}
	for _, want := range []error{os.ErrDeadlineExceeded, io.ErrClosedPipe} {
		if _, err := conn.Write([]byte("PING")); !errors.Is(err, want) {
			t.Errorf("the write ends with %v, want %v", err, want)
		}
	}
}
