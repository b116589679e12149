package rpc

import (
	"context"
	"sync"
)

// Denials ends calls whose subject the NATS user may not publish to. The server reports that to the
// connection and sends no reply, so the call would otherwise wait for its deadline.
// The zero value is ready to use.
type Denials struct {
	waiting sync.Map // *context.CancelCauseFunc of a call → its subject
}

type denialsKey struct{}

// Watch returns a context whose calls [Denials.Deny] can end.
func (d *Denials) Watch(ctx context.Context) context.Context {
	return context.WithValue(ctx, denialsKey{}, d)
}

// Deny ends the calls that wait for a reply on subject. They return err, which must have the code "denied".
func (d *Denials) Deny(subject string, err error) {
	for key, awaited := range d.waiting.Range {
		if cancel, ok := key.(*context.CancelCauseFunc); ok && awaited == subject {
			(*cancel)(err)
		}
	}
}

// untilDenied returns the context for one call, and the function that releases it.
func untilDenied(ctx context.Context, subject string) (context.Context, func()) {
	d, ok := ctx.Value(denialsKey{}).(*Denials)
	if !ok {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	d.waiting.Store(&cancel, subject)
	return ctx, func() {
		d.waiting.Delete(&cancel)
		cancel(nil)
	}
}
