package store

import (
	"slices"
	"sync"
)

// substitutesKept is how many of the newest substitutes a store has at least. It has at most twice as many.
const substitutesKept = 1024

// substitutes are the right bytes of damaged blocks whose repair could not be written. Reads get them in place of an
// error. The zero value is ready to use.
type substitutes struct {
	mu           sync.Mutex // taken last
	newer, older map[storedBlock][]byte
}

// storedBlock is a block of a layer's object.
type storedBlock struct {
	storedObject
	block uint64
}

// add keeps the right content of a damaged block, until the block no longer counts as damaged. To bound the memory, add
// drops the map older whenever the map newer is full, and newer takes its place.
func (s *substitutes) add(at storedBlock, content []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.newer == nil || len(s.newer) == substitutesKept {
		s.older = s.newer
		s.newer = map[storedBlock][]byte{}
	}
	s.newer[at] = slices.Clone(content)
}

// get returns a block's content, or nil.
func (s *substitutes) get(at storedBlock) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	if content, ok := s.newer[at]; ok {
		return content
	}
	return s.older[at]
}

// lacking returns those of an object's blocks that have no substitute.
func (s *substitutes) lacking(at storedObject, blocks BlockSet) (rest BlockSet) {
	for block := range blocks.All() {
		if s.get(storedBlock{at, block}) == nil {
			rest.Add(block)
		}
	}
	return rest
}

// remove drops the substitutes of an object's blocks.
func (s *substitutes) remove(at storedObject, blocks BlockSet) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for block := range blocks.All() {
		delete(s.newer, storedBlock{at, block})
		delete(s.older, storedBlock{at, block})
	}
}
