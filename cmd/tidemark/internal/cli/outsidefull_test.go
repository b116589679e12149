package cli

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/stream/bus"
)

// limitStore sets how many bytes the only account of a server may store; -1 is no limit.
func limitStore(t *testing.T, s *server.Server, bytes int64) {
	t.Helper()
	limits := server.JetStreamAccountLimits{MaxMemory: -1, MaxStore: bytes, MaxStreams: -1, MaxConsumers: -1}
	if err := s.GlobalAccount().UpdateJetStreamLimits(map[string]server.JetStreamAccountLimits{"": limits}); err != nil {
		t.Fatal(err)
	}
}

// TestOutsideStoreIsFull fills what an account may store at a NATS server that is none of ours:
// a part is kept for what makes room, the place is named, and writers go on when there is room.
func TestOutsideStoreIsFull(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	outside := startOutside(t, false)
	url := outside.ClientURL()
	s := startServe(t, "--data", t.TempDir(), "--nats-url", url, "--durability", "relaxed")
	run := func(command string) string {
		t.Helper()
		code, out, messages := tidemark(t, "", append(strings.Fields(command), "--nats-url", url)...)
		if code != 0 && code != 5 {
			t.Fatalf("%s: %s", command, messages)
		}
		return out
	}
	run("pool create vms")
	run("image create vms/prod/disk --size 64MiB")
	run("image create vms/prod/unused --size 64MiB")
	conn, err := nbdclient.Dial(t.Context(), "unix", s.socket, "vms/prod/disk")
	if err != nil {
		t.Fatal(err)
	}
	b, other := otherStream(t, url)
	for last := range uint64(24) { // MiB
		if _, err := other.Append(t.Context(), other.Name(), make([]byte, 1<<20), last); err != nil {
			t.Fatal(err)
		}
	}
	limitStore(t, outside, 28<<20)
	written := make(chan error, 1)
	go func() { written <- conn.WriteAt(t.Context(), make([]byte, 1<<20), 0, true) }()
	sitetest.Eventually(t, "status names what is full", func() bool {
		return strings.Contains(run("status"), "the storage of the NATS server at "+url+" is full")
	})
	run("image remove vms/prod/unused")
	if out := run("image list vms/prod"); strings.Contains(out, "unused") {
		t.Errorf("the reserve is of no use:\n%s", out)
	}
	if err := b.RemoveLog(t.Context(), other.Name()); err != nil {
		t.Fatal(err)
	}
	if err := <-written; err != nil {
		t.Errorf("a write that waited for room: %v", err)
	}
	sitetest.Eventually(t, "status is well again", func() bool { return !strings.Contains(run("status"), "is full") })
}

// otherStream makes a stream of another program's in the account of a site.
func otherStream(t *testing.T, url string) (*bus.Bus, *bus.Log) {
	t.Helper()
	b, err := bus.Connect(bus.Config{Name: "other", URL: url, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	log, err := b.OpenLog(t.Context(), events.Stream{Name: "OTHER", Subjects: []string{"OTHER"}})
	if err != nil {
		t.Fatal(err)
	}
	return b, log
}

// TestRefusedByTheStore appends more than a server takes that tells nothing beforehand: the log
// is full then, and the server's storage is named, not the journal's bound.
func TestRefusedByTheStore(t *testing.T) {
	outside := startOutside(t, false)
	_, log := otherStream(t, outside.ClientURL())
	limitStore(t, outside, 1<<20)
	message := make([]byte, 700<<10)
	if _, err := log.Append(t.Context(), log.Name(), message, 0); err != nil {
		t.Fatal(err)
	}
	_, err := log.Append(t.Context(), log.Name(), message, 1)
	if !errors.Is(err, bus.ErrFull) || errors.Is(err, bus.ErrBound) || !strings.Contains(diskspace.FullDisk(err), "NATS server at "+outside.ClientURL()) {
		t.Errorf("beyond the account's limit: %v", err)
	}
	limitStore(t, outside, -1)
	if _, err := log.Append(t.Context(), log.Name(), message, 1); err != nil {
		t.Error(err)
	}
}

// TestStoreThatDoesNotAnswer appends to a log whose server answers everything but that, as JetStream
// does after its disk was full: that is told while the append is tried again, and at its end.
func TestStoreThatDoesNotAnswer(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	outside := startOutside(t, false, &server.User{Username: "u", Password: "p", Permissions: &server.Permissions{
		Publish: &server.SubjectPermission{Deny: []string{"OTHER"}},
	}})
	_, log := otherStream(t, strings.Replace(outside.ClientURL(), "//", "//u:p@", 1))
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		_, err := log.Append(ctx, log.Name(), []byte("x"), 0)
		ended <- err
	}()
	sitetest.Eventually(t, "the log is known to be frozen", func() bool { return log.Frozen() != nil })
	if err := log.Frozen(); !errors.Is(err, bus.ErrFull) || !strings.Contains(diskspace.FullDisk(err), "answers, and stores nothing") {
		t.Error(err)
	}
	stop()
	if err := <-ended; !errors.Is(err, bus.ErrUndecided) || errors.Is(err, bus.ErrFull) || !strings.Contains(err.Error(), "stores nothing") {
		t.Error(err)
	}
	if err := log.Frozen(); err != nil {
		t.Errorf("nobody appends: %v", err)
	}
}
