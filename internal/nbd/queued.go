package nbd

import (
	"context"

	"tidemark/internal/nbd/wire"
)

type queuedKey struct{}

// WritesQueued reports whether the client has already sent a further write, and so does not wait for each answer. ctx
// must be the context of [Device.Write]. The result is only a hint: the further write may still be refused, or never
// arrive in full.
func WritesQueued(ctx context.Context) bool { return ctx.Value(queuedKey{}) != nil }

// withWritesQueued returns a context for which [WritesQueued] is true.
func withWritesQueued(ctx context.Context) context.Context {
	return context.WithValue(ctx, queuedKey{}, struct{}{})
}

// writesQueued reports whether the inbox holds the header of a WRITE. It must be called between two requests.
func (in *inbox) writesQueued() bool {
	if !in.buffered(wire.RequestSize) {
		return false
	}
	next, ok := wire.ParseRequest(in.buf[in.r:])
	return ok && next.Command == wire.CmdWrite
}
