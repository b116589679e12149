package store

import (
	"errors"
	"fmt"
	"io/fs"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// ObjectDigest holds the digests of an object as a view shows it at one instant.
type ObjectDigest struct {
	Version events.Position `json:"version"`
	// AtLeast and AtMost bound the entries in the content: all up to AtLeast, and none after AtMost.
	AtLeast events.Position `json:"at_least"`
	AtMost  events.Position `json:"at_most"`
	Content Digest          `json:"content"` // [ContentDigest] of Blocks
	Blocks  []Digest        `json:"blocks,omitempty"`
	// Failure is why some blocks could not be read, or nil. Those blocks have a digest that matches no content.
	Failure error `json:"-"`
}

// Digest atomically reads an object's version and the digests of its applied data as a view shows them, without staged
// data. An object beyond the view's end has version 0 and reads as zeroes. It fails with [ErrNotFound] for an unknown
// view. The caveat about crashes at [Reader.CopyObject] applies here too.
func (r *Reader) Digest(v View, index uint64) (ObjectDigest, error) {
	out := ObjectDigest{AtLeast: r.progress.appliedNow().Position}
	err := r.withView(v, index, func(l *layer) error {
		r.core.mu.RLock()
		out.AtMost = r.progress.begun
		r.core.mu.RUnlock()
		return l.digest(index, &out)
	})
	if err != nil {
		return ObjectDigest{}, fmt.Errorf("digest of object %d of %v: %w", index, v, err)
	}
	return out, nil
}

// withView calls f with the uppermost layer of a view, while one of its objects is locked.
func (r *Reader) withView(v View, index uint64, f func(l *layer) error) error {
	img, snapshot, err := r.catalogue.view(v)
	if err != nil {
		return err
	}
	if snapshot != nil {
		return snapshot.locked(0, 0, f)
	}
	s := img.stripe(index)
	s.mu.RLock()
	defer s.mu.RUnlock()
	if err := img.checkRange(0, 0); err != nil {
		return err
	}
	r.core.chain.RLock()
	defer r.core.chain.RUnlock()
	return f(img.active)
}

// digestBufferBytes is how much content is read at a time for computing digests.
const digestRoom = 256 << 10

// digest adds an object's version and digests as a layer shows them.
func (l *layer) digest(index uint64, out *ObjectDigest) error {
	blocks := l.objectSize / BlockSize
	out.Blocks = make([]Digest, blocks)
	if index >= l.objects.count {
		return nil
	}
	out.Version = l.version(index)
	var words [ObjectSizeMax / BlockSize / 64]uint64
	var room []byte
	err := l.visible(index, words[:wordsFor(blocks)]).runs(blocks, func(from, to uint64) error {
		if room == nil {
			room = make([]byte, min(digestRoom, l.objectSize))
		}
		for from < to {
			piece := room[:min(uint64(len(room)), (to-from)*BlockSize)]
			if err := l.digestPiece(index, from, piece, out); err != nil {
				return err
			}
			from += uint64(len(piece)) / BlockSize
		}
		return nil
	})
	if err != nil {
		return err
	}
	out.Content = ContentDigest(out.Blocks)
	return nil
}

// digestPiece adds the digests of as many blocks as fit the buffer piece.
func (l *layer) digestPiece(index, from uint64, piece []byte, out *ObjectDigest) error {
	if l.read(index, from*BlockSize, piece) == nil {
		BlockDigests(out.Blocks[from:from], piece)
		return nil
	}
	for block := range uint64(len(piece)) / BlockSize {
		one := piece[:BlockSize]
		switch err := l.read(index, (from+block)*BlockSize, one); {
		case errors.Is(err, fs.ErrClosed):
			return err
		case err != nil:
			out.Blocks[from+block], out.Failure = unreadable(), err
		default:
			out.Blocks[from+block] = digestOf(one)
		}
	}
	return nil
}

// unreadable returns the digest of a block that cannot be read.
func unreadable() (d Digest) {
	for i := range d {
		d[i] = 0xff
	}
	return d
}

// Unread returns the blocks that could not be read, in order.
func (d *ObjectDigest) Unread() []uint64 {
	var blocks []uint64
	for i, block := range d.Blocks {
		if block == unreadable() {
			blocks = append(blocks, uint64(i))
		}
	}
	return blocks
}

// ReadBlocks atomically reads an object's version and the blocks that are set in wanted, as a view shows them. Bounds
// and errors are those of [Reader.Digest]. Blocks outside the view are [fault.Usage].
func (r *Reader) ReadBlocks(v View, index uint64, wanted []uint64) (ObjectCopy, error) {
	out := ObjectCopy{AtLeast: r.progress.appliedNow().Position, Blocks: wanted}
	err := r.withView(v, index, func(l *layer) error {
		r.core.mu.RLock()
		out.AtMost = r.progress.begun
		r.core.mu.RUnlock()
		which := checkedBitmap(wanted, l.objects.full)
		if which == nil || index >= l.objects.count {
			return fault.New(fault.Usage, "it has no such blocks")
		}
		out.Version = l.version(index)
		out.Data = make([]byte, 0, which.count*BlockSize)
		return which.runs(l.objectSize/BlockSize, func(from, to uint64) error {
			have := len(out.Data)
			out.Data = out.Data[:have+int(to-from)*BlockSize]
			return l.read(index, from*BlockSize, out.Data[have:])
		})
	})
	if err != nil {
		return ObjectCopy{}, fmt.Errorf("read object %d of %v: %w", index, v, err)
	}
	return out, nil
}

// NextObject returns the first object of a view, from index on, that was ever changed in any layer that the view shows.
// ok is false if there is none. Skipped objects read as zeroes, whatever version a clone or a rollback has given them.
// It may miss an object that is created meanwhile. It fails with [ErrNotFound] for an unknown view.
func (r *Reader) NextObject(v View, index uint64) (next uint64, ok bool, err error) {
	for end := false; !end && !ok && err == nil; {
		err = r.withView(v, index, func(l *layer) error {
			next, ok = index, l.everChanged(index)
			index = l.after(index)
			end = index >= l.objects.count
			return nil
		})
	}
	return next, ok, err
}

// everChanged reports whether an object was changed in a layer or in one below that it shows.
func (l *layer) everChanged(index uint64) bool {
	for l.objects.version(index) == 0 {
		if l.shownBlocks(index) == 0 {
			return false
		}
		l = l.parent
	}
	return true
}
