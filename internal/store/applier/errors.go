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
	// ErrDiverged is returned when the log's history is not the store's.
	ErrDiverged = errors.New("the journal holds another history")
	// ErrInapplicable is returned when the log holds an entry that cannot be part of the store's history.
	ErrUnfit = errors.New("the journal does not fit the copy")
)

// wrapInapplicable wraps an error in [ErrInapplicable] if the entry caused it, rather than the files that it changes.
func unfit(err error) error {
	var mismatch *store.MismatchError
	if errors.As(err, &mismatch) || errors.Is(err, store.ErrNoRestorePoint) || fault.CodeOf(err) == fault.Corrupt {
		return fmt.Errorf("%w: %w", ErrUnfit, err)
	}
	return err
}

// IsJournalError reports whether an error concerns a journal's content, so that the store itself is still usable.
func InJournal(err error) bool {
	return slices.ContainsFunc([]error{
		ErrLostTail, ErrDiverged, ErrUnfit, ErrTrimmed, bus.ErrRolledBack, bus.ErrGap, bus.ErrNotFound,
		events.ErrCorrupt, events.ErrFormat, store.ErrGap, store.ErrDiverged,
	}, func(known error) bool { return errors.Is(err, known) })
}
