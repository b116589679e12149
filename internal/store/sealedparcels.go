package store

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

const (
	// A parcel's folder lies in the store's. It has the suffix until it is sealed.
	parcelPrefix, unsealedSuffix = "parcel-", ".part"
	parcelFormat                 = parcelPrefix + "%d-%d-%x" // the fields of an events.ImageFilled
)

// ErrNoParcel is matched by the error of a copy that lacks the parcel of an [events.ImageFilled]. Only a first sync can
// bring it past that entry.
var ErrNoParcel = errors.New("its content did not pass through the journal, and is not in this copy")

// parcels are a store's sealed parcels. Each is named by the entry that would use it.
type parcels struct {
	fs  vfs.FS
	dir string
	// open returns the layer of the parcel in a folder, which is valid until release is called.
	open   func(fsys vfs.FS, dir string) (_ *layer, release func() error, _ error)
	sealed []events.ImageFilled // guarded by core.applying
}

func (ps *parcels) folder(e events.ImageFilled) string {
	return filepath.Join(ps.dir, fmt.Sprintf(parcelFormat, e.Image, e.Size, e.Parcel))
}

// HasParcel reports whether the store in dir has the sealed parcel of an entry, without opening it.
func HasParcel(fsys vfs.FS, dir string, e events.ImageFilled) bool {
	ps := parcels{dir: dir}
	there, err := fsys.Exists(ps.folder(e))
	return there && err == nil
}

// remove deletes parcels. Errors are ignored, because Open tries again.
func (ps *parcels) remove(spent []events.ImageFilled) {
	for _, e := range spent {
		_ = ps.fs.RemoveAll(ps.folder(e))
	}
}

// loadParcels lists the parcels in the store's folder when the store is opened. It keeps the complete (sealed) parcels
// whose entry may still be applied, and deletes all others.
func (cat *catalogue) loadParcels() error {
	ps := &cat.parcels
	names, err := ps.fs.ReadDir(ps.dir)
	for _, name := range names {
		var e events.ImageFilled
		if _, err := fmt.Sscanf(name, parcelFormat, &e.Image, &e.Size, &e.Parcel); err != nil {
			continue
		}
		if strings.HasSuffix(name, unsealedSuffix) {
			_ = ps.fs.RemoveAll(filepath.Join(ps.dir, name)) // the next Open tries again
		} else {
			ps.sealed = append(ps.sealed, e)
		}
	}
	ps.remove(cat.takeSpentParcels())
	return err
}

// takeSpentParcels removes from the store's list, and returns, the parcels that no later entry can use, because their
// image has content or is gone. Their folders may be deleted only once a checkpoint has stored the present state,
// because replay may need them until then. The caller holds core.applying.
func (cat *catalogue) takeSpentParcels() (spent []events.ImageFilled) {
	cat.parcels.sealed = slices.DeleteFunc(cat.parcels.sealed, func(e events.ImageFilled) bool {
		if cat.mayBeFilled(e.Image) {
			return false
		}
		spent = append(spent, e)
		return true
	})
	return spent
}

// mayBeFilled reports whether an image may still get its content from a parcel. That is so if the image is yet to be
// created, or if it exists, is not quarantined, and has never had any content. The caller holds core.applying.
func (cat *catalogue) mayBeFilled(id events.ImageID) bool {
	img := cat.images[id]
	if img == nil {
		return id >= cat.nextImage
	}
	for l := img.active; l != nil; l = l.parent {
		if l.floor != 0 || l.objects.any() {
			return false
		}
	}
	return img.quarantine == nil
}

// checkParcel returns an error unless this copy can give an image the content of a parcel, as the entry e says. The
// image must still be empty, have the parcel's size and no features, and this copy must have the complete parcel. The
// caller holds core.applying.
func (cat *catalogue) checkParcel(e events.ImageFilled) error {
	img := cat.images[e.Image]
	switch {
	case !cat.mayBeFilled(e.Image) || img.Size() != e.Size || len(img.features) > 0:
		return errImageChanged()
	case !slices.Contains(cat.parcels.sealed, e):
		return fault.New(fault.NotFound, "image %d: %w", e.Image, ErrNoParcel)
	}
	return nil
}

func errImageChanged() error {
	return fault.New(fault.Busy, "the image was changed or removed while it was being filled")
}

// fillImage gives an image the content of a parcel. The parcel's files become a new layer, whose objects get the
// entry's version, and the image gets an empty layer on top to write to. The files are hard-linked rather than moved,
// so the parcel stays whole in case the entry is replayed after a crash.
func (cat *catalogue) fillImage(img *Image, e events.ImageFilled, at stamp) (err error) {
	if img.quarantine != nil {
		// A quarantined image is not filled. But the other copies create two layers, the parcel's and the one on top. Skip
		// their numbers, so that later layers get the same numbers in every copy.
		cat.layers.next += 2
		return nil
	}
	dir := cat.parcels.folder(e)
	from, release, err := cat.parcels.open(cat.parcels.fs, dir)
	if fault.CodeOf(err) == fault.NotFound {
		return corrupt("image %q: %w", img.names[0], ErrNoParcel)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, release()) }()
	if from == nil || from.size != e.Size || from.objectSize != img.objectSize {
		return corrupt("the parcel in %s is not that of image %q", dir, img.names[0])
	}

	l := cat.layers.create(img.id, img.objectSize, e.Size, nil)
	if err := cat.layers.files.markLinks(l, from); err != nil {
		return err
	}
	if err := cat.layers.shareContent(l, from); err != nil {
		return err
	}
	l.objects.each(0, func(_ uint64, o *object) bool {
		if o.version != 0 {
			o.version = at.version
		}
		return true
	})
	cat.rebase(img, l, e.Size, blockEnd(e.Size), at)
	return nil
}

// isOnParcel reports whether the layer lies directly on a layer that was made from a parcel. fillImage creates the two
// together, so they have consecutive numbers, and it gives the upper one a floor (a default version for its objects). A
// rollback also sets a floor, but then the numbers are further apart.
func (l *layer) isOnParcel() bool { return l.floor != 0 && l.parent.id+1 == l.id }

// markLinks prepares for hard-linking the files of one layer (from) as the files of another (l). For each future link,
// it durably creates the marker of a new file, so that [Open] deletes the links if a crash comes before the next
// checkpoint.
func (f *layerFiles) markLinks(l, from *layer) error {
	for _, name := range from.names() {
		_, suffix, _ := strings.Cut(filepath.Base(name), ".")
		link := filepath.Join(f.dir, layersFolder, fmt.Sprintf("%d.%s", l.number, suffix))
		if err := f.markFresh(link); err != nil {
			return err
		}
	}
	return f.syncFolder()
}
