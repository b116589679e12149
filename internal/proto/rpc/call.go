package rpc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/proto/detour"
)

// quietTimeout is how long [CallEach] waits for a further reply.
const quietTimeout = 100 * time.Millisecond

// ErrTaken is wrapped in the error of a [Taken] request if a member got the go-ahead but did not reply in time. It may
// still have executed the request. Without ErrTaken nothing was executed.
var ErrTaken = errors.New("it was taken up, and may have been carried out all the same")

// Exchange is the way in which a request is answered; see the package comment.
type Exchange int

// The exchanges.
const (
	// Plain needs no further permission, and only it tells the service the [Caller]. If the answer exceeds a message, the
	// request is sent again for an answer in parts. So a command whose answer may be that large must be taken.
	Plain Exchange = iota
	// Query is executed by at most one of the members of a service, of which some may hang.
	Query
	// Taken is Query for a request that may change something; see [ErrTaken].
	Taken
	// Long lasts as long as the service sends progress; see [OnLong].
	Long
	// Each and Paced are the exchanges of [CallEach] and [CallSeries].
	Each
	Paced
)

// options returns the options that a request announces. [Plain] and [Each] have none.
func (e Exchange) options() options {
	return [...]options{
		Query: {optionTake, optionParts},
		Taken: {optionTake, optionParts},
		Long:  {optionProgress, optionParts},
		Paced: {optionPaced},
	}[e]
}

// Options say how a request is sent.
type Options struct {
	Exchange Exchange
	Header   nats.Header // see [FollowerHeader]
	Direct   bool        // the request is about the connection's own server, so it takes no detour
	// In a [Long] exchange, Silence bounds the wait for each frame, and OnProgress receives the progress. Both are optional.
	Silence    time.Duration
	OnProgress func(Progress)
}

// Call sends a request, waits for its reply of any size until ctx ends, and stores that in what reply points to. It returns
// the service's [*fault.Error], or [fault.Timeout] if there was no reply. If no service receives the request, it tries again
// through the other NATS servers of the cluster, unless o.Direct is set.
func Call(ctx context.Context, nc *nats.Conn, subject string, request, reply any, o Options) error {
	reflect.ValueOf(reply).Elem().SetZero() // a caller may repeat the request
	ctx, release := untilDenied(ctx, subject)
	defer release()
	body, err := encodeRequest(request)
	if err != nil {
		return err
	}
	answer, err := roundTrip(ctx, nc, subject, body, o)
	if undelivered(err) && !o.Direct {
		for other := range detour.Usable(ctx, nc) {
			answer, err = roundTrip(ctx, other.Conn, subject, body, o)
			if !undelivered(err) {
				break
			}
		}
	}
	if err != nil {
		return noAnswerError(ctx, nc, subject, body, err)
	}
	return decodeAnswer(subject, answer, reply)
}

// Raw sends a request to the NATS server itself, and returns its answer as it is. The errors are those of [Call].
func Raw(ctx context.Context, nc *nats.Conn, subject string, body []byte) ([]byte, error) {
	ctx, release := untilDenied(ctx, subject)
	defer release()
	msg, err := nc.RequestWithContext(ctx, subject, body)
	if err != nil {
		return nil, noAnswerError(ctx, nc, subject, body, err)
	}
	return msg.Data, nil
}

// undelivered reports whether no service has got a request, so that it may be sent through another server.
func undelivered(err error) bool { return IsNoResponder(err) && !errors.Is(err, ErrTaken) }

// roundTrip sends a request through one connection and returns the whole encoded answer. If the answer to a plain
// request exceeds one message, it sends the request again and asks for the answer in parts. If a [Taken] request fails
// after a service was told to execute it, the error wraps [ErrTaken].
func roundTrip(ctx context.Context, nc *nats.Conn, subject string, body []byte, o Options) ([]byte, error) {
	if err := awaitFirstConnect(ctx, nc); err != nil {
		return nil, err
	}
	opts := o.Exchange.options()
	if len(opts) == 0 {
		// The answer is one message, so the connection's shared inbox suffices. That saves a subscription. [Caller] also
		// identifies the connection by that inbox's prefix.
		msg, err := nc.RequestMsgWithContext(ctx, &nats.Msg{Subject: subject, Header: withLevel(o.Header), Data: body})
		if err != nil {
			return nil, err
		}
		if !isTooLarge(msg.Data) {
			return msg.Data, nil
		}
		opts = options{optionParts} // ask again, for parts, but without optionTake, which needs a further permission
	}

	x, err := openExchange(nc, subject, body, opts, o.Header)
	if err != nil {
		return nil, err
	}
	defer x.close()
	answer, err := collect(ctx, x, o)
	if err != nil && o.Exchange == Taken && x.begun {
		err = fmt.Errorf("%w: %w", ErrTaken, err)
	}
	return answer, err
}

// awaitFirstConnect waits until a connection has reached a server once, or is closed. Before that, the client library
// refuses a message with headers, instead of keeping it as it does during a reconnect.
func awaitFirstConnect(ctx context.Context, nc *nats.Conn) error {
	if nc.HeadersSupported() {
		return nil
	}
	changed := nc.StatusChanged(nats.CONNECTED, nats.CLOSED)
	defer nc.RemoveStatusListener(changed)
	if nc.IsConnected() || nc.IsClosed() { // just before the listener was added
		return nil
	}
	select {
	case <-changed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// collect receives the frames that answer the request x, and returns the answer with its parts joined. It passes
// progress frames to o.OnProgress.
func collect(ctx context.Context, x *exchange, o Options) (answer []byte, err error) {
	for {
		var f frame
		if o.Exchange == Long && o.Silence > 0 {
			f, err = x.nextWithin(ctx, o.Silence)
		} else {
			f, err = x.next(ctx)
		}
		switch {
		case err != nil:
			return nil, err
		case f.kind == frameProgress && o.OnProgress != nil:
			var p Progress
			if err := json.Unmarshal(f.data, &p); err != nil {
				return nil, malformed(x.request.Subject, err)
			}
			o.OnProgress(p)
		case f.kind == framePart:
			answer = append(answer, f.data...)
		case f.kind == frameEnd:
			return append(answer, f.data...), nil
		}
	}
}

// CallEach sends a request to every process that serves a subject. It collects replies until ctx ends, or until no
// further reply has arrived for quietTimeout. If no process serves the subject, it returns no replies and no error.
func CallEach[Reply any](ctx context.Context, nc *nats.Conn, subject string, request any) ([]Reply, error) {
	ctx, release := untilDenied(ctx, subject)
	defer release()
	body, err := encodeRequest(request)
	if err != nil {
		return nil, err
	}
	if err := awaitFirstConnect(ctx, nc); err != nil {
		return nil, noAnswerError(ctx, nc, subject, body, err)
	}
	x, err := openExchange(nc, subject, body, nil, nil)
	if err != nil {
		return nil, err
	}
	defer x.close()
	end, err := x.next(ctx)
	if err != nil && !IsNoResponder(err) {
		return nil, noAnswerError(ctx, nc, subject, body, err)
	}

	var all []Reply
	for ; err == nil; end, err = x.nextWithin(ctx, quietTimeout) {
		var reply Reply
		if err := decodeAnswer(subject, end.data, &reply); err != nil {
			return all, err
		}
		all = append(all, reply)
	}
	return all, nil
}

// noAnswerError returns the error for a request that got no answer.
func noAnswerError(ctx context.Context, nc *nats.Conn, subject string, body []byte, err error) error {
	switch {
	case fault.CodeOf(err) == fault.Corrupt: // an answer came, but it is malformed
		return err
	case fault.CodeOf(context.Cause(ctx)) == fault.Denied:
		return context.Cause(ctx)
	case errors.Is(err, nats.ErrNoResponders):
		return fault.New(fault.Timeout, "no service answers %s at %s: %w", subject, redact.URL(nc.ConnectedUrl()), err)
	case errors.Is(err, nats.ErrMaxPayload):
		return fault.New(fault.Usage, "request to %s: %d bytes: %w", subject, len(body), err)
	}
	return fault.New(fault.Timeout, "waiting for an answer to %s: %w", subject, err)
}

// IsNoResponder reports whether an error of [Call] means that no service listens for the request. The request was then
// not delivered, and may be sent again.
func IsNoResponder(err error) bool { return errors.Is(err, nats.ErrNoResponders) }

// NoResponder wraps err, which explains why no service has received a request, so that [IsNoResponder] is true for the
// result.
func NoResponder(err error) error { return noResponderError{err} }

type noResponderError struct{ error }

// Unwrap returns the explanation, which has the code, and the cause.
func (e noResponderError) Unwrap() []error { return []error{e.error, nats.ErrNoResponders} }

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

// untilDenied returns the context for one call, and the function that releases it. If ctx comes from [Denials.Watch],
// the new context is cancelled when the NATS server denies publishing to subject. The call then fails at once instead
// of waiting for its deadline.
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
