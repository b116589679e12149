// Package sitetest has the helpers that the tests of several packages share: a site in the test's own process (a NATS
// server, its streams, a node), a link that fails on demand, waits with a deadline, and a check that no seat
// ever had two hosts at a time.
//
// Nothing here sleeps. A test waits for an observable condition, for at most [WaitTimeout]. [Within] and [Prompt] check
// durations, and allow for a busy machine.
package sitetest

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/cluster/site"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

// Site is a site in the test's process.
type Site struct {
	Bus    *bus.Bus
	Node   site.Node
	Server *natsd.Server
	Log    *slog.Logger
}

// Start creates a site in a new [Folder]. It is stopped when the test ends.
func Start(t testing.TB, name string) *Site {
	t.Helper()
	return StartIn(t, name, Folder(t))
}

// StartIn starts a site in a folder, which may hold one already.
func StartIn(t testing.TB, name, dir string) *Site {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), WaitTimeout)
	defer cancel()
	log := slog.New(slog.NewTextHandler(testWriter{t}, &slog.HandlerOptions{Level: slog.LevelInfo}))
	server, err := natsd.Start(ctx, natsd.Config{
		Name: name, Dir: dir + "/nats", Listen: "127.0.0.1:0", Sync: natsd.SyncFiles, Log: log,
	})
	if err != nil {
		t.Fatalf("start NATS: %v", err)
	}
	t.Cleanup(server.Stop)
	b, err := bus.Connect(bus.Config{Name: name, Syncer: server, Log: log, Dial: server.Dial, Options: []nats.Option{server.InProcess()}})
	if err != nil {
		t.Fatalf("connect: %v", err)
	}
	t.Cleanup(b.Close)
	if err := b.EnsureStreams(ctx, events.SiteStreams()); err != nil {
		t.Fatalf("create streams: %v", err)
	}
	self, err := site.Identify(ctx, b, name)
	if err != nil {
		t.Fatalf("identify site: %v", err)
	}
	incarnation, err := site.NewID()
	if err != nil {
		t.Fatal(err)
	}
	node := site.Node{Site: self, Name: "node", Incarnation: incarnation, Data: dir, URL: server.URL()}
	return &Site{Bus: b, Node: node, Server: server, Log: log}
}

// testWriter sends a log to the test's own. A broken invariant fails the test.
type testWriter struct{ t testing.TB }

func (w testWriter) Write(p []byte) (int, error) {
	w.t.Logf("%s", p)
	checkInvariants(w.t, string(p))
	return len(p), nil
}

// Run runs a service until the test ends, and waits for it.
func Run(t testing.TB, run func(context.Context) error) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx) }()
	stop = func() {
		cancel()
		if err := <-ended; err != nil {
			t.Errorf("service: %v", err)
		}
		ended <- nil
	}
	t.Cleanup(stop)
	return stop
}

// The pause between two polls is the time waited so far over pollDivisor, within these bounds.
const (
	pollIntervalMin = 5 * time.Millisecond
	pollIntervalMax = 50 * time.Millisecond
	pollDivisor     = 8
)

// Eventually waits until ok returns true, and fails the test after [WaitTimeout]. The longer it waits, the less often
// it polls: most polls send a request, and take the processor from the work that they wait for.
func Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	began := time.Now()
	for !ok() {
		waited := time.Since(began)
		if waited > WaitTimeout {
			t.Fatalf("never: %s", what)
		}
		<-time.After(min(max(waited/pollDivisor, pollIntervalMin), pollIntervalMax))
	}
}
