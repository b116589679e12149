package store

import (
	"encoding/binary"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"tidemark/events"
)

// trashMax is how many images are kept; with one more the oldest goes.
const trashMax = 4096

// Trashed is an image that was removed and is kept.
type Trashed struct {
	Image   ImageRecord     // as it was
	At      events.Position // of the entry that removed it
	Removed events.Instant  // when that was published
	Since   events.Instant  // since when it is kept here
	// UsedBytes is what goes with it: the blocks of layers on which nothing else stands.
	UsedBytes uint64
	Content   *Snapshot // what it held when it was removed
}

// Trash is what a copy keeps of images that were removed: their layers stay, and are compacted,
// as if each had left a snapshot behind. Checkpoints hold it, so a removal and what is kept of it
// are one step.
type Trash struct {
	core       *core
	progress   *progress
	layers     *layerStore
	catalogue  *catalogue
	checkpoint func() (events.Mark, error)

	// Guarded by core.mu; only holders of applying change them.
	keep   time.Duration // how long images are to be kept; 0: none is taken
	closed bool          // none is taken: it is the owner that removes them
	images []*Trashed    // oldest first

	stale bool // the metadata have something else; the applier's
}

// KeepRemoved has images kept from now on that entries remove, durably. How long they are to be kept
// is only noted: what is over goes with [Trash.Drop].
func (tr *Trash) KeepRemoved(keep time.Duration) error { return tr.set(keep, false) }

// KeepNoMore has images go at once that are removed from now on, durably. Those that are kept stay.
func (tr *Trash) KeepNoMore() error { return tr.set(tr.KeepsRemoved(), true) }

func (tr *Trash) set(keep time.Duration, closed bool) error {
	tr.core.mu.RLock()
	same := tr.keep == keep && tr.closed == closed || tr.keep == 0 && keep == 0
	tr.core.mu.RUnlock()
	if same {
		return nil
	}
	tr.core.applying.Lock()
	tr.core.mu.Lock()
	tr.keep, tr.closed = keep, closed
	tr.core.mu.Unlock()
	tr.stale, tr.core.altered = true, true
	tr.core.applying.Unlock()
	_, err := tr.checkpoint()
	return err
}

// KeepsRemoved returns how long images that were removed are to be kept.
func (tr *Trash) KeepsRemoved() time.Duration {
	tr.core.mu.RLock()
	defer tr.core.mu.RUnlock()
	return tr.keep
}

// Any reports whether an image is kept that was removed.
func (tr *Trash) Any() bool {
	tr.core.mu.RLock()
	defer tr.core.mu.RUnlock()
	return len(tr.images) > 0
}

// Images returns the images that were removed and are kept, oldest first.
func (tr *Trash) Images() []Trashed {
	if !tr.Any() {
		return nil
	}
	tr.core.applying.Lock()
	defer tr.core.applying.Unlock()
	all := make([]Trashed, len(tr.images))
	refs := tr.catalogue.references()
	for i, t := range tr.images {
		all[i] = *t
		for l := t.Content.layer; l != nil && refs[l] == 1; l = l.parent {
			all[i].UsedBytes += l.used * BlockSize
		}
	}
	return all
}

// Drop gives up, durably, those of the images that are kept which match.
func (tr *Trash) Drop(match func(*Trashed) bool) error {
	tr.core.applying.Lock()
	if err := tr.core.usable(); err != nil {
		tr.core.applying.Unlock()
		return err
	}
	tr.core.chain.Lock()
	for _, t := range slices.Clone(tr.images) {
		if match(t) {
			tr.forget(t)
		}
	}
	tr.core.chain.Unlock()
	tr.core.applying.Unlock()
	_, err := tr.checkpoint()
	return err
}

// mayKeep reports whether an image is whole, so that it is worth keeping when it goes. applying is
// held.
func (tr *Trash) mayKeep(img *Image) bool {
	return tr.keep > 0 && img.aside == nil && !img.has(events.FeatureLocal) && tr.progress.consistent()
}

// take keeps an image that was just removed. applying and chain are held.
func (tr *Trash) take(img *Image, at stamp) {
	record := img.record()
	record.Parent = 0 // it can be removed now
	tr.add(img, Trashed{
		Image: record, At: at.position, Removed: at.time,
		Since: events.InstantOf(time.Now()), // that of the removal may be long ago: the copy was away, or is delayed
	})
	if len(tr.images) > trashMax {
		tr.forget(tr.images[0])
	}
	tr.stale, tr.core.altered = true, true
}

// add gives an image that is kept its content.
func (tr *Trash) add(img *Image, t Trashed) {
	t.Content = &Snapshot{
		catalogue: tr.catalogue, objectSize: img.objectSize, image: img, name: t.Image.Name, size: img.Size(), position: t.At, created: t.Removed,
		layer: img.active, removed: make(chan struct{}),
	}
	tr.core.mu.Lock()
	defer tr.core.mu.Unlock()
	tr.images = append(tr.images, &t)
}

// forget gives up an image that is kept. applying and chain are held.
func (tr *Trash) forget(gone *Trashed) {
	tr.core.mu.Lock()
	tr.images = slices.DeleteFunc(slices.Clone(tr.images), func(t *Trashed) bool { return t == gone })
	tr.core.mu.Unlock()
	tr.stale, tr.core.altered = true, true
	close(gone.Content.removed)
	tr.catalogue.sweep(gone.Content.layer)
}

// record returns the record of what is kept, nil if the metadata have it already. applying is
// held.
func (tr *Trash) record() []byte {
	if !tr.stale {
		return nil
	}
	tr.stale = false
	b := binary.AppendUvarint([]byte{recordVersion}, uint64(tr.keep))
	b = binary.AppendUvarint(b, number(tr.closed))
	b = binary.AppendUvarint(b, uint64(len(tr.images)))
	for _, one := range tr.images {
		b = appendImage(b, one.Image)
		for _, v := range []uint64{uint64(one.At), uint64(one.Removed), uint64(one.Since)} {
			b = binary.AppendUvarint(b, v)
		}
	}
	return b
}

// load reads which images are kept though they were removed.
func (tr *Trash) load(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(bucketReplica)).Get([]byte(keyTrash)) == nil {
		return nil
	}
	d, err := record(tx, bucketReplica, keyTrash)
	if err != nil {
		return err
	}
	tr.keep, tr.closed = time.Duration(d.uint()), d.bool()
	for range d.count() {
		t := Trashed{Image: d.image()}
		t.At, t.Removed, t.Since = events.Position(d.uint()), events.Instant(d.uint()), events.Instant(d.uint())
		if d.failed {
			break
		}
		l := tr.layers.byID[t.Image.Layer]
		if l == nil || l.size != t.Image.Size || l.objectSize != t.Image.ObjectSize {
			return corrupt("the metadata have no layer %d of image %d, which was removed and is kept", t.Image.Layer, t.Image.ID)
		}
		img := tr.catalogue.newImage(t.Image.ID, t.Image.ObjectSize, t.Image.Size, t.Image.Version)
		img.removed.Store(true)
		img.active, img.names = l, []string{t.Image.Name}
		tr.add(img, t)
	}
	if !d.finish() {
		return corrupt("what the metadata say of images that were removed and are kept is damaged")
	}
	return nil
}
