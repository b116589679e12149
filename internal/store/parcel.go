package store

import (
	"errors"
	"path/filepath"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/geometry"
)

// parcelLayer is the only layer of a parcel's own store.
const parcelLayer LayerID = 1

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

// NewParcel creates an empty parcel, into which the caller writes the content that the entry e will give to an image.
// The parcel is a small store of its own, with one image, in a subfolder of this store.
func (st *Store) NewParcel(e events.ImageFilled, objectSize uint64) (*Parcel, error) {
	if err := geometry.Check(e.Size, objectSize); err != nil {
		return nil, err
	}
	ps := &st.catalogue.parcels
	id := st.Identity()
	id.Directory = parcelDirectory
	dir := ps.folder(e) + unsealedSuffix
	own, err := Create(ps.fs, dir, id)
	if err != nil {
		return nil, errors.Join(err, ps.fs.RemoveAll(dir))
	}

	image := events.ImageCreated{Image: 1, Name: "content", Size: e.Size, ObjectSize: objectSize}
	own.catalogue.createImage(image, stamp{version: 1})
	p := &Parcel{of: st.catalogue, entry: e, own: own, layer: own.layers.byID[parcelLayer]}
	// Applying the entry hard-links the parcel's files into the store. So try a link now: a file system without hard
	// links must fail before the entry is in the journal.
	if err := ps.fs.Link(filepath.Join(dir, lockName), filepath.Join(dir, "linked")); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}

// Write stores data at an offset of the image.
func (p *Parcel) Write(data []byte, offset uint64) error {
	l := p.layer
	length := uint64(len(data))
	if offset > l.size || length > l.size-offset {
		return fault.New(fault.Usage, "%d bytes at %d: %w", length, offset, ErrRange)
	}
	for at := offset; len(data) > 0; {
		n := min(uint64(len(data)), l.objectSize-at%l.objectSize)
		if err := p.writeObject(at/l.objectSize, at%l.objectSize, data[:n]); err != nil {
			return err
		}
		at += n
		data = data[n:]
	}
	return p.writeBack(offset, offset+length)
}

// writeObject stores data at byte from of one object: first the whole blocks, then the partial ones at both ends.
func (p *Parcel) writeObject(index, from uint64, data []byte) error {
	l := p.layer
	to := from + uint64(len(data))
	o := l.objects.ensure(index)
	o.version = 1 // a placeholder: fillImage gives the object the version of the entry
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

// writeBack notes that bytes [from, to) were written. Once about pieceLoad bytes have accumulated, it starts writing
// them to the disk, and waits for the piece that it had started before. So at most two pieces are in flight, and
// neither [Parcel.Seal] nor the syncs of guests have to wait for long.
func (p *Parcel) writeBack(from, to uint64) error {
	if p.dirty.load == 0 {
		p.dirty.from = from
	}
	p.dirty.from = min(p.dirty.from, from)
	p.dirty.to = max(p.dirty.to, to)
	p.dirty.load += writeLoad(to - from)
	if p.dirty.load < pieceLoad {
		return nil
	}

	earlier := p.writing
	p.writing = p.dirty
	p.dirty = dirtyRange{}
	p.layer.file.StartWriteback(int64(p.writing.from), int64(p.writing.to-p.writing.from))
	if earlier.load == 0 {
		return nil
	}
	return p.layer.file.AwaitWriteback(int64(earlier.from), int64(earlier.to-earlier.from))
}

// Drain waits until the disk has taken all writes. It makes nothing durable.
func (p *Parcel) Drain() error {
	p.writing = dirtyRange{}
	p.dirty = dirtyRange{}
	p.layer.file.StartWriteback(0, int64(p.layer.size))
	return p.layer.file.AwaitWriteback(0, int64(p.layer.size))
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

// Seal makes the parcel durable, and hands it to the store. The store keeps it for as long as a journal entry may still
// give it to its image.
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

// handOver gives the finished parcel to the store: it renames the parcel's folder to its final name, and adds the
// parcel to the store's list. It fails instead if the image was removed or has got other content meanwhile.
func (p *Parcel) handOver() error {
	p.of.core.applying.Lock()
	defer p.of.core.applying.Unlock()
	// A useless parcel must not get on the list. Only a checkpoint deletes listed parcels, and an idle store may never
	// take another checkpoint.
	if !p.of.mayBeFilled(p.entry.Image) {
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

// openParcel opens the parcel in the folder dir, and returns the layer that holds its content. The layer is valid until
// release is called.
func openParcel(fsys vfs.FS, dir string) (_ *layer, release func() error, _ error) {
	own, err := Open(fsys, dir)
	if err != nil {
		return nil, nil, err
	}
	return own.layers.byID[parcelLayer], own.close, nil
}
