package repair

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/natsd/jsfile"
)

// denialMemory is how long no request follows one that was denied, because each fills the logs of both ends.
const denialMemory = time.Minute

// errNotPermitted is the error of a request that this site's NATS has denied.
var errNotPermitted = errors.New("this node's NATS user may not ask it: write users.conf again with `tidemark access users`")

// Permissions fails the requests that this site's NATS denies, which would otherwise time out without a reason. An
// external server denies them to the journal service if its file of users is out of date.
type Permissions struct {
	log      *slog.Logger
	denials  rpc.Denials
	deniedAt atomic.Pointer[time.Time]
}

// WatchPermissions adds a handler to a connection's asynchronous errors, which are the only sign of a denial.
func WatchPermissions(nc *nats.Conn, log *slog.Logger) *Permissions {
	p := &Permissions{log: log}
	report := nc.ErrorHandler()
	nc.SetErrorHandler(func(nc *nats.Conn, sub *nats.Subscription, err error) {
		if subject, ok := jsfile.DeniedSubject(err); ok && errors.Is(err, nats.ErrPermissionViolation) {
			p.denials.Deny(subject, fault.New(fault.Denied, "%w", errNotPermitted))
		}
		if report != nil {
			report(nc, sub, err)
		}
	})
	return p
}

// guard calls send, which sends requests to this site's NATS, and makes it fail with errNotPermitted if NATS denies a
// request. For denialMemory after a denial, it returns that error without calling send, because each denial fills the
// logs of both ends. If p is nil, it only calls send.
func (p *Permissions) guard(ctx context.Context, send func(context.Context) error) error {
	if p == nil {
		return send(ctx)
	}
	if at := p.deniedAt.Load(); at != nil && time.Since(*at) < denialMemory {
		return fault.New(fault.Denied, "%w", errNotPermitted)
	}
	err := send(p.denials.Watch(ctx))
	if errors.Is(err, errNotPermitted) {
		earlierDenial := p.deniedAt.Swap(new(time.Now()))
		if earlierDenial == nil {
			p.log.Warn("another copy at this site can be used neither for repairs nor for scrubs", "error", err)
		}
	}
	return err
}
