package applier

import (
	"errors"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

var (
	// ErrLostTail is returned when the log ends before what it had acknowledged.
	ErrLostTail = errors.New("the journal has lost messages that it had acknowledged")
	// ErrDiverged is returned when the log's history is not the replica's.
	ErrDiverged = errors.New("the journal holds another history")
	// ErrUnfit is returned when the log holds an entry that cannot be one of the replica's history.
	ErrUnfit = errors.New("the journal does not fit the copy")
)

// unfit matches [ErrUnfit] with an error that is about an entry, not about the files that it changes.
func unfit(err error) error {
	var mismatch *store.MismatchError
	if errors.As(err, &mismatch) || errors.Is(err, store.ErrNoRestorePoint) || fault.CodeOf(err) == fault.Corrupt {
		return fmt.Errorf("%w: %w", ErrUnfit, err)
	}
	return err
}

// InJournal reports whether an error is about what a journal holds, or lacks: the copy that it belongs to
// can do without.
func InJournal(err error) bool {
	return slices.ContainsFunc([]error{
		ErrLostTail, ErrDiverged, ErrUnfit, ErrTrimmed, bus.ErrRolledBack, bus.ErrGap, bus.ErrNotFound,
		events.ErrCorrupt, events.ErrFormat, store.ErrGap, store.ErrDiverged,
	}, func(known error) bool { return errors.Is(err, known) })
}
