package store

import (
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"tidemark/internal/base/record"
	"tidemark/internal/base/vfs"
)

// Checksum is the CRC-32C of a block, combined with the block's number in its image, so that a misplaced block fails.
// It is the same in every layer and every copy.
type Checksum uint32

// Values that no block has as its checksum.
const (
	noChecksum  Checksum = 0 // what a hole in the file reads as
	badChecksum          = ^noChecksum
)

// zeroesCRC is the CRC-32C of a block of zeroes.
const zeroesCRC = 0x98f94189

// ChecksumOf returns the checksum of a whole block. number counts blocks from the start of the image.
func ChecksumOf(number uint64, data []byte) Checksum {
	return placeCRC(number, record.Checksum(0, data))
}

// placeCRC turns the CRC-32C of a block into its checksum. It mixes in the block's number in the image, so that a block
// at the wrong place fails its check. The two reserved values are replaced by 1.
func placeCRC(number uint64, crc uint32) Checksum {
	sum := Checksum(crc ^ uint32(number) ^ uint32(number>>32))
	if sum == noChecksum || sum == badChecksum {
		return 1
	}
	return sum
}

// Valid reports whether c is the checksum of some bytes, and not a reserved value.
func (c Checksum) Valid() bool { return c != noChecksum && c != badChecksum }

// provisional returns the provisional form of a checksum. A scrub stores that form for a block whose bytes are not
// known to be right. It proves only that the bytes have not changed since the scrub read them.
//
// The form is encoded in the checksum's value, not in a separate flag. So neither a crash nor another store that shares
// the file can lose the distinction, and take the checksum for a proof that the bytes are right.
func (c Checksum) provisional() Checksum {
	const mask = 0x9e3779b9 // any value that no likely damage amounts to
	switch {
	case !c.Valid():
		return c
	case !(c ^ mask).Valid(): // the result must be a valid checksum too
		return 1
	}
	return c ^ mask
}

// Fits reports whether a stored checksum, which may be provisional, is that of bytes with the checksum actual.
func (c Checksum) Fits(actual Checksum) bool { return c == actual || c == actual.provisional() }

// BlockState is what its checksum says about a block.
type BlockState uint8

// The states. See the package comment.
const (
	BlockGood BlockState = iota
	BlockUnproven
	BlockBad  // or unreadable
	BlockHole // no file stores it
)

// stateOf classifies a block by its stored checksum and by actual, the checksum of its bytes. unproven is the block's
// flag in the metadata that says that its stored checksum is unreliable. With that flag, a mismatch does not make the
// block bad, unless the block is explicitly marked as bad.
func stateOf(stored, actual Checksum, unproven bool) BlockState {
	switch {
	case stored == actual:
		return BlockGood
	case stored == actual.provisional(), unproven && stored != badChecksum:
		return BlockUnproven
	}
	return BlockBad
}

const (
	checksumSize     = 4 // bytes, little endian
	checksumsPerPage = BlockSize / checksumSize

	// cachedPages is how many full pages of checksums a process caches: 16 MiB, for 16 GiB of data. See also sparsePages.
	cachedPages = 4096
	// pendingBytesMax bounds the memory of a process's pending checksums. Beyond it they are written at once.
	pendingBytesMax = 16 << 20
	// The memory of a pending checksum and of a page that has some, with the spare capacity of slices and maps.
	pendingChecksumBytes = 16
	pendingPageBytes     = 64
	// writebackPages is how many pages of checksums a sync puts into the disk's queue at a time.
	writebackPages = 512
)

// memory is shared by all stores, so that it is bounded however many a process has open.
var memory struct { //nolint:gochecknoglobals // the bound is that of the process
	files   atomic.Uint64 // how many checksum files were opened
	pending atomic.Int64  // bytes
	cache   [cachedPages]cacheSlot
	blocks  sync.Pool // of *[BlockSize]byte
	// slots and pendingMax replace cachedPages and pendingBytesMax, unless they are zero.
	slots      uint64
	pendingMax int64
}

// LimitChecksums lowers the bytes of the process's cached checksums, and of its pending ones, unless bytes is zero. It
// must be called before any store is opened.
func LimitChecksums(bytes int) {
	if bytes > 0 {
		memory.slots = uint64(min(max(bytes/BlockSize, 1), cachedPages))
		memory.pendingMax = int64(min(bytes, pendingBytesMax))
	}
}

// borrowBlock returns a buffer with any content, for returnBlock.
func borrowBlock() *[BlockSize]byte {
	if b, ok := memory.blocks.Get().(*[BlockSize]byte); ok {
		return b
	}
	return new([BlockSize]byte)
}

func returnBlock(b *[BlockSize]byte) { memory.blocks.Put(b) }

// checksumFile holds the checksums of a layer's blocks, by block number. It is sparse, and has no header. Its methods
// may be called concurrently for different blocks.
//
// A system call for each scattered write would cost as much as the write itself. So new checksums are pending in
// memory, and all those of a page are written together, at the latest by sync.
type checksumFile struct {
	file   *vfs.Large
	id     uint64      // in the cache
	cached atomic.Bool // the cache may hold some of its pages

	mu      sync.RWMutex                 // held for writing while the file is changed
	pending map[uint64][]pendingChecksum // by page, oldest first
	// pages is how many whole pages the file is known to have. Only their checksums may be pending: a checkpoint records
	// the layout of the file before it syncs, so sync must never add a part.
	pages uint64
}

type pendingChecksum struct {
	at  uint32 // offset in the page
	sum Checksum
}

func newChecksumFile(file *vfs.Large) *checksumFile {
	return &checksumFile{file: file, id: memory.files.Add(1)}
}

// slot returns a page's place in the cache. Consecutive pages get consecutive slots, and files start far apart.
func (f *checksumFile) slot(page uint64) *cacheSlot {
	const goldenSection = cachedPages*618/1000 | 1
	slot := (f.id*goldenSection + page) % cachedPages
	if memory.slots > 0 {
		slot %= memory.slots
	}
	return &memory.cache[slot]
}

// origin is where checksums are read.
type origin bool

const (
	fromCache origin = false
	fromFile  origin = true
)

// get fills sums with the checksums of the blocks from number on.
func (f *checksumFile) get(number uint64, sums []Checksum, from origin) error {
	for len(sums) > 0 {
		page := number / checksumsPerPage
		first := number % checksumsPerPage
		n := min(uint64(len(sums)), checksumsPerPage-first)
		if err := f.getInPage(page, first, sums[:n], from); err != nil {
			return err
		}
		number += n
		sums = sums[n:]
	}
	return nil
}

// getInPage fills sums with checksums from one page of the file, beginning at the index first within the page. With
// fromCache it uses the cache if that has the page. With fromFile it always reads the file. It updates the cache with
// what it reads.
func (f *checksumFile) getInPage(page, first uint64, sums []Checksum, from origin) error {
	s := f.slot(page)
	key := pageKey{f.id, page}
	s.mu.Lock()
	defer s.mu.Unlock()
	if from == fromCache && s.get(key, first, sums) {
		return nil
	}

	content := borrowBlock()
	defer returnBlock(content)
	begin := uint64(0)
	end := uint64(BlockSize)
	// Read only the wanted checksums. A page is as large as a block, so it would double the cost of checking one block.
	if from == fromFile {
		begin = first * checksumSize
		end = (first + uint64(len(sums))) * checksumSize
	}
	f.mu.RLock()
	err := f.readPart(page, content, begin, end)
	f.mu.RUnlock()
	if err != nil {
		s.forget(key)
		return err
	}

	decodeChecksums(sums, content, first)
	if end-begin < BlockSize {
		s.update(key, first, sums)
		return nil
	}
	f.cached.Store(true)
	s.put(key, content)
	return nil
}

// readPage reads a page with its pending checksums. The caller holds mu.
func (f *checksumFile) readPage(page uint64, content *[BlockSize]byte) error {
	return f.readPart(page, content, 0, BlockSize)
}

// readPart reads bytes [begin, end) of a page into the same place of content. Bytes beyond the file's end are zeroes.
// It then overlays the page's pending checksums, which are set but not yet written. The caller holds mu.
func (f *checksumFile) readPart(page uint64, content *[BlockSize]byte, begin, end uint64) error {
	part := content[begin:end]
	n, err := f.file.ReadAt(part, int64(page*BlockSize+begin))
	if n < len(part) && !errors.Is(err, io.EOF) {
		return err
	}
	clear(part[n:])
	overlay(content, f.pending[page])
	return nil
}

func overlay(content *[BlockSize]byte, sums []pendingChecksum) {
	for _, p := range sums {
		binary.LittleEndian.PutUint32(content[p.at:], uint32(p.sum))
	}
}

// timing is when checksums are written to the file.
type timing bool

const (
	writeLater timing = false
	writeNow   timing = true
)

// set changes the checksums of the blocks from number on. After an error each of them may be old or new.
func (f *checksumFile) set(number uint64, sums []Checksum, when timing) error {
	for len(sums) > 0 {
		page := number / checksumsPerPage
		first := number % checksumsPerPage
		n := min(uint64(len(sums)), checksumsPerPage-first)
		if err := f.setInPage(page, first, sums[:n], when); err != nil {
			return err
		}
		f.updateCache(page, first, sums[:n])
		number += n
		sums = sums[n:]
	}
	return nil
}

// setInPage sets checksums in one page of the file, beginning at the index first within the page. Normally they only
// become pending: they stay in memory, and are written later. It writes the page's pending checksums at once if when is
// writeNow, if the file may not have the page yet, or if too many checksums are pending.
func (f *checksumFile) setInPage(page, first uint64, sums []Checksum, when timing) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	before := f.pending[page]
	all := slices.Grow(before, len(sums))
	for i, sum := range sums {
		all = append(all, pendingChecksum{at: uint32(first+uint64(i)) * checksumSize, sum: sum})
	}
	f.setPending(page, all)

	// A page that the file may lack is written now, and in full. Writing it may add a part to the file (see vfs.Large),
	// which a sync must never do, because a checkpoint records the file's layout before it syncs.
	grows := when == writeLater && page >= f.pages
	mayWait := when == writeLater && !grows && len(all) < checksumsPerPage
	if mayWait && memory.pending.Load() <= cmp.Or(memory.pendingMax, pendingBytesMax) {
		return nil
	}
	err := f.writePending(page, grows)
	if err != nil {
		// Drop the new checksums. The caller may survive this error. But if they stayed pending, a checkpoint could meet the
		// same error, and that would fail the store.
		f.setPending(page, before)
	}
	return err
}

func (f *checksumFile) updateCache(page, first uint64, sums []Checksum) {
	s := f.slot(page)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.update(pageKey{f.id, page}, first, sums)
}

// setPending replaces a page's pending checksums, and accounts for their memory. The caller holds mu.
func (f *checksumFile) setPending(page uint64, sums []pendingChecksum) {
	memory.pending.Add(pendingBytes(sums) - pendingBytes(f.pending[page]))
	switch {
	case len(sums) == 0:
		delete(f.pending, page)
	case f.pending == nil:
		f.pending = map[uint64][]pendingChecksum{page: sums}
	default:
		f.pending[page] = sums
	}
}

func pendingBytes(sums []pendingChecksum) int64 {
	if len(sums) == 0 {
		return 0
	}
	return pendingPageBytes + int64(len(sums))*pendingChecksumBytes
}

// writePending writes to the file the checksums of a page that so far are only in memory. The caller holds mu.
//
// If they belong to consecutive blocks, only their own bytes are written, so that two stores which share the file never
// undo each other's changes. Scattered checksums come only from entries, which never change a shared file. For those,
// and whenever the parameter whole is true, the page is read, updated and written in full.
//
// If the page cannot be read, each group of consecutive checksums is written by itself. If that fails too, the page is
// on a bad sector, which only a write of the whole page can replace.
func (f *checksumFile) writePending(page uint64, whole bool) error {
	sums := f.pending[page]
	content := borrowBlock()
	defer returnBlock(content)
	write := func(from, to uint32) error {
		_, err := f.file.WriteAt(content[from:to], int64(page*BlockSize)+int64(from))
		return err
	}

	var err error
	severalRuns := runLength(sums) < len(sums)
	if (whole || severalRuns) && f.readPage(page, content) == nil {
		if err = write(0, BlockSize); err == nil {
			f.pages = max(f.pages, page+1)
		}
	} else {
		overlay(content, sums)
		for rest := sums; len(rest) > 0 && err == nil; {
			n := runLength(rest)
			err = write(rest[0].at, rest[0].at+uint32(n)*checksumSize)
			rest = rest[n:]
		}
		if isUnreadable(err) && isUnreadable(f.readPage(page, content)) {
			clear(content[:])
			overlay(content, sums)
			err = write(0, BlockSize)
		}
	}
	if err == nil {
		f.setPending(page, nil)
	}
	return err
}

// runLength returns how many of the leading checksums belong to consecutive blocks.
func runLength(sums []pendingChecksum) int {
	for i := 1; i < len(sums); i++ {
		if sums[i].at != sums[i-1].at+checksumSize {
			return i
		}
	}
	return len(sums)
}

// sync makes all checksums durable that were set before the call. If many pages have changed, it writes them to the
// disk in pieces of writebackPages first, so that they do not fill the disk's queue all at once.
func (f *checksumFile) sync() error {
	f.mu.RLock()
	pages := slices.Collect(maps.Keys(f.pending))
	f.mu.RUnlock()
	slices.Sort(pages)
	for piece := range slices.Chunk(pages, writebackPages) {
		for _, page := range piece {
			if err := f.flush(page); err != nil {
				return err
			}
		}
		if len(piece) == writebackPages {
			off := int64(piece[0] * BlockSize)
			length := int64(piece[len(piece)-1]+1-piece[0]) * BlockSize
			f.file.StartWriteback(off, length)
			if err := f.file.AwaitWriteback(off, length); err != nil {
				return err
			}
		}
	}
	f.mu.Lock()
	if len(f.pending) == 0 {
		f.pending = nil // an emptied map would keep its memory
	}
	f.mu.Unlock()
	return f.file.Sync()
}

// flush is writePending for a caller that does not hold mu.
func (f *checksumFile) flush(page uint64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.writePending(page, false)
}

// punch frees the pages of the file that hold only checksums of blocks [from, to), which are no longer allocated.
// Outdated checksums may remain in the pages at both ends and in the cache. That is harmless, because the checksum of
// an unallocated block is never used.
func (f *checksumFile) punch(from, to uint64) error {
	first := (from + checksumsPerPage - 1) / checksumsPerPage
	end := to / checksumsPerPage
	if first >= end {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.dropPending(first, end)
	return f.file.PunchHole(int64(first*BlockSize), int64((end-first)*BlockSize))
}

// dropPending forgets the pending checksums of pages [first, end). The caller holds mu.
func (f *checksumFile) dropPending(first, end uint64) {
	if end-first <= uint64(len(f.pending)) { // walk the range or the map, whichever is smaller
		for page := first; page < end; page++ {
			f.setPending(page, nil)
		}
		return
	}
	for page := range f.pending {
		if first <= page && page < end {
			f.setPending(page, nil)
		}
	}
}

// close closes the file without writing the pending checksums, which no checkpoint needs. It frees its cached pages.
func (f *checksumFile) close() error {
	for i := 0; i < cachedPages && f.cached.Load(); i++ {
		s := &memory.cache[i]
		s.mu.Lock()
		s.forgetAll(func(key pageKey) bool { return key.file == f.id })
		s.mu.Unlock()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.dropPending(0, 1<<64-1)
	return f.file.Close()
}
