package follow

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/host"
	"tidemark/internal/store"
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

// HealthOf returns the health of a complete, open copy. shortage is the result of [Status.Shortage].
func HealthOf(r *store.Store, shortage error) host.Health {
	if diskspace.FullDisk(shortage) != "" {
		return host.Faulty(shortage)
	}
	if why := DamageOf(r); why != nil {
		return host.Faulty(why)
	}
	return host.Health{Condition: events.CopySound}
}

// DamageOf returns an error for the first image that is quarantined or unreadable, or nil.
func DamageOf(r *store.Store) error {
	if quarantined := r.QuarantinedImages(); len(quarantined) > 0 {
		return fmt.Errorf("image %s is quarantined: %s", quarantined[0].Name, quarantined[0].Cause)
	}
	return host.CheckReadable(r)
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

// ProbeDisk takes one sample of the disk's progress. c is nil while no copy is open.
func (c *Copy) ProbeDisk() {
	if c != nil && !c.Filling.Load() { // a first sync applies nothing until it has all objects
		c.SampleDisk(0)
	}
}

// Stalled is [host.Copy.Stalled], but c may be nil.
func (c *Copy) Stalled() error {
	if c == nil {
		return nil
	}
	return c.Copy.Stalled()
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
