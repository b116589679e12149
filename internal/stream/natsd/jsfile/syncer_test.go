package jsfile

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

const testJournal = "JOURNAL_test"

func storeIn(dir string) Store {
	return Store{Dir: dir, Log: slog.New(slog.DiscardHandler), Fsync: func(*os.File) error { return nil }}
}

// openBelow counts the files below a folder that this process has open, deleted or not.
func openBelow(t *testing.T, dir string) (n int) {
	t.Helper()
	descriptors, err := filepath.Glob("/proc/self/fd/*")
	if err != nil || len(descriptors) == 0 {
		t.Skip("the system does not list open files")
	}
	for _, descriptor := range descriptors {
		if name, _ := os.Readlink(descriptor); strings.HasPrefix(name, dir+"/") {
			n++
		}
	}
	return n
}

func TestPinnedBlocksAreBoundedAndReleased(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	s := NewSyncer(storeIn(root))
	const blocks = pinnedMax * 3 / 4
	for _, stream := range []string{"A", "B"} {
		writeBlocks(t, s.stream(stream), blocks)
	}
	s.PinOldest("missing")()
	for range 2 {
		releaseA, releaseB := s.PinOldest("A"), s.PinOldest("B")
		if a, all := openBelow(t, StreamFolder(root, "A")), openBelow(t, root); a != blocks || all != pinnedMax {
			t.Errorf("%d files are open, %d of them of the first stream", all, a)
		}
		releaseA()
		releaseB()
		if n := openBelow(t, root); n > 0 {
			t.Errorf("%d files stay open", n)
		}
	}
}

// writeBlocks gives a stream empty blocks, numbered from 1.
func writeBlocks(t *testing.T, b *blockFiles, count uint64) {
	t.Helper()
	if err := os.MkdirAll(b.dir, 0o700); err != nil {
		t.Fatal(err)
	}
	for n := range count {
		if err := os.WriteFile(b.path(n+1), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestFirstSyncOpensFewBlocksAtOnce(t *testing.T) {
	t.Parallel()
	f, most := NewSyncer(storeIn(t.TempDir())), 0
	b := f.stream(testJournal)
	b.handles.fsync = func(*os.File) error { most = max(most, len(b.handles.files)); return nil }
	writeBlocks(t, b, 99)
	if err := b.sync(); err != nil || most > 2 {
		t.Errorf("%d blocks were open at once: %v", most, err)
	}
}

// TestFilesThatStayOpen: only the newest block of a stream does, until the stream is idle.
func TestFilesThatStayOpen(t *testing.T) {
	s := NewSyncer(storeIn(t.TempDir()))
	writeBlocks(t, s.stream(testJournal), 1)
	b := s.stream(testJournal)
	for n := range uint64(3) {
		writeBlocks(t, b, n+2)
		if err := s.Sync(t.Context(), testJournal); err != nil {
			t.Fatal(err)
		}
		if len(b.handles.files) != 1 || b.handles.files[b.path(b.newest)] == nil {
			t.Errorf("open at block %d: %v", b.newest, b.handles.files)
		}
	}
	s.closeIdle(time.Now().Add(idleFileTimeout))
	if len(b.handles.files) != 0 {
		t.Errorf("%d files of an idle stream are open", len(b.handles.files))
	}
	if err := s.Sync(t.Context(), testJournal); err != nil {
		t.Error(err)
	}
}

func TestDeletedJournalsLeaveNothing(t *testing.T) {
	t.Parallel()
	f := NewSyncer(storeIn(t.TempDir()))
	const kept = "JOURNAL_0"
	for i := range 10 * dropDeletedMin {
		name := "JOURNAL_" + strconv.Itoa(i)
		blocks := filepath.Join(StreamsFolder(f.store.Dir), name, blocksFolder)
		err := errors.Join(os.MkdirAll(blocks, 0o700), os.WriteFile(filepath.Join(blocks, "1.blk"), nil, 0o600), f.stream(name).sync())
		if err == nil && name != kept {
			err = os.RemoveAll(StreamFolder(f.store.Dir, name))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if markers, err := os.ReadDir(filepath.Join(f.store.Dir, markerFolder)); err != nil || len(f.open) > dropDeletedMin || len(markers) != len(f.open) {
		t.Errorf("%d streams are known, and %d have a marker", len(f.open), len(markers))
	}
	if block, err := f.stream(kept).marker.read(); block != 1 || err != nil {
		t.Errorf("the marker of the remaining journal: %d, %v", block, err)
	}
}

// TestTooManyOpenFiles: a moment without room for another open file loses nothing, and does
// not last.
func TestTooManyOpenFiles(t *testing.T) {
	s := NewSyncer(storeIn(t.TempDir()))
	writeBlocks(t, s.stream(testJournal), 1)
	b := s.stream(testJournal)
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	none := limit
	none.Cur = 3
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &none); err != nil {
		t.Fatal(err)
	}
	err := b.sync()
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if !errors.Is(err, syscall.EMFILE) {
		t.Fatalf("without open files: %v", err)
	}
	if err := s.Sync(t.Context(), testJournal); err != nil {
		t.Errorf("it lasts: %v", err)
	}
	tries := 0
	err = retryOnShortage(t.Context(), func() error {
		if tries++; tries < 3 {
			return &os.PathError{Op: "open", Path: "x", Err: syscall.EMFILE}
		}
		return nil
	})
	if err != nil || tries != 3 {
		t.Errorf("%d tries, %v", tries, err)
	}
}

func TestSyncOfNoStream(t *testing.T) {
	t.Parallel()
	s := NewSyncer(storeIn(t.TempDir()))
	for i := range 100 {
		if err := s.Sync(t.Context(), fmt.Sprint("NONE", i)); err == nil {
			t.Error("a stream that is not there was synced")
		}
	}
	if n := len(s.open); n > 0 {
		t.Errorf("%d streams are remembered", n)
	}
}

// A stream is recreated, and the sync that notices it cannot open a block.
func TestInterruptedFullSyncIsRepeated(t *testing.T) {
	t.Parallel()
	b := NewSyncer(storeIn(t.TempDir())).stream(testJournal)
	writeBlocks(t, b, 2)
	if err := errors.Join(b.sync(), os.RemoveAll(b.dir)); err != nil {
		t.Fatal(err)
	}
	writeBlocks(t, b, 2)
	first, synced := b.path(1), map[string]bool{}
	b.handles.fsync = func(f *os.File) error { synced[f.Name()] = true; return nil }
	if err := errors.Join(os.Rename(first, first+".away"), os.Symlink(first, first), b.sync()); !errors.Is(err, syscall.ELOOP) {
		t.Fatalf("with a block that cannot be opened: %v", err)
	}
	if err := errors.Join(os.Rename(first+".away", first), b.sync()); err != nil || !synced[first] {
		t.Errorf("synced only %v: %v", synced, err)
	}
}

func TestCallersThatWaitShareTheNextSync(t *testing.T) {
	t.Parallel()
	var b *blockFiles
	var arrival uint64 // of a caller that comes during the latest fsync
	fsyncs, store := 0, storeIn(t.TempDir())
	store.Fsync = func(*os.File) error { fsyncs, arrival = fsyncs+1, b.begun.Load(); return nil }
	b = NewSyncer(store).stream(testJournal)
	writeBlocks(t, b, 1)
	if err := b.sync(); err != nil {
		t.Fatal(err)
	}
	during := arrival
	for i, want := range []bool{true, false, false} {
		fsyncs = 0
		if err := b.syncAfter(during); err != nil || fsyncs > 0 != want {
			t.Errorf("caller %d: %d fsyncs, %v", i, fsyncs, err)
		}
	}
	if err := b.sync(); err != nil || fsyncs == 0 {
		t.Errorf("a later caller: %d fsyncs, %v", fsyncs, err)
	}
}

func TestOnlyABlockThatGrowsSlowlyGetsSpaceAhead(t *testing.T) {
	const step = allocationStep
	for name, c := range map[string]struct{ before, size, want int64 }{
		"nearly empty":  {0, 100, 0},
		"enters a step": {step - 100, step + 100, step - 100},
		"within a step": {step + 100, step + 200, 0},
		"grows fast":    {step, 2*step + 100, 0},
		"a new block":   {100 * step, step + 100, 0},
	} {
		if got := spaceAhead(c.before, c.size); got != c.want {
			t.Errorf("%s: %d bytes, want %d", name, got, c.want)
		}
	}
}

// The server takes a block's size for the end of its messages.
func TestSpaceAheadLeavesABlockAsItIs(t *testing.T) {
	t.Parallel()
	b := NewSyncer(storeIn(t.TempDir())).stream("A")
	writeBlocks(t, b, 1)
	for _, size := range []int{1, allocationStep - 1, allocationStep + 1} {
		want := strings.Repeat("m", size)
		if err := errors.Join(os.WriteFile(b.path(1), []byte(want), 0o600), b.sync()); err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(b.path(1)); err != nil || string(got) != want {
			t.Errorf("%d bytes, want %d: %v", len(got), size, err)
		}
	}
}
