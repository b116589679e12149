package natsd

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/harness/sitetest/tier"
)

// taken returns a configuration whose address is in use.
func taken(t *testing.T) (Config, net.Listener) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() }) // it may be closed
	cfg := config(t.TempDir())
	cfg.Listen = l.Addr().String()
	return cfg, l
}

func TestStartWaitsForItsAddress(t *testing.T) {
	cfg, l := taken(t)
	leaving := time.AfterFunc(5*addressPollInterval, func() { _ = l.Close() })
	defer leaving.Stop()
	start(t, cfg)
}

func TestTakenAddressIsRefusedInTime(t *testing.T) {
	tier.Medium(t)
	cfg, _ := taken(t)
	ctx, cancel := context.WithTimeout(t.Context(), 50*addressPollInterval) // a busy machine has looked by then
	defer cancel()
	if _, err := Start(ctx, cfg); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("Start: %v", err)
	}
}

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
		nc, err := nats.Connect(s.URL(), nats.NoReconnect(), patient())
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

// TestStrangersTakeAllConnections: the site's own services still connect and work. The limit is logged once, not for
// each refused client. A restart would not help, so the server is healthy.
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
		if _, err := nats.Connect(s.URL(), patient()); err == nil {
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
