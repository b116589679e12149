package natsd

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestErrorThatAnotherSawFirst has a page that cannot be written, which the server's own sync
// hears of first: as Linux has it, only files that were open before hear of it again.
func TestErrorThatAnotherSawFirst(t *testing.T) {
	s := start(t, config(t.TempDir()))
	c := connect(t, s)
	broken := errors.New("broken disk")
	before, failed := map[*os.File]bool{}, false
	s.files.fsync = func(file *os.File) error {
		if failed && before[file] {
			return broken
		}
		before[file] = before[file] || !failed
		return file.Sync()
	}
	c.publish(1)
	if err := s.Sync(t.Context(), testStream); err != nil {
		t.Fatal(err)
	}
	c.publish(2)
	failed = true
	if err := s.Sync(t.Context(), testStream); !errors.Is(err, broken) {
		t.Errorf("what the disk has lost was called safe: %v", err)
	}
}

// TestFilesThatStayOpen: only the newest block of a stream does, until the stream is idle.
func TestFilesThatStayOpen(t *testing.T) {
	s := start(t, config(t.TempDir()))
	c := connect(t, s)
	b := s.files.stream(testStream)
	last := uint64(0)
	for range 3 {
		last = c.publishBytes(last+1, 9<<20)
		if err := s.Sync(t.Context(), testStream); err != nil {
			t.Fatal(err)
		}
		if len(b.handles.files) != 1 || b.handles.files[b.path(b.newest)] == nil {
			t.Errorf("open at block %d: %v", b.newest, b.handles.files)
		}
	}
	s.files.closeIdle(time.Now().Add(idleFileTimeout))
	if len(b.handles.files) != 0 {
		t.Errorf("%d files of an idle stream are open", len(b.handles.files))
	}
	c.publish(last + 1)
	if err := s.Sync(t.Context(), testStream); err != nil {
		t.Error(err)
	}
}

// TestTooManyOpenFiles: a moment without room for another open file loses nothing, and does
// not last.
func TestTooManyOpenFiles(t *testing.T) {
	s := start(t, config(t.TempDir()))
	connect(t, s).publish(1)
	b := s.files.stream(testStream)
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
	if err := s.Sync(t.Context(), testStream); err != nil {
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

// TestStreamMadeAnew: a journal that takes the name of one that was removed is synced whole,
// with its description and its folders.
func TestStreamMadeAnew(t *testing.T) {
	s := start(t, config(t.TempDir()))
	d := watch(t, s)
	c := connect(t, s)
	c.publish(1)
	if err := s.Sync(t.Context(), testStream); err != nil {
		t.Fatal(err)
	}
	if err := c.js.DeleteStream(t.Context(), testStream); err != nil {
		t.Fatal(err)
	}
	c = connect(t, s)
	d.taken()
	d.forgetRemoved()
	c.publish(1)
	if err := s.Sync(t.Context(), testStream); err != nil {
		t.Fatal(err)
	}
	synced := strings.Join(d.taken(), "\n") + "\n"
	for _, want := range []string{block("1"), testStream + "/msgs", testStream, ".", testStream + "/meta.inf", testStream + "/meta.sum"} {
		if !strings.Contains(synced, want+"\n") {
			t.Errorf("the sync of a stream that was made anew leaves %s out: %q", want, synced)
		}
	}
	connect(t, start(t, config(d.powerCut()))).mustHold(1, 1)
}
