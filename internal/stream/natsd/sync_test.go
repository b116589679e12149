package natsd

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/natsd/jsfile"
)

// disk stands in for what survives a power cut: a file is on it as it was when it was
// last synced.
type disk struct {
	t     testing.TB
	root  string // of the streams
	mu    sync.Mutex
	files map[string][]byte
	calls []string // what was synced, relative to the stream
	// during is called within each sync, after the content was taken.
	during func(name string)
}

// syncWith gives a running server another fsync for its streams.
func syncWith(s *Server, fsync func(*os.File) error) {
	s.files = jsfile.NewSyncer(jsfile.Store{Dir: s.cfg.Dir, Fsync: fsync})
}

// watch puts a disk under a server.
func watch(t testing.TB, s *Server) *disk {
	d := &disk{t: t, root: jsfile.StreamsFolder(s.cfg.Dir), files: map[string][]byte{}}
	syncWith(s, d.fsync)
	return d
}

func (d *disk) fsync(file *os.File) error {
	if err := file.Sync(); err != nil {
		return err
	}
	name := file.Name()
	content, err := os.ReadFile(name)
	d.mu.Lock()
	rel, _ := filepath.Rel(d.root, name)
	d.calls = append(d.calls, rel)
	if err == nil {
		d.files[rel] = content
	}
	during := d.during
	d.mu.Unlock()
	if during != nil {
		during(rel)
	}
	return nil
}

// taken returns what was synced since the last call.
func (d *disk) taken() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	calls := d.calls
	d.calls = nil
	return calls
}

// powerCut writes what survives into a folder for a new server.
func (d *disk) powerCut() string {
	d.t.Helper()
	dir := d.t.TempDir()
	d.mu.Lock()
	defer d.mu.Unlock()
	for rel, content := range d.files {
		name := filepath.Join(dir, "jetstream", jsfile.Account, "streams", rel)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			d.t.Fatal(err)
		}
		if err := os.WriteFile(name, content, 0o644); err != nil {
			d.t.Fatal(err)
		}
	}
	return dir
}

func block(n string) string { return testStream + "/msgs/" + n + ".blk" }

func blockFile(s *Server, n string) string { return jsfile.StreamFolder(s.cfg.Dir, block(n)) }

// TestSyncFilesConformance is the contract with this version of the server, on which
// SyncFiles rests: what is acknowledged stands in a block file at once, blocks are
// numbered on end, only the newest one grows, and what Sync has synced is all that a
// server needs after a power cut.
func TestSyncFilesConformance(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := start(t, config(t.TempDir()))
	d := watch(t, s)
	c := connect(t, s)
	last := uint64(0)
	for range 5 {
		last = c.publishBytes(last+1, 7<<20)
		if err := s.files.Find(testStream, payload(last)); err != nil {
			t.Fatalf("message %d: %v", last, err)
		}
		if err := s.Sync(t.Context(), testStream); err != nil {
			t.Fatal(err)
		}
	}
	blocks, err := filepath.Glob(blockFile(s, "*"))
	if err != nil || len(blocks) < 4 {
		t.Fatalf("%d blocks hold 35 MiB, %v", len(blocks), err)
	}
	number := uint64(1)
	for _, name := range blocks {
		content, err := os.ReadFile(name)
		rel, _ := filepath.Rel(d.root, name)
		if err != nil || !bytes.Equal(content, d.files[rel]) {
			t.Errorf("%s differs from what was synced (%v)", rel, err)
		}
		for found := true; found && number <= last; {
			_, content, found = bytes.Cut(content, payload(number))
			if found {
				number++
			}
		}
	}
	if number <= last {
		t.Fatalf("message %d does not follow the one before in the blocks", number)
	}
	c = connect(t, start(t, config(d.powerCut())))
	if got := c.last(); got != last {
		t.Fatalf("%d of %d messages survive the power cut", got, last)
	}
	c.mustHold(1, last)
}

// TestSyncCostsOneFsync proves that a sync touches the newest block only.
func TestSyncCostsOneFsync(t *testing.T) {
	t.Parallel()
	s := start(t, config(t.TempDir()))
	d := watch(t, s)
	c := connect(t, s)
	sync := func() []string {
		t.Helper()
		if err := s.Sync(t.Context(), testStream); err != nil {
			t.Fatal(err)
		}
		return d.taken()
	}
	c.publish(1)
	first := sync()
	for _, want := range []string{block("1"), testStream + "/msgs", testStream, ".", testStream + "/meta.inf", testStream + "/meta.sum"} {
		if !strings.Contains(strings.Join(first, "\n")+"\n", want+"\n") {
			t.Errorf("the first sync leaves %s out: %q", want, first)
		}
	}
	c.publish(2)
	if diff := cmp.Diff([]string{block("1")}, sync()); diff != "" {
		t.Errorf("(-want +got)\n%s", diff)
	}
	c.publishBytes(3, 18<<20)
	if diff := cmp.Diff([]string{block("1"), block("2"), block("3"), testStream + "/msgs", "../../../promised/" + testStream}, sync()); diff != "" {
		t.Errorf("over three blocks (-want +got)\n%s", diff)
	}
}

// TestBlockFilledDuringSync: messages that reach the newest block while it is being
// synced, and fill it, are covered by the next sync.
func TestBlockFilledDuringSync(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := start(t, config(t.TempDir()))
	d := watch(t, s)
	c := connect(t, s)
	last := c.publishBytes(1, 1<<20)
	if err := s.Sync(t.Context(), testStream); err != nil {
		t.Fatal(err)
	}
	d.during = func(string) {
		d.during = nil
		last = c.publishBytes(last+1, 9<<20)
	}
	for range 2 {
		if err := s.Sync(t.Context(), testStream); err != nil {
			t.Fatal(err)
		}
	}
	c = connect(t, start(t, config(d.powerCut())))
	if got := c.last(); got != last {
		t.Fatalf("%d of %d messages survive the power cut", got, last)
	}
	c.mustHold(1, last)
}

// TestTrimmed proves that the block in which a purge ended is synced, that syncing continues after it, and that a power
// cut brings back no hole.
func TestTrimmed(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := start(t, config(t.TempDir()))
	d := watch(t, s)
	c := connect(t, s)
	last := c.publishBytes(1, 30<<20)
	if err := s.Sync(t.Context(), testStream); err != nil {
		t.Fatal(err)
	}
	d.taken()
	cut := last * 2 / 3
	if err := c.stream.Purge(t.Context(), jetstream.WithPurgeSequence(cut)); err != nil {
		t.Fatal(err)
	}
	if err := s.Trimmed(t.Context(), testStream); err != nil {
		t.Fatal(err)
	}
	blocks, err := filepath.Glob(blockFile(s, "*"))
	if err != nil {
		t.Fatal(err)
	}
	oldest := blocks[0]
	rel, _ := filepath.Rel(d.root, oldest)
	if diff := cmp.Diff([]string{rel, testStream + "/msgs"}, d.taken()); diff != "" {
		t.Errorf("synced after the purge (-want +got)\n%s", diff)
	}
	last = c.publishBytes(last+1, 1<<20)
	if err := s.Sync(t.Context(), testStream); err != nil {
		t.Fatal(err)
	}
	d.forgetRemoved()
	c = connect(t, start(t, config(d.powerCut())))
	if got := c.last(); got != last {
		t.Fatalf("message %d of %d is the last to survive", got, last)
	}
	c.mustHold(cut, last)
}

// A block that a purge empties is rewritten if it has tombstones for earlier blocks.
func TestPurgeOfASubjectRewritesAMiddleBlock(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := start(t, config(t.TempDir()))
	d := watch(t, s)
	js := connect(t, s).js
	const name = "KEPT_test"
	stream := must(js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name, Subjects: []string{"kept.*"}}))(t)
	blocks := jsfile.StreamFolder(s.cfg.Dir, name+"/msgs")
	publishUntil := func(subject, block string) {
		for !must(vfs.OS().Exists(filepath.Join(blocks, block)))(t) {
			must(js.Publish(t.Context(), subject, make([]byte, 1<<20)))(t)
		}
	}
	purge := func(subject string) {
		err := errors.Join(s.Sync(t.Context(), name), stream.Purge(t.Context(), jetstream.WithPurgeSubject(subject)))
		if err := errors.Join(err, s.Trimmed(t.Context(), name), s.Sync(t.Context(), name)); err != nil {
			t.Fatal(err)
		}
	}
	must(js.Publish(t.Context(), "kept.stays", nil))(t)
	must(js.Publish(t.Context(), "kept.first", nil))(t)
	publishUntil("kept.second", "2.blk")
	purge("kept.first")
	publishUntil("kept.second", "3.blk")
	must(js.Publish(t.Context(), "kept.stays", nil))(t)
	purge("kept.second")

	middle := must(os.ReadFile(filepath.Join(blocks, "2.blk")))(t)
	if synced := d.files[name+"/msgs/2.blk"]; len(middle) > 1<<10 || !bytes.Equal(middle, synced) {
		t.Errorf("the middle block has %d bytes, and was synced with %d", len(middle), len(synced))
	}
}

// forgetRemoved takes what was unlinked off the disk.
func (d *disk) forgetRemoved() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for rel := range d.files {
		if _, err := os.Stat(filepath.Join(d.root, rel)); err != nil {
			delete(d.files, rel)
		}
	}
}

// TestPurgeOfEverything: the server replaces all blocks by one.
func TestPurgeOfEverything(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := start(t, config(t.TempDir()))
	d := watch(t, s)
	c := connect(t, s)
	last := c.publishBytes(1, 18<<20)
	if err := s.Sync(t.Context(), testStream); err != nil {
		t.Fatal(err)
	}
	if err := c.stream.Purge(t.Context()); err != nil {
		t.Fatal(err)
	}
	first := last + 1
	last = c.publishBytes(first, 18<<20)
	if err := s.Sync(t.Context(), testStream); err != nil {
		t.Fatal(err)
	}
	d.forgetRemoved()
	c = connect(t, start(t, config(d.powerCut())))
	c.mustHold(first, last)
}

// TestOldDisk copies the store while appending goes on, as a disk that stops at some
// moment would have it: everything up to the last sync is there.
func TestOldDisk(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	dir := t.TempDir()
	s := start(t, config(dir))
	c := connect(t, s)
	synced := c.publishBytes(1, 12<<20)
	if err := s.Sync(t.Context(), testStream); err != nil {
		t.Fatal(err)
	}
	stop, stopped := make(chan struct{}), make(chan uint64)
	go func() {
		number := synced
		for {
			select {
			case <-stop:
				stopped <- number
				return
			default:
			}
			if _, err := c.js.Publish(t.Context(), testSubject, payload(number+1)); err != nil {
				t.Error(err)
				stopped <- number
				return
			}
			number++
		}
	}()
	old := t.TempDir()
	copyTree(t, old, dir)
	close(stop)
	end := <-stopped
	c = connect(t, start(t, config(old)))
	got := c.last()
	if got < synced || got > end {
		t.Fatalf("the copy ends at %d; %d was synced, %d was the end", got, synced, end)
	}
	c.mustHold(1, got)
}

// copyTree copies a folder that changes meanwhile: a file that vanishes is left out.
func copyTree(t *testing.T, dst, src string) {
	t.Helper()
	err := filepath.WalkDir(src, func(name string, e os.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return nil // it vanished
		}
		in, err := os.Open(name)
		if err != nil {
			return nil // it vanished
		}
		defer in.Close()
		rel, _ := filepath.Rel(src, name)
		if err := os.MkdirAll(filepath.Dir(filepath.Join(dst, rel)), 0o755); err != nil {
			return err
		}
		out, err := os.Create(filepath.Join(dst, rel))
		if err != nil {
			return err
		}
		defer out.Close()
		_, err = io.Copy(out, in)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// TestSyncReportsFailure: a sync that fails is never forgotten, not even when the disk
// seems to be well again: what was lost then is lost.
func TestSyncReportsFailure(t *testing.T) {
	t.Parallel()
	s := start(t, config(t.TempDir()))
	c := connect(t, s)
	c.publish(1)
	broken := errors.New("broken disk")
	failing := true
	syncWith(s, func(file *os.File) error {
		if failing && strings.HasSuffix(file.Name(), ".blk") {
			return broken
		}
		return file.Sync()
	})
	for range 2 {
		if err := s.Sync(t.Context(), testStream); !errors.Is(err, broken) {
			t.Fatalf("got %v", err)
		}
	}
	failing = false
	if err := s.Sync(t.Context(), testStream); !errors.Is(err, broken) {
		t.Fatalf("the failure was forgotten: %v", err)
	}
}

// TestProbeFailureFallsBack: a store that does not keep the contract is run with every
// message synced.
func TestProbeFailureFallsBack(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s, err := startWith(t.Context(), config(dir), func(s *Server) {
		s.files = jsfile.NewSyncer(config(filepath.Join(dir, "elsewhere")).store())
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Stop)
	if s.SyncMode() != SyncAlways {
		t.Errorf("mode %s", s.SyncMode())
	}
	connect(t, s).publish(1)
	if err := s.Sync(t.Context(), testStream); err != nil {
		t.Error(err)
	}
}

// TestAnotherLimitSyncsNoOldBlock: a journal that keeps a history has thousands, and gets a new limit as that grows.
func TestAnotherLimitSyncsNoOldBlock(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := start(t, config(t.TempDir()))
	d := watch(t, s)
	c := connect(t, s)
	c.publishBytes(1, 18<<20)
	if err := s.Sync(t.Context(), testStream); err != nil {
		t.Fatal(err)
	}
	d.taken()
	stream, err := c.js.Stream(t.Context(), testStream)
	if err != nil {
		t.Fatal(err)
	}
	limited := stream.CachedInfo().Config
	limited.MaxBytes = 1 << 30
	if _, err := c.js.UpdateStream(t.Context(), limited); err != nil {
		t.Fatal(err)
	}
	if err := s.Sync(t.Context(), testStream); err != nil {
		t.Fatal(err)
	}
	synced := d.taken()
	if slices.Contains(synced, block("1")) || !slices.Contains(synced, block("3")) || !slices.Contains(synced, testStream+"/meta.inf") {
		t.Errorf("synced %q, want the newest block and the stream's description", synced)
	}
}

// TestErrorThatAnotherSawFirst has a page that cannot be written, which the server's own sync
// hears of first: as Linux has it, only files that were open before hear of it again.
func TestErrorThatAnotherSawFirst(t *testing.T) {
	s := start(t, config(t.TempDir()))
	c := connect(t, s)
	broken := errors.New("broken disk")
	before, failed := map[*os.File]bool{}, false
	syncWith(s, func(file *os.File) error {
		if failed && before[file] {
			return broken
		}
		before[file] = before[file] || !failed
		return file.Sync()
	})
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

// TestRecreatedStream: a journal that takes the name of one that was removed is synced whole,
// with its description and its folders.
func TestRecreatedStream(t *testing.T) {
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
