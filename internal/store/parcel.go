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
	// parcelDirectory is the identity of a parcel's own store.
	parcelDirectory events.DirectoryID = "parcel"
	// parcelLayer is the only layer of that store.
	parcelLayer LayerID = 1
)

// ErrNoParcel is matched by the error of a copy that lacks the parcel of an [events.ImageFilled]. Only a first sync can
// bring it past that entry.
var ErrNoParcel = errors.New("its content did not pass through the journal, and is not in this copy")

// parcels are a store's sealed parcels. Each is named by the entry that would use it.
type parcels struct {
	fs     vfs.FS
	dir    string
	sealed []events.ImageFilled // guarded by core.applying
}

func (ps *parcels) folder(e events.ImageFilled) string {
	return filepath.Join(ps.dir, fmt.Sprintf(parcelFormat, e.Image, e.Size, e.Parcel))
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
	switch img := cat.images[e.Image]; {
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
		cat.layers.next += 2 // as in rebase
		return nil
	}
	parcel, err := Open(cat.parcels.fs, cat.parcels.folder(e))
	if errors.Is(err, ErrNoStore) {
		return corrupt("image %q: %w", img.names[0], ErrNoParcel)
	} else if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, parcel.close()) }()
	from := parcel.layers.byID[parcelLayer]
	if from == nil || from.size != e.Size || from.objectSize != img.objectSize {
		return corrupt("the parcel in %s is not that of image %q", parcel.dir, img.names[0])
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

// markLinks durably marks as new the names that the files of from are about to get as those of l.
func (f *layerFiles) markLinks(l, from *layer) error {
	for _, name := range from.names() {
		_, suffix, _ := strings.Cut(filepath.Base(name), ".")
		if err := f.markFresh(filepath.Join(f.dir, layersFolder, fmt.Sprintf("%d.%s", l.number, suffix))); err != nil {
			return err
		}
	}
	return f.syncFolder()
}

// Parcel receives the content of an empty image past the journal. The store shows none of it until it applies the
// parcel's [events.ImageFilled]. One goroutine uses it, and calls [Parcel.Close] before the store is closed. After an
// error it must not be sealed.
type Parcel struct {
	of    *catalogue
	entry events.ImageFilled
	own   *Store
	layer *layer
	// dirty covers the writes whose writeback has not begun, and writing those whose writeback may not have ended.
	dirty, writing dirtyRange
}

// NewParcel begins the parcel of an entry.
func (st *Store) NewParcel(e events.ImageFilled, objectSize uint64) (*Parcel, error) {
	if err := CheckImage(e.Size, objectSize); err != nil {
		return nil, err
	}
	ps, id := &st.catalogue.parcels, st.Identity()
	id.Directory = parcelDirectory
	dir := ps.folder(e) + unsealedSuffix
	own, err := Create(ps.fs, dir, id)
	if err != nil {
		return nil, errors.Join(err, ps.fs.RemoveAll(dir))
	}
	own.catalogue.createImage(events.ImageCreated{Image: 1, Name: "content", Size: e.Size, ObjectSize: objectSize}, stamp{version: 1})
	p := &Parcel{of: st.catalogue, entry: e, own: own, layer: own.layers.byID[parcelLayer]}
	// A file system without hard links must fail now, and not when the entry is in the journal.
	if err := ps.fs.Link(filepath.Join(dir, lockName), filepath.Join(dir, "linked")); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}

// Write stores data at an offset of the image.
func (p *Parcel) Write(data []byte, offset uint64) error {
	l, length := p.layer, uint64(len(data))
	if offset > l.size || length > l.size-offset {
		return fault.New(fault.Usage, "%d bytes at %d: %w", length, offset, ErrRange)
	}
	for at := offset; len(data) > 0; {
		n := min(uint64(len(data)), l.objectSize-at%l.objectSize)
		if err := p.writeObject(at/l.objectSize, at%l.objectSize, data[:n]); err != nil {
			return err
		}
		at, data = at+n, data[n:]
	}
	return p.writeBack(offset, offset+length)
}

func (p *Parcel) writeObject(index, from uint64, data []byte) error {
	l, to := p.layer, from+uint64(len(data))
	o := l.objects.ensure(index)
	o.version = 1 // the entry gives it its own
	l.touchWritten(o, index, 0)
	start, end := wholeBlocks(from, to)
	if start < end {
		if err := l.write(o, index, start/BlockSize, [][]byte{data[start-from : end-from]}); err != nil {
			return err
		}
	}
	fill := func(part []byte, at uint64) { copy(part, data[at-from:]) }
	return errors.Join(l.patch(o, index, from, start, fill), l.patch(o, index, end, to, fill))
}

// writeBack keeps the disk busy with at most two pieces, so that neither the seal nor the syncs of guests wait for long.
func (p *Parcel) writeBack(from, to uint64) error {
	if p.dirty.load == 0 {
		p.dirty.from = from
	}
	p.dirty = dirtyRange{from: min(p.dirty.from, from), to: max(p.dirty.to, to), load: p.dirty.load + writeLoad(to-from)}
	if p.dirty.load < pieceLoad {
		return nil
	}
	earlier := p.writing
	p.writing, p.dirty = p.dirty, dirtyRange{}
	p.layer.file.StartWriteback(int64(p.writing.from), int64(p.writing.to-p.writing.from))
	if earlier.load == 0 {
		return nil
	}
	return p.layer.file.AwaitWriteback(int64(earlier.from), int64(earlier.to-earlier.from))
}

// CheckWanted returns an error once the image is removed or has other content.
func (p *Parcel) CheckWanted() error {
	p.of.core.applying.Lock()
	defer p.of.core.applying.Unlock()
	if !p.of.mayBeFilled(p.entry.Image) {
		return errImageChanged()
	}
	return nil
}

// Seal makes the parcel durable, and hands it to the store, which keeps it for as long as its entry may come.
func (p *Parcel) Seal() error {
	if _, err := p.own.checkpoint(); err != nil {
		return err
	}
	if err := p.own.Close(); err != nil {
		return err
	}
	if err := p.handOver(); err != nil {
		return err
	}
	return p.of.parcels.fs.SyncDir(p.of.parcels.dir)
}

func (p *Parcel) handOver() error {
	p.of.core.applying.Lock()
	defer p.of.core.applying.Unlock()
	if !p.of.mayBeFilled(p.entry.Image) { // no further checkpoint may come to delete it
		return errImageChanged()
	}
	ps := &p.of.parcels
	if err := ps.fs.Rename(p.own.dir, ps.folder(p.entry)); err != nil {
		return err
	}
	ps.sealed = append(ps.sealed, p.entry)
	return nil
}

// Close deletes the parcel, unless it is sealed.
func (p *Parcel) Close() error {
	return errors.Join(p.own.close(), p.of.parcels.fs.RemoveAll(p.own.dir))
}
