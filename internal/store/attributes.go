package store

import (
	"maps"
	"slices"

	"tidemark/events"
)

// attributes are an image's properties other than its data. The slices and the map are replaced, never modified, so a
// copy of the struct may be read without a lock.
type attributes struct {
	names     []string // oldest first; at least one unless the image was removed
	features  []string // sorted
	metadata  map[string]string
	limit     uint32      // maximum number of snapshots
	snapshots []*Snapshot // by position
	parent    *Snapshot   // the snapshot that a clone is based on
	// grafted is set if a commit or a restore has put the image on layers that were created for other images. Compaction
	// does not copy those, as it would for a flattened clone.
	grafted bool
	aside   *Aside // nil if the image includes all applied entries
}

func (img *Image) attributesNow() attributes {
	img.core.mu.RLock()
	defer img.core.mu.RUnlock()
	return img.attributes
}

// change modifies the attributes and marks them for the next checkpoint.
func (img *Image) change(f func(a *attributes)) {
	img.core.mu.Lock()
	defer img.core.mu.Unlock()
	f(&img.attributes)
	img.stale, img.core.altered = true, true
}

// Name returns the image's oldest name.
func (img *Image) Name() string { return img.attributesNow().names[0] }

// Names returns the image's names, sorted.
func (img *Image) Names() []string { return slices.Sorted(slices.Values(img.attributesNow().names)) }

// Metadata returns a copy of the image's user metadata.
func (img *Image) Metadata() map[string]string {
	if m := img.attributesNow().metadata; m != nil {
		return maps.Clone(m)
	}
	return map[string]string{}
}

// Features returns the features that are turned on, sorted.
func (img *Image) Features() []string { return slices.Clone(img.attributesNow().features) }

// ReadOnly reports whether the image has [events.FeatureReadOnly]. The owner enforces it; Apply does not.
func (img *Image) ReadOnly() bool {
	a := img.attributesNow()
	return a.has(events.FeatureReadOnly)
}

// Shared reports whether the image has [events.FeatureShared].
func (img *Image) Shared() bool {
	a := img.attributesNow()
	return a.has(events.FeatureShared)
}

// Local reports whether the image has [events.FeatureLocal]. Apply ignores it: the owner stores the content elsewhere.
func (img *Image) Local() bool {
	a := img.attributesNow()
	return a.has(events.FeatureLocal)
}

// Local reports whether the image has [events.FeatureLocal].
func (i ImageInfo) Local() bool { return slices.Contains(i.Features, events.FeatureLocal) }

func (a *attributes) has(feature string) bool {
	_, found := slices.BinarySearch(a.features, feature)
	return found
}

// SnapshotLimit returns how many snapshots the image may have.
func (img *Image) SnapshotLimit() uint32 { return img.attributesNow().limit }

// Parent returns the snapshot that a clone is based on. ok is false if the image is not a clone, or was flattened.
func (img *Image) Parent() (image events.ImageID, snapshot events.SnapshotID, ok bool) {
	parent := img.attributesNow().parent
	if parent == nil {
		return 0, 0, false
	}
	return parent.imageNow().id, parent.id, true
}

// Snapshots describes the image's snapshots, by position, as they are between two messages.
func (img *Image) Snapshots() []SnapshotInfo {
	img.core.applying.Lock()
	defer img.core.applying.Unlock()
	children := img.catalogue.children()
	out := make([]SnapshotInfo, 0, len(img.snapshots))
	for _, s := range img.snapshots {
		out = append(out, s.info(children[s]))
	}
	return out
}

// Snapshot returns a snapshot of the image by its name or its [Snapshot.UUID].
func (img *Image) Snapshot(name string) (*Snapshot, bool) {
	img.core.mu.RLock()
	defer img.core.mu.RUnlock()
	s, ok := img.attributes.snapshot(name)
	if !ok && len(name) == uuidLength {
		for _, s := range img.attributes.snapshots {
			if s.UUID() == name {
				return s, true
			}
		}
	}
	return s, ok
}

func (a *attributes) snapshot(name string) (*Snapshot, bool) {
	for _, s := range a.snapshots {
		if s.name == name {
			return s, true
		}
	}
	return nil, false
}
