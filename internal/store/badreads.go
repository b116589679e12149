package store

import (
	"errors"
	"io/fs"
	"sync"
)

// unreadableMax bounds the places that are remembered; more are only counted.
const unreadableMax = 64

// badReads remembers which reads of a copy's files have failed.
type badReads struct {
	mu     sync.Mutex
	count  uint64
	places map[badPlace]badRange
	noted  func() // see [Reader.WhenUnreadable]
}

// badPlace is an object of a layer.
type badPlace struct {
	layer *layer
	index uint64
}

// badRange is what could not be read of it, in bytes of the file.
type badRange struct {
	from, to uint64
	cause    error
}

// note remembers a read that has failed, and returns why. A file that was closed is none.
func (b *badReads) note(l *layer, off, length uint64, cause error) error {
	if errors.Is(cause, fs.ErrClosed) {
		return cause
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.count++; b.noted != nil {
		b.noted() // who looks because of it waits for the lock
	}
	place := badPlace{l, off / l.objectSize}
	known, again := b.places[place]
	switch {
	case again:
		b.places[place] = badRange{min(off, known.from), max(off+length, known.to), known.cause}
	case len(b.places) < unreadableMax:
		if b.places == nil {
			b.places = make(map[badPlace]badRange)
		}
		b.places[place] = badRange{off, off + length, cause}
	}
	return cause
}
