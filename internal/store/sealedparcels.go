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

// loadParcels finds the sealed parcels that replay may need, and deletes all others.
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

// takeSpentParcels returns the parcels that no later entry can use. They may be deleted once a checkpoint has the present
// state. applying is held.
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

// mayBeFilled reports whether an image is yet to be created, or has never had any content. applying is held.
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

// checkParcel is the part of [Store.Check] that depends on this copy. applying is held.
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

// fillImage puts an image on the layer of a parcel. The files are linked, so the parcel stays whole for a replay.
func (cat *catalogue) fillImage(img *Image, e events.ImageFilled, at stamp) (err error) {
	if img.quarantine != nil {
		cat.layers.next += 2 // other copies use two numbers: for the parcel's layer, and for the one on top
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

// isOnParcel reports whether fillImage has made the layer and its parent, which then have consecutive numbers. After a
// rollback, which also sets a floor, their numbers are further apart.
func (l *layer) isOnParcel() bool { return l.floor != 0 && l.parent.id+1 == l.id }

// markLinks durably creates the markers of new files (see freshSuffix) for the names under which the files of from are
// about to be linked to l.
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
