package replayer

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
)

const (
	// conditionAge is how often the condition of a copy is looked at, which asks nobody.
	conditionAge = 2 * time.Second
	// A copy is too slow when it has been behind by more than farBytes, or a quarter of the journal's limit, for
	// Timeouts.Slow, or is by half of that limit; it is so until it is within a quarter of the first.
	farBytes = 256 << 20
	// unboundBytes stands for the limit of a journal that has none.
	unboundBytes = 4 << 30
)

var (
	errSlow    = errors.New("it does not keep up with what is written")
	errDropped = errors.New("it has fallen so far behind that the journal does not wait for it")
)

// verdict is the condition of a copy, and why it is faulty.
type verdict struct {
	condition events.Condition
	cause     error
}

// judgeOpen returns the condition of a complete copy that is open. shortage is why it has no room, if so.
func judgeOpen(r *store.Store, shortage error) verdict {
	if diskspace.FullDisk(shortage) != "" {
		return verdict{condition: events.CopyFaulty, cause: shortage}
	}
	if why := damageOf(r); why != nil {
		return verdict{condition: events.CopyFaulty, cause: why}
	}
	return verdict{condition: events.CopySound}
}

// damageOf returns the first thing that files cannot take or give; nil if there is none.
func damageOf(r *store.Store) error {
	if aside := r.AsideImages(); len(aside) > 0 {
		return fmt.Errorf("image %s was set aside: %s", aside[0].Name, aside[0].Cause)
	}
	if places := r.Reader().Unreadable(); len(places) > 0 {
		return fmt.Errorf("image %s cannot be read: %s", places[0].Image, places[0].Cause)
	}
	return nil
}

// pace says whether a copy keeps up.
type pace struct {
	farSince time.Time // zero: it is not far behind
	slow     bool
}

// next returns the pace of a copy that is behind by so many bytes now, in a journal with a limit.
func (p pace) next(behind, limit uint64, now time.Time, timeout time.Duration) pace {
	far := min(limit/4, farBytes)
	switch {
	case behind <= far/4:
		return pace{}
	case behind <= far:
		return pace{slow: p.slow}
	}
	since := cmp.Or(p.farSince, now)
	return pace{since, p.slow || now.Sub(since) >= timeout || behind > limit/2}
}

// pulse says whether a disk keeps up with what was taken, however little that is.
type pulse struct {
	mu    sync.Mutex
	of    *ownCopy
	looks applier.Pulse
	why   error
}

// feel looks once at a copy, which is nil while none is open.
func (p *pulse) feel(own *ownCopy) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if own != p.of {
		p.of, p.looks, p.why = own, applier.Pulse{}, nil
	}
	if own != nil && !own.filling.Load() { // a first sync applies nothing until it has all objects
		p.why = p.looks.Take(applier.Monitor{Applier: own.Tail}.Signs())
	}
}

// stuck returns why the disk did not keep up with a copy when it was felt last; nil if it did.
func (p *pulse) stuck(own *ownCopy) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if own != p.of {
		return nil
	}
	return p.why
}

// awaited returns whether the journal is to wait for a copy that would have it keep so many bytes. One that is not
// sound lets go at half of the limit, before any writer waits; it is mended by a resync if the journal moves on.
func awaited(was bool, condition events.Condition, keeps, limit uint64) bool {
	if condition == events.CopySound {
		return was || keeps <= limit/4
	}
	return was && keeps <= limit/2
}
