package store

import (
	"errors"
	"fmt"
	"syscall"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// Errors of a store.
var (
	// ErrNotFound is returned for a store or an image that does not exist.
	ErrNotFound = errors.New("not found")
	// ErrExists is returned by [Create] if a store exists, and by [Store.BeginSync] if the store is not empty.
	ErrExists = errors.New("already exists")
	// ErrGap is matched by a [*GapError].
	ErrGap = errors.New("does not continue the history")
	// ErrDiverged is matched by a [*DivergedError].
	ErrDiverged = errors.New("histories have diverged")
	// ErrRange is returned for a range that does not lie within the image.
	ErrRange = errors.New("beyond the end of the image")
	// ErrSyncing is returned by [Store.Apply] while a first sync runs.
	ErrSyncing = errors.New("the first sync has not ended")
	// ErrNotSyncing is returned by the calls of a first sync when none runs.
	ErrNotSyncing = errors.New("no first sync runs")
	// ErrStale is returned by [Store.InstallObject] for an object copy that is older than the start of the sync. Copy the
	// object again once its source has caught up.
	ErrStale = errors.New("the copy is older than the start of the sync")
	// ErrSyncDiverged is returned by [Store.Apply] when the history continues without entries that a first sync has
	// already copied as part of objects. Only the former owner had those entries. The store was never consistent, and must
	// be rebuilt.
	ErrSyncDiverged = errors.New("the history continues without entries that were copied")
	// ErrClosed is returned by methods that change a store after [Store.Close].
	ErrClosed = errors.New("the store is closed")
)

// GapError reports that a message does not directly follow the applied ones: messages are missing in between, or it was
// already applied.
type GapError struct {
	Applied events.Mark
	Message events.Mark // where the message ends
}

// AlreadyApplied reports whether the whole message was applied before, so that it can be skipped.
func (e *GapError) AlreadyApplied() bool { return e.Message.Position <= e.Applied.Position }

// Error implements error.
func (e *GapError) Error() string {
	return fmt.Sprintf("message that ends at %v %v: %v was applied", e.Message.Position, ErrGap, e.Applied.Position)
}

// Is matches [ErrGap].
func (e *GapError) Is(target error) bool { return target == ErrGap }

// DivergedError reports that a message belongs to another history than the applied ones.
type DivergedError struct {
	Applied events.Mark
	Message events.Mark // where the message ends
}

// Error implements error.
func (e *DivergedError) Error() string {
	return fmt.Sprintf("%v: applied %v with chain %v, which the message that ends at %v does not continue",
		ErrDiverged, e.Applied.Position, e.Applied.Chain, e.Message.Position)
}

// Is matches [ErrDiverged].
func (e *DivergedError) Is(target error) bool { return target == ErrDiverged }

// As offers the error as a [*fault.Error] with the code [fault.SplitBrain].
func (e *DivergedError) As(target any) bool { return asFault(target, fault.SplitBrain, e) }

// MismatchError reports that an object does not have the version that an entry expects.
type MismatchError struct {
	Position events.Position // of the entry
	Image    events.ImageID
	Object   uint64 // index; meaningless when Record is set
	Record   bool   // the mismatch concerns the image itself or its name, not an object
	Want     events.Position
	Have     events.Position
}

// Error implements error.
func (e *MismatchError) Error() string {
	what := fmt.Sprintf("object %d of image %d", e.Object, e.Image)
	if e.Record {
		what = fmt.Sprintf("image %d", e.Image)
	}
	return fmt.Sprintf("entry %v: %s has version %v where %v was expected", e.Position, what, e.Have, e.Want)
}

// As offers the error as a [*fault.Error] with the code [fault.VersionMismatch].
func (e *MismatchError) As(target any) bool { return asFault(target, fault.VersionMismatch, e) }

func asFault(target any, code fault.Code, err error) bool {
	f, ok := target.(**fault.Error)
	if ok {
		*f = fault.New(code, "%w", err)
	}
	return ok
}

// corrupt returns an error for invalid data on disk or in a journal.
func corrupt(format string, args ...any) error { return fault.New(fault.Corrupt, format, args...) }

// Unavailable reports whether an error of [Open] or [Peek] proves neither damage nor absence, like EACCES, EIO or
// EMFILE. Such a store may be intact, so it must not be deleted or rebuilt.
func Unavailable(err error) bool {
	return err != nil && !errors.Is(err, ErrNotFound) && fault.CodeOf(err) != fault.Corrupt
}

// isRejection reports whether an error means that an entry must not be applied, rather than that applying it failed.
func isRejection(err error) bool {
	var mismatch *MismatchError
	return errors.As(err, &mismatch) || fault.CodeOf(err) == fault.Corrupt
}

// isPermanent reports whether an error means that a file cannot take a write, now or later. Transient errors (no space,
// no memory, too many open files, an interruption) and unknown ones are not permanent: the store is then reopened and
// the journal replayed.
func isPermanent(err error) bool {
	return errors.Is(err, vfs.ErrTooLarge) || errors.Is(err, syscall.EFBIG) || errors.Is(err, syscall.EIO)
}

// describeCause returns the text of a permanent error, simplified if the file would be too large.
func describeCause(err error) string {
	if errors.Is(err, vfs.ErrTooLarge) || errors.Is(err, syscall.EFBIG) {
		return "the file system here does not allow a file that large"
	}
	return err.Error()
}

// errPinned rejects a change to layers while a first sync copies them, or the store recovers.
func errPinned() error {
	return fault.New(fault.NotReady, "layers are being copied or recovered, and cannot be changed until that ends")
}
