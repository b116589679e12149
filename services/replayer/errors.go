package replayer

import (
	"errors"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// errLookAgain ends a following that must be set up anew, without anything being wrong.
var errLookAgain = errors.New("the source is to be looked for again")

// errLost says that the link to a source is gone, or that it says nothing any more.
var errLost = feed.ErrLost

// errPaused says why there is no source to ask.
var errPaused = errors.New("the copy is paused, and follows nobody")

// errUnwanted says why a resync ends that nobody has cancelled.
var errUnwanted = errors.New("the copy here goes on without it")

// errSwitchedOff says that an operator turned mirroring of the pool off at this site.
var errSwitchedOff = errors.New("mirroring is off at this site")

// errDisconnected says that the owner's journal no longer waits for this copy: what the
// copy lacks may be gone there, so it stops for good rather than when it finds out.
var errDisconnected = errors.New("the primary's journal no longer waits for this copy, which was too far behind or was disconnected by an operator")

// errStartOver says that what was copied so far may not belong to the source's history.
var errStartOver = errors.New("what was copied so far is dropped")

// errOtherLife says that a source has another directory of the same name.
var errOtherLife = errors.New("it has another directory of this name, not the one that this copy is of")

// splitError is a history that has parted from its source's, and how.
type splitError struct{ split *api.Split }

// Error implements error.
func (e *splitError) Error() string { return host.Summary(e.split) }

// Is matches [applier.ErrDiverged].
func (e *splitError) Is(target error) bool { return target == applier.ErrDiverged }

// useless reports whether an error means that what was prepared is of no history that could
// be gone on with.
func useless(err error) bool {
	var diverged *store.DivergedError
	var mismatch *store.MismatchError
	return errors.Is(err, errStartOver) || errors.Is(err, store.ErrAstray) || errors.Is(err, errDisconnected) || errors.Is(err, applier.ErrTrimmed) ||
		errors.Is(err, store.ErrNoRestorePoint) || errors.Is(err, applier.ErrDiverged) || errors.As(err, &diverged) || errors.As(err, &mismatch)
}

// Back-off between tries to follow, doubling from the first to the last: replay is to go on
// soon after a link is back.
const (
	retryLast = 750 * time.Millisecond
)

// broken reports whether a copy failed in a way that opening it again does not help.
func broken(err error) bool {
	var diverged *store.DivergedError
	var mismatch *store.MismatchError
	return errors.Is(err, applier.ErrLostTail) || errors.Is(err, applier.ErrDiverged) || errors.Is(err, bus.ErrRolledBack) ||
		errors.Is(err, store.ErrNoRestorePoint) || errors.As(err, &diverged) || errors.As(err, &mismatch) || fault.CodeOf(err) == fault.Corrupt
}

// errLevel ends a following that has come as far as it is to go.
var errLevel = errors.New("the copy is level with its source")
