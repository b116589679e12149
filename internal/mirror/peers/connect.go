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

// errDenied ends a question that the other site's NATS does not let through.
var errDenied = errors.New("its NATS does not let this question through")

// Denied reports whether a question was not let through: the first release does not know it, or this site is
// no peer there any more.
func Denied(ctx context.Context) bool { return errors.Is(context.Cause(ctx), errDenied) }

// greetingTime is how long another site's NATS may be silent while it lets this one in.
const greetingTime = 5 * time.Second

// Visit connects to another site for a few questions, which end with the context that it returns: also when
// one of them is denied. leave ends the connection, as does ctx.
func (d Dialer) Visit(ctx context.Context, peer events.PeerAdded, from string) (nc *nats.Conn, asking context.Context, leave func(), err error) {
	options, err := d.Options(peer)
	if err != nil {
		return nil, ctx, nil, err
	}
	asking, end := context.WithCancelCause(ctx)
	dialler := &visitDialer{ctx: asking}
	// One that is for no directory that there is has a small grant; see [grants.ConnectionFor].
	options = append(options, nats.Name(grants.ConnectionFor("tidemark greeting", from)), nats.Timeout(greetingTime),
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
			err = *failed // nats.go says only that there is no server
		}
		return nil, ctx, nil, Refused(err, "the key of this site")
	}
	return nc, asking, func() { nc.Close(); end(nil) }, nil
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

// Cause says in a few words why a site is silent, without the address and the steps that led there.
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
