package rpc

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Handler answers one kind of request.
type Handler struct {
	Subject string
	each    bool // see [OnEach]
	long    bool // see [OnLong]
	series  bool // see [OnSeries]
	handle  func(context.Context, *response) (reply any, err error)
}

// On returns a handler that calls f. Errors are answered with their code.
func On[Request, Reply any](subject string, f func(context.Context, Request) (Reply, error)) Handler {
	return Handler{Subject: subject, handle: func(ctx context.Context, r *response) (any, error) {
		request, err := decodeRequest[Request](subject, r.request.Data)
		if err != nil {
			return nil, err
		}
		return f(ctx, request)
	}}
}

// OnEach is [On] for a request about each process: all servers of the subject reply.
func OnEach[Request, Reply any](subject string, f func(context.Context, Request) (Reply, error)) Handler {
	h := On(subject, f)
	h.each = true
	return h
}

// OnShared is [On] for requests whose subject names a pool, such as api.SharedResolve. It rejects a request whose body
// names another pool, because the sender's permission covers only the subject's.
func OnShared[Request, Reply any](subjects string, pool func(Request) string, f func(context.Context, Request) (Reply, error)) Handler {
	return Handler{Subject: subjects, handle: func(ctx context.Context, r *response) (any, error) {
		subject := r.request.Subject
		request, err := decodeRequest[Request](subject, r.request.Data)
		if err != nil {
			return nil, err
		}
		if named := strings.Replace(subjects, "*", events.Token(pool(request)), 1); named != subject {
			return nil, fault.New(fault.Denied, "request to %s: it is about another pool", subject)
		}
		return f(ctx, request)
	}}
}

// OnLong returns a handler for work that may take hours. Only the end of serving bounds it. Every second the caller
// receives the progress that f last reported.
func OnLong[Request, Reply any](subject string, f func(ctx context.Context, r Request, onProgress func(Progress)) (Reply, error)) Handler {
	return Handler{Subject: subject, long: true, handle: func(ctx context.Context, r *response) (any, error) {
		request, err := decodeRequest[Request](subject, r.request.Data)
		if err != nil {
			return nil, err
		}
		onProgress, stop := r.progress(ctx)
		defer stop()
		return f(ctx, request, onProgress)
	}}
}

// OnSeries returns a handler that replies with several messages in its own format. Its error is sent in the format of
// this package; see [AnsweredError].
func OnSeries[Request any](subject string, f func(ctx context.Context, r Request, send func([]byte) error) error) Handler {
	return Handler{Subject: subject, series: true, handle: func(ctx context.Context, r *response) (any, error) {
		request, err := decodeRequest[Request](subject, r.request.Data)
		if err != nil {
			return nil, err
		}
		return nil, f(ctx, request, func(data []byte) error { return r.part(ctx, data) })
	}}
}

// Amended changes the handler for a subject so that amend edits its reply before it is sent. It lets a service add
// details that the original handler does not have.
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

// respond handles a request from its taking to its last frame.
func (h Handler) respond(ctx context.Context, r *response) error {
	defer r.close()
	if !r.take(ctx) {
		return nil
	}
	reply, err := h.handle(withReads(withCaller(ctx, r.request.Reply), r.request.Header), r)
	if h.series && err == nil {
		return nil // the parts themselves mark the last one
	}
	err = r.end(encodeAnswer(reply, err))
	if errors.Is(err, nats.ErrMaxPayload) {
		err = r.end(encodeAnswer(nil, fault.New(fault.Internal, "the answer to %s is too large: %w", h.Subject, err)))
	}
	return err
}
