package store

import (
	"encoding/binary"
	"fmt"
	"iter"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Reader reads a store object by object, for copying or comparing, while entries are applied.
type Reader struct {
	core      *core
	progress  *progress
	layers    *layerStore
	catalogue *catalogue
	integrity *Integrity
}

// withObject calls f with an object of a layer, locked for reading. The object is nil or has version zero if it was
// never touched. ok is false if there is no such layer.
func (r *Reader) withObject(id LayerID, index uint64, f func(l *layer, o *object) error) (ok bool, err error) {
	r.core.mu.RLock()
	l := r.layers.byID[id]
	var img *Image
	if l != nil {
		img = r.catalogue.images[l.owner]
	}
	r.core.mu.RUnlock()
	if l == nil {
		return false, nil
	}

	// The layer may be the image's active one, which writes change. So take the image's lock for the object.
	if img != nil {
		s := img.stripe(index)
		s.mu.RLock()
		defer s.mu.RUnlock()
	}
	r.core.chain.RLock()
	defer r.core.chain.RUnlock()

	// The layer may have been dropped or merged before the locks were taken.
	r.core.mu.RLock()
	there := r.layers.byID[id] == l
	r.core.mu.RUnlock()
	if !there {
		return false, nil
	}
	return true, f(l, l.objects.get(index))
}

// LayerObjects yields the index and data size of each object that a layer itself has, in ascending order. It may miss
// an object that is created meanwhile. It fails with [ErrNotFound] for an unknown layer. If the layer is dropped
// meanwhile, the sequence ends.
func (r *Reader) LayerObjects(id LayerID) (iter.Seq2[uint64, uint64], error) {
	r.core.mu.RLock()
	l := r.layers.byID[id]
	r.core.mu.RUnlock()
	if l == nil {
		return nil, fault.New(fault.NotFound, "layer %d: %w", id, ErrNotFound)
	}
	return func(yield func(uint64, uint64) bool) {
		for index := uint64(0); ; {
			found := false
			next := index
			bytes := uint64(0)
			// The callback never fails. It is not called if the layer is gone.
			_, _ = r.withObject(id, index, func(l *layer, o *object) error {
				found = o != nil && o.version != 0
				next = l.objects.nextIndex(index)
				if found && o.blocks != nil {
					bytes = uint64(o.blocks.count) * BlockSize
				}
				return nil
			})
			if found && !yield(index, bytes) {
				return
			}
			if next == index { // the table has ended, or the layer is gone
				return
			}
			index = next
		}
	}, nil
}

// CopyObject atomically reads the version and the applied data of one object of a layer, without staged data. The
// result's Data reuses buf if it is large enough. It fails with [ErrNotFound] for an unknown layer. An object that the
// layer does not have has version 0 and no data.
//
// Bad blocks are no error. They are not recorded as damage either, because they may be blocks that no image or snapshot
// shows any more. [Integrity.Recheck] finds out which of them are damage.
//
// After a crash, the files may hold newer data than the versions say. So a store cannot be a source until it has
// replayed everything that it had applied before.
func (r *Reader) CopyObject(id LayerID, index uint64, buf []byte) (ObjectCopy, error) {
	out := ObjectCopy{AtLeast: r.progress.currentApplied().Position, Data: buf[:0]}
	ok, err := r.withObject(id, index, func(l *layer, o *object) error {
		r.core.mu.RLock()
		out.AtMost = r.progress.stepEnd
		r.core.mu.RUnlock()
		if o == nil {
			return nil
		}
		out.Version = o.version
		out.Hidden = o.hidden.blockSet()
		return out.fill(o.blocks, func(first uint64, p []byte, checks []BlockCheck) error {
			return l.inspect(index, first, p, checks)
		})
	})
	switch {
	case err != nil:
		return ObjectCopy{}, fmt.Errorf("copy %s: %w", layerObjectName(id, index), err)
	case !ok:
		return ObjectCopy{}, fault.New(fault.NotFound, "copy %s: %w", layerObjectName(id, index), ErrNotFound)
	}
	return out, nil
}

// withView calls f with the uppermost layer of an image or a snapshot. During the call, the object with the given index
// is locked for reading, and the layers cannot be merged or dropped. It fails if the image or snapshot does not exist.
func (r *Reader) withView(v View, index uint64, f func(l *layer) error) error {
	img, snapshot, err := r.catalogue.view(v)
	if err != nil {
		return err
	}
	if snapshot != nil {
		return snapshot.withLayer(0, 0, f)
	}
	s := img.stripe(index)
	s.mu.RLock()
	defer s.mu.RUnlock()
	if err := img.checkRange(0, 0); err != nil { // with an empty range, this checks only that the image still exists
		return err
	}
	r.core.chain.RLock()
	defer r.core.chain.RUnlock()
	return f(img.active)
}

// ReadBlocks atomically reads an object's version, and those of its blocks that are set in the bitmap wanted, as an
// image or a snapshot shows them. It ignores entries that are logged but not yet applied. It fails with [ErrNotFound]
// for an unknown view, with [fault.Usage] for blocks outside the view, and with a [*BadBlockError] for bad blocks. The
// caveat about crashes at [Reader.CopyObject] applies here too.
func (r *Reader) ReadBlocks(v View, index uint64, wanted []uint64) (ObjectCopy, error) {
	out := ObjectCopy{AtLeast: r.progress.currentApplied().Position, Blocks: wanted}
	err := r.withView(v, index, func(l *layer) error {
		r.core.mu.RLock()
		out.AtMost = r.progress.stepEnd
		r.core.mu.RUnlock()
		which := checkedBitmap(wanted, l.objects.full)
		if which == nil || index >= l.objects.count {
			return fault.New(fault.Usage, "it has no such blocks")
		}
		out.Version = l.version(index)
		out.Data = make([]byte, 0, which.count*BlockSize)
		return which.runs(l.objectSize/BlockSize, func(from, to uint64) error {
			have := len(out.Data)
			out.Data = out.Data[:have+int(to-from)*BlockSize]
			return l.read(index, from*BlockSize, out.Data[have:])
		})
	})
	if err != nil {
		return ObjectCopy{}, fmt.Errorf("read object %d of %v: %w", index, v, err)
	}
	return out, nil
}

// NextObject returns the first object of a view, from index on, that was ever changed in any layer that the view shows.
// ok is false if there is none. Skipped objects read as zeroes, whatever version a clone or a rollback has given them.
// It may miss an object that is created meanwhile. It fails with [ErrNotFound] for an unknown view.
func (r *Reader) NextObject(v View, index uint64) (next uint64, ok bool, err error) {
	atEnd := false
	for !atEnd && !ok && err == nil {
		err = r.withView(v, index, func(l *layer) error {
			next = index
			ok = l.everChanged(index)
			index = l.nextIndex(index)
			atEnd = index >= l.objects.count
			return nil
		})
	}
	return next, ok, err
}

// Fingerprint shows whether two copies have the same content in one object of a layer.
type Fingerprint struct {
	// Version determines the entries that the object includes. Tags are unique, so one version never has two contents.
	Version events.Position
	// Bitmaps is a digest of the layer's own allocated and hidden blocks. It is needed because compaction moves blocks
	// between layers without changing versions.
	Bitmaps Digest
}

// FingerprintObject describes one object of a layer, as [Reader.CopyObject] would copy it. It fails with [ErrNotFound]
// for an unknown layer. An object that the layer does not have has version zero.
func (r *Reader) FingerprintObject(id LayerID, index uint64) (Fingerprint, error) {
	var out Fingerprint
	ok, err := r.withObject(id, index, func(l *layer, o *object) error {
		if o != nil {
			out = Fingerprint{Version: o.version, Bitmaps: l.objects.digest(o)}
		}
		return nil
	})
	if err == nil && !ok {
		err = fault.New(fault.NotFound, "fingerprint %s: %w", layerObjectName(id, index), ErrNotFound)
	}
	return out, err
}

// digest returns the digest of an object's bitmaps.
func (t *table) digest(o *object) Digest {
	size := 8 * len(t.full.words)
	b := make([]byte, 2*size)
	for half, bits := range []*bitmap{o.blocks, o.hidden} {
		if bits == nil {
			continue
		}
		for i, w := range bits.words {
			binary.LittleEndian.PutUint64(b[half*size+8*i:], w)
		}
	}
	return digestOf(b)
}

// VisibleObject returns the version and the blocks of an object as a layer shows them, including the blocks of its
// ancestors. The result's AtLeast and AtMost are not set. It is meant for comparing digests with another copy, and may
// be called in any state of the store.
//
// like describes the layer as that other copy has it. If no layer here matches, the current content of the same image
// is used. If this copy lacks that image too, the result has no blocks. Data reuses buf if it is large enough. Bad
// blocks are no error, and are not recorded as damage.
func (r *Reader) VisibleObject(like LayerRecord, index uint64, buf []byte) (ObjectCopy, error) {
	out := ObjectCopy{Data: buf[:0]}
	id, ok := r.layerLike(like)
	if !ok {
		return out, nil
	}
	_, err := r.withObject(id, index, func(l *layer, _ *object) error {
		if index >= l.objects.count {
			return nil
		}
		out.Version = l.version(index)
		shown := l.visible(index, make([]uint64, len(l.objects.full.words)))
		return out.fill(shown, func(first uint64, p []byte, checks []BlockCheck) error {
			return l.inspectShown(index, first, p, checks)
		})
	})
	return out, err
}

// layerLike returns the layer that most likely has the same content as a layer of another copy.
func (r *Reader) layerLike(like LayerRecord) (LayerID, bool) {
	r.core.applying.Lock()
	defer r.core.applying.Unlock()
	if l := r.layers.byID[like.ID]; l != nil && l.owner == like.Owner && l.objectSize == like.ObjectSize {
		return l.id, true
	}
	if img := r.catalogue.images[like.Owner]; img != nil && img.objectSize == like.ObjectSize {
		return img.active.id, true
	}
	return 0, false
}

// ReadErrors returns how many reads of this copy's files have met damage since it was opened.
func (r *Reader) ReadErrors() uint64 { return r.integrity.damage.met.Load() }

// Inspect calls f with each run of blocks that a view shows of an object, in order: its offset in the image, its data in
// buf, which must hold an object, and the state of each block. It skips holes. A bad block is no error: it has the bytes
// of its file, or zeroes if that cannot be read.
func (r *Reader) Inspect(v View, index uint64, buf []byte, f func(off uint64, p []byte, checks []BlockCheck) error) error {
	return r.withView(v, index, func(l *layer) error {
		shown := l.visible(index, make([]uint64, len(l.objects.full.words)))
		for from, to := range shown.ranges {
			p := buf[:(to-from)*BlockSize]
			checks := make([]BlockCheck, to-from)
			if err := l.inspectShown(index, from, p, checks); err != nil {
				return err
			}
			if err := f(l.blockNumber(index, from)*BlockSize, p, checks); err != nil {
				return err
			}
		}
		return nil
	})
}
