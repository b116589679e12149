package store

import (
	"errors"
	"io/fs"
	"sync"
)

// unreadableMax bounds the failed ranges that are remembered. Further failures are only counted.
const unreadableMax = 64

// badReads records the failed reads of a store's files.
type badReads struct {
	mu     sync.Mutex
	count  uint64
	places map[badPlace]badRange
	noted  func() // see [Reader.OnReadError]
}

// badPlace identifies an object of a layer.
type badPlace struct {
	layer *layer
	index uint64
}

// badRange is the unreadable part of an object, in file offsets.
type badRange struct {
	from, to uint64
	cause    error
}

// record remembers a failed read and returns cause. It ignores reads of a closed file.
func (b *badReads) note(l *layer, off, length uint64, cause error) error {
	if errors.Is(cause, fs.ErrClosed) {
		return cause
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.count++; b.noted != nil {
		b.noted() // a goroutine that this wakes blocks on mu until the range is recorded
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
