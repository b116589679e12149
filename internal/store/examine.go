package store

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// examination is a reading of some blocks of a stored object. It is planned with applying held, but runs without any
// lock, so that a slow disk stops no writer. Its results count only once it is known that nothing interfered.
type examination struct {
	storedBlocks
	id          LayerID         // of the layer, when it was planned
	version     events.Position // of the object in the layer, likewise
	unproven    BlockSet        // with that bit
	provisional BlockSet        // likewise
	known       BlockSet        // recorded as damaged

	wanted   BlockSet // the blocks whose data are read; of the others, only the checksums are
	keepData bool
	kept     []byte // holds the data of the results
	cached   bool   // read through the page cache, instead of from the disk
	protect  bool   // see [OfferOptions]

	results []examined // ascending
}

// examined is what an examination has found out about a block.
type examined struct {
	block  uint64
	state  BlockState
	stored Checksum
	actual Checksum // of the bytes; noChecksum if they were not read
	cause  error    // why it is bad; nil if that is known only from the record
	data   []byte   // with keepData, if it was read
}

// mismatches reports whether the block has failed its checksum, which a concurrent change may explain.
func (r examined) mismatches() bool { return errors.Is(r.cause, errChecksum) }

func (r examined) unreadable() bool { return r.cause != nil && !r.mismatches() }

// plan prepares an examination, a check of the given blocks of a layer against their checksums, which will read all of
// them from the disk. It records their present version and flags. The reading happens later without a lock, and these
// values then show whether the blocks have changed meanwhile. The caller holds core.applying.
func (in *Integrity) plan(part storedBlocks) *examination {
	o := part.layer.objects.get(part.index)
	return &examination{
		storedBlocks: part, id: part.layer.id, version: o.version, wanted: part.blocks,
		unproven: part.blocks.Intersect(o.unproven.blockSet()), provisional: part.blocks.Intersect(o.provisional.blockSet()),
		known: in.damage.blocks(part.storedObject),
	}
}

// notProven returns the blocks that may be unproven, with or without a checksum.
func (e *examination) notProven() BlockSet { return e.unproven.Union(e.provisional) }

// unchanged reports whether the examined blocks are still as they were when the examination was planned: their object
// has the same version, they are all allocated, and their checksums have the same flags. The caller holds
// core.applying.
func (e *examination) unchanged() bool {
	o := e.layer.objects.get(e.index)
	if o == nil || o.version != e.version {
		return false
	}
	stillAllocated := e.blocks.Except(o.blocks.blockSet()) == nil
	return stillAllocated &&
		slices.Equal(e.unproven, e.blocks.Intersect(o.unproven.blockSet())) &&
		slices.Equal(e.provisional, e.blocks.Intersect(o.provisional.blockSet()))
}

const (
	// spanBlocks is the most that one read takes: enough to keep a disk busy.
	spanBlocks = 4 << 20 / BlockSize
	// gapBlocks is how many needless blocks are read rather than split a read.
	gapBlocks = 8
)

// spans groups blocks into the ranges [from, to) in which to read them. A range includes gaps of up to gapBlocks, to
// save reads, and has at most spanBlocks blocks.
func spans(blocks BlockSet) (all [][2]uint64) {
	for block := range blocks.All() {
		if len(all) > 0 {
			last := &all[len(all)-1]
			from, to := last[0], last[1]
			if block <= to+gapBlocks && block < from+spanBlocks {
				last[1] = block + 1
				continue
			}
		}
		all = append(all, [2]uint64{block, block + 1})
	}
	return all
}

// run reads the blocks of an examination, compares them with their checksums, and fills e.results. A bad or unreadable
// block is a result, not an error. run fails only for errors that say nothing about the blocks, such as a closed file.
func (in *Integrity) run(e *examination) error {
	buffer, _ := in.buffers.Get().(*[]byte)
	size := min(e.layer.objectSize, spanBlocks*BlockSize)
	if buffer == nil || uint64(len(*buffer)) < size {
		buffer = new(vfs.DirectBuffer(int(size)))
	}
	defer in.buffers.Put(buffer)
	if err := e.readChecksums(); err != nil {
		return err
	}
	for _, span := range spans(e.wanted) {
		if err := e.readSpan(span[0], span[1], *buffer); err != nil {
			return err
		}
	}
	return nil
}

// readChecksums creates the result for each examined block from its stored checksum, before any data are read. A block
// is bad if its checksum is unreadable or is the mark for bad blocks, or if it is already known as damaged. Any other
// block is unproven if the metadata say that its checksum is unreliable, or if it has a provisional checksum. Otherwise
// it is bad if its checksum is missing, and else it counts as good for now.
func (e *examination) readChecksums() error {
	e.results = make([]examined, 0, e.blocks.Count())
	var page [checksumsPerPage]Checksum
	var err error // of reading page
	// The checksums are read a page at a time, so that an unreadable page spoils no others.
	loaded := ^uint64(0) // the first block of page; none yet
	for block := range e.blocks.All() {
		if first := block / checksumsPerPage * checksumsPerPage; first != loaded {
			loaded = first
			err = e.layer.readChecksums(e.index, first, page[:min(checksumsPerPage, e.layer.objectSize/BlockSize)])
		}
		r := examined{block: block, state: BlockGood, stored: page[block%checksumsPerPage]}
		switch {
		case err != nil && !isUnreadable(err):
			return err
		case err != nil:
			r.state = BlockBad
			r.stored = noChecksum
			r.cause = err
		case e.known.Has(block):
			r.state = BlockBad
		case r.stored != badChecksum && e.unproven.Has(block),
			r.stored.Valid() && e.provisional.Has(block):
			r.state = BlockUnproven
		case r.stored == badChecksum || r.stored == noChecksum:
			r.state = BlockBad
			r.cause = errChecksum
		}
		e.results = append(e.results, r)
	}
	return nil
}

// readSpan reads blocks [from, to) of the object into buffer with one call. It compares each block that is in e.wanted
// with its checksum, and updates the block's result. If the disk cannot read the range, it tries each wanted block by
// itself.
func (e *examination) readSpan(from, to uint64, buffer []byte) error {
	spanErr := e.read(from, buffer[:(to-from)*BlockSize])
	if spanErr != nil && !isUnreadable(spanErr) {
		return spanErr
	}

	byBlock := func(r examined, block uint64) int { return cmp.Compare(r.block, block) }
	i, _ := slices.BinarySearchFunc(e.results, from, byBlock)
	for ; i < len(e.results) && e.results[i].block < to; i++ {
		r := &e.results[i]
		if !e.wanted.Has(r.block) {
			continue
		}
		data := buffer[(r.block-from)*BlockSize:][:BlockSize]
		err := spanErr
		if err != nil { // one unreadable block must not spoil its neighbours
			err = e.read(r.block, data)
		}
		switch {
		case err == nil:
			e.compare(r, data)
		case isUnreadable(err):
			r.state = BlockBad
			r.cause = err
		default:
			return err
		}
	}
	return nil
}

// compare updates the result r of a block by comparing the checksum of its bytes, data, with its stored checksum.
func (e *examination) compare(r *examined, data []byte) {
	r.actual = ChecksumOf(e.layer.blockNumber(e.index, r.block), data)
	if e.keepData {
		if e.kept == nil { // one allocation for all blocks
			e.kept = make([]byte, 0, e.wanted.Count()*BlockSize)
		}
		e.kept = append(e.kept, data...)
		r.data = slices.Clip(e.kept[len(e.kept)-len(data):])
	}
	if r.unreadable() { // its checksum could not be read, so it stays bad
		return
	}
	r.state = stateOf(r.stored, r.actual, e.unproven.Has(r.block) && e.layer.excuses(r.stored))
	r.cause = nil
	if r.state == BlockBad {
		r.cause = errChecksum
	}
}

// read fills p with the object's blocks from first on, and checks nothing.
func (e *examination) read(first uint64, p []byte) error {
	off := e.offset() + first*BlockSize
	readAt := e.layer.file.ReadDirect
	if e.cached {
		readAt = e.layer.file.ReadAt
	}
	n, err := readAt(p, int64(off))
	switch {
	case n == len(p):
		return nil
	case errors.Is(err, io.EOF):
		return fmt.Errorf("layer %d ends at byte %d: %w", e.id, off+uint64(n), errShortFile)
	}
	return fmt.Errorf("read %d bytes at %d of layer %d: %w", len(p), off, e.id, err)
}

// where returns the blocks whose results match.
func (e *examination) where(match func(examined) bool) (blocks BlockSet) {
	for _, r := range e.results {
		if match(r) {
			blocks.Add(r.block)
		}
	}
	return blocks
}

// settle records the results of an examination, a check of blocks against their checksums. The blocks must not have
// changed since the examination was planned.
//
// Bad blocks are added to the known damage. Blocks that the disk has returned intact are removed from it. An unproven
// block, which had no reliable checksum, becomes good if it matches its stored checksum. If e.protect is set, the
// remaining unproven blocks get provisional checksums, which reveal later changes. The caller holds core.applying.
func (in *Integrity) settle(e *examination) error {
	if err := in.adoptParentProofs(e); err != nil {
		return err
	}
	var sound BlockSet
	var proven, protected []examined
	for _, r := range e.results {
		lacksChecksum := r.state == BlockUnproven && !e.provisional.Has(r.block)
		switch {
		case r.cause != nil:
			in.damage.add(e.storedObject, BlockRange(r.block, r.block+1), r.cause)
		case r.actual == noChecksum: // its data were not read
		case e.protect && lacksChecksum && e.mayStore(r):
			protected = append(protected, r)
		case e.cached: // the page cache does not show what the disk has
		case r.state == BlockGood && (e.unproven.Has(r.block) || e.provisional.Has(r.block)):
			proven = append(proven, r)
		default:
			sound.Add(r.block)
		}
	}
	in.damage.remove(e.storedObject, sound.Intersect(e.known))
	if err := in.prove(e.storedObject, proven); err != nil {
		return err
	}
	return in.storeActual(e.storedObject, protected, e.layer.protect)
}

// mayStore reports whether the stored checksum of an unproven block may be replaced by the checksum of its bytes. That
// is forbidden only if the file is shared with another store, and the bytes fail an existing checksum. That checksum
// may merely be outdated. But the other store may also have written it before the block went bad, and replacing it
// would hide the damage.
func (e *examination) mayStore(r examined) bool {
	return r.stored == noChecksum || r.stored.Fits(r.actual) || !e.layer.shared()
}

// prove makes the actual checksums of some blocks their stored ones. The caller holds core.applying.
func (in *Integrity) prove(at storedObject, blocks []examined) error {
	return in.storeActual(at, blocks, at.layer.prove)
}

// storeActual stores the checksums that were computed from the bytes of some blocks. It locks their object, and calls
// save for each group of consecutive blocks. blocks must be in ascending order. The caller holds core.applying.
func (in *Integrity) storeActual(
	at storedObject, blocks []examined, save func(o *object, index, first uint64, sums ...Checksum) error,
) error {
	if len(blocks) == 0 {
		return nil
	}
	unlock := in.catalogue.lockObject(at.layer, at.index)
	defer unlock()
	for len(blocks) > 0 {
		first := blocks[0].block
		var sums []Checksum
		for len(blocks) > 0 && blocks[0].block == first+uint64(len(sums)) {
			sums = append(sums, blocks[0].actual)
			blocks = blocks[1:]
		}
		if err := save(at.layer.objects.get(at.index), at.index, first, sums...); err != nil {
			return err
		}
	}
	return nil
}

// ready returns an error unless blocks can be checked or repaired now. That requires that the files hold exactly what
// the objects' versions say, which is not so during a first sync or the replay after a crash. The caller holds
// core.applying.
func (in *Integrity) ready() error {
	switch err := in.core.usable(); {
	case err != nil:
		return err
	case !in.progress.consistent():
		return fault.New(fault.NotReady, "%w", ErrSyncing)
	case in.core.recovering.Load():
		return fault.New(fault.NotReady, "the copy is replaying its journal after a crash")
	}
	return nil
}

// locked calls f with applying held, if the store is ready.
func (in *Integrity) locked(f func() error) error {
	in.core.applying.Lock()
	defer in.core.applying.Unlock()
	if err := in.ready(); err != nil {
		return err
	}
	return f()
}
