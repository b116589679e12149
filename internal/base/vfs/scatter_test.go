package vfs

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"unsafe"
)

// scattered returns writes of all lengths with gaps between them, in any order, and what they leave in a file.
func scattered(rng *rand.Rand, count int) (writes []Write, want []byte) {
	for i := range count {
		want = append(want, make([]byte, rng.IntN(3)*rng.IntN(5000))...)
		data := make([]byte, 1+rng.IntN([]int{100, 5000, 3 * writeBytes}[rng.IntN(3)]))
		for k := range data {
			data[k] = byte(i + k/7)
		}
		writes = append(writes, Write{int64(len(want)), slices.Collect(slices.Chunk(data, 1+rng.IntN(2*len(data))))})
		want = append(want, data...)
	}
	rng.Shuffle(len(writes), func(a, b int) { writes[a], writes[b] = writes[b], writes[a] })
	return writes, want
}

func openForTest(t *testing.T, flags int) osFile {
	t.Helper()
	f, err := os.OpenFile(filepath.Join(t.TempDir(), "f"), flags|os.O_CREATE, fileMode)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	return osFile{f}
}

// Without a queue, and with one that the system does not know, the same is written.
func TestScatteredWritesWithoutSubmitting(t *testing.T) {
	for name, pool := range map[string]*queuePool{"no queue": {}, "refused": {idle: []*aioQueue{{}}}} {
		f := openForTest(t, os.O_RDWR)
		writes, want := scattered(rand.New(rand.NewPCG(2, 3)), 2*queueWrites)
		if err := f.writeQueued(pool, writes); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if got, err := os.ReadFile(f.Name()); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: the file differs: %v", name, err)
		}
	}
}

// The way around a refusal would hide requests that the system never understands.
func TestTheSystemTakesWhatIsSubmitted(t *testing.T) {
	if unsafe.Sizeof(iocb{}) != 64 || unsafe.Sizeof(ioEvent{}) != 32 {
		t.Fatal("these are not the kernel's structures")
	}
	q := (&queuePool{left: 1}).take()
	if q == nil {
		t.Skip("the system has no queue")
	}
	q.pieces = [][]byte{[]byte("a"), []byte("bc"), []byte("d")}
	q.calls = []Write{{1, q.pieces[:2]}, {0, q.pieces[2:]}}
	f := openForTest(t, os.O_RDWR)
	if taken := q.submit(int(f.Fd())); taken != 2 || q.await(taken) != nil {
		t.Fatalf("%d were taken", taken)
	}
	if got, err := os.ReadFile(f.Name()); err != nil || string(got) != "dabc" {
		t.Errorf("%q, %v", got, err)
	}
}

func TestAScatteredWriteThatFails(t *testing.T) {
	writes, _ := scattered(rand.New(rand.NewPCG(4, 5)), 8)
	if err := writeScattered(openForTest(t, os.O_RDONLY), writes); err == nil {
		t.Error("a file that is open for reading was written")
	}
	f := openForTest(t, os.O_RDWR)
	limit, err := probeSizeMax(f)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt([]byte{1}, limit+pageSize); err == nil {
		t.Skip("files can have any size here")
	}
	for name, off := range map[string]int64{"behind the largest file": limit + pageSize, "over its end": limit - 1} {
		far := slices.Insert(slices.Clone(writes), 4, Write{off, [][]byte{make([]byte, 2*pageSize)}})
		if err := writeScattered(f, far); !errors.Is(err, ErrTooLarge) {
			t.Errorf("%s: %v", name, err)
		}
		if err := writeScattered(f, writes); err != nil {
			t.Errorf("after one %s: %v", name, err)
		}
	}
}
