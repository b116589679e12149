package store

import (
	"encoding/binary"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Fingerprint shows whether two copies have the same content in one object of a layer.
type Imprint struct {
	// Version determines the entries that the object includes. Tags are unique, so one version never has two contents.
	Version events.Position
	// Bitmaps is a digest of the layer's own allocated and hidden blocks. It is needed because compaction moves blocks
	// between layers without changing versions.
	Bitmaps Digest
}

// FingerprintObject describes one object of a layer, as [Reader.CopyObject] would copy it. It fails with [ErrNotFound]
// for an unknown layer. An object that the layer does not have has version zero.
func (r *Reader) ImprintObject(id LayerID, index uint64) (Imprint, error) {
	var out Imprint
	ok, err := r.withObject(id, index, func(l *layer, o *object) error {
		if o != nil {
			out = Imprint{o.version, l.objects.digest(o)}
		}
		return nil
	})
	if err == nil && !ok {
		err = fault.New(fault.NotFound, "look at %s: %w", layerObjectName(id, index), ErrNotFound)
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

// VisibleObject returns the blocks that a layer shows of an object, its own and its ancestors', as an [ObjectCopy]
// without versions. If there is no such layer with that object size, it uses the image's active layer, and without that
// it returns no blocks. Data reuses buf if it is large enough. The result is suitable for comparing digests in any
// state of the store.
func (r *Reader) ShownObject(like LayerRecord, index uint64, buf []byte) (ObjectCopy, error) {
	out := ObjectCopy{Data: buf[:0]}
	id, ok := r.layerLike(like)
	if !ok {
		return out, nil
	}
	_, err := r.withObject(id, index, func(l *layer, _ *object) error {
		if index >= l.objects.count {
			return nil
		}
		out.Blocks = make([]uint64, len(l.objects.full.words))
		return l.visible(index, out.Blocks).runs(l.objectSize/BlockSize, func(from, to uint64) error {
			have := len(out.Data)
			out.Data = append(out.Data, make([]byte, (to-from)*BlockSize)...)
			return l.read(index, from*BlockSize, out.Data[have:])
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
