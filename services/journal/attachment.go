package journal

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/transport"
	"tidemark/internal/store"
)

// attachment is one pipe of a client, from its offer to its end. One goroutine reads it and places changes of data.
// Barriers and calls have goroutines of their own, so that reads go on beside them.
type attachment struct {
	reception   *reception
	id          events.ClientID
	incarnation string
	known       []clientproto.Description // see [api.ClientStanding]
	admitted    events.Position           // the journal's end, which the client stores before it sends anything
	gap         events.Position           // behind which the client has seen what is lost; zero: nothing
	conn        *transport.Conn
	cancel      context.CancelFunc
	working     sync.WaitGroup
	ended       chan struct{}
	left        time.Time // when it ended

	// These are the reader's. asked is the turn's once that has ended.
	last   uint64                          // the number of the last request
	asked  bool                            // a request has come
	kept   map[events.ImageID]*store.Image // where refused writes to each image go
	soft   *softWrites                     // nil unless it is a soft master
	placed events.Position                 // of the last change that got one

	replayed atomic.Bool // it has said that it has no more to replay
	serving  atomic.Bool // and the verdict has fallen
	barrier  atomic.Bool // one is under way
	stopped  atomic.Bool // a change has failed, and no later one may have a place
	more     atomic.Bool // the reader has further frames at hand
	inFlight atomic.Int32
	calls    atomic.Int32
	returned atomic.Uint64 // the last recall that it has answered

	mu      sync.Mutex
	handles map[clienttable.Subject]*handle
	own     map[events.Position]struct{} // see [attachment.foreign]
}

func newAttachment(r *reception, req api.AttachRequest, c *clienttable.Client) *attachment {
	return &attachment{
		reception: r, id: c.ID, incarnation: req.Incarnation, known: req.Standing.Images, last: c.Last, ended: make(chan struct{}),
		kept: map[events.ImageID]*store.Image{}, handles: map[clienttable.Subject]*handle{}, own: map[events.Position]struct{}{},
	}
}

func (a *attachment) serve(ctx context.Context, offered *transport.Offered) {
	accepting, cancel := context.WithTimeout(ctx, a.reception.cfg.AcceptTimeout)
	conn, err := offered.Accept(accepting)
	cancel()
	if err == nil {
		a.conn = conn
		context.AfterFunc(ctx, conn.Close)
		err = a.read(ctx)
	}
	a.cancel()
	a.working.Wait()
	a.closeHandles()
	a.reception.window.leave(a.id)
	a.reception.cfg.Dir.Log.Debug("a client's pipe has ended", "client", a.id.String(), "error", err)
	if a.left = time.Now(); errors.Is(err, transport.ErrSilent) {
		a.left = a.left.Add(-transport.SilenceTime)
	}
	close(a.ended)
}

func (a *attachment) read(ctx context.Context) error {
	for {
		frame, err := a.conn.Next()
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		a.more.Store(a.conn.More())
		switch kind, body := frame[0], frame[1:]; kind {
		case clientproto.KindRequest:
			err = a.request(ctx, body)
		case clientproto.KindSoft:
			err = a.softWrite(ctx, body)
		case clientproto.KindCall:
			err = a.call(ctx, body)
		default:
			err = clientproto.ErrMalformed
		}
		if err != nil {
			return err
		}
	}
}

// number reads a request and checks that its turn has come. It is valid until the next frame is read.
func (a *attachment) number(body []byte) (events.Entry, error) {
	e, err := events.DecodeEntry(body)
	switch {
	case err != nil:
		return e, err
	case e.Request.Number <= a.last || e.Request.Answered >= e.Request.Number || a.barrier.Load(),
		a.inFlight.Load() > clienttable.OutcomesMax:
		return e, clientproto.ErrMalformed
	}
	a.last, a.asked = e.Request.Number, true
	e.Request.Client, e.Request.Refused, e.Part = a.id, false, events.Part{}
	return e, nil
}

// request carries out a numbered request. An error ends the pipe.
func (a *attachment) request(ctx context.Context, body []byte) error {
	e, err := a.number(body)
	if err != nil || a.stopped.Load() {
		return err
	}
	if !a.serving.Load() {
		if err := a.reception.window.turn(ctx, a.id, e.Version); err != nil {
			return err
		}
	}
	switch e.Event.(type) {
	case events.Written, events.Discarded, events.Zeroed:
		a.change(ctx, e)
	default:
		a.barrier.Store(true)
		a.working.Go(func() { a.passBarrier(ctx, e) })
	}
	return nil
}

// done tells the client that a request is logged.
func (a *attachment) done(o clienttable.Outcome, position events.Position, alone bool) {
	if o.Version != position {
		a.reception.window.restore(o.Version)
	}
	d := clientproto.Done{Outcome: o, Position: position, Safe: a.reception.cfg.Tail.Marks().Safe.Position}
	a.conn.Send(alone, d.Append)
}

// fail tells the client why a request has no outcome. Unless that is sure to have been the last one on its way, and
// to have changed nothing, the pipe ends: the next one begins with what the journal has.
func (a *attachment) fail(number uint64, err error, last bool) {
	if err = toAttached(err); (!last || clientproto.Passing(err)) && a.stopped.Swap(true) {
		return
	}
	a.conn.Send(true, clientproto.Failed{Number: number, Err: err}.Append)
	if a.stopped.Load() {
		a.conn.Finish()
	}
}

// toAttached has a client ask again after any error that does not say for sure what is wrong with its request.
func toAttached(err error) error {
	if code := fault.CodeOf(err); code == fault.Internal || code == fault.Corrupt || errors.Is(err, errCrowded) {
		return fault.New(fault.NotReady, "%w", err)
	}
	return err
}
