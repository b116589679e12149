package nbd

import (
	"context"
	"errors"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/nbd/wire"
)

// Errno returns the protocol's number for a device's error: that of a [wire.Errno] in its chain, or else the one for
// its fault code. A cancelled context means that the server is stopping, and becomes ESHUTDOWN. Unknown errors become
// EIO. So does a lost quorum: ESHUTDOWN would make the client leave a session that can still read, and will be able to
// write again.
func Errno(err error) wire.Errno {
	var errno wire.Errno
	switch {
	case err == nil:
		return 0
	case errors.As(err, &errno) && errno != 0:
		return errno
	case errors.Is(err, context.Canceled):
		return wire.ESHUTDOWN
	}
	switch fault.CodeOf(err) {
	case fault.NoSpace:
		return wire.ENOSPC
	case fault.ReadOnly, fault.NotPrimary, fault.Denied:
		return wire.EPERM
	case fault.Fenced, fault.NotReady:
		return wire.ESHUTDOWN
	case fault.Usage:
		return wire.EINVAL
	}
	return wire.EIO
}

// ErrWithheld marks an export that exists but will not be served for a long time. Without it, clients that show only
// the kind of a refusal would report that the server is shutting down.
var ErrWithheld = errors.New("the export is withheld")

// refusal returns the answer of the handshake for an error of [Exports].
func refusal(err error) wire.OptReply {
	if errors.Is(err, ErrWithheld) {
		return wire.RepErrPolicy
	}
	if errors.Is(err, context.Canceled) {
		return wire.RepErrShutdown
	}
	switch fault.CodeOf(err) {
	case fault.NotFound:
		return wire.RepErrUnknown
	case fault.NotReady, fault.Fenced, fault.Busy, fault.Timeout:
		return wire.RepErrShutdown
	}
	return wire.RepErrPolicy
}

// textMax bounds the text of an error that a client is shown, in bytes.
const textMax = 512

// clientMessage returns the text that a client is shown for an error. Only a [*fault.Error] is written for users; any
// other error is replaced by otherwise.
func clientMessage(err error, otherwise string) string {
	var e *fault.Error
	text := otherwise
	if errors.As(err, &e) {
		text = e.Message
	}
	if len(text) > textMax {
		text = text[:textMax]
	}
	return strings.ToValidUTF8(text, "")
}
