package peers

import (
	"context"
	"errors"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/rpc"
)

// errDenied ends a request that the other site's NATS does not permit.
var errDenied = errors.New("its NATS does not let this question through")

// Denied reports whether a request was not permitted: release 0.1.0 does not support it, or this site is no longer a
// peer there.
func Denied(ctx context.Context) bool { return errors.Is(context.Cause(ctx), errDenied) }

// connectTimeout is how long another site's NATS may be silent while this site connects.
const connectTimeout = 5 * time.Second

// Visit connects to another site for a few requests. They end with the returned context, which also ends when one of
// them is denied. leave closes the connection, as does the end of ctx.
func (d Dialer) Visit(ctx context.Context, peer events.PeerAdded, from string) (nc *nats.Conn, visit context.Context, leave func(), err error) {
	options, err := d.Options(peer)
	if err != nil {
		return nil, ctx, nil, err
	}
	visit, end := context.WithCancelCause(ctx)
	dialler := &visitDialer{ctx: visit}
	// A connection that is for no existing directory has a small grant; see [grants.ConnectionFor].
	options = append(options, nats.Name(grants.ConnectionFor("tidemark greeting", from)), nats.Timeout(connectTimeout),
		nats.NoReconnect(), nats.SetCustomDialer(dialler),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			if errors.Is(err, nats.ErrPermissionViolation) {
				end(errDenied)
			}
		}))
	if peer.Auth {
		options = append(options, nats.CustomInboxPrefix(grants.GreetingInbox(d.Public())))
	}
	if nc, err = Reach(peer.URL, options...); err != nil {
		end(nil)
		if failed := dialler.err.Load(); failed != nil && *failed != nil && Refused(err, "").Code == fault.Timeout {
			err = *failed // nats.go reports only that there is no server
		}
		return nil, ctx, nil, Refused(err, "the key of this site")
	}
	return nc, visit, func() { nc.Close(); end(nil) }, nil
}

// visitDialer makes connections that end with ctx.
type visitDialer struct {
	ctx context.Context       //nolint:containedctx // nats.go has none to give
	err atomic.Pointer[error] // of the last dial
}

// Dial implements [nats.CustomDialer].
func (d *visitDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{}).DialContext(d.ctx, network, address)
	if d.err.Store(&err); err != nil {
		return nil, err
	}
	context.AfterFunc(d.ctx, func() { _ = conn.Close() })
	return conn, nil
}

// Cause returns in a few words why a site does not reply, without the address and the wrapping errors.
func Cause(err error) string {
	if errno, ok := errors.AsType[syscall.Errno](err); ok && errors.As(err, new(*net.OpError)) {
		return errno.Error()
	}
	if failed, ok := errors.AsType[*net.DNSError](err); ok {
		return failed.Err
	}
	switch {
	case errors.Is(err, nats.ErrNoServers): // which nats.go returns in place of that
		return syscall.ECONNREFUSED.Error()
	case rpc.Nobody(err):
		return "its NATS server runs, but no service answers"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled), errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, nats.ErrTimeout):
		return "no answer"
	}
	return err.Error()
}
