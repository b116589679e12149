package follow

import (
	"errors"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// ErrReconnect ends a session that has to be set up again although nothing has failed.
var ErrReconnect = errors.New("the source has to be selected again")

// errLost means that the link to a source is down or the source is silent.
var errLost = feed.ErrLost

// ErrPaused means that there is no source because the copy is paused.
var ErrPaused = errors.New("the copy is paused, and follows no source")

// ErrResyncObsolete ends a resync job that is no longer needed, because the old copy can continue.
var ErrResyncObsolete = errors.New("the copy here continues without it")

// ErrMirroringOff means that an operator has disabled mirroring of the pool at this site.
var ErrMirroringOff = errors.New("mirroring is off at this site")

// ErrDisconnected means that the owner's journal no longer waits for this copy. Messages that the copy lacks may be
// trimmed there, so it stops at once and does not wait to find the gap.
var ErrDisconnected = errors.New("the primary's journal no longer waits for this copy, which lagged too far or was disconnected by an operator")

// ErrStartOver means that the data copied so far must be dropped: for example, it may not belong to the source's
// history, it is corrupt, or writers need its space.
var ErrStartOver = errors.New("the data copied so far is dropped")

// ErrOtherDirectory means that a source has a different directory of the same name.
var ErrOtherDirectory = errors.New("it has another directory of this name, not the one that this copy belongs to")

// SplitError describes how the copy's history has diverged from the source's.
type SplitError struct{ Split *api.Split }

// Error implements error.
func (e *SplitError) Error() string { return host.SplitSummary(e.Split) }

// Is matches [applier.ErrDiverged].
func (e *SplitError) Is(target error) bool { return target == applier.ErrDiverged }

// MustStartOver reports whether err means that a partly filled copy cannot be continued, and has to be dropped.
func MustStartOver(err error) bool {
	var diverged *store.DivergedError
	var mismatch *store.MismatchError
	switch {
	case errors.Is(err, ErrStartOver):
	case errors.Is(err, ErrDisconnected), errors.Is(err, applier.ErrTrimmed): // the journal no longer continues the copy
	case errors.Is(err, store.ErrNoRestorePoint), errors.Is(err, store.ErrNoParcel): // the copy cannot apply an entry
	case errors.Is(err, store.ErrSyncDiverged), errors.Is(err, applier.ErrDiverged):
	case errors.As(err, &diverged), errors.As(err, &mismatch):
	default:
		return false
	}
	return true
}

// IsBroken reports whether a copy has failed in a way that reopening does not fix.
func IsBroken(err error) bool {
	var diverged *store.DivergedError
	var mismatch *store.MismatchError
	journalUnfit := errors.Is(err, applier.ErrLostTail) || errors.Is(err, applier.ErrDiverged) || errors.Is(err, bus.ErrRolledBack) ||
		errors.Is(err, events.ErrCorrupt)
	cannotApply := errors.Is(err, store.ErrNoRestorePoint) || errors.As(err, &diverged) || errors.As(err, &mismatch)
	return journalUnfit || cannotApply || fault.CodeOf(err) == fault.Corrupt
}

// BrokenError marks an error for which [IsBroken] holds as one of this copy. A source can reply with such errors too.
type BrokenError struct{ Err error }

func (e BrokenError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e BrokenError) Unwrap() error { return e.Err }

// ErrCaughtUp ends a replay that has reached its target.
var ErrCaughtUp = errors.New("the copy has caught up with its source")
