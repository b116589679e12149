package store

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"testing"
)

// More pages than a slot holds grow from empty to full, so they change their form and displace each other.
func TestCacheSlotMatchesModel(t *testing.T) {
	rng := rand.New(rand.NewPCG(7, 8))
	var s cacheSlot
	var pages [sparsePages + 2][BlockSize]byte
	hits := map[bool]int{} // by whether the page was there in full
	for range 20000 {
		i := rng.IntN(len(pages))
		key, content := pageKey{1 + uint64(i%2), uint64(i / 2)}, &pages[i]
		first := anyOf(rng, []uint64{0, 500, checksumsPerPage - 12}) + rng.Uint64N(10)
		got, want := make([]Checksum, 1+rng.IntN(3)), make([]Checksum, 3)
		switch roll := rng.IntN(100); {
		case roll == 0:
			*content = [BlockSize]byte{}
			s.put(key, content)
		case roll < 20:
			for k := range got {
				got[k] = Checksum(rng.IntN(5)) // also noChecksum
				binary.LittleEndian.PutUint32(content[(first+uint64(k))*checksumSize:], uint32(got[k]))
			}
			s.update(key, first, got)
		case !s.get(key, first, got):
			s.put(key, content)
		default:
			hits[s.key == key]++
			if decodeChecksums(want, content, first); !slices.Equal(got, want[:len(got)]) {
				t.Fatalf("%v has %v at %d, not %v", key, got, first, want[:len(got)])
			}
		}
	}
	if hits[true] == 0 || hits[false] == 0 || cap(s.sparse) > sparsePages {
		t.Errorf("hits %v, room for %d sparse pages", hits, cap(s.sparse))
	}
	if s.forgetAll(func(pageKey) bool { return true }); s.content != nil || s.sparse != nil {
		t.Error("an empty slot keeps memory")
	}
}
