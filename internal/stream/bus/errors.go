package bus

import (
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
)

var (
	// ErrOvertaken is returned when a stream's last message is not the expected one:
	// another writer was faster, or owns the log.
	ErrOvertaken = errors.New("another writer was faster")
	// ErrUnverified accompanies [ErrOvertaken] when the log could not be read after the refusal. The log may then end with
	// the refused message itself, or with an earlier one.
	ErrUnverified = errors.New("the log could not be read")
	// ErrRolledBack is returned when a stream ends before the expected message: it lost
	// messages that it had acknowledged.
	ErrRolledBack = errors.New("the log has lost messages that it had acknowledged")
	// ErrFull is returned when a stream, or the server's store, has no space.
	ErrFull = errors.New("the log is full")
	// ErrBound is returned with [ErrFull] when the stream has reached its own limit.
	ErrBound = errors.New("the journal has reached its bound")
	// ErrNotFound is returned for a stream or message that is not there.
	ErrNotFound = errors.New("not in the log")
	// ErrUndecided is returned when a message was not acknowledged, and could not be looked up: it may or may not be stored.
	ErrUndecided = errors.New("it is undecided whether the log holds the message")
	// ErrNoQuorum is returned when too few of the servers that keep a stream answer.
	ErrNoQuorum error = fault.New(fault.NoQuorum, "no quorum: a majority of the site's NATS servers does not answer")
	// ErrGap is matched by [*GapError].
	ErrGap = errors.New("messages are missing in the log")
)

// GapError reports that messages are missing in the middle of a stream.
type GapError struct {
	Stream    string
	Want, Got uint64 // sequences
}

// Error implements error.
func (e *GapError) Error() string {
	return fmt.Sprintf("stream %s goes on at message %d where %d was expected", e.Stream, e.Got, e.Want)
}

// Is matches [ErrGap].
func (e *GapError) Is(target error) bool { return target == ErrGap }

// Error codes of the server that nats.go has no name for, or that mean the same here.
const (
	codeWrongLastSequence     = 10071
	codeWrongLastSequenceBusy = 10164 // replicated streams
	codeWrongLastMessage      = 10070 // another writer's message is the last one
	codeStoreFull             = 10077 // the stream's byte limit
	codeResourcesExceeded     = 10023 // the server's limit
	codeAccountExceeded       = 10002 // the account's limit
	codeStorageExceeded       = 10047 // either limit, exceeded by a stream's requested size
	codeStreamTooLarge        = 10122 // the account's limit for one stream
)

// Codes that only a cluster has.
const (
	codeNoPlacement     = 10005
	codeNoLeader        = 10008
	codeNotLeader       = 10009
	codeStreamOffline   = 10118
	codeSameIDBusy      = 10158 // a message with this id is not committed yet
	codeBatchIncomplete = 10176 // a part of the batch went to another leader
	codeSameIDInBatch   = 10201
	codeBatchesBusy     = 10210
)

// codeOf returns the code of a server's refusal; zero for any other error.
func codeOf(err error) jetstream.ErrorCode {
	var api *jetstream.APIError
	if !errors.As(err, &api) {
		return 0
	}
	return api.ErrorCode
}

// publishError translates the server's refusal into this package's errors.
func (b *Bus) publishError(err error) error {
	var api *jetstream.APIError
	if !errors.As(err, &api) {
		return err
	}
	switch api.ErrorCode {
	case codeWrongLastSequence, codeWrongLastSequenceBusy, codeWrongLastMessage:
		return fmt.Errorf("%w: %w", ErrOvertaken, err)
	case codeStoreFull:
		return fmt.Errorf("%w: %w: %w", ErrFull, ErrBound, err)
	case codeResourcesExceeded, codeAccountExceeded, codeStorageExceeded:
		return fmt.Errorf("%w: %w", ErrFull, &diskspace.FullError{Where: b.storeName(), Problem: "is full: " + api.Description})
	}
	return err
}

// limitError wraps the error of creating or resizing a stream, and adds a remedy if the servers lack room. The
// parameter what is the verb for the error text, such as "create". Room can be lacking even for an empty stream: an
// external server reserves the byte limits of all its streams, and refuses to reserve more than it has.
func (b *Bus) limitError(what string, s events.Stream, err error) error {
	if full := b.publishError(err); errors.Is(full, ErrFull) {
		return fault.New(fault.NoSpace, "%s stream %s: the NATS server has no room left for its %d MiB: "+
			"raise max_file_store in its configuration, or lower --journal-max-bytes: %w",
			what, s.Name, s.MaxBytes>>20, full)
	}
	// The cluster has found too few nodes for the replicas. It can use a node that is offline, but only if its leader has
	// seen that node run.
	if codeOf(err) == codeNoPlacement && b.Replicas() > 1 {
		return fmt.Errorf("%s stream %s: it needs %d nodes with room that have run since the others were started: "+
			"start the one that is away, or a new one: %w", what, s.Name, b.Replicas(), err)
	}
	return fmt.Errorf("%s stream %s: %w", what, s.Name, err)
}
