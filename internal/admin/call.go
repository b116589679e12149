package admin

import (
	"context"
	"errors"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
)

// Send sends a request to the site's policy service. It makes the client an [api.Target].
func (c *Client) Send(ctx context.Context, call api.Call) error {
	if call.Request.OfHost {
		return fault.New(fault.Internal, "%s is a request to a host, but its target names no directory", call.Request)
	}
	return c.seat(events.SeatID{}, c.policyError).Send(ctx, call)
}

// Notifier returns the target for the notifier service.
func (c *Client) Notifier() api.Target {
	return c.seat(events.SeatID{}, func(ctx context.Context, request api.Declaration, err error) error {
		return c.serviceError(ctx, "notifier", request, err)
	})
}

// seat returns the target for requests to the host of a seat, or to the site's services if seat is zero. The target
// connects to the site on first use. It sends even plain requests with the handshake that lets only one instance of the
// service execute them; see [api.Route.Taking]. explain rewords the error of a failed request.
func (c *Client) seat(seat events.SeatID, explain func(context.Context, api.Declaration, error) error) api.Target {
	return api.TargetFunc(func(ctx context.Context, call api.Call) error {
		b, err := c.Connect()
		if err != nil {
			return err
		}
		if err = api.ToSeat(b.Conn(), seat).Taking().Send(ctx, call); err == nil {
			return nil
		}
		if call.Silence > 0 { // the ctx of a long request has no deadline, but explain's own requests need one
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, call.Silence)
			defer cancel()
		}
		return explain(ctx, call.Request, err)
	})
}

// Resolve returns policy's record of a directory.
func (c *Client) Resolve(ctx context.Context, name events.DirectoryName) (api.Directory, error) {
	return api.DirectoryResolve.Call(ctx, c, name)
}

// Retry returns the rule by which a command waits for a directory that has no host or is not ready.
func (c *Client) Retry() api.Retry { return retryFor(c.cfg.Timeouts.Settle) }

func retryFor(timeout time.Duration) api.Retry {
	return api.Retry{For: timeout, Pause: wait.Backoff{First: RetryDelay, Max: RetryDelay}}
}

// Host returns the target for requests to the host of a directory. The directory may be on its way to a node, so the
// target retries for a while if there is no host; see [Client.Retry].
func (c *Client) Host(d api.Directory) api.Target { return c.Retry().To(c.HostOnce(d)) }

// HostOf returns the target for requests to the host of the named directory. It is like [Client.Host], but looks up the
// name for each request.
func (c *Client) HostOf(name events.DirectoryName) api.Target {
	return api.TargetFunc(func(ctx context.Context, call api.Call) error {
		d, err := c.Resolve(ctx, name)
		if err != nil {
			return err
		}
		return c.Host(d).Send(ctx, call)
	})
}

// HostUnlessStalled is [Client.Host], but does not wait for a stalled directory: no node can host it, and that does not
// change quickly.
func (c *Client) HostUnlessStalled(d api.Directory) api.Target {
	if d.State == overview.Stalled {
		return c.HostOnce(d)
	}
	return c.Host(d)
}

// HostOnce returns the target for requests to the host of a directory. Unlike [Client.Host], it does not retry if the
// directory has no host.
func (c *Client) HostOnce(d api.Directory) api.Target {
	explain := func(ctx context.Context, request api.Declaration, err error) error {
		return c.hostError(ctx, d, request, err)
	}
	return c.seat(events.SeatID{Directory: d.ID}, explain)
}

// Answer is the reply of one directory's host.
type Answer[Reply any] struct {
	Directory api.Directory
	Reply     Reply
	Err       error
}

// CallHosts sends a request with an empty body to the hosts of several directories concurrently. The answers are in the
// order of the directories. If the client cannot connect, each has that error.
func CallHosts[Body, Reply any](ctx context.Context, c *Client, dirs []api.Directory, request api.HostRequest[Body, Reply]) []Answer[Reply] {
	answers := make([]Answer[Reply], len(dirs))
	b, err := c.Connect()
	slots := make(chan struct{}, ConcurrentCallsMax)
	var empty Body
	var calls sync.WaitGroup
	for i, d := range dirs {
		if err != nil {
			answers[i] = Answer[Reply]{Directory: d, Err: err}
			continue
		}
		slots <- struct{}{}
		calls.Go(func() {
			defer func() { <-slots }()
			reply, err := request.Call(ctx, api.ToHost(b.Conn(), d.ID), empty)
			answers[i] = Answer[Reply]{Directory: d, Reply: reply, Err: c.hostError(ctx, d, request, err)}
		})
	}
	calls.Wait()
	return answers
}

func (c *Client) policyError(ctx context.Context, request api.Declaration, err error) error {
	return c.serviceError(ctx, "policy", request, err)
}

// serviceError explains why a request to a service got no answer. It returns other errors unchanged.
func (c *Client) serviceError(ctx context.Context, service string, request api.Declaration, err error) error {
	switch {
	case rpc.IsNoResponder(err):
		return rpc.NoResponder(fault.New(fault.Timeout,
			"no service answers %s at %s: is `tidemark serve` with the %s service running there?", request, redact.URL(c.URL()), service))
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return unansweredError(request, err)
	}
	return err
}

// unansweredError reports a timeout, and whether the request may have been executed.
func unansweredError(request api.Declaration, err error) error {
	if errors.Is(err, rpc.ErrTaken) {
		return fault.New(fault.Timeout, "no answer to %s in time: %w", request, rpc.ErrTaken)
	}
	return fault.New(fault.Timeout, "no answer to %s in time", request)
}

// errOpening marks a request to a directory that has not failed, but is not open yet.
var errOpening = errors.New("try again in a moment")

// hostError rewords err, the error of a request to a directory's host, so that it says why there was no answer. A
// directory that has failed or is opening serves only status requests. hostError therefore fetches the directory's
// state, which is more useful than "no responder". Other errors, and nil, are returned unchanged.
func (c *Client) hostError(ctx context.Context, d api.Directory, request api.Declaration, err error) error {
	b, connectErr := c.Connect()
	if !rpc.IsNoResponder(err) || connectErr != nil {
		return unhostedError(ctx, d, request, err)
	}
	if request.String() != api.DirectoryStatus.Name {
		status, statusErr := api.DirectoryStatus.Call(ctx, api.ToHost(b.Conn(), d.ID), api.Nothing{})
		if statusErr == nil {
			why := errOpening
			if status.Error != "" {
				why = prose.Errorf("%s", status.Error)
			}
			return rpc.NoResponder(fault.New(fault.NotReady, "directory %s is not served now, its state is %s: %w", d.Name, status.State, why))
		}
	}
	if full := c.logInfo(ctx).FullDisk; full != "" && d.Error == "" {
		return rpc.NoResponder(fault.New(fault.Timeout, "no node hosts directory %s: %s", d.Name, full))
	}
	return unhostedError(ctx, d, request, err)
}

// unhostedError rewords err, the error of a request to a directory's host, if no host answered or the request timed
// out. It takes the cause from d, the policy service's record of the directory. Other errors, and nil, are returned
// unchanged.
func unhostedError(ctx context.Context, d api.Directory, request api.Declaration, err error) error {
	unhosted := rpc.IsNoResponder(err)
	switch {
	case unhosted && d.NoQuorum:
		return rpc.NoResponder(fault.New(fault.NoQuorum,
			"no node hosts directory %s, and none can take it over: %w", d.Name, bus.ErrNoQuorum))
	case unhosted && d.Error != "" && d.State != overview.Stalled:
		return rpc.NoResponder(fault.New(fault.NotReady, "directory %s has failed, and is tried again: %s", d.Name, d.ShortError()))
	case unhosted && d.Error != "":
		return rpc.NoResponder(fault.New(fault.Timeout, "no node hosts directory %s: %s", d.Name, d.Error))
	case unhosted:
		return rpc.NoResponder(fault.New(fault.Timeout,
			"no node hosts directory %s: is the journal or replayer service of a node running?", d.Name))
	case err != nil && (errors.Is(ctx.Err(), context.DeadlineExceeded) || errors.Is(err, context.DeadlineExceeded)):
		return prose.About(d.Name, unansweredError(request, err))
	}
	return err
}
