package store

import (
	"errors"
	"io"
	"math"
	"sync"

	"tidemark/events"
)

// ErrCutSpoiled is the error of a [Cut] whose content an operation has dropped. The next cut has the result of that.
var ErrCutSpoiled = errors.New("an image was shrunk, replaced or removed while it was being read")

// Spool is a sparse, temporary file.
type Spool interface {
	io.ReaderAt
	io.WriterAt
}

// changes is what a [Tracker] has recorded. It is guarded by core.applying.
type changes struct {
	images map[events.ImageID]*imageChanges // an image without an entry is all new
	saved  *savedBlocks                     // of the open cut, or nil
}

// imageChanges says how to turn an image's earlier content into its present content: truncate the earlier content to
// kept bytes, and then replace the blocks that objects lists by object index.
type imageChanges struct {
	kept    uint64
	objects map[uint64]*bitmap
}

func newImageChanges() *imageChanges {
	return &imageChanges{kept: math.MaxUint64, objects: map[uint64]*bitmap{}}
}

func newObjectBitmap(objectSize uint64) *bitmap {
	return &bitmap{words: make([]uint64, wordsFor(objectSize/BlockSize))}
}

// add records changed blocks of an object. It takes ownership of blocks.
func (c *imageChanges) add(index uint64, blocks *bitmap) {
	if have := c.objects[index]; have != nil {
		for i, w := range have.words {
			blocks.words[i] |= w
		}
	}
	blocks.recount()
	if blocks.count > 0 {
		c.objects[index] = blocks
	}
}

// beforeWrite records which blocks a change of data is about to overwrite or discard. If a [Cut] (a view of the changed
// blocks at an earlier position) is still being read, it first saves the old content of the blocks that the cut needs.
func (t *changes) beforeWrite(img *Image, c *change) {
	changed := t.images[img.id]
	if changed == nil {
		return // the image counts as all new
	}
	first, count := Objects(c.offset, c.length, img.objectSize)
	for index := first; index < first+count; index++ {
		// Discarding an object that was never changed alters nothing. Skip it, because mkfs discards whole disks.
		if c.kind == discarding && !img.active.everChanged(index) {
			continue
		}
		if changed.objects[index] == nil {
			changed.objects[index] = newObjectBitmap(img.objectSize)
		}
		s := c.span(index, img.objectSize)
		from, to := s.from/BlockSize, blockEnd(s.to)/BlockSize
		changed.objects[index].set(from, to)
		t.saved.save(img, index, from, to)
	}
}

// beforeShrink records that an image is about to lose everything after its first size bytes. An open [Cut] that has not
// finished reading the image fails.
func (t *changes) beforeShrink(img *Image, size uint64) {
	t.saved.spoil(img.id)
	if of := t.images[img.id]; of != nil {
		of.kept = min(of.kept, size)
	}
}

// beforeRebase records that an image's content is about to be replaced by that of the layer next, as in a rollback or a
// restore. Every block that the old and the new content read from different places counts as changed.
func (t *changes) beforeRebase(img *Image, next *layer) {
	t.beforeShrink(img, next.size)
	changed := t.images[img.id]
	if changed == nil {
		return // the image counts as all new
	}
	old := img.active
	for index := uint64(0); index < next.objects.count; {
		differing := newObjectBitmap(img.objectSize)
		markDifferences(differing, next, old, index)
		changed.add(index, differing)
		// Skip to the next object that either content may have changed. Beyond the old end, only the new content counts.
		if index+1 < old.objects.count {
			index = min(next.nextIndex(index), old.nextIndex(index))
		} else {
			index = next.nextIndex(index)
		}
	}
}

// beforeRemoval forgets an image, which a restore may bring back.
func (t *changes) beforeRemoval(img *Image) {
	t.saved.spoil(img.id)
	delete(t.images, img.id)
}

// savedBlocks copies the blocks of a cut to a spool before entries overwrite them. A failure spoils the cut, and never
// the entry. Nil saves nothing.
type savedBlocks struct {
	spool Spool

	mu      sync.Mutex                               // after core.applying
	objects map[events.ImageID]map[uint64]*cutObject // those that are still to be read
	end     uint64                                   // of the spool
	buffer  []byte
	err     error
}

// cutObject is an object in a cut.
type cutObject struct {
	index       uint64
	version     events.Position
	data, holes BlockSet // the changed blocks

	// Guarded by savedBlocks.mu.
	saved BlockSet
	place uint64 // in the spool, if any block is saved
}

// spoil fails the cut with [ErrCutSpoiled] if it has objects of the image that are still to be read.
func (s *savedBlocks) spoil(image events.ImageID) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err == nil && len(s.objects[image]) > 0 {
		s.err = ErrCutSpoiled
	}
}

// save preserves the old content of blocks [from, to) of an object before an entry overwrites them. It copies to the
// spool, a temporary file, those of the blocks that the open [Cut] still has to read and that are not saved yet. s is
// nil if no cut is open. An error is stored in s.err, and fails only the cut.
//
// Every entry calls save before its change is planned. So no entry has touched an unsaved block since the cut was
// taken, and the image still has the cut's content in that block. The caller holds core.applying.
func (s *savedBlocks) save(img *Image, index, from, to uint64) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	o := s.objects[img.id][index]
	if o == nil || s.err != nil {
		return
	}
	wanted := BlockRange(from, to).Intersect(o.data).Except(o.saved)
	if wanted != nil && o.saved == nil { // the object's first saved blocks reserve its place
		o.place = s.end
		s.end += img.objectSize
	}
	for first, end := range wanted.Runs() {
		if s.buffer == nil {
			s.buffer = make([]byte, checkedBlocks*BlockSize)
		}
		for ; first < end && s.err == nil; first += checkedBlocks {
			p := s.buffer[:min(end-first, checkedBlocks)*BlockSize]
			if s.err = img.active.read(index, first*BlockSize, p); s.err == nil {
				_, s.err = s.spool.WriteAt(p, int64(o.place+first*BlockSize))
			}
		}
	}
	o.saved = o.saved.Union(wanted)
}
