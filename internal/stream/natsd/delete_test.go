package natsd

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/natsd/jsfile"
)

// The server renames a stream's folder before it removes it. The new name must fit the file system too.
func TestJournalWithTheLongestNameIsDeleted(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	c := connect(t, start(t, config(t.TempDir())))
	long := strings.Repeat("x", 255)
	name := events.JournalStream(events.DirectoryName{Pool: long, Path: "/" + long}, "0123456789abcdef")
	cfg := jetstream.StreamConfig{Name: name, Subjects: []string{"long"}}
	if _, err := c.js.CreateStream(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	if _, err := c.js.Publish(t.Context(), "long", []byte("a write")); err != nil {
		t.Fatal(err)
	}
	if err := c.js.DeleteStream(t.Context(), name); err != nil {
		t.Errorf("delete: %v", err)
	}
	again, err := c.js.CreateStream(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if held := again.CachedInfo().State.Msgs; held != 0 {
		t.Errorf("a new journal of that name has %d messages of the deleted one", held)
	}
}

// A crash may come between the server's part of a deletion and the removal of the files.
func TestRepeatedDeletionRemovesWhatTheServerHasLeft(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	dir := t.TempDir()
	cfg := jetstream.StreamConfig{Name: strings.Repeat("x", 250), Subjects: []string{"long"}}
	folder := jsfile.StreamFolder(dir, cfg.Name)
	s := start(t, config(dir))
	must(connect(t, s).js.CreateStream(t.Context(), cfg))(t)
	s.Stop()
	if err := os.Remove(filepath.Join(folder, "meta.inf")); err != nil {
		t.Fatal(err)
	}
	c := connect(t, start(t, config(dir)))
	if err := errors.Join(c.js.DeleteStream(t.Context(), cfg.Name), c.nc.Flush()); !errors.Is(err, jetstream.ErrStreamNotFound) {
		t.Errorf("delete: %v", err)
	}
	if _, err := os.Stat(folder); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the folder is left: %v", err)
	}
}
