package serve

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/nbd"
)

const (
	sectorBytes    = 512
	stateBits      = 2
	stateMask      = 1<<stateBits - 1
	sectorsPerByte = 8 / stateBits
)

// state says where the content of a sector is. No sector becomes unchanged again.
type state byte

const (
	unchanged state = iota // in the backup
	written                // in the data file
	zeroed                 // nowhere
)

// content is an image that can be read.
type content interface {
	ReadAt(ctx context.Context, p []byte, offset uint64) error
	Extents(ctx context.Context, offset, length uint64) ([]nbd.Extent, error)
}

// overlay keeps the changes to an image in two sparse files: the data at their own offsets, and a map with the state of
// each sector. Data are synced before the map names them. So there is nothing to recover, and nothing only in memory.
type overlay struct {
	base         content
	size         uint64
	data, states vfs.File

	mu     sync.Mutex // orders changes; never held while base is read
	broken error      // of a sync
}

func mapBytes(size uint64) uint64 { return size/sectorBytes/sectorsPerByte + 1 }

// createOverlay creates the two sparse files that take the writes to an image of a backup: name.data, and name.map with
// the state of each sector. It fails if the files exist and have writes. The file that says which backup those writes
// belong to (the pin) must then have been lost.
func createOverlay(fsys vfs.FS, name string, size uint64) error {
	create := func(name string, size uint64, check func(vfs.File) error) error {
		f, err := fsys.Create(name)
		if err != nil {
			return err
		}
		if err = check(f); err == nil {
			err = errors.Join(f.Truncate(int64(size)), f.Sync())
		}
		return errors.Join(err, f.Close())
	}
	if err := create(name+".map", mapBytes(size), func(f vfs.File) error { return checkUnused(f, name) }); err != nil {
		return err
	}
	return create(name+".data", size, func(vfs.File) error { return nil })
}

// checkUnused fails if states, the map of an overlay's sectors, marks any sector as written or zeroed. name is the
// overlay's name, for the error.
func checkUnused(states vfs.File, name string) error {
	size, err := states.Size()
	buffer := make([]byte, min(size, 1<<20))
	for at := int64(0); at < size && err == nil; at += int64(len(buffer)) {
		buffer = buffer[:min(int64(len(buffer)), size-at)]
		_, err = states.ReadAt(buffer, at)
		if slices.Max(buffer) != 0 {
			return fault.New(fault.Corrupt, "%s.data has a guest's writes, but %s is missing beside it", name, pinFile)
		}
	}
	return err
}

func openOverlay(fsys vfs.FS, name string, base content, size uint64) (_ *overlay, err error) {
	o := &overlay{base: base, size: size}
	if o.data, err = fsys.Open(name + ".data"); err != nil {
		return nil, err
	}
	if o.states, err = fsys.Open(name + ".map"); err != nil {
		return nil, errors.Join(err, o.data.Close())
	}
	return o, nil
}

func (o *overlay) close() error { return errors.Join(o.flush(), o.data.Close(), o.states.Close()) }

// window is the part of the map for the sectors from first up to end. A request of NBD needs at most 2 MiB.
type window struct {
	first, end uint64
	bytes      []byte
}

// window reads the part of the map for a range of bytes.
func (o *overlay) window(offset, length uint64) (window, error) {
	w := window{first: offset / sectorBytes, end: (offset+length-1)/sectorBytes + 1}
	firstByte := w.first / sectorsPerByte
	lastByte := (w.end - 1) / sectorsPerByte
	w.bytes = make([]byte, lastByte-firstByte+1)
	_, err := o.states.ReadAt(w.bytes, int64(firstByte))
	return w, err
}

// place returns the byte that has the state of a sector, and the number of its lowest bit there.
func (w window) place(sector uint64) (_ *byte, shift uint64) {
	index := sector/sectorsPerByte - w.first/sectorsPerByte
	return &w.bytes[index], sector % sectorsPerByte * stateBits
}

func (w window) get(sector uint64) state {
	b, shift := w.place(sector)
	return state(*b >> shift & stateMask)
}

// run returns the state (unchanged, written or zeroed) of the sector at an offset. It also returns the offset at which
// the sectors with that state end, which is at most the end of the window.
func (w window) run(offset uint64) (state, uint64) {
	sector := offset / sectorBytes
	if sector == w.first && bytes.Count(w.bytes, []byte{0}) == len(w.bytes) { // all is unchanged, as in most of a large image
		return unchanged, w.end * sectorBytes
	}
	s := w.get(sector)
	for sector < w.end && w.get(sector) == s {
		sector++
	}
	return s, sector * sectorBytes
}

// setAll sets the state of all sectors in the window to s, only in memory. It reports whether that has changed any
// sector.
func (w window) setAll(s state) (changed bool) {
	for sector := w.first; sector < w.end; sector++ {
		changed = changed || w.get(sector) != s
		b, shift := w.place(sector)
		*b = *b&^(stateMask<<shift) | byte(s)<<shift
	}
	return changed
}

// ReadAt implements [content].
func (o *overlay) ReadAt(ctx context.Context, p []byte, offset uint64) error {
	return o.read(p, offset, func(p []byte, offset uint64) error { return o.base.ReadAt(ctx, p, offset) })
}

// read fills p with the image's data at an offset. Sectors that a guest has written or zeroed come from the overlay.
// For each range that is still as in the backup, it calls readUnchanged.
func (o *overlay) read(p []byte, offset uint64, readUnchanged func([]byte, uint64) error) error {
	w, err := o.window(offset, uint64(len(p)))
	for len(p) > 0 && err == nil {
		s, end := w.run(offset)
		piece := p[:min(end-offset, uint64(len(p)))]
		switch s {
		case unchanged:
			err = readUnchanged(piece, offset)
		case written:
			_, err = o.data.ReadAt(piece, int64(offset))
		case zeroed:
			clear(piece)
		default:
			err = fault.New(fault.Corrupt, "the map in the scratch folder is damaged")
		}
		p = p[len(piece):]
		offset = end
	}
	return err
}

// Extents implements [content]. It describes only the first stretch of sectors that have the same state (unchanged,
// written or zeroed), which may be shorter than length.
func (o *overlay) Extents(ctx context.Context, offset, length uint64) ([]nbd.Extent, error) {
	// Most runs are short, but clients ask for all the rest of an image each time. So a first look reads little of the map.
	const firstLook = 8 << 20
	var s state
	var end uint64
	for _, look := range []uint64{min(length, firstLook), length} {
		w, err := o.window(offset, look)
		if err != nil {
			return nil, err
		}
		s, end = w.run(offset)
		if end < offset+look {
			break
		}
	}

	length = min(length, end-offset)
	if s == unchanged {
		return o.base.Extents(ctx, offset, length)
	}
	return []nbd.Extent{{Length: length, Hole: s == zeroed, Zero: s == zeroed}}, nil
}

// change writes p to the overlay at an offset, or writes length zeroes if p is nil. Whole sectors are stored directly.
// A partial sector is merged with its old content, which may have to be read from the backup.
func (o *overlay) change(ctx context.Context, p []byte, offset, length uint64) (err error) {
	for done := uint64(0); done < length && err == nil; {
		at := offset + done
		rest := length - done
		n := rest - rest%sectorBytes
		whole := at%sectorBytes == 0 && rest >= sectorBytes
		if !whole {
			n = min(rest, sectorBytes-at%sectorBytes)
		}
		var piece []byte
		if p != nil {
			piece = p[done:][:n]
		}
		done += n

		if whole {
			o.mu.Lock()
			err = o.store(piece, at, n)
			o.mu.Unlock()
		} else {
			err = o.patch(ctx, piece, at, n)
		}
	}
	return err
}

// patch writes p to a part of one sector, or zeroes that part if p is nil. It reads the sector's old content, and
// stores the whole sector in the overlay.
func (o *overlay) patch(ctx context.Context, p []byte, offset, length uint64) error {
	from := offset - offset%sectorBytes
	sector := make([]byte, min(sectorBytes, o.size-from))
	if err := o.ReadAt(ctx, sector, from); err != nil {
		return err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	// The base was read without the lock, so another session may have changed the sector since. Read only such a change.
	keepBase := func([]byte, uint64) error { return nil }
	if err := o.read(sector, from, keepBase); err != nil {
		return err
	}
	clear(sector[offset-from:][:length])
	copy(sector[offset-from:], p)
	return o.store(sector, from, uint64(len(sector)))
}

// store writes p to whole sectors of the overlay, or zeroes them if p is nil, and records their new state in the
// overlay's map. The caller holds o.mu.
func (o *overlay) store(p []byte, offset, length uint64) error {
	w, err := o.window(offset, length)
	if err = cmp.Or(o.broken, err); err != nil {
		return err
	}

	next := written
	if p == nil {
		next = zeroed
		err = o.data.PunchHole(int64(offset), int64(length))
	} else {
		_, err = o.data.WriteAt(p, int64(offset))
	}
	if err != nil {
		return err
	}

	if changed := w.setAll(next); !changed {
		return nil
	}
	if next == written { // the data must be durable before the map names them
		if err := o.sync(o.data); err != nil {
			return err
		}
	}
	_, err = o.states.WriteAt(w.bytes, int64(w.first/sectorsPerByte))
	return err
}

func (o *overlay) flush() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return cmp.Or(o.sync(o.data), o.sync(o.states))
}

// sync syncs one of the overlay's files. A failure is final, because the kernel may have dropped earlier changes.
func (o *overlay) sync(f vfs.File) error {
	if o.broken == nil {
		o.broken = vfs.SyncData(f)
	}
	return o.broken
}
