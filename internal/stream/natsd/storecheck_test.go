package natsd

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/natsd/jsfile"
)

// Permissions do not stop root, so the block is replaced by a link to itself, which no user can open.
func TestBlockThatCannotBeOpenedStopsTheStart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	acknowledged := killOne(t, dir)
	blocks, _ := filepath.Glob(filepath.Join(jsfile.StreamsFolder(dir), "JOURNAL*", "msgs", "1.blk"))
	if len(blocks) != 1 {
		t.Fatalf("the journal's first blocks: %q", blocks)
	}
	block, kept := blocks[0], filepath.Join(dir, "kept")
	if err := errors.Join(os.Rename(block, kept), os.Symlink(block, block)); err != nil {
		t.Fatal(err)
	}
	s, err := Start(t.Context(), config(dir))
	if err == nil {
		s.Stop()
	}
	if fault.CodeOf(err) != fault.NotReady || !strings.Contains(err.Error(), block) {
		t.Fatalf("the start does not refuse %s: %v", block, err)
	}
	if err := errors.Join(os.Remove(block), os.Rename(kept, block)); err != nil {
		t.Fatal(err)
	}
	connect(t, start(t, config(dir))).mustHold(1, acknowledged)
}

// A server that was stopped in this process may still be removing the files of a deleted or purged stream.
func TestRemainsOfAStreamDoNotStopTheStart(t *testing.T) {
	t.Parallel()
	for _, folder := range []string{".DELETED", filepath.Join(testStream, "__msgs__")} {
		dir, _, last := stoppedJournal(t, 1<<10)
		remains := jsfile.StreamFolder(dir, folder)
		if err := errors.Join(os.Mkdir(remains, 0o700), os.Symlink("gone", filepath.Join(remains, "2.blk"))); err != nil {
			t.Fatal(err)
		}
		if err := config(dir).store().SyncTree(jsfile.StreamFolder(dir, testStream)); err != nil {
			t.Error(err)
		}
		connect(t, start(t, config(dir))).mustHold(1, last)
	}
}

// stoppedJournal returns a store that was closed in order, the folder with its journal's blocks, and the last message.
func stoppedJournal(t *testing.T, size int) (dir, blocks string, last uint64) {
	t.Helper()
	dir = t.TempDir()
	s := start(t, config(dir))
	last = connect(t, s).publishBytes(1, size)
	s.Stop()
	return dir, filepath.Join(jsfile.StreamsFolder(dir), testStream, "msgs"), last
}

func mustRefuse(t *testing.T, cfg Config, text string) {
	t.Helper()
	s, err := Start(t.Context(), cfg)
	if err == nil {
		s.Stop()
	}
	if fault.CodeOf(err) != fault.NotReady || !strings.Contains(err.Error(), text) {
		t.Errorf("the start is not refused for %s: %v", text, err)
	}
}

func TestInvalidBlockIsSaved(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		folder string
		change func([]byte) []byte
	}{
		"a flipped bit":  {"damaged", func(b []byte) []byte { b[len(b)/2] ^= 1; return b }},
		"a wrong length": {"damaged", func(b []byte) []byte { b[3] = 0x7f; return b }},
		"a short end":    {"torn", func(b []byte) []byte { return b[:len(b)-5] }},
		"a zeroed end":   {"torn", func(b []byte) []byte { return append(b, make([]byte, 4096)...) }},
	} {
		dir, blocks, _ := stoppedJournal(t, 1<<18)
		block := filepath.Join(blocks, "1.blk")
		content := c.change(must(os.ReadFile(block))(t))
		if err := errors.Join(os.WriteFile(block, content, 0o600), os.Remove(filepath.Join(blocks, "index.db"))); err != nil {
			t.Fatal(err)
		}
		var log strings.Builder
		cfg := config(dir)
		cfg.Log = slog.New(slog.NewTextHandler(&log, nil))
		start(t, cfg).Stop()
		copies, _ := filepath.Glob(filepath.Join(dir, "*", testStream, "*.blk"))
		if len(copies) != 1 || !strings.HasPrefix(copies[0], filepath.Join(dir, c.folder)) || !bytes.Equal(must(os.ReadFile(copies[0]))(t), content) {
			t.Errorf("%s: the copies are %q, want one in %s", name, copies, c.folder)
		}
		if reported := len(jsfile.DamagedCopies(dir)) > 0; reported != (c.folder == "damaged") {
			t.Errorf("%s: reported: %t", name, reported)
		}
		if left, _ := os.ReadFile(block); !strings.Contains(log.String(), fmt.Sprintf(" offset=%d ", len(left))) {
			t.Errorf("%s: the server keeps %d bytes, and the check says:\n%s", name, len(left), &log)
		}
	}
}

// Unlike a write that has failed, a stored message that is lost must not give its sequence to another.
func TestIndexOfALostMessageStays(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := start(t, config(dir))
	must(connect(t, s).js.Publish(t.Context(), testSubject, []byte("stored")))(t)
	s.Stop()
	block := blockFile(s, "1")
	if err := errors.Join(os.Truncate(block, 0), config(dir).store().Check()); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(filepath.Dir(block), "index.db")); err != nil {
		t.Error(err)
	}
}

// firstRecordBytes returns the length of the first record in a block.
func firstRecordBytes(b []byte) int { return int(binary.LittleEndian.Uint32(b) &^ (1 << 31)) }

// The check must agree with the server on when an index counts, or it reads too much or misses a truncation.
func TestCheckReadsWhatTheServerWillRead(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	dir := t.TempDir()
	s := start(t, config(dir))
	c := connect(t, s)
	c.publishBytes(1, 18<<20)
	if _, err := c.js.Publish(t.Context(), testSubject, nil, jetstream.WithMsgID("with headers")); err != nil {
		t.Fatal(err)
	}
	if err := c.stream.DeleteMsg(t.Context(), 3); err != nil {
		t.Fatal(err)
	}
	s.Stop()
	index := filepath.Join(jsfile.StreamFolder(dir, testStream), "msgs", "index.db")
	rewrite := func(file string, change func([]byte) []byte) {
		t.Helper()
		if err := os.WriteFile(file, change(must(os.ReadFile(file))(t)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	flip := func(b []byte) []byte { b[len(b)/2] ^= 1; return b }
	finds := func(what string, want bool) {
		t.Helper()
		err := config(dir).store().Check()
		if got := len(jsfile.DamagedCopies(dir)) > 0; got != want || err != nil {
			t.Errorf("%s: damage found: %t, %v", what, got, err)
		}
		if err := os.RemoveAll(filepath.Join(dir, "damaged")); err != nil {
			t.Fatal(err)
		}
	}
	rewrite(index, flip)
	finds("sound blocks", false)
	rewrite(blockFile(s, "1"), flip)
	finds("a damaged index", true)
	rewrite(index, flip)
	finds("a current index", false)
	rewrite(blockFile(s, "3"), func(b []byte) []byte { return append(b, b[:firstRecordBytes(b)]...) })
	finds("a last block that has grown", true)
	rewrite(blockFile(s, "3"), func(b []byte) []byte { return b[:len(b)-firstRecordBytes(b)] })
	finds("the last block as it was", false)
	rewrite(blockFile(s, "3"), flip)
	finds("a damaged last block", true)
	rewrite(blockFile(s, "3"), flip)
	if err := os.Remove(blockFile(s, "2")); err != nil {
		t.Fatal(err)
	}
	finds("a missing block", true)
}

// A folder in place of the key file passes the check, and makes the server fail as a shortage of files would.
func TestStreamThatTheServerFailsToOpenStays(t *testing.T) {
	t.Parallel()
	for _, inCluster := range []bool{false, true} {
		dir, blocks, last := stoppedJournal(t, 1<<18)
		cfg, obstacle := config(dir), filepath.Join(filepath.Dir(blocks), "meta.key")
		if err := os.Symlink(t.TempDir(), obstacle); err != nil {
			t.Fatal(err)
		}
		if inCluster {
			at := clusterAddresses(t, Replicas)
			cfg = clustered(dir, "n1", at[0], at)
			if err := markClustered(cfg); err != nil {
				t.Fatal(err)
			}
		}
		mustRefuse(t, cfg, testStream)
		if err := errors.Join(os.Remove(obstacle), os.RemoveAll(filepath.Join(dir, clusteredFile))); err != nil {
			t.Fatal(err)
		}
		connect(t, start(t, config(dir))).mustHold(1, last)
	}
}

// The server deletes a stream only after errors that no file can provoke, so this test deletes it in the server's place.
func TestStreamThatAFailedStartDeletesIsPutBack(t *testing.T) {
	t.Parallel()
	dir, blocks, last := stoppedJournal(t, 1<<18)
	failure := errors.New("cannot open the stream")
	err := config(dir).store().Protect(func() (bool, error) { return true, errors.Join(failure, os.RemoveAll(filepath.Dir(blocks))) })
	if !errors.Is(err, failure) {
		t.Errorf("the start: %v", err)
	}
	if !must(HasStream(dir, testStream))(t) {
		t.Error("the stream is missing after the failed start")
	}
	connect(t, start(t, config(dir))).mustHold(1, last)
}

func TestPinsOutlastAKillAndEndWithTheStart(t *testing.T) {
	t.Parallel()
	dir, blocks, last := stoppedJournal(t, 1<<18)
	killed := make(chan struct{})
	go func() {
		defer close(killed)
		t.Error(config(dir).store().Protect(func() (bool, error) { runtime.Goexit(); return false, nil }))
	}()
	<-killed
	if err := errors.Join(os.RemoveAll(filepath.Dir(blocks)), Settle(config(dir))); err != nil {
		t.Fatal(err)
	}
	if !must(HasStream(dir, testStream))(t) {
		t.Error("the stream is missing when serve examines its folder")
	}
	s := start(t, config(dir))
	c := connect(t, s)
	c.mustHold(1, last)
	if must(vfs.OS().Linked(filepath.Join(blocks, "1.blk")))(t) {
		t.Error("a pin keeps the block's space")
	}
	if err := c.js.DeleteStream(t.Context(), testStream); err != nil {
		t.Fatal(err)
	}
	s.Stop()
	start(t, config(dir))
	if must(HasStream(dir, testStream))(t) {
		t.Error("a stream that was deleted on purpose is back")
	}
}

// Tidemark compresses no stream, but an operator may, and programs may keep their own streams in its server.
func TestCompressedBlockIsNoDamage(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := start(t, config(dir))
	js := connect(t, s).js
	must(js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "OWN", Compression: jetstream.S2Compression, MaxBytes: 100 << 10}))(t)
	block := filepath.Join(jsfile.StreamsFolder(dir), "OWN", "msgs", "1.blk")
	for range 2 { // the second begins a new block, and the server compresses the first
		must(js.Publish(t.Context(), "OWN", make([]byte, 30<<10)))(t)
	}
	until(t, "the server compresses the first block", func(context.Context) error {
		if !bytes.HasPrefix(must(os.ReadFile(block))(t), []byte("cmp")) {
			return errors.New("it is plain")
		}
		return nil
	})
	s.Stop()
	err := config(dir).store().Check()
	if copies, _ := filepath.Glob(filepath.Join(dir, "*", "OWN", "*.blk")); len(copies) > 0 || err != nil {
		t.Errorf("the copies are %q: %v", copies, err)
	}
}
