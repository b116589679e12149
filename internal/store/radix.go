package store

import (
	"math/bits"
	"slices"
	"sync/atomic"
)

// fanOut is how many children a branch can have.
const fanOut = 256

// branch is a node of a radix tree. It has room only for the children that it has had, so its size follows their number
// and not their distance. A nil branch is empty.
//
// One goroutine changes a tree while others read it without a lock. So a branch never grows: a larger copy takes its
// place, and a reader of the old one misses only children that were added after it began.
type branch[T any] struct {
	keys   [fanOut / 64]uint64 // those that have a slot
	before [fanOut / 64]uint8  // how many keys the preceding words have
	used   uint16              // slots that are not nil; only for the writer
	slots  []atomic.Pointer[T] // in the order of their keys
}

// rank returns how many keys are below key, and whether the branch has key itself.
func (b *branch[T]) rank(key uint64) (rank int, found bool) {
	word := key % fanOut / 64
	bit := uint64(1) << (key % 64)
	belowInWord := bits.OnesCount64(b.keys[word] & (bit - 1))
	return int(b.before[word]) + belowInWord, b.keys[word]&bit != 0
}

// slot returns where the child with a key is stored, or nil. Like all methods, it takes the key modulo fanOut.
func (b *branch[T]) slot(key uint64) *atomic.Pointer[T] {
	if b != nil {
		if rank, found := b.rank(key); found {
			return &b.slots[rank]
		}
	}
	return nil
}

// child returns the child with a key, or nil.
func (b *branch[T]) child(key uint64) *T {
	if slot := b.slot(key); slot != nil {
		return slot.Load()
	}
	return nil
}

// seek returns the branch's first child whose key is at least key, and the difference between that child's key and key.
// If there is no such child, it returns nil and the distance from key to the end of the branch. key is taken modulo
// fanOut, and b may be nil.
func (b *branch[T]) seek(key uint64) (child *T, distance uint64) {
	key %= fanOut
	for at := key; b != nil && at < fanOut; {
		rest := b.keys[at/64] >> (at % 64)
		if rest == 0 {
			at = (at/64 + 1) * 64
			continue
		}
		at += uint64(bits.TrailingZeros64(rest))
		if child := b.child(at); child != nil {
			return child, at - key
		}
		at++
	}
	return nil, fanOut - key
}

// with returns a copy of the branch that has an empty slot for a new key.
func (b *branch[T]) with(key uint64) *branch[T] {
	grown := new(branch[T])
	if b != nil {
		*grown = *b
	}
	rank, _ := grown.rank(key)
	grown.slots = slices.Concat(grown.slots[:rank], make([]atomic.Pointer[T], 1), grown.slots[rank:])
	word := key % fanOut / 64
	grown.keys[word] |= 1 << (key % 64)
	for later := word + 1; later < fanOut/64; later++ {
		grown.before[later]++
	}
	return grown
}

// ensureChild returns the slot of a key in the branch at parent, with a child in it. It creates whatever is missing.
func ensureChild[T any](parent *atomic.Pointer[branch[T]], key uint64) *atomic.Pointer[T] {
	b := parent.Load()
	if b.slot(key) == nil {
		b = b.with(key)
		parent.Store(b)
	}
	slot := b.slot(key)
	if slot.Load() == nil {
		slot.Store(new(T))
		b.used++
	}
	return slot
}

// removeChild removes a child, which must exist. It reports whether that was the last one.
func (b *branch[T]) removeChild(key uint64) (empty bool) {
	b.slot(key).Store(nil)
	b.used--
	return b.used == 0
}
