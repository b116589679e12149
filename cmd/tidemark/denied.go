package main

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// untilDenied runs a command and returns a NATS permission error at once, without waiting for --timeout.
//
// A denied API request fails alone, because commands like status can do without some answers. Any other denial cancels
// the whole command, because the JetStream client cannot fail a single request.
func (c *cli) untilDenied(ctx context.Context, command func(context.Context) error) error {
	var denials rpc.Denials
	ctx, cancel := context.WithCancelCause(denials.Watch(ctx))
	defer cancel(nil)
	c.natsOptions = []nats.Option{nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
		if !errors.Is(err, nats.ErrPermissionViolation) {
			return
		}
		said := strings.TrimPrefix(err.Error(), nats.ErrPermissionViolation.Error()+": ")
		denied := fault.New(fault.Denied, "the user of %s has no permission for this command (NATS: %s): set --creds to the operator's key",
			cmp.Or(c.creds, "--nats-url"), said)
		_, subject, _ := strings.Cut(said, `Publish to "`)
		if subject, _, _ = strings.Cut(subject, `"`); strings.HasPrefix(subject, strings.TrimSuffix(api.Requests, ">")) {
			denials.Deny(subject, denied)
		} else {
			cancel(denied)
		}
	})}
	err := command(ctx)
	// A command that follows a stream returns nil when its context ends.
	if cause := context.Cause(ctx); fault.CodeOf(cause) == fault.Denied && (err == nil || errors.Is(err, context.Canceled)) {
		return cause
	}
	return err
}
