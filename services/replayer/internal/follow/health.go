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
	// ConditionInterval is how often a copy's condition is evaluated. That needs no request.
	ConditionInterval = 2 * time.Second
	// A copy becomes slow when its backlog has exceeded slowBacklogBytes or a quarter of the journal's limit, whichever
	// is less, for Timeouts.Slow, or at once when it exceeds half of the limit. It stays slow until the backlog is down
	// to a quarter of the first threshold.
	slowBacklogBytes = 256 << 20
	// UnlimitedBytes is assumed as the limit of a journal that has none.
	UnlimitedBytes = 4 << 30
)

// Reasons why a copy is faulty.
var (
	ErrSlow    = errors.New("it does not keep up with the writes")
	ErrDropped = errors.New("it lags so far that the journal does not wait for it")
)

// HealthOf returns the health of a complete, open copy. A full disk or a quarantined image makes the copy faulty.
// shortage is the error with which the copy waits for space, or nil.
func HealthOf(own *Copy, shortage error) host.Health {
	if diskspace.FullDisk(shortage) != "" {
		return host.Faulty(shortage)
	}
	if cause := CheckQuarantine(own.Store); cause != nil {
		return host.Faulty(cause)
	}
	return own.Health()
}

// CheckQuarantine returns an error for the first image that is quarantined, or nil.
func CheckQuarantine(r *store.Store) error {
	if quarantined := r.QuarantinedImages(); len(quarantined) > 0 {
		return fmt.Errorf("image %s is quarantined: %s", quarantined[0].Name, quarantined[0].Cause)
	}
	return nil
}

// Pace tracks whether a copy keeps up with the journal.
type Pace struct {
	aboveSince time.Time // zero while the backlog is below the threshold
	Slow       bool
}

// Next returns p updated with a new sample: the copy has yet to apply backlog bytes of a journal that holds at most
// limit bytes. The copy becomes slow if its backlog stays above a threshold for timeout, or at once if the backlog
// exceeds half of the journal. It stays slow until the backlog is down to a quarter of the threshold.
func (p Pace) Next(backlog, limit uint64, now time.Time, timeout time.Duration) Pace {
	threshold := min(limit/4, slowBacklogBytes)
	switch {
	case backlog <= threshold/4:
		return Pace{}
	case backlog <= threshold:
		return Pace{Slow: p.Slow}
	}
	since := cmp.Or(p.aboveSince, now)
	slow := p.Slow || now.Sub(since) >= timeout || backlog > limit/2
	return Pace{aboveSince: since, Slow: slow}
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

// JournalShouldWait reports whether the journal should keep the messages that a copy still needs, rather than trim
// them. waiting says whether it does so now. retained is the bytes that it keeps for this copy, and limit is its
// capacity.
//
// The journal stops waiting for an unhealthy copy once retained exceeds half of the limit, before any writer blocks.
// The copy is rebuilt if the journal is then trimmed past it. Waiting resumes when the copy is healthy and retained is
// down to a quarter of the limit.
func JournalShouldWait(waiting bool, condition events.Condition, retained, limit uint64) bool {
	if condition == events.CopySound {
		return waiting || retained <= limit/4
	}
	return waiting && retained <= limit/2
}
