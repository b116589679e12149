package rpc

import (
	"context"
	"encoding/json"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
)

const (
	// goTime is how long a member that has taken a request waits for wordGo.
	goTime = 5 * time.Second
	// paceSilence is how long the sender of a series waits for any word: an asker that is gone holds up
	// nothing for longer. The first word comes when the first part has arrived, which a slow link delays.
	paceSilence = 30 * time.Second
	// progressInterval is how often the asker of a long request hears of it, so that silence
	// means that nobody works on it any more.
	progressInterval = time.Second
	// partBytes bounds the pieces of an answer, well below what any server allows in a message.
	partBytes = 512 << 10
)

// response is the service's end of one request: it sends the frames and hears the words.
type response struct {
	nc      *nats.Conn
	request *nats.Msg
	terms   terms
	legacy  bool               // the asker has not announced the exchange
	pace    *nats.Subscription // of a paced series, from its first part on
	silence time.Duration      // see paceSilence
}

func newResponse(nc *nats.Conn, request *nats.Msg) *response {
	r := &response{nc: nc, request: request, silence: paceSilence, terms: announcedTerms(request.Header)}
	if len(r.terms) == 0 {
		r.terms, r.legacy = legacyTerms(request.Header), true
	}
	return r
}

func (r *response) close() {
	if r.pace != nil {
		_ = r.pace.Unsubscribe() // fails only with the connection
	}
}

func (r *response) send(f frame) error {
	var msg nats.Msg
	if r.legacy {
		msg = legacyMessage(f, r.terms)
	} else {
		msg = f.message()
	}
	return r.request.RespondMsg(&msg)
}

// take reports whether the request is to be executed: its asker is there, and has not turned to
// another member. It returns the request to the asker if ctx ends before that is known.
func (r *response) take(ctx context.Context) bool {
	if !r.terms.has(termTake) {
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
	_, err = receiveWithin(ctx, pace, goTime)
	if err != nil && ctx.Err() != nil {
		_ = r.send(frame{kind: frameReturned, data: []byte(pace.Subject)}) // fails only with the connection
	}
	return err == nil
}

// progress sends what tell was given last, every progressInterval. Nothing is sent once stop has returned.
func (r *response) progress(ctx context.Context) (tell func(Progress), stop func()) {
	if !r.terms.has(termProgress) {
		return func(Progress) {}, func() {}
	}
	var newest atomic.Pointer[Progress]
	newest.Store(&Progress{})
	ctx, cancel := context.WithCancel(ctx)
	var sending sync.WaitGroup
	sending.Go(func() {
		tick := time.NewTicker(progressInterval)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
				data, _ := json.Marshal(newest.Load()) // numbers always encode
				if r.send(frame{kind: frameProgress, data: data}) != nil {
					return // the end will meet the same error, and report it
				}
			}
		}
	})
	return func(p Progress) { newest.Store(&p) }, func() { cancel(); sending.Wait() }
}

// part sends a message of a series, when the asker wants it.
func (r *response) part(ctx context.Context, data []byte) (err error) {
	switch {
	case !r.terms.has(termPaced):
		return r.send(frame{kind: framePart, data: data})
	case r.pace == nil:
		r.pace, err = r.nc.SubscribeSync(PaceSubject())
	default:
		err = r.awaitNext(ctx)
	}
	if err != nil {
		return err
	}
	return r.send(frame{kind: framePart, pace: r.pace.Subject, data: data})
}

func (r *response) awaitNext(ctx context.Context) error {
	for {
		word, err := receiveWithin(ctx, r.pace, r.silence)
		if err != nil {
			return fault.New(fault.Timeout, "wait for the receiver of %s: %w", r.request.Subject, err)
		}
		if string(word.Data) == wordNext {
			return nil
		}
	}
}

// end sends the answer. Its pieces are not paced: a list is small beside what a connection may have under way.
func (r *response) end(answer []byte) error {
	for ; r.terms.has(termParts) && len(answer) > partBytes; answer = answer[partBytes:] {
		if err := r.send(frame{kind: framePart, data: answer[:partBytes]}); err != nil {
			return err
		}
	}
	return r.send(frame{kind: frameEnd, data: answer})
}
