// Package fault classifies the errors of requests. Each class has a code for JSON and an exit code for the command
// line. Package nbd maps the same codes to the error numbers of its protocol.
//
// An error that crosses a boundary (the command line, the bus, NBD) is an [*Error]. Inside, errors are wrapped as
// usual, and [CodeOf] finds the code.
package fault

import (
	"context"
	"errors"

	"tidemark/internal/base/prose"
)

// Code names a kind of failure. The list is part of the interface; it only grows.
type Code string

// The codes.
const (
	Usage           Code = "usage"
	NotFound        Code = "not_found"
	Exists          Code = "exists"
	Busy            Code = "busy"
	ReadOnly        Code = "read_only"
	NotPrimary      Code = "not_primary"
	NotReady        Code = "not_ready"
	SplitBrain      Code = "split_brain"
	VersionMismatch Code = "version_mismatch"
	Fenced          Code = "fenced"
	NoSpace         Code = "no_space"
	Denied          Code = "denied"
	Timeout         Code = "timeout"
	Corrupt         Code = "corrupt"
	Internal        Code = "internal"
	NoQuorum        Code = "no_quorum"
)

// Reason tells apart failures with the same code, for a caller that acts on one of them. Most failures have none.
type Reason string

// The reasons. They travel in the answers to requests, so their values never change.
const (
	Stale           Reason = "stale"            // a policy service without a quorum has refused from its last state
	HasSnapshots    Reason = "has_snapshots"    // an image cannot be removed for them
	UnreadableToken Reason = "unreadable_token" // a peer's token is cut off, or of a later release
	MirroringOff    Reason = "mirroring_off"    // the site that answers has disabled mirroring of the pool
	TooLarge        Reason = "too_large"        // the answer exceeds one message
)

// Error is a failure with a code. Its message is one line for the user: what failed and why, and the remedy if one is
// known. The commands of the remedy are values in it.
type Error struct {
	Code    Code
	Reason  Reason
	Message prose.Text
	cause   error
}

// New returns an error with a code; format and args are those of [prose.Errorf], and a wrapped cause stays reachable.
func New(code Code, format string, args ...any) *Error {
	err := prose.Errorf(format, args...)
	e := &Error{Code: code, Message: prose.Of(err)}
	switch err := err.(type) { //nolint:errorlint // what was wrapped just above
	case interface{ Unwrap() error }:
		e.cause = err.Unwrap()
	case interface{ Unwrap() []error }:
		e.cause = errors.Join(err.Unwrap()...)
	}
	return e
}

// Because gives the error a reason, and returns it.
func (e *Error) Because(reason Reason) *Error {
	e.Reason = reason
	return e
}

// Error renders the message.
func (e *Error) Error() string { return e.Message.String() }

// Text returns the message.
func (e *Error) Text() prose.Text { return e.Message }

// Unwrap returns the cause, if any.
func (e *Error) Unwrap() error { return e.cause }

// CodeOf returns the code of the outermost [*Error] in err's chain. Without one it returns [Timeout] for an exceeded
// deadline, and [Internal] for any other error. It returns "" for nil.
func CodeOf(err error) Code {
	var e *Error
	switch {
	case err == nil:
		return ""
	case errors.As(err, &e):
		return e.Code
	case errors.Is(err, context.DeadlineExceeded):
		return Timeout
	}
	return Internal
}

// ReasonOf returns the first [Reason] that an [*Error] in err's chain has, or "" if none has one. A reason tells apart
// failures with the same code.
func ReasonOf(err error) Reason {
	// Repeated calls of errors.As would never end at an error whose As method wraps that same error in a new Error.
	for ; err != nil; err = errors.Unwrap(err) {
		if e, ok := err.(*Error); ok && e.Reason != "" { //nolint:errorlint // the loop unwraps
			return e.Reason
		}
	}
	return ""
}

// Ignore returns nil if err has the code, and otherwise err. It suits a step that an earlier attempt may have done.
func Ignore(code Code, err error) error {
	if CodeOf(err) == code {
		return nil
	}
	return err
}

// ExitCode returns the exit code of the command line for an error: 0 done, 1 failed,
// 2 wrong usage, 3 not found, 4 already exists, 5 refused in this state, 6 timed out.
func ExitCode(err error) int {
	switch CodeOf(err) {
	case "":
		return 0
	case Usage:
		return 2
	case NotFound:
		return 3
	case Exists:
		return 4
	case Busy, ReadOnly, NotPrimary, NotReady, SplitBrain, VersionMismatch, Fenced, Denied, NoQuorum:
		return 5
	case Timeout:
		return 6
	}
	return 1
}
