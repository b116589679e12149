package rpc

import (
	"context"
	"strings"
)

// callerKey is the context key of [Caller].
type callerKey struct{}

// Caller returns an id of the connection that a request came on. nats.go puts the reply subjects of a connection below
// one random prefix, whatever the program claims about itself. Caller returns "" outside of a handler.
func Caller(ctx context.Context) string {
	caller, _ := ctx.Value(callerKey{}).(string)
	return caller
}

// withCaller returns the context of a request with a reply subject.
func withCaller(ctx context.Context, reply string) context.Context {
	return context.WithValue(ctx, callerKey{}, reply[:max(0, strings.LastIndexByte(reply, '.'))])
}
