package client

import (
	"context"
	"errors"
	"io/fs"

	"tidemark/internal/base/fault"
	"tidemark/internal/gateway"
)

// The errors of this package match these with [errors.Is], by their [Code]. The other codes match errors of io/fs:
//
//	not_found           [fs.ErrNotExist]
//	exists              [fs.ErrExist]
//	denied, read_only   [fs.ErrPermission]
//	usage               [fs.ErrInvalid]
//
// A call on a client or image that is closed matches [fs.ErrClosed]. A call whose context has ended matches the
// context's error.
var (
	// ErrBusy (busy) means that another client or an operation uses the image or the folder.
	ErrBusy = errors.New("in use")
	// ErrReadOnly (read_only) means that the image is a snapshot, or may not be written for another reason.
	ErrReadOnly = errors.New("read-only")
	// ErrNotPrimary (not_primary) means that the directory is a replica at the site.
	ErrNotPrimary = errors.New("not primary")
	// ErrNotReady (not_ready) means that the request cannot be served now.
	ErrNotReady = errors.New("not ready")
	// ErrSplitBrain (split_brain) means that the client cannot tell which site has the directory's true history.
	ErrSplitBrain = errors.New("split brain")
	// ErrEvicted (version_mismatch) is the error that [Evicted] reports.
	ErrEvicted = errors.New("evicted")
	// ErrFenced (fenced) means that the directory's owner has been replaced.
	ErrFenced = errors.New("fenced")
	// ErrNoSpace (no_space) means that a disk or a journal is full.
	ErrNoSpace = errors.New("no space")
	// ErrTimeout (timeout) means that no owner has answered within [Config.Patience].
	ErrTimeout = errors.New("timed out")
	// ErrCorrupt (corrupt) means that stored data are damaged.
	ErrCorrupt = errors.New("damaged")
	// ErrNoQuorum (no_quorum) means that too few nodes or copies are available.
	ErrNoQuorum = errors.New("no quorum")
	// ErrInternal (internal) is any other failure.
	ErrInternal = errors.New("internal error")
)

// Code returns the code of an error as the command line reports it, such as not_found, exists, busy or timeout. It
// returns "" for nil.
func Code(err error) string { return string(fault.CodeOf(err)) }

// Evicted reports whether an error means that an answered request is missing from the directory, or that the client has
// lost its right to an image. That image returns the error until it is closed, and the directory returns it once.
func Evicted(err error) bool { return fault.CodeOf(err) == fault.VersionMismatch }

// codedError makes an error match the sentinel of its code.
type codedError struct {
	error
	closed bool // it matches only [fs.ErrClosed]: its code would suggest another try, or a wrong argument
}

// public prepares an error, or nil, for the caller. A context's own error stays as it is, for comparisons with ==.
func public(err error) error {
	if err == nil || err == context.Canceled || err == context.DeadlineExceeded { //nolint:errorlint // only the bare ones
		return err
	}
	return &codedError{error: err, closed: gateway.IsClosed(err)}
}

// refuse returns an error of this package's own.
func refuse(code fault.Code, format string, args ...any) error {
	return public(fault.New(code, format, args...))
}

// Unwrap returns the error with the code.
func (e *codedError) Unwrap() error { return e.error }

// Is reports whether target is the sentinel of the error's code.
func (e *codedError) Is(target error) bool {
	if e.closed {
		return target == fs.ErrClosed
	}
	code := fault.CodeOf(e.error)
	if code == fault.ReadOnly && target == fs.ErrPermission { // the only code with two sentinels
		return true
	}
	sentinels := map[fault.Code]error{
		fault.Usage:           fs.ErrInvalid,
		fault.NotFound:        fs.ErrNotExist,
		fault.Exists:          fs.ErrExist,
		fault.Denied:          fs.ErrPermission,
		fault.Busy:            ErrBusy,
		fault.ReadOnly:        ErrReadOnly,
		fault.NotPrimary:      ErrNotPrimary,
		fault.NotReady:        ErrNotReady,
		fault.SplitBrain:      ErrSplitBrain,
		fault.VersionMismatch: ErrEvicted,
		fault.Fenced:          ErrFenced,
		fault.NoSpace:         ErrNoSpace,
		fault.Timeout:         ErrTimeout,
		fault.Corrupt:         ErrCorrupt,
		fault.NoQuorum:        ErrNoQuorum,
		fault.Internal:        ErrInternal,
	}
	return target == sentinels[code]
}
