package store

import "errors"

// errOutvoted is the cause of the damage that [Watch.Outvote] records.
var errOutvoted = errors.New("the other copies have other bytes")

// Watch tells which blocks of some objects entries may have changed.
type Watch struct{ store *Store }

// Watch begins to watch objects. The caller stops it.
func (st *Store) Watch([]Showing) *Watch { return &Watch{store: st} }

// Stop ends the watch.
func (w *Watch) Stop() {}

// Changed returns the blocks of this copy's own offer that may have changed since. The watch must be older than the
// offer.
func (w *Watch) Changed(ours Offer) BlockSet {
	w.store.core.applying.Lock()
	defer w.store.core.applying.Unlock()
	return ours.Blocks.Except(w.unchanged(ours))
}

// unchanged returns the blocks of an offer that are certainly still the same. applying is held.
func (w *Watch) unchanged(ours Offer) BlockSet {
	l := w.store.layers.byID[ours.Layer]
	if l == nil || ours.Index >= l.objects.count {
		return nil
	}
	if l.version(ours.Index) == ours.Version {
		return ours.Blocks
	}
	return nil
}

// Outvote gives a block of this copy's own offer the checksum that the other copies have. That makes it bad, and tells
// the repair which bytes to take. done is false, and nothing changes, if the block may have changed since the offer. It
// fails with [ErrNotFound] if nothing references the layer any more.
func (w *Watch) Outvote(ours Offer, block uint64, sum Checksum) (done bool, err error) {
	in := w.store.Integrity()
	err = in.locked(func() error {
		h, err := in.holderOf(ours.Layer)
		if done = w.unchanged(ours).Has(block); err != nil || !done {
			return err
		}
		for _, part := range h.layer.locate(ours.Index, BlockRange(block, block+1)) {
			if err := in.prove(part.storedObject, []examined{{block: block, actual: sum}}); err != nil {
				return err
			}
			in.damage.add(part.storedObject, part.blocks, errOutvoted)
		}
		return nil
	})
	return done, err
}

// Valid reports whether c is the checksum of some bytes, and not a reserved value.
func (c Checksum) Valid() bool { return c != noChecksum && c != badChecksum }
