package store

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"tidemark/internal/base/fault"
)

// Aside returns why the image was set aside; nil if it was not.
func (img *Image) Aside() *Aside { return img.attributesNow().aside }

// ErrAside is the error of what an image that was set aside cannot give or take.
var ErrAside = errors.New("it was set aside here")

// setAside has nothing more applied to an image. The first cause stays, but what is absent
// becomes so. applying is held.
func (img *Image) setAside(a Aside) {
	a.Cause = strings.ToValidUTF8(a.Cause[:min(len(a.Cause), causeMax)], "")
	if before := img.aside; before != nil {
		absent := before.Absent || a.Absent
		a, a.From = *before, min(before.From, a.From)
		a.Absent = absent
	}
	img.change(func(attributes *attributes) { attributes.aside = &a })
}

// setAsideAbove sets everything aside that shows a layer: nothing of it can be relied on.
// applying is held.
func (cat *catalogue) setAsideAbove(bad *layer, a Aside) {
	a.Absent = true
	cat.past.spoil()
	for _, img := range cat.images {
		if img.standsOn(bad) {
			img.setAside(a)
			cat.layers.forgiveMissing(img.id)
		}
	}
}

// standsOn reports whether an image, or a snapshot of it, shows a layer. applying is held.
func (img *Image) standsOn(below *layer) bool {
	return img.active.above(below) || slices.ContainsFunc(img.snapshots, func(s *Snapshot) bool { return s.layer.above(below) })
}

// lacks reports whether a snapshot was taken of what its image did not have. applying is held.
func (s *Snapshot) lacks() bool {
	a := s.image.aside
	return a != nil && (a.Absent || s.position >= a.From)
}

// Shown returns an error if a snapshot holds nothing that could be shown: it was taken of an
// image that had been set aside.
func (s *Snapshot) Shown() error {
	s.catalogue.core.mu.RLock()
	a := s.image.aside
	s.catalogue.core.mu.RUnlock()
	if a == nil || !a.Absent && s.position < a.From {
		return nil
	}
	return fault.New(fault.NotReady, "snapshot %q has no content here: its image lacks what was written from %v on: %w: %s", s.Name(), a.From, ErrAside, a.Cause)
}

// Shown returns an error if nothing of an image is here that could be shown.
func (img *Image) Shown() error {
	if a := img.shown().Aside(); a != nil && a.Absent {
		return fault.New(fault.NotReady, "image %q has no content here: %w: %s", img.Name(), ErrAside, a.Cause)
	}
	return nil
}

// loadAside reads which images were set aside. One that is not there yet was made behind the
// checkpoint: replay comes to it, and to its trouble, again.
func (cat *catalogue) loadAside(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(bucketReplica)).Get([]byte(keyAside)) == nil {
		return nil
	}
	d, err := record(tx, bucketReplica, keyAside)
	if err != nil {
		return err
	}
	all := d.aside()
	if !d.finish() {
		return corrupt("what the metadata say of images that were set aside is damaged")
	}
	for _, a := range all {
		if img := cat.images[a.ID]; img != nil {
			img.aside = &a.Aside
		}
	}
	return nil
}

// asideImages is [Store.AsideImages].
func (cat *catalogue) asideImages() []AsideImage {
	cat.core.mu.RLock()
	defer cat.core.mu.RUnlock()
	var all []AsideImage
	for _, img := range cat.images {
		if a := img.attributes.aside; a != nil {
			all = append(all, AsideImage{img.id, img.names[0], *a})
		}
	}
	slices.SortFunc(all, func(a, b AsideImage) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// setAsideFailed sets the images aside whose files have failed too often. Such an image is as of the
// last checkpoint: of what was written behind it parts may be there.
func (cat *catalogue) setAsideFailed(files map[uint32]unsaved) {
	for _, l := range cat.layers.byID {
		u := files[l.number]
		if u.times <= forgiven {
			continue
		}
		applied := cat.progress.applied
		a := Aside{From: applied.Position + 1, Since: applied.Time, Cause: fmt.Sprintf("its file could not be synced: %s", u.cause)}
		if img := cat.images[l.owner]; img != nil && img.active == l {
			img.setAside(a)
		} else {
			cat.setAsideAbove(l, a)
		}
	}
}
