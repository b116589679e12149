package natsd

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

func TestConnectionsForFiles(t *testing.T) {
	for files, want := range map[uint64]int{1024: 256, 20000: 5000, 1 << 20: connectionsMax, 1<<64 - 1: connectionsMax} {
		if got := connectionsFor(files); got != want {
			t.Errorf("%d files: %d connections, want %d", files, got, want)
		}
	}
}

// flood takes all connections of a server, and returns the last of them.
func flood(t *testing.T, s *Server) *nats.Conn {
	t.Helper()
	for {
		nc, err := nats.Connect(s.URL(), nats.NoReconnect())
		if err == nil {
			t.Cleanup(nc.Close)
		}
		if open, limit := s.Connections(); open == limit {
			return nc
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// TestStrangersTakeAllConnections: the site's own services come in, and go on; the limit is
// told, not a line for each who is refused; and a restart would not help, so the server is well.
func TestStrangersTakeAllConnections(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	cfg := config(t.TempDir())
	cfg.Connections = 40
	cfg.Log = slog.New(slog.NewTextHandler(&log, nil))
	s := start(t, cfg)
	c := connect(t, s)
	c.publish(1)
	last := flood(t, s)
	for range 3 {
		if _, err := nats.Connect(s.URL()); err == nil {
			t.Fatal("one more came in")
		}
	}
	if err := s.Healthy(); err != nil {
		t.Errorf("it wants to be restarted: %v", err)
	}
	own, err := nats.Connect("", s.InProcess(), nats.Timeout(10*time.Second))
	if err != nil {
		t.Fatalf("the site's own service does not come in: %v", err)
	}
	defer own.Close()
	if last.FlushTimeout(10*time.Second) == nil {
		t.Error("room was not made by those that came last")
	}
	c.publish(2)
	s.Stop()
	if n := strings.Count(log.String(), "all 40 connections"); n != 1 || strings.Contains(log.String(), "maximum connections") {
		t.Errorf("the limit was told %d times:\n%s", n, &log)
	}
}
