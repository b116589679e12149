package rpc

import (
	"context"
	"strings"
)

// askerKey is under what a request's context holds its [Caller].
type askerKey struct{}

// Caller names the connection that a request came by, to tell it from every other: nats.go has
// the answers to all requests of a connection sent below one random subject, whatever the
// program behind it says of itself. It is empty outside of a handler.
func Caller(ctx context.Context) string {
	asker, _ := ctx.Value(askerKey{}).(string)
	return asker
}

// withAsker returns the context of a request whose answer is to go to a subject.
func withAsker(ctx context.Context, reply string) context.Context {
	return context.WithValue(ctx, askerKey{}, reply[:max(0, strings.LastIndexByte(reply, '.'))])
}
