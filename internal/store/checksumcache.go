package store

import (
	"encoding/binary"
	"slices"
	"sync"
)

// A layer with scattered blocks has pages with only a few checksums. In full, those of a hundred snapshots would
// displace each other. So a slot of the cache also holds sparsePages pages with up to sparseChecksums each, in 896 bytes.
const (
	sparsePages     = 8
	sparseChecksums = 15
)

// pageKey names a page of a checksum file in the cache. The zero value names none.
type pageKey struct{ file, page uint64 }

// cacheSlot holds copies of pages of checksum files, including their pending checksums. They are never the only copies,
// so any file may take their place at any time. A page is there in at most one form. The methods require mu.
type cacheSlot struct {
	mu      sync.Mutex // taken before that of a file
	key     pageKey    // of content
	content *[BlockSize]byte
	sparse  []sparsePage // oldest first
}

// sparsePage is a page whose other checksums are all noChecksum.
type sparsePage struct {
	key   pageKey
	sums  [sparseChecksums]Checksum
	at    [sparseChecksums]uint16 // their numbers in the page
	count uint16
}

// set changes or adds a checksum, and reports whether there was room.
func (p *sparsePage) set(at uint64, sum Checksum) bool {
	i := slices.Index(p.at[:p.count], uint16(at))
	if i < 0 {
		if p.count == sparseChecksums {
			return false
		}
		i = int(p.count)
		p.count++
	}
	p.at[i] = uint16(at)
	p.sums[i] = sum
	return true
}

// fill adds to the sparse page all checksums that are set in content, a whole page of a checksum file. It reports false
// if there are more than a sparse page can hold.
func (p *sparsePage) fill(content *[BlockSize]byte) bool {
	const stride = 128 // bytes that are compared at a time
	for off := 0; off < BlockSize; off += stride {
		if allZero(content[off:][:stride]) {
			continue
		}
		for at := uint64(off / checksumSize); at < uint64(off+stride)/checksumSize; at++ {
			if sum := checksumAt(content, at); sum != noChecksum && !p.set(at, sum) {
				return false
			}
		}
	}
	return true
}

func checksumAt(content *[BlockSize]byte, at uint64) Checksum {
	return Checksum(binary.LittleEndian.Uint32(content[at*checksumSize:]))
}

// decodeChecksums fills sums from a page of a checksum file. first is the index within the page of the first checksum
// to decode.
func decodeChecksums(sums []Checksum, content *[BlockSize]byte, first uint64) {
	for i := range sums {
		sums[i] = checksumAt(content, first+uint64(i))
	}
}

func (s *cacheSlot) findSparse(key pageKey) *sparsePage {
	for i := range s.sparse {
		if s.sparse[i].key == key {
			return &s.sparse[i]
		}
	}
	return nil
}

// get fills sums with checksums of a cached page, beginning at the index first within the page. It reports whether the
// slot has the page, either in full or in the sparse form that lists only the checksums that are set.
func (s *cacheSlot) get(key pageKey, first uint64, sums []Checksum) bool {
	if s.key == key {
		decodeChecksums(sums, s.content, first)
		return true
	}
	p := s.findSparse(key)
	if p == nil {
		return false
	}
	clear(sums)
	for i, at := range p.at[:p.count] {
		if place := uint64(at) - first; place < uint64(len(sums)) { // it wraps around for a checksum before first
			sums[place] = p.sums[i]
		}
	}
	return true
}

// put caches a page of a checksum file. A page with only a few checksums is stored as a list of them (the sparse form),
// and may displace the oldest such list. Any other page replaces the slot's one full page.
func (s *cacheSlot) put(key pageKey, content *[BlockSize]byte) {
	s.forget(key)
	p := sparsePage{key: key}
	if !p.fill(content) { // it has too many checksums for the sparse form
		if s.content == nil {
			s.content = new([BlockSize]byte)
		}
		s.key = key
		*s.content = *content
		return
	}
	if len(s.sparse) == sparsePages {
		s.sparse = slices.Delete(s.sparse, 0, 1)
	}
	s.sparse = append(s.sparse, p)
}

// update changes checksums in a cached page, beginning at the index first within the page. It does nothing if the slot
// lacks the page. A page that is cached as a short list of checksums (the sparse form) is dropped from the cache if the
// list overflows.
func (s *cacheSlot) update(key pageKey, first uint64, sums []Checksum) {
	p := s.findSparse(key)
	for i, sum := range sums {
		switch at := first + uint64(i); {
		case s.key == key:
			binary.LittleEndian.PutUint32(s.content[at*checksumSize:], uint32(sum))
		case p == nil:
			return
		case !p.set(at, sum): // the sparse form has no room left
			s.forget(key)
			return
		}
	}
}

func (s *cacheSlot) forget(key pageKey) { s.forgetAll(func(k pageKey) bool { return k == key }) }

// forgetAll drops the matching pages, and frees their memory.
func (s *cacheSlot) forgetAll(match func(pageKey) bool) {
	if match(s.key) {
		s.key = pageKey{}
		s.content = nil
	}
	s.sparse = slices.DeleteFunc(s.sparse, func(p sparsePage) bool { return match(p.key) })
	if len(s.sparse) == 0 {
		s.sparse = nil
	}
}
