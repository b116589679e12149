package rpc

import (
	"context"
	"encoding/json"
	"errors"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

// Handler answers one kind of request.
type Handler struct {
	Subject string
	// Wildcard, if it is set, is what a [Mux] subscribes to in place of Subject, for a few handlers that are served together.
	Wildcard string
	each     bool // see [OnEach]
	long     bool // see [OnLong]
	series   bool // see [OnSeries]
	handle   func(context.Context, *response) (reply any, err error)
}

// On returns a handler that calls f, a func(context.Context, Request) (Reply, error). Errors are answered with their code.
//
// Package api checks the type of f. With type parameters here, every package would compile this code again for each
// request that it names.
func On(subject string, f any) Handler {
	return Handler{Subject: subject, handle: func(ctx context.Context, r *response) (any, error) {
		return invoke(ctx, f, subject, r.request.Data)
	}}
}

// invoke calls f with ctx, the decoded request, and one more argument if f has it. f returns an error, perhaps after a reply.
func invoke(ctx context.Context, f any, subject string, body []byte, more ...any) (reply any, err error) {
	function := reflect.ValueOf(f)
	request := reflect.New(function.Type().In(1))
	if err := decodeRequest(subject, body, request.Interface()); err != nil {
		return nil, err
	}
	args := []reflect.Value{reflect.ValueOf(ctx), request.Elem()}
	if function.Type().NumIn() > len(args) {
		args = append(args, reflect.ValueOf(more[0]))
	}
	results := function.Call(args)
	err, _ = results[len(results)-1].Interface().(error)
	return results[0].Interface(), err
}

// OnEach returns a handler like [On], for a request that every process which serves the subject must answer.
func OnEach(subject string, f any) Handler {
	h := On(subject, f)
	h.each = true
	return h
}

// OnShared returns a handler like [On], for requests whose subject names a pool, such as api.SharedResolve. subjects
// has a "*" in the pool's place, and pool returns the pool that a request's body names. The handler rejects a request
// whose body and subject name different pools, because NATS has checked the sender's permission only for the subject.
func OnShared[Request, Reply any](subjects string, pool func(Request) string, f func(context.Context, Request) (Reply, error)) Handler {
	return Handler{Subject: subjects, handle: func(ctx context.Context, r *response) (any, error) {
		subject := r.request.Subject
		var request Request
		if err := decodeRequest(subject, r.request.Data, &request); err != nil {
			return nil, err
		}
		if named := strings.Replace(subjects, "*", events.Token(pool(request)), 1); named != subject {
			return nil, fault.New(fault.Denied, "request to %s: it is about another pool", subject)
		}
		return f(ctx, request)
	}}
}

// OnLong returns a handler like [On], for work that may take hours. Only the end of serving bounds it. f may have a third
// parameter, a func(Progress). Every second the caller receives the progress that f last reported to that.
func OnLong(subject string, f any) Handler {
	return Handler{Subject: subject, long: true, handle: func(ctx context.Context, r *response) (any, error) {
		onProgress, stop := r.startProgress(ctx)
		defer stop()
		return invoke(ctx, f, subject, r.request.Data, onProgress)
	}}
}

// OnSeries returns a handler that replies with several messages, which f sends in a format of its own. f is a
// func(context.Context, Request, func([]byte) error) error. If it fails, its error is sent in the format of this package; see
// [AnsweredError].
func OnSeries(subject string, f any) Handler {
	return Handler{Subject: subject, series: true, handle: func(ctx context.Context, r *response) (any, error) {
		return invoke(ctx, f, subject, r.request.Data, func(data []byte) error { return r.sendPart(ctx, data) })
	}}
}

// Amended changes, in place, the handler for a subject, so that amend edits its reply before it is sent. It lets a
// service add details that the original handler does not have. handlers must contain the subject.
func Amended[Reply any](handlers []Handler, subject string, amend func(*Reply)) []Handler {
	i := slices.IndexFunc(handlers, func(h Handler) bool { return h.Subject == subject })
	answer := handlers[i].handle
	handlers[i].handle = func(ctx context.Context, r *response) (any, error) {
		reply, err := answer(ctx, r)
		if described, ok := reply.(Reply); ok && err == nil {
			amend(&described)
			return described, nil
		}
		return reply, err
	}
	return handlers
}

// respond runs the handler for one request and sends the answer. It does nothing if the request needs the caller's
// go-ahead and does not get it. The handler's error goes into the answer, so respond returns only errors of sending.
func (h Handler) respond(ctx context.Context, r *response) error {
	defer r.close()
	if !r.take(ctx) {
		return nil
	}
	ctx = withCaller(ctx, r.request.Reply)
	ctx = withFollowerHeaders(ctx, r.request.Header)
	reply, err := h.handle(ctx, r)
	if h.series && err == nil {
		return nil // the parts themselves mark the last one
	}
	err = r.sendEnd(encodeAnswer(reply, err, levelIn(r.request.Header)))
	if errors.Is(err, nats.ErrMaxPayload) {
		err = r.sendEnd(tooLarge(h.Subject))
	}
	return err
}

const (
	// goTimeout is how long a member that has taken a request waits for controlGo.
	goTimeout = 5 * time.Second
	// paceTimeout is how long the sender of a series waits for any control message, so that a vanished caller blocks
	// nothing for longer. The first one comes after the first part has arrived, which a slow link delays.
	paceTimeout = 30 * time.Second
	// progressInterval is how often the caller of a long request receives progress, so that silence means that the work
	// has stopped.
	progressInterval = time.Second
	// partBytes bounds the pieces of an answer, well below what any server allows in a message.
	partBytes = 512 << 10
)

// response is the service's end of one request. It sends the frames and receives the control messages.
type response struct {
	nc      *nats.Conn
	request *nats.Msg
	options options
	pace    *nats.Subscription // of a paced series, from its first part on
	silence time.Duration      // see paceTimeout
}

func newResponse(nc *nats.Conn, request *nats.Msg) *response {
	return &response{nc: nc, request: request, silence: paceTimeout, options: announcedOptions(request.Header)}
}

func (r *response) close() {
	if r.pace != nil {
		_ = r.pace.Unsubscribe() // fails only with the connection
	}
}

func (r *response) send(f frame) error {
	msg := f.message()
	if len(r.options) == 0 { // a plain NATS client expects the bare answer
		msg.Header = nil
	}
	return r.request.RespondMsg(&msg)
}

// take reports whether this instance of the service may execute the request. If the caller has asked for the handshake
// that prevents a second execution, take offers to execute the request and waits for the caller's go-ahead. It returns
// false if the caller is gone or has chosen another instance. If ctx ends during the wait, take tells the caller, so
// that the caller can send the request again.
func (r *response) take(ctx context.Context) bool {
	if !r.options.has(optionTake) {
		return true
	}
	pace, err := r.nc.SubscribeSync(PaceSubject())
	if err != nil {
		return false
	}
	defer func() { _ = pace.Unsubscribe() }() // fails only with the connection
	if err := r.send(frame{kind: frameTaken, pace: pace.Subject}); err != nil {
		return false
	}
	_, err = receiveWithin(ctx, pace, goTimeout)
	if err != nil && ctx.Err() != nil {
		_ = r.send(frame{kind: frameReturned, data: []byte(pace.Subject)}) // fails only with the connection
	}
	return err == nil
}

// startProgress starts to send the caller, every progressInterval, the last value that was passed to onProgress.
// Nothing is sent once stop has returned. If the caller has not asked for progress, both functions do nothing.
func (r *response) startProgress(ctx context.Context) (onProgress func(Progress), stop func()) {
	if !r.options.has(optionProgress) {
		return func(Progress) {}, func() {}
	}
	var newest atomic.Pointer[Progress]
	newest.Store(&Progress{})
	ctx, cancel := context.WithCancel(ctx)
	var sending sync.WaitGroup
	sending.Go(func() {
		for range wait.Every(ctx, progressInterval) {
			data, _ := json.Marshal(newest.Load()) // numbers always encode
			if r.send(frame{kind: frameProgress, data: data}) != nil {
				return // the end frame will get the same error, and report it
			}
		}
	})

	onProgress = func(p Progress) { newest.Store(&p) }
	stop = func() {
		cancel()
		sending.Wait()
	}
	return onProgress, stop
}

// sendPart sends one message of an answer that is a series of messages. If the caller paces the series, each message
// after the first waits until the caller requests it. r.pace is the subscription on which those requests arrive.
func (r *response) sendPart(ctx context.Context, data []byte) (err error) {
	switch {
	case !r.options.has(optionPaced):
		return r.send(frame{kind: framePart, data: data})
	case r.pace == nil: // the first part needs no request
		r.pace, err = r.nc.SubscribeSync(PaceSubject())
	default:
		err = r.awaitNext(ctx)
	}
	if err != nil {
		return err
	}
	return r.send(frame{kind: framePart, pace: r.pace.Subject, data: data})
}

// awaitNext waits until the caller requests the next part. Each keep-alive restarts the timeout.
func (r *response) awaitNext(ctx context.Context) error {
	for {
		control, err := receiveWithin(ctx, r.pace, r.silence)
		if err != nil {
			return fault.New(fault.Timeout, "wait for the receiver of %s: %w", r.request.Subject, err)
		}
		if string(control.Data) == controlNext {
			return nil
		}
	}
}

// sendEnd sends the answer, and splits a large answer into parts if the caller accepts parts. It does not wait for the
// caller between the parts, because even a long list is small compared with what a connection may have in flight.
func (r *response) sendEnd(answer []byte) error {
	for r.options.has(optionParts) && len(answer) > partBytes {
		if err := r.send(frame{kind: framePart, data: answer[:partBytes]}); err != nil {
			return err
		}
		answer = answer[partBytes:]
	}
	return r.send(frame{kind: frameEnd, data: answer})
}
