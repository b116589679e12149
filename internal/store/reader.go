package store

import (
	"fmt"
	"iter"
	"slices"

	"tidemark/internal/base/fault"
)

// Reader reads a store object by object, for copying or comparing, while entries are applied. It also records all
// failed reads of the files, including those through images and snapshots.
type Reader struct {
	core      *core
	progress  *progress
	layers    *layerStore
	catalogue *catalogue

	bad badReads
}

// withObject calls f with a locked object of a layer, or with nil if the object was never touched. ok is false if there
// is no such layer.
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
	if img != nil { // the layer may be its active one
		s := img.stripe(index)
		s.mu.RLock()
		defer s.mu.RUnlock()
	}
	r.core.chain.RLock()
	defer r.core.chain.RUnlock()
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
		for index, more := uint64(0), true; more; {
			found, next, bytes := false, index, uint64(0)
			// The callback never fails. If the layer is gone, more is false.
			more, _ = r.withObject(id, index, func(l *layer, o *object) error {
				found, next = o != nil && o.version != 0, l.objects.after(index)
				if found && o.blocks != nil {
					bytes = uint64(o.blocks.count) * BlockSize
				}
				return nil
			})
			if found && !yield(index, bytes) || next == index {
				return
			}
			index = next
		}
	}, nil
}

// CopyObject atomically reads the version and the applied data of one object of a layer, without staged data. Data
// reuses buf if it is large enough. It fails with [ErrNotFound] for an unknown layer. An object that the layer does not
// have has version 0 and no data.
//
// After a crash the files may be ahead of the versions, so a store cannot be a source until it has replayed everything
// that it had applied before.
func (r *Reader) CopyObject(id LayerID, index uint64, buf []byte) (ObjectCopy, error) {
	out := ObjectCopy{AtLeast: r.progress.appliedNow().Position, Data: buf[:0]}
	ok, err := r.withObject(id, index, func(l *layer, o *object) error {
		r.core.mu.RLock()
		out.AtMost = r.progress.begun
		r.core.mu.RUnlock()
		if o == nil {
			return nil
		}
		return l.copyTo(&out, o, index)
	})
	switch {
	case err != nil:
		return ObjectCopy{}, fmt.Errorf("copy %s: %w", layerObjectName(id, index), err)
	case !ok:
		return ObjectCopy{}, fault.New(fault.NotFound, "copy %s: %w", layerObjectName(id, index), ErrNotFound)
	}
	return out, nil
}

// copyTo copies version, bitmaps and data of an object.
func (l *layer) copyTo(out *ObjectCopy, o *object, index uint64) error {
	out.Version = o.version
	if o.hidden != nil {
		out.Hidden = slices.Clone(o.hidden.words)
	}
	if o.blocks == nil {
		return nil
	}
	out.Blocks = slices.Clone(o.blocks.words)
	out.Data = slices.Grow(out.Data, o.blocks.count*BlockSize)
	return o.blocks.runs(l.objectSize/BlockSize, func(from, to uint64) error {
		have := len(out.Data)
		out.Data = out.Data[:have+int(to-from)*BlockSize]
		return l.readFile(index*l.objectSize+from*BlockSize, out.Data[have:])
	})
}
