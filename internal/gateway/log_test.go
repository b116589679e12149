package gateway

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

func numbered(number uint64) events.Entry {
	data := bytes.Repeat([]byte{byte(number)}, 100)
	return events.Entry{Version: events.At(1, uint32(number)), Event: events.Written{Image: 1, Data: data}, Request: events.Request{Number: number}}
}

// written returns a log of small files with so many records. lag of them are not safe at any time.
func written(t testing.TB, records, lag uint64) *frontLog {
	t.Helper()
	l, err := createLog(vfs.OS(), filepath.Join(t.TempDir(), "line"), linkState{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.close() })
	l.limit = 2000
	for n := uint64(1); n <= records; n++ {
		committed := n - min(n, lag)
		if l.add(numbered(n), committed); l.write(&linkState{}, committed) != nil {
			t.Fatal("not written")
		}
	}
	return l
}

// span checks that a log has the records after its floor without a hole, and returns the floor and the last number.
func span(t *testing.T, dir string) (floor, last uint64) {
	t.Helper()
	s, floor, err := readLog(vfs.OS(), dir)
	if err != nil {
		t.Fatal(err)
	}
	last = floor
	for _, e := range s.records {
		if last++; e.Request.Number != last || !bytes.Equal(e.Event.(events.Written).Data, numbered(last).Event.(events.Written).Data) {
			t.Fatalf("behind the floor %d, record %d stands where %d should", floor, e.Request.Number, last)
		}
	}
	return floor, last
}

func TestLogDropsOnlyWhatIsSafe(t *testing.T) {
	t.Parallel()
	for _, lag := range []uint64{0, 5, 60, 200} {
		l := written(t, 200, lag)
		floor, last := span(t, l.dir)
		if last != 200 || floor != l.floor || floor > 200-max(lag, 10) || floor == 0 && lag < 100 {
			t.Errorf("with %d that are not safe it has %d to %d, and takes its floor for %d", lag, floor+1, last, l.floor)
		}
	}
}

// pageWatcher is a file that counts the pages of old content that a write replaces only in part.
type pageWatcher struct {
	vfs.File
	replaced, partial *int
	reached           int64 // the end of the last page that was written since the file was started
}

func (w *pageWatcher) WriteAt(p []byte, off int64) (int, error) {
	size, err := w.Size()
	if err != nil {
		return 0, err
	}
	if off == 0 {
		w.reached = 0
	}
	for end := off + int64(len(p)); w.reached < end; w.reached += pageBytes {
		switch next := w.reached + pageBytes; {
		case next > size:
		case next > end:
			*w.partial++
		default:
			*w.replaced++
		}
	}
	return w.File.WriteAt(p, off)
}

func TestReusedFileIsOverwrittenInWholePages(t *testing.T) {
	t.Parallel()
	l, replaced, partial := written(t, 0, 0), 0, 0
	l.limit = 5 * pageBytes
	for i, file := range l.files {
		l.files[i] = &pageWatcher{File: file, replaced: &replaced, partial: &partial}
	}
	for n := uint64(1); n <= 1000; n++ {
		if l.add(numbered(n), n); l.write(&linkState{}, n) != nil {
			t.Fatal("not written")
		}
	}
	if floor, last := span(t, l.dir); partial != 0 || replaced < 10 || last != 1000 || floor != l.floor {
		t.Errorf("%d pages were replaced whole and %d in part; the log has records %d to %d", replaced, partial, floor+1, last)
	}
}

func TestTornLogHasNoHoleAndGoesOn(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for range 50 {
		l := written(t, 1+random.Uint64N(60), 3)
		name := filepath.Join(l.dir, strconv.Itoa(random.IntN(2)))
		if file, _ := os.ReadFile(name); len(file) > 0 {
			file[random.IntN(len(file))] ^= 1
			if err := os.WriteFile(name, file, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		reopened, _, _, err := openLog(vfs.OS(), l.dir)
		if errors.Is(err, errNoLog) && l.head.Generation == 1 {
			continue // its only header is synced before anything is answered
		} else if err != nil {
			t.Fatal(err)
		}
		_, last := span(t, l.dir)
		reopened.add(numbered(last+1), 0)
		if err := errors.Join(reopened.write(&linkState{}, 0), reopened.close()); err != nil {
			t.Fatal(err)
		}
		if _, now := span(t, l.dir); now != last+1 {
			t.Fatalf("it ended with %d, and after one more with %d", last, now)
		}
	}
}

func FuzzSegment(f *testing.F) {
	file, err := os.ReadFile(filepath.Join(written(f, 3, 0).dir, "1"))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(file)
	f.Fuzz(func(t *testing.T, file []byte) {
		if s, err := decodeSegment(file); err == nil && s.bytes > int64(len(file)) {
			t.Errorf("%d bytes of %d", s.bytes, len(file))
		}
	})
}

func TestAliasesHoldForTheirRequestsAlone(t *testing.T) {
	t.Parallel()
	var s linkState
	if s.recordCreated(4, 4, 9) || !s.recordCreated(5, 6, 10) || !s.recordCreated(6, 7, 11) || s.recordCreated(5, 6, 10) {
		t.Fatalf("only a number that differs is news, once: %+v", s.Aliases)
	}
	if renumber := s.closeAliases(20); renumber(5) != 6 || renumber(6) != 7 || renumber(4) != 4 || s.closeAliases(30) != nil {
		t.Fatalf("what is open is renumbered at once, and once: %+v", s.Aliases)
	}
	s.recordCreated(5, 9, 10) // lost again, with ten more requests
	for _, c := range []struct {
		named, meant events.ImageID
		number       uint64
	}{{5, 5, 9}, {5, 9, 15}, {6, 7, 15}, {6, 9, 25}, {5, 5, 25}} {
		if got := s.resolve(c.named, c.number); got != c.meant {
			t.Errorf("image %d in request %d is %d, not %d", c.named, c.number, got, c.meant)
		}
	}
}
