package api

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/rpc"
)

// A Target is where a caller sends its requests. [Route] is the simplest. Others add a timeout, repeat a call or explain
// silence, and then pass the call on.
type Target interface {
	Send(context.Context, Call) error
}

// TargetFunc is a function that is a [Target].
type TargetFunc func(context.Context, Call) error

// Send calls f.
func (f TargetFunc) Send(ctx context.Context, call Call) error { return f(ctx, call) }

// Call is a request with its body, on its way to a [Route]. A target may change the options.
type Call struct {
	Request Spec
	rpc.Options
	send func(ctx context.Context, nc *nats.Conn, subject string, o rpc.Options) error
}

// Route is the target that sends a request once, through a connection.
type Route struct {
	Conn   *nats.Conn
	Seat   events.SeatID // for a request to a host
	taking bool
}

// ToSite returns the route to the services of a site.
func ToSite(nc *nats.Conn) Route { return Route{Conn: nc} }

// ToHost returns the route to the owner of a directory.
func ToHost(nc *nats.Conn, id events.DirectoryID) Route {
	return ToSeat(nc, events.SeatID{Directory: id})
}

// ToSeat returns the route to the host of one seat.
func ToSeat(nc *nats.Conn, seat events.SeatID) Route { return Route{Conn: nc, Seat: seat} }

// Taking returns a route that sends even plain requests with a handshake, in which the caller lets exactly one instance
// of the service execute the request (see [rpc.Taken]). Those requests are not declared that way, because a declaration
// must suit all senders, and the handshake needs a permission that a peer's key may lack.
func (r Route) Taking() Route {
	r.taking = true
	return r
}

// Send sends a call once, to the site's service or to the host of the route's seat. After [Route.Taking], it sends a
// plain request with the handshake that lets only one instance of the service execute it. Send implements [Target].
func (r Route) Send(ctx context.Context, call Call) error {
	subject := call.Request.Name
	if call.Request.OfHost {
		subject = SeatSubject(r.Seat, call.Request)
	}
	if r.taking && call.Exchange == rpc.Plain {
		call.Exchange = rpc.Taken
		if call.Request.Has(Repeatable) {
			call.Exchange = rpc.Query
		}
	}
	return call.send(ctx, r.Conn, subject, call.Options)
}

// Watch returns a target that passes the progress of long requests to onProgress, which may be nil. A request fails if
// the service sends nothing for the duration silence. Zero means no such limit.
func Watch(to Target, silence time.Duration, onProgress func(rpc.Progress)) Target {
	return TargetFunc(func(ctx context.Context, call Call) error {
		call.Silence = silence
		call.OnProgress = onProgress
		return to.Send(ctx, call)
	})
}

// AsFollower returns a target that adds a follower's header to each request. reads is the newest revision of the
// journal's format that the follower can read. See [rpc.FollowerHeader] for the rest of the header.
func AsFollower(to Target, reads events.Revision) Target {
	return TargetFunc(func(ctx context.Context, call Call) error {
		call.Header = rpc.FollowerHeader(ctx, reads)
		return to.Send(ctx, call)
	})
}

// Retry repeats a request that no service has taken, or whose directory was not ready.
type Retry struct {
	For   time.Duration // a failure after this time is final
	Pause wait.Backoff
	// Attempt bounds each attempt, and grows with each that it ends. Also selects further errors after which the request
	// is sent again. Both are optional, and apply only to a [Repeatable] request.
	Attempt wait.Backoff
	Also    func(error) bool
}

// To returns a target that passes each call on to the target to, and repeats the call after a temporary failure.
func (r Retry) To(to Target) Target {
	return TargetFunc(func(ctx context.Context, call Call) error {
		return r.run(ctx, call.Request.Has(Repeatable), func(ctx context.Context) error { return to.Send(ctx, call) })
	})
}

// Do repeats step after a temporary failure. The step may send requests that must not be executed twice, so Do ignores
// r.Attempt and r.Also, which are only for repeatable requests.
func (r Retry) Do(ctx context.Context, step func(context.Context) error) error {
	return r.run(ctx, false, step)
}

// run calls send until it succeeds, fails with an error that is not temporary, or r.For has passed. repeatable says
// that executing the request twice does no harm. Only then does each attempt get a timeout from r.Attempt, and only
// then may r.Also name further errors to retry.
func (r Retry) run(ctx context.Context, repeatable bool, send func(context.Context) error) error {
	if !repeatable {
		r.Attempt = wait.Backoff{}
		r.Also = nil
	}
	deadline := time.Now().Add(r.For)
	timeout := r.Attempt.Next()
	var previous error
	for {
		attempt := ctx
		cancel := func() {}
		if timeout > 0 {
			attempt, cancel = context.WithTimeout(ctx, timeout)
		}
		err := send(attempt)
		if attempt.Err() != nil { // the next attempt gets more time
			timeout = r.Attempt.Next()
		}
		cancel()

		switch {
		case err == nil:
			return nil
		case !repeatable && errors.Is(err, rpc.ErrTaken): // it may have been executed
			return err
		case ctx.Err() != nil && previous != nil:
			// The end of ctx has cut this attempt short, so the previous attempt's error says more about the cause.
			return previous
		case !r.mayPass(err), time.Now().After(deadline):
			return err
		}
		if !wait.Sleep(ctx, r.Pause.Next()) {
			return err
		}
		previous = err
	}
}

func (r Retry) mayPass(err error) bool {
	return rpc.IsNoResponder(err) || fault.CodeOf(err) == fault.NotReady || (r.Also != nil && r.Also(err))
}
