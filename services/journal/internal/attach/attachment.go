package attach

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
	"tidemark/services/journal/internal/ops"
)

// clientConn is one connection of a client, from the offer to its end. One goroutine reads it and submits changes of
// data. Barriers and calls run in goroutines of their own, so that they do not block reads.
type clientConn struct {
	server      *Server
	id          events.ClientID
	incarnation string
	known       []clientproto.Description // see [api.ClientStanding]
	admitted    events.Position           // the journal's end at admission, which the client stores before it sends anything
	gap         events.Position           // the client has seen lost entries after this position; zero if none
	conn        *transport.Conn
	cancel      context.CancelFunc
	working     sync.WaitGroup
	ended       chan struct{}
	endedAt     time.Time

	// These fields belong to the reading goroutine. Once that has ended, the operation lock guards hadRequest.
	last       uint64 // the number of the last request
	hadRequest bool
	conflicts  map[events.ImageID]*store.Image // the conflict image for the refused writes to each image
	soft       *softWrites                     // nil unless the client is a soft master
	placed     events.Position                 // position of the last placed change

	replayed    atomic.Bool // the client has finished its replay
	serving     atomic.Bool // and its recovery has concluded
	barrier     atomic.Bool // a barrier is running
	stopped     atomic.Bool // a change has failed, so no later one may be placed
	more        atomic.Bool // more frames are buffered
	inFlight    atomic.Int32
	calls       atomic.Int32
	recallAcked atomic.Uint64 // the last lease recall that the client has acknowledged

	mu      sync.Mutex
	handles map[clienttable.Subject]*handle
	own     map[events.Position]struct{} // see [clientConn.newestForeign]
}

func newClientConn(r *Server, req api.AttachRequest, c *clienttable.Client) *clientConn {
	return &clientConn{
		server: r, id: c.ID, incarnation: req.Incarnation, known: req.Standing.Images, last: c.Last, ended: make(chan struct{}),
		conflicts: map[events.ImageID]*store.Image{}, handles: map[clienttable.Subject]*handle{}, own: map[events.Position]struct{}{},
	}
}

func (a *clientConn) serve(ctx context.Context, offered *transport.Offered) {
	accepting, cancel := context.WithTimeout(ctx, a.server.cfg.AcceptTimeout)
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
	a.server.window.leave(a.id)
	a.server.cfg.Dir.Log.Debug("a client's pipe has ended", "client", a.id.String(), "error", err)
	if a.endedAt = time.Now(); errors.Is(err, transport.ErrSilent) {
		a.endedAt = a.endedAt.Add(-transport.SilenceTime)
	}
	close(a.ended)
}

func (a *clientConn) read(ctx context.Context) error {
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

// decodeRequest decodes a request and checks that it is in sequence. The entry is valid until the next frame is read.
func (a *clientConn) decodeRequest(body []byte) (events.Entry, error) {
	e, err := events.DecodeEntry(body)
	switch {
	case err != nil:
		return e, err
	case e.Request.Number <= a.last || e.Request.Answered >= e.Request.Number || a.barrier.Load(),
		a.inFlight.Load() > clienttable.OutcomesMax:
		return e, clientproto.ErrMalformed
	}
	a.last, a.hadRequest = e.Request.Number, true
	e.Request.Client, e.Request.Refused, e.Part = a.id, false, events.Part{}
	return e, nil
}

// request executes a numbered request. An error ends the connection.
func (a *clientConn) request(ctx context.Context, body []byte) error {
	e, err := a.decodeRequest(body)
	if err != nil || a.stopped.Load() {
		return err
	}
	if !a.serving.Load() {
		if err := a.server.window.awaitOrder(ctx, a.id, e.Version); err != nil {
			return err
		}
	}
	switch e.Event.(type) {
	case events.Written, events.Discarded, events.Zeroed:
		a.change(ctx, e)
	default:
		a.barrier.Store(true)
		a.working.Go(func() { a.runBarrier(ctx, e) })
	}
	return nil
}

// sendDone reports to the client that a request is logged. idle is set if no other reply is about to follow.
func (a *clientConn) sendDone(o clienttable.Outcome, position events.Position, idle bool) {
	if o.Version != position {
		a.server.window.markRestored(o.Version)
	}
	d := clientproto.Done{Outcome: o, Position: position, Safe: a.server.cfg.Tail.Marks().Safe.Position}
	a.conn.Send(idle, d.Append)
}

// sendFailed reports to the client that a request has failed. The connection ends, unless the request was certainly the
// last one in flight and changed nothing. The next connection starts from what the journal contains.
func (a *clientConn) sendFailed(number uint64, err error, last bool) {
	if err = toClientError(err); (!last || clientproto.Passing(err)) && a.stopped.Swap(true) {
		return
	}
	a.conn.Send(true, clientproto.Failed{Number: number, Err: err}.Append)
	if a.stopped.Load() {
		a.conn.Finish()
	}
}

// toClientError makes the client retry after any error that does not definitely blame its request.
func toClientError(err error) error {
	if code := fault.CodeOf(err); code == fault.Internal || code == fault.Corrupt || errors.Is(err, ops.ErrQueueFull) {
		return fault.New(fault.NotReady, "%w", err)
	}
	return err
}
