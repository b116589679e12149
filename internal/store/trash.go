package store

import (
	"encoding/binary"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"tidemark/events"
)

// trashMax is how many images the trash retains. Beyond it, the oldest is dropped.
const trashMax = 4096

// Trashed is a removed image in the trash.
type Trashed struct {
	Image   ImageRecord     // as it was
	At      events.Position // of the entry that removed it
	Removed events.Instant  // when that was published
	Since   events.Instant  // when it entered this store's trash
	// UsedBytes is the space that dropping it frees: the blocks of layers that nothing else references.
	UsedBytes uint64
	Content   *Snapshot // its content at the time of the removal
}

// Trash holds the removed images that a store retains. Their layers stay, and are compacted, as if a snapshot
// referenced each. The trash is part of checkpoints, so removing an image and retaining it are atomic.
type Trash struct {
	core       *core
	progress   *progress
	layers     *layerStore
	catalogue  *catalogue
	checkpoint func() (events.Mark, error)

	// Guarded by core.mu; changing them also requires applying.
	retention time.Duration // 0: no image is retained
	stopped   bool          // no further image is retained: see StopRetaining
	images    []*Trashed    // oldest first

	stale bool // differs from the metadata; guarded by core.applying
}

// SetRetention durably enables the trash for images that are removed from now on. The retention is only recorded: the
// caller drops expired images with [Trash.Drop].
func (tr *Trash) SetRetention(retention time.Duration) error { return tr.set(retention, false) }

// StopRetaining durably disables the trash for images that are removed from now on. Those already in it stay.
func (tr *Trash) StopRetaining() error { return tr.set(tr.Retention(), true) }

// set durably changes the trash's settings: how long removed images are retained, and whether it has stopped accepting
// further images. It does nothing if the settings are unchanged, or if the retention stays zero, which disables the
// trash.
func (tr *Trash) set(retention time.Duration, stopped bool) error {
	tr.core.mu.RLock()
	unchanged := tr.retention == retention && tr.stopped == stopped
	staysDisabled := tr.retention == 0 && retention == 0
	tr.core.mu.RUnlock()
	if unchanged || staysDisabled {
		return nil
	}
	tr.core.applying.Lock()
	tr.core.mu.Lock()
	tr.retention = retention
	tr.stopped = stopped
	tr.core.mu.Unlock()
	tr.stale = true
	tr.core.metaDirty = true
	tr.core.applying.Unlock()
	_, err := tr.checkpoint()
	return err
}

// Retention returns how long removed images are to be retained.
func (tr *Trash) Retention() time.Duration {
	tr.core.mu.RLock()
	defer tr.core.mu.RUnlock()
	return tr.retention
}

// Any reports whether the trash has an image.
func (tr *Trash) Any() bool {
	tr.core.mu.RLock()
	defer tr.core.mu.RUnlock()
	return len(tr.images) > 0
}

// Images returns the images in the trash, oldest first.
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
		for l := t.Content.layer; l != nil && refs[l] == 1; l = l.parent { // the layers that only this image retains
			all[i].UsedBytes += l.used * BlockSize
		}
	}
	return all
}

// Drop durably drops the matching images from the trash.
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

// mayRetain reports whether a removed image can go to the trash. The trash must have a retention period, and this store
// must have the image's complete content. It does not if the image is quarantined or local, or if a first sync has not
// caught up. The caller holds core.applying.
func (tr *Trash) mayRetain(img *Image) bool {
	hasContent := img.quarantine == nil && !img.has(events.FeatureLocal)
	return tr.retention > 0 && hasContent && tr.progress.consistent()
}

// retain puts an image that was just removed into the trash. The caller holds core.applying and core.chain.
func (tr *Trash) retain(img *Image, at stamp) {
	record := img.record()
	record.Parent = 0 // the parent snapshot may now be removed
	tr.add(img, Trashed{
		Image: record, At: at.position, Removed: at.time,
		Since: events.InstantOf(time.Now()), // the removal may be long ago, if the copy was offline or is delayed
	})
	if len(tr.images) > trashMax {
		tr.forget(tr.images[0])
	}
	tr.stale = true
	tr.core.metaDirty = true
}

// add appends the entry t for a removed image to the trash. It gives the entry a snapshot of the image's last content,
// through which that content can still be read.
func (tr *Trash) add(img *Image, t Trashed) {
	t.Content = &Snapshot{
		catalogue: tr.catalogue, objectSize: img.objectSize, image: img,
		name: t.Image.Name, size: img.Size(), position: t.At, created: t.Removed,
		layer: img.active, removed: make(chan struct{}),
	}
	tr.core.mu.Lock()
	defer tr.core.mu.Unlock()
	tr.images = append(tr.images, &t)
}

// forget drops an image from the trash. The caller holds core.applying and core.chain.
func (tr *Trash) forget(gone *Trashed) {
	tr.core.mu.Lock()
	tr.images = slices.DeleteFunc(slices.Clone(tr.images), func(t *Trashed) bool { return t == gone })
	tr.core.mu.Unlock()
	tr.stale = true
	tr.core.metaDirty = true
	close(gone.Content.removed)
	tr.catalogue.dropUnreferenced(gone.Content.layer)
}

// takeRecord returns the trash's encoded record and marks it as saved, or returns nil if the metadata are up to date.
// The caller holds core.applying.
func (tr *Trash) takeRecord() []byte {
	if !tr.stale {
		return nil
	}
	tr.stale = false
	b := binary.AppendUvarint([]byte{recordVersion}, uint64(tr.retention))
	b = binary.AppendUvarint(b, boolToUint(tr.stopped))
	b = binary.AppendUvarint(b, uint64(len(tr.images)))
	for _, one := range tr.images {
		b = appendImage(b, one.Image)
		for _, v := range []uint64{uint64(one.At), uint64(one.Removed), uint64(one.Since)} {
			b = binary.AppendUvarint(b, v)
		}
	}
	return b
}

// load reads the trash.
func (tr *Trash) load(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(bucketMain)).Get([]byte(keyTrash)) == nil {
		return nil
	}
	d, err := readRecord(tx, bucketMain, keyTrash)
	if err != nil {
		return err
	}
	tr.retention = time.Duration(d.Uint())
	tr.stopped = d.bool()
	for range d.Count() {
		t := Trashed{Image: d.image()}
		t.At = events.Position(d.Uint())
		t.Removed = events.Instant(d.Uint())
		t.Since = events.Instant(d.Uint())
		if d.Failed() {
			break
		}
		l := tr.layers.byID[t.Image.Layer]
		if l == nil || l.size != t.Image.Size || l.objectSize != t.Image.ObjectSize {
			return corrupt("the metadata have no layer %d of image %d, which was removed and is kept", t.Image.Layer, t.Image.ID)
		}
		img := tr.catalogue.newImage(t.Image.ID, t.Image.ObjectSize, t.Image.Size, t.Image.Version)
		img.removed.Store(true)
		img.active = l
		img.names = []string{t.Image.Name}
		tr.add(img, t)
	}
	if !d.finish() {
		return corrupt("the trash record in the metadata is damaged")
	}
	return nil
}
