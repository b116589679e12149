package store

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest/tier"
)

// The files are on a disk, and opened as a node opens them, because only then are reads batched. With few descriptors,
// only some of them are.
func TestReadsThroughManyLayersMatchModel(t *testing.T) {
	tier.Medium(t)
	const blocks = 300 // the last object is not whole
	for _, descriptors := range []int{100, 10} {
		rng := rand.New(rand.NewPCG(1, uint64(descriptors)))
		o := newOwner(t, rng, create1(t, vfs.NewBounded(vfs.OS(), descriptors), filepath.Join(t.TempDir(), "r")), newModel())
		o.write(events.ImageCreated{Image: 1, Name: "a", Size: blocks * BlockSize, ObjectSize: 256 * BlockSize})
		for from := 0; from < blocks; from += 100 {
			o.write(fillBlocks(1, from, 90, 1))
		}
		for s := range events.SnapshotID(12) {
			o.write(snapshotOfA(s + 1))
			for range 6 {
				o.write(fillBlocks(1, rng.IntN(blocks-3), 1+rng.IntN(3), byte(rng.Uint32())))
			}
			o.write(events.Discarded{Image: 1, Offset: rng.Uint64N(blocks-2) * BlockSize, Length: 2 * BlockSize})
		}
		img, _ := o.r.Image(1)
		for want, i := o.j.now.images[1].data[:img.Size()], 0; i < 200; i++ {
			off := rng.IntN(len(want))
			p := bytes.Repeat([]byte{0xee}, rng.IntN(len(want)-off))
			if _, err := img.ReadAt(p, int64(off)); err != nil || !bytes.Equal(p, want[off:][:len(p)]) {
				t.Fatalf("%d bytes at %d differ: %v", len(p), off, err)
			}
		}
		p := make([]byte, checkedBlocks*BlockSize)
		if n := testing.AllocsPerRun(20, func() { _, _ = img.ReadAt(p, 0) }); descriptors == 100 && n > 0 {
			t.Errorf("a read allocates %v times", n)
		}
	}
}

// Blocks 1, 3 and 5 are in file 2, and cover those of file 1.
func TestEveryFragmentIsChecked(t *testing.T) {
	for _, c := range []struct {
		file  uint32
		block uint64
		bad   bool
	}{{1, 4, true}, {2, 3, true}, {1, 3, false}} {
		s := &specimen{}
		s.owner = newOwner(t, rand.New(rand.NewPCG(1, 2)), create1(t, vfs.NewBounded(vfs.OS(), 10), filepath.Join(t.TempDir(), "r")), newModel())
		s.write(events.ImageCreated{Image: 1, Name: "a", Size: 8 * BlockSize, ObjectSize: 8 * BlockSize}, fillBlocks(1, 0, 8, 1))
		s.write(snapshotOfA(1), fillBlocks(1, 1, 1, 2), fillBlocks(1, 3, 1, 2), fillBlocks(1, 5, 1, 2))
		s.alter(c.file, c.block)
		p := make([]byte, 8*BlockSize)
		_, err := s.image(1).ReadAt(p, 0)
		var bad *BadBlockError
		switch {
		case bytes.Contains(p, []byte{0xee}):
			t.Errorf("%+v: the buffer holds the wrong bytes", c)
		case !c.bad && err == nil && bytes.Equal(p, s.j.now.images[1].data):
			s.wantKnown()
		case c.bad && errors.As(err, &bad) && bad.Layer == LayerID(c.file) && slices.Equal(bad.Blocks, []uint64{c.block}):
			s.wantKnown(c.block)
		default:
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// BenchmarkSnapshotsBelow measures a filled image on the disk, flat and above 100 snapshots that have each changed half
// a percent of it. A cold run reads the image once.
func BenchmarkSnapshotsBelow(b *testing.B) {
	for _, snapshots := range []int{0, 100} {
		b.Run(fmt.Sprint(snapshots), func(b *testing.B) {
			r, j := benchStoreIn(b, b.TempDir(), true)
			img, _ := r.Image(1)
			rng := rand.New(rand.NewPCG(4, 4))
			for s := range events.SnapshotID(snapshots) {
				scatterBlocks(b, r, j, rng, benchImage/BlockSize/200)
				applyOne(b, r, j, snapshotOfA(s+1), img.Version())
			}
			mustCheckpoint(b, r)
			const reads = benchImage / (128 << 10)
			p := make([]byte, benchImage/reads)
			read := func(b *testing.B, i int) {
				if _, err := img.ReadAt(p, int64(i%reads*len(p))); err != nil {
					b.Fatal(err)
				}
			}
			b.Run("sequential128K", func(b *testing.B) {
				for i := 0; b.Loop(); i++ {
					read(b, i)
				}
			})
			b.Run("random128K", func(b *testing.B) {
				for b.Loop() {
					read(b, rng.IntN(reads))
				}
			})
			b.Run("cold", func(b *testing.B) {
				b.SetBytes(benchImage)
				for b.Loop() {
					dropFromPageCache(b, r)
					for i := range reads {
						read(b, i)
					}
				}
			})
			b.Run("write4K", func(b *testing.B) {
				batches := writes(b, r, j, b.N)
				b.ResetTimer()
				for _, m := range batches {
					mustApply(b, r, m)
				}
				mustCheckpoint(b, r)
			})
		})
	}
}

func dropFromPageCache(b *testing.B, r *Store) {
	b.StopTimer()
	defer b.StartTimer()
	for _, l := range r.layers.byID {
		for _, name := range l.names() {
			f, err := os.Open(name)
			if err == nil {
				err = errors.Join(unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED), f.Close())
			}
			if err != nil {
				b.Fatal(err)
			}
		}
	}
}
