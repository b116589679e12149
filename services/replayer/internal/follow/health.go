package follow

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
	// ConditionInterval is how often a copy's condition is evaluated, which takes no request.
	ConditionInterval = 2 * time.Second
	// A copy becomes slow when its backlog has exceeded farBytes or a quarter of the journal's limit, whichever is less,
	// for Timeouts.Slow, or at once when it exceeds half of the limit. It stays slow until the backlog is down to a
	// quarter of the first threshold.
	farBytes = 256 << 20
	// UnlimitedBytes is assumed as the limit of a journal that has none.
	UnlimitedBytes = 4 << 30
)

// Causes for which a copy is faulty.
var (
	ErrSlow    = errors.New("it does not keep up with what is written")
	ErrDropped = errors.New("it lags so far that the journal does not wait for it")
)

// Health is the condition of a copy, with the cause if it is faulty.
type Health struct {
	Condition events.Condition
	Cause     error
}

// HealthOf returns the health of a complete, open copy. shortage is the result of [Status.Shortage].
func HealthOf(r *store.Store, shortage error) Health {
	if diskspace.FullDisk(shortage) != "" {
		return Health{Condition: events.CopyFaulty, Cause: shortage}
	}
	if why := DamageOf(r); why != nil {
		return Health{Condition: events.CopyFaulty, Cause: why}
	}
	return Health{Condition: events.CopySound}
}

// DamageOf returns an error for the first image that is quarantined or unreadable, or nil.
func DamageOf(r *store.Store) error {
	if quarantined := r.QuarantinedImages(); len(quarantined) > 0 {
		return fmt.Errorf("image %s is quarantined: %s", quarantined[0].Name, quarantined[0].Cause)
	}
	if places := r.Reader().Unreadable(); len(places) > 0 {
		return fmt.Errorf("image %s cannot be read: %s", places[0].Image, places[0].Cause)
	}
	return nil
}

// Pace tracks whether a copy keeps up with the journal.
type Pace struct {
	farSince time.Time // zero while the backlog is below the threshold
	Slow     bool
}

// Next returns the pace of a copy with a backlog of that many bytes, in a journal of at most limit bytes.
func (p Pace) Next(backlog, limit uint64, now time.Time, timeout time.Duration) Pace {
	far := min(limit/4, farBytes)
	switch {
	case backlog <= far/4:
		return Pace{}
	case backlog <= far:
		return Pace{Slow: p.Slow}
	}
	since := cmp.Or(p.farSince, now)
	return Pace{since, p.Slow || now.Sub(since) >= timeout || backlog > limit/2}
}

// DiskProbe detects a disk that does not keep up with the received messages, however few they are.
type DiskProbe struct {
	mu      sync.Mutex
	sampled *Copy
	monitor applier.StallDetector
	err     error
}

// Sample takes one sample of own, which is nil while no copy is open.
func (p *DiskProbe) Sample(own *Copy) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if own != p.sampled {
		p.sampled, p.monitor, p.err = own, applier.StallDetector{}, nil
	}
	if own != nil && !own.Filling.Load() { // a first sync applies nothing until it has all objects
		p.err = p.monitor.Check(own.Applier.Progress())
	}
}

// Err returns why the disk did not keep up with own at the last sample, or nil.
func (p *DiskProbe) Err(own *Copy) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if own != p.sampled {
		return nil
	}
	return p.err
}

// JournalShouldWait reports whether the journal should wait for a copy that makes it retain that many bytes. was is the
// current setting. An unhealthy copy releases the journal at half of the limit, before any writer blocks; it is rebuilt
// if the journal is then trimmed past it.
func JournalShouldWait(was bool, condition events.Condition, retained, limit uint64) bool {
	if condition == events.CopySound {
		return was || retained <= limit/4
	}
	return was && retained <= limit/2
}
