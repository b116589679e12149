package bus_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
)

// The test fails when a server deletes such a journal by itself. The work-around can then go.
func TestExternalServerKeepsNoMessageOfALongJournal(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	dir := t.TempDir()
	external, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, JetStream: true, StoreDir: dir, NoSigs: true})
	if err != nil {
		t.Fatal(err)
	}
	external.Start()
	t.Cleanup(func() { external.Shutdown(); external.WaitForShutdown() })
	if !external.ReadyForConnections(time.Minute) {
		t.Fatal("the server does not start")
	}
	b := connect(t, bus.Config{URL: external.ClientURL()})
	replace := func(nameBytes int) (events.Stream, error) {
		s := events.Stream{Name: "JOURNAL_" + strings.Repeat("x", nameBytes-8), Subjects: []string{"long"}}
		l, err := b.OpenLog(within(t), s)
		if err != nil {
			t.Fatal(err)
		}
		fill(t, l, "long", 1, 3)
		if err := b.RemoveLog(within(t), s.Name); err != nil {
			t.Fatal(err)
		}
		if l, err = b.OpenLog(within(t), s); err != nil {
			return s, err
		}
		fill(t, l, "long", 1, 1)
		return s, b.RemoveLog(within(t), s.Name)
	}

	if _, err := replace(231); err != nil {
		t.Errorf("the longest name that the server deletes: %v", err)
	}
	s, err := replace(232)
	if fault.CodeOf(err) != fault.NotReady {
		t.Fatalf("a journal is made from the files of a deleted one: %v", err)
	}
	folder := filepath.Join(dir, "jetstream", server.DEFAULT_GLOBAL_ACCOUNT, "streams", s.Name)
	blocks, _ := filepath.Glob(filepath.Join(folder, "msgs", "*.blk"))
	for _, block := range blocks {
		if content, err := os.ReadFile(block); err != nil || strings.Contains(string(content), "message") {
			t.Errorf("%s keeps a message (%v)", filepath.Base(block), err)
		}
	}
	if err := os.RemoveAll(folder); err != nil || len(blocks) == 0 {
		t.Fatalf("%d blocks were left: %v", len(blocks), err)
	}
	l, err := b.OpenLog(within(t), s)
	if err != nil {
		t.Fatal(err)
	}
	fill(t, l, "long", 1, 1)
}
