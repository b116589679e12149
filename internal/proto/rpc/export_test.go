package rpc

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

// WithPaceSilence returns the handler of a series with another timeout for a silent receiver.
func (h Handler) WithPaceSilence(timeout time.Duration) Handler {
	handle := h.handle
	h.handle = func(ctx context.Context, r *response) (any, error) {
		r.silence = timeout
		return handle(ctx, r)
	}
	return h
}

func TestDefaultPaceSilence(t *testing.T) {
	if got := newResponse(nil, &nats.Msg{}).silence; got != 30*time.Second {
		t.Errorf("a sender waits %s for its receiver", got)
	}
}

var EncodeAnswer = encodeAnswer
