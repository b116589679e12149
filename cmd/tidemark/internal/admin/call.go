package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
)

// noResponderError means that no service accepted a request, so it is safe to send it again.
type noResponderError struct{ error }

// Unwrap returns the error with its code.
func (e noResponderError) Unwrap() error { return e.error }

// IsNoResponder reports whether no service accepted the request that failed with err.
func IsNoResponder(err error) bool { return errors.As(err, new(noResponderError)) }

// Call sends a request to the policy service.
func Call[Reply any](ctx context.Context, c *Client, subject string, request any) (Reply, error) {
	var none Reply
	b, err := c.Connect()
	if err != nil {
		return none, err
	}
	reply, err := rpc.CallTaken[Reply](ctx, b.Conn(), subject, request)
	if err != nil {
		return none, c.policyError(ctx, subject, err)
	}
	return reply, nil
}

// Resolve returns policy's record of a directory.
func (c *Client) Resolve(ctx context.Context, name events.DirectoryName) (api.Directory, error) {
	return Call[api.Directory](ctx, c, api.DirectoryResolve, name)
}

// CallHost sends a request to the host of a directory. It resends the request if the host exits before accepting it.
func CallHost[Reply any](ctx context.Context, c *Client, d api.Directory, request string, body any) (Reply, error) {
	var none Reply
	b, err := c.Connect()
	if err != nil {
		return none, err
	}
	reply, err := rpc.CallTaken[Reply](ctx, b.Conn(), api.HostSubject(d.ID, request), body)
	return reply, c.hostError(ctx, d, request, err)
}

// Retry repeats call, a request to a directory, while the directory has no host or is not ready. It gives up after
// Timeouts.Settle.
func Retry[Reply any](ctx context.Context, c *Client, call func() (Reply, error)) (Reply, error) {
	return retry(ctx, c.cfg.Timeouts.Settle, call)
}

// CallHostRetry is [CallHost], but retries as [Retry] does.
func CallHostRetry[Reply any](ctx context.Context, c *Client, d api.Directory, request string, body any) (Reply, error) {
	return callHostFor[Reply](ctx, c, d, c.cfg.Timeouts.Settle, request, body)
}

// CallHostUnlessStalled is [CallHostRetry], but does not retry for a stalled directory: no node can host it, and that
// does not change quickly.
func CallHostUnlessStalled[Reply any](ctx context.Context, c *Client, d api.Directory, request string, body any) (Reply, error) {
	if d.State == overview.Stalled {
		return callHostFor[Reply](ctx, c, d, 0, request, body)
	}
	return CallHostRetry[Reply](ctx, c, d, request, body)
}

// callHostFor is [CallHost] for a directory that may be moving to a node. It retries for at most timeout while there is
// no host or the host is not ready.
func callHostFor[Reply any](ctx context.Context, c *Client, d api.Directory, timeout time.Duration, request string, body any) (Reply, error) {
	return retry(ctx, timeout, func() (Reply, error) { return CallHost[Reply](ctx, c, d, request, body) })
}

// retry repeats call for at most timeout, while it fails with no responder or with [fault.NotReady].
func retry[Reply any](ctx context.Context, timeout time.Duration, call func() (Reply, error)) (Reply, error) {
	deadline := time.Now().Add(timeout)
	var previous error
	for {
		reply, err := call()
		if ctx.Err() != nil && previous != nil && err != nil {
			return reply, previous // ctx ended during this attempt; the previous error is more informative
		}
		settling := IsNoResponder(err) || fault.CodeOf(err) == fault.NotReady
		if !settling || time.Now().After(deadline) {
			return reply, err
		}
		if !wait.Sleep(ctx, RetryDelay) {
			return reply, err
		}
		previous = err
	}
}

// CallByName resolves a directory's name and sends a request to its host.
func CallByName[Reply any](ctx context.Context, c *Client, name events.DirectoryName, request string, body any) (Reply, error) {
	d, err := c.Resolve(ctx, name)
	if err != nil {
		var none Reply
		return none, err
	}
	return CallHostRetry[Reply](ctx, c, d, request, body)
}

// CallLong is [CallHostRetry] for a request that may take hours. silence bounds the time between two progress reports.
func CallLong[Reply any](ctx context.Context, c *Client, d api.Directory, silence time.Duration, request string, body any, onProgress func(rpc.Progress)) (Reply, error) {
	return retry(ctx, c.cfg.Timeouts.Settle, func() (Reply, error) { return CallLongOnce[Reply](ctx, c, d, silence, request, body, onProgress) })
}

// CallLongOnce is [CallLong] without waiting for a host.
func CallLongOnce[Reply any](ctx context.Context, c *Client, d api.Directory, silence time.Duration, request string, body any, onProgress func(rpc.Progress)) (Reply, error) {
	var none Reply
	b, err := c.Connect()
	if err != nil {
		return none, err
	}
	reply, err := rpc.CallLongParts[Reply](ctx, b.Conn(), api.HostSubject(d.ID, request), body, silence, onProgress)
	explainCtx, cancel := context.WithTimeout(ctx, silence) // ctx has no deadline
	defer cancel()
	return reply, c.hostError(explainCtx, d, request, err)
}

// Answer is the reply of one directory's host.
type Answer[Reply any] struct {
	Directory api.Directory
	Reply     Reply
	Err       error
}

// CallHosts sends a request without a body to the hosts of several directories concurrently. The answers are in the
// order of the directories. If the client cannot connect, each has that error.
func CallHosts[Reply any](ctx context.Context, c *Client, dirs []api.Directory, request string) []Answer[Reply] {
	answers := make([]Answer[Reply], len(dirs))
	b, err := c.Connect()
	if err != nil {
		for i, d := range dirs {
			answers[i] = Answer[Reply]{Directory: d, Err: err}
		}
		return answers
	}
	slots := make(chan struct{}, ConcurrentCallsMax)
	var calls sync.WaitGroup
	for i, d := range dirs {
		slots <- struct{}{}
		calls.Go(func() {
			defer func() { <-slots }()
			reply, err := rpc.Call[Reply](ctx, b.Conn(), api.HostSubject(d.ID, request), api.Nothing{})
			answers[i] = Answer[Reply]{d, reply, c.hostError(ctx, d, request, err)}
		})
	}
	calls.Wait()
	return answers
}

// policyError explains why a request to the policy service got no answer. It returns other errors unchanged.
func (c *Client) policyError(ctx context.Context, request string, err error) error {
	switch {
	case rpc.IsNoResponder(err):
		return noResponderError{fault.New(fault.Timeout, "no service answers %s at %s: is `tidemark serve` with the policy service running there?", request, redact.URL(c.URL()))}
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return unansweredError(request, err)
	}
	return err
}

// unansweredError reports a timeout, and whether the request may have been executed.
func unansweredError(request string, err error) error {
	if errors.Is(err, rpc.ErrTaken) {
		return fault.New(fault.Timeout, "no answer to %s in time: %w", request, rpc.ErrTaken)
	}
	return fault.New(fault.Timeout, "no answer to %s in time", request)
}

// hostError explains why a request about a directory got no answer. A directory that has failed or is opening serves
// only status requests, so hostError fetches its state, which is more useful than "no responder".
func (c *Client) hostError(ctx context.Context, d api.Directory, request string, err error) error {
	b, otherErr := c.Connect()
	if !rpc.IsNoResponder(err) || otherErr != nil {
		return unhostedError(ctx, d, request, err)
	}
	if request != api.DirectoryStatus {
		status, otherErr := rpc.Call[api.Status](ctx, b.Conn(), api.HostSubject(d.ID, api.DirectoryStatus), api.Nothing{})
		if otherErr == nil {
			return noResponderError{fault.New(fault.NotReady, "directory %s is not served now, its state is %s: %s",
				d.Name, status.State, cmp.Or(status.Error, "try again in a moment"))}
		}
	}
	if full := c.logInfo(ctx).FullDisk; full != "" && d.Error == "" {
		return noResponderError{fault.New(fault.Timeout, "no node hosts directory %s: %s", d.Name, full)}
	}
	return unhostedError(ctx, d, request, err)
}

// unhostedError uses policy's record of a directory to explain why a request got no answer.
func unhostedError(ctx context.Context, d api.Directory, request string, err error) error {
	switch {
	case rpc.IsNoResponder(err) && d.NoQuorum:
		return noResponderError{fault.New(fault.NoQuorum, "no node hosts directory %s, and none can take it over: %w", d.Name, bus.ErrNoQuorum)}
	case rpc.IsNoResponder(err) && d.Error != "" && d.State != overview.Stalled:
		return noResponderError{fault.New(fault.NotReady, "directory %s has failed, and is tried again: %s", d.Name, strings.TrimPrefix(d.Error, "directory "+d.Name+": "))}
	case rpc.IsNoResponder(err) && d.Error != "":
		return noResponderError{fault.New(fault.Timeout, "no node hosts directory %s: %s", d.Name, d.Error)}
	case rpc.IsNoResponder(err):
		return noResponderError{fault.New(fault.Timeout, "no node hosts directory %s: is the journal or replayer service of a node running?", d.Name)}
	case err != nil && (errors.Is(ctx.Err(), context.DeadlineExceeded) || errors.Is(err, context.DeadlineExceeded)):
		return fmt.Errorf("directory %s: %w", d.Name, unansweredError(request, err))
	}
	return err
}
