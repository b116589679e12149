package nbd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/internal/base/workqueue"
	"tidemark/internal/nbd/wire"
)

// errDisconnect means that the client ended the session with DISC.
var errDisconnect = errors.New("the client disconnected")

// session is the transmission phase of a connection.
type session struct {
	server     *Server
	conn       net.Conn
	dev        Device
	abandoner  Abandoner // dev, if it is one
	borrower   Borrower  // likewise
	info       Info
	structured bool          // structured replies were agreed
	contexts   []metaContext // that were selected
	payloadMax uint32
	share      *share // of its directory

	in  *inbox
	out *outbox
	// ending is set when the export or the server ends. New requests are then refused.
	ending atomic.Bool

	reads       *workqueue.Queue[*request] // READ and BLOCK_STATUS
	startRead   StartRead                  // nil unless dev is an [AsyncReader]
	largeSocket bool                       // its socket has a large buffer
	longStatus  atomic.Int32               // unsent replies to BLOCK_STATUS that may be long
}

func newSession(server *Server, result *negotiated) *session {
	s := &session{
		server:     server,
		conn:       result.conn,
		dev:        result.dev,
		info:       result.info,
		structured: result.structured,
		contexts:   result.contexts,
		payloadMax: result.info.BlockMax,
		in:         newInbox(result.conn),
	}
	s.abandoner, _ = result.dev.(Abandoner)
	s.borrower, _ = result.dev.(Borrower)
	s.out = newOutbox(result.conn, server.limits, server.budget, server.recycle)
	return s
}

// run serves requests until the client leaves, the export ends or ctx ends. Then it waits for the requests in flight
// and closes the device.
func (s *session) run(ctx context.Context, log *slog.Logger) {
	// Requests in flight when ctx ends are finished. Only the drain timeout cancels them.
	work, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer s.releaseSocketBuffer()
	var leave func()
	s.share, leave = s.server.shares.join(directoryOf(s.info.Name), s.server.limits)
	defer leave()
	defer s.server.budget.watch(s.in)()
	defer s.server.budget.watch(s.out)()

	s.out.readAt = func(p []byte, off uint64) error { return s.dev.ReadAt(work, p, off) }
	var helpers sync.WaitGroup
	helpers.Go(s.out.run)
	readerDone := make(chan struct{})
	helpers.Go(func() { s.watchShutdown(ctx, readerDone, cancel) })

	s.reads = workqueue.New(s.server.limits.ReadsPerConn, func(r *request) { s.serveQueued(work, r) })
	s.startRead = AsyncReads(work, s.dev)
	reason := s.serve(work)
	disconnected := errors.Is(reason, errDisconnect) && !s.ending.Load() // of the client's own accord
	if s.abandoner != nil && !errors.Is(reason, errDisconnect) {
		s.abandoner.Abandon()
	}

	s.out.uncork()
	close(readerDone)
	s.reads.Close()
	drained := s.drain(cancel)
	if drained {
		s.reads.Wait()
	}
	s.out.finish()
	// A client that does not read the last replies must not delay closing the device.
	cut := time.AfterFunc(s.server.limits.DrainTimeout, func() { _ = s.conn.Close() })
	helpers.Wait()
	cut.Stop()

	closing, cancelClosing := context.WithTimeout(context.WithoutCancel(ctx), s.server.limits.DrainTimeout)
	defer cancelClosing()
	if err := s.dev.Close(context.WithValue(closing, disconnectedKey{}, disconnected)); err != nil {
		log.Error("closing an export failed: its last writes may not be safe", keyError, err)
	}
	switch {
	case !drained:
		log.Error("an export did not answer in time; its session was given up")
	case errors.Is(reason, errDisconnect), errors.Is(reason, io.EOF), s.ending.Load():
		log.Debug("an NBD session ended")
	default:
		log.Info("an NBD session was cut off", keyError, reason)
	}
}

// watchShutdown ends the session if its export ends or the server stops. New requests are refused from then on. When
// the requests in flight are answered, watchShutdown interrupts the goroutine that reads requests. cancel cancels the
// device's calls, and is used if they take too long. If readerDone is closed first, the session has ended by itself,
// and watchShutdown just returns.
func (s *session) watchShutdown(ctx context.Context, readerDone <-chan struct{}, cancel func()) {
	select {
	case <-readerDone:
		return
	case <-s.dev.Ended():
	case <-ctx.Done():
		if s.server.hangsUp { // close without answers: a client that reconnects then resends its requests
			_ = s.conn.Close()
			if s.abandoner != nil {
				s.abandoner.Abandon()
			}
		}
	}
	s.ending.Store(true)
	s.out.stopWaiting(wire.ESHUTDOWN)
	s.drain(cancel)
	s.in.interrupt()
}

// drain waits until the requests in flight are answered, and reports whether all were. After DrainTimeout it calls
// cancel, which cancels the device's calls. After twice that time it closes the connection and gives up.
func (s *session) drain(cancel func()) bool {
	timeout := s.server.limits.DrainTimeout
	cancelTimer := time.AfterFunc(timeout, cancel)
	defer cancelTimer.Stop()
	abandonTimer := time.AfterFunc(2*timeout, s.out.abandon)
	defer abandonTimer.Stop()
	return s.out.drain()
}

// serve reads and dispatches requests until the client disconnects or a request cannot be read. It returns the reason,
// which is never nil.
func (s *session) serve(ctx context.Context) error {
	// While more requests are buffered, replies are held back to be sent together. That ends before any wait for the client.
	corked := false
	s.in.beforeWait = func() {
		if corked {
			corked = false
			s.out.uncork()
		}
	}

	for {
		if !corked && s.in.buffered(2*wire.RequestSize) {
			corked = true
			s.out.cork()
		}
		if err := s.in.await(); err != nil {
			return err
		}
		header, err := s.in.take(wire.RequestSize)
		if err != nil {
			return fmt.Errorf("read a request: %w", err)
		}
		r := s.server.newRequest(s)
		var ok bool
		r.Request, ok = wire.ParseRequest(header)
		if !ok {
			return errors.New("a request has the wrong magic")
		}
		if r.Command == wire.CmdDisconnect {
			return errDisconnect
		}
		if err := s.dispatch(ctx, r); err != nil {
			return err
		}
	}
}

// dispatch validates a request, consumes its payload, and passes it to the device or the read queue. It returns an
// error if the connection has become unusable.
func (s *session) dispatch(ctx context.Context, r *request) error {
	if r.Command == wire.CmdWrite && r.Length <= takeMax { // it gets memory only when it no longer depends on its client
		if _, err := s.in.peek(int(r.Length)); err != nil {
			return err
		}
	}
	refused := s.check(r)
	if s.ending.Load() && refused == nil {
		refused = wire.ESHUTDOWN
	}
	needsDevice := r.Command == wire.CmdFlush || (r.Length > 0 && r.Command != wire.CmdCache)
	r.atDevice = refused == nil && needsDevice
	if refused == nil && (r.Command == wire.CmdRead || r.Command == wire.CmdWrite) {
		r.weight = int(r.Length)
	}
	r.arriving = r.Command == wire.CmdWrite && !s.in.buffered(r.weight)
	if r.arriving {
		// A session that ends waits for the requests that are at the device. It must not wait for data that the client
		// may never send, so this WRITE counts only once its data has arrived.
		r.atDevice = false
	}

	diverted := false
	switch err := s.admit(ctx, r); {
	case errors.Is(err, wire.ESHUTDOWN):
		refused = err
	case errors.Is(err, errDiverted):
		diverted = true
	case err != nil:
		return err
	}

	switch {
	case refused != nil:
		if err := s.skip(r); err != nil {
			s.out.discard(r)
			return err
		}
		r.fail(refused)
	case r.Command == wire.CmdFlush:
		s.dev.Flush(ctx, r.done)
	case r.Command == wire.CmdRead && r.Length == 0:
		r.reply = r.dataHeader(r.head[:0])
		s.sendReply(r, 0)
	case r.Length == 0, r.Command == wire.CmdCache: // CACHE is a hint: there is nothing to do
		r.complete(nil)
	case r.Command == wire.CmdRead && diverted:
		r.completeUnread()
	case r.Command == wire.CmdRead && r.Length <= AsyncReadMax && s.startRead != nil:
		s.startRead(r.allocate(), r.Offset, r.done)
	case r.Command == wire.CmdRead:
		s.growSocketBuffer(r.Length)
		s.reads.Push(r)
	case r.Command == wire.CmdBlockStatus:
		s.reads.Push(r)
	case r.Command == wire.CmdWrite:
		return s.write(ctx, r)
	default: // TRIM or WRITE_ZEROES
		s.dev.Zero(ctx, ZeroRequest{
			Offset: r.Offset,
			Length: uint64(r.Length),
			Trim:   r.Command == wire.CmdTrim,
			NoHole: r.Flags&wire.CmdFlagNoHole != 0,
			FUA:    r.Flags&wire.CmdFlagFUA != 0,
		}, r.done)
	}
	return nil
}

// admit waits until a new request fits into the connection's limits and the server's memory budget, and counts the
// request as in flight. If the export or the server ends during the wait for memory, admit returns ESHUTDOWN, and the
// caller must send that error as the reply. After [errDiverted], the request goes on without memory. After any other
// error the connection is unusable.
func (s *session) admit(ctx context.Context, r *request) error {
	// The reader does not read while it waits, so it has to watch for a client that hangs up.
	stop := func() {}
	if s.abandoner != nil && s.out.mustWait(r) {
		stop = s.in.watchHangup(s.abandoner.Abandon)
	}
	err := s.out.admit(r)
	stop()
	if !errors.Is(err, errNoBudget) {
		return err
	}

	err = s.awaitMemory(ctx, r, r.Command == wire.CmdWrite && !r.arriving)
	if err != nil && !errors.Is(err, wire.ESHUTDOWN) && !errors.Is(err, errDiverted) {
		s.out.discard(r)
	}
	return err
}

// awaitMemory is [outbox.awaitBudget] that also ends if the client hangs up.
func (s *session) awaitMemory(ctx context.Context, r *request, ready bool) error {
	defer s.in.watchHangup(func() { s.out.stopWaiting(io.EOF) })()
	return s.out.awaitBudget(ctx, r, ready)
}

// check returns the reason to refuse a request, or nil.
func (s *session) check(r *request) error {
	allowed := uint16(wire.CmdFlagFUA) // allowed, and ignored, on commands that change nothing
	outOfRange := wire.EINVAL          // the error of a range outside the export
	changes := true
	switch r.Command {
	case wire.CmdRead:
		changes = false
		if s.structured {
			allowed |= wire.CmdFlagDF
		}
	case wire.CmdWrite:
		outOfRange = wire.ENOSPC
	case wire.CmdFlush:
		// Offset and length are reserved, but some clients set them: ignore them.
		if r.Flags&^allowed != 0 {
			return wire.EINVAL
		}
		return nil
	case wire.CmdTrim:
	case wire.CmdCache:
		changes = false
	case wire.CmdWriteZeroes:
		allowed |= wire.CmdFlagNoHole | wire.CmdFlagFastZero
		outOfRange = wire.ENOSPC
	case wire.CmdBlockStatus:
		changes = false
		allowed |= wire.CmdFlagReqOne
		if len(s.contexts) == 0 || r.Length == 0 { // an answer cannot be empty
			return wire.EINVAL
		}
	default:
		return wire.EINVAL
	}

	size := s.info.Size
	length := uint64(r.Length)
	switch {
	case r.Flags&^allowed != 0:
		return wire.EINVAL
	case changes && s.info.ReadOnly:
		return wire.EPERM
	case r.Offset > size || length > size-r.Offset:
		return outOfRange
	case (r.Command == wire.CmdRead || r.Command == wire.CmdWrite) && r.Length > s.payloadMax:
		return wire.EINVAL
	}
	return nil
}

// skip reads and discards the data of a refused request, so that the next request can be read. Only a WRITE has data,
// whatever the length field of another command says. Data that is far beyond the size limit is not worth reading; skip
// then returns an error, which ends the connection.
func (s *session) skip(r *request) error {
	if r.Command != wire.CmdWrite {
		return nil
	}
	if uint64(r.Length) > 2*uint64(s.server.limits.PayloadMax) {
		return fmt.Errorf("a WRITE of %d bytes is far over the limit", r.Length)
	}
	return s.in.discard(uint64(r.Length))
}

// sendReply counts a request whose reply is built, and passes it to the outbox. r must not be used afterwards.
func (s *session) sendReply(r *request, errno wire.Errno) {
	s.server.metrics.answered(r, errno)
	s.out.push(r)
}

// write reads the data of a WRITE from the client, and passes it to the device, which completes the request later. An
// error means that the data could not be read. Small data is passed straight from the read-ahead buffer. But a
// [Borrower] is a device that keeps using the data until it answers, so it always gets a separate buffer.
func (s *session) write(ctx context.Context, r *request) error {
	fua := r.Flags&wire.CmdFlagFUA != 0
	n := int(r.Length)
	if n <= takeMax {
		p, err := s.in.take(n)
		if err != nil {
			s.out.discard(r)
			return err
		}
		if s.in.writesQueued() {
			ctx = withWritesQueued(ctx)
		}
		if s.borrower == nil {
			s.dev.Write(ctx, p, r.Offset, fua, r.done)
			return nil
		}
		r.buf = s.server.buffers.get(n) // the next requests overwrite the inbox
		copy(r.buf.data(n), p)
		s.borrower.WriteBorrowed(ctx, r.buf.data(n), r.Offset, fua, r.done)
		return nil
	}

	p := payload{size: n}
	if err := s.receive(ctx, r, &p); err != nil {
		s.server.buffers.put(p.buf)
		return s.failWrite(r, n-p.have, err)
	}
	buf := p.buf
	s.out.markAtDevice(r)
	if s.borrower == nil {
		s.dev.Write(ctx, buf.data(n), r.Offset, fua, r.done)
		s.server.buffers.put(buf)
		return nil
	}
	r.buf = buf
	s.borrower.WriteBorrowed(ctx, buf.data(n), r.Offset, fua, r.done)
	return nil
}

// failWrite ends a WRITE whose data could not be received, and of which missing bytes are still to come. It returns an
// error if the connection has become unusable.
func (s *session) failWrite(r *request, missing int, err error) error {
	if errno, onlyRequest := errors.AsType[wire.Errno](err); onlyRequest {
		s.out.giveBack(r)
		if err = s.in.discard(uint64(missing)); err == nil {
			r.fail(errno)
			return nil
		}
	}
	s.out.discard(r)
	return err
}

// serveQueued serves a request from the read queue.
func (s *session) serveQueued(ctx context.Context, r *request) {
	if r.Command == wire.CmdBlockStatus {
		s.blockStatus(ctx, r)
	} else {
		err := s.dev.ReadAt(ctx, r.allocate(), r.Offset)
		r.complete(err)
	}
}

// blockStatus answers a BLOCK_STATUS request. The reply has one chunk of extents for each metadata context that the
// client has selected, such as allocation or a dirty bitmap. If any context fails, the reply has only that error.
func (s *session) blockStatus(ctx context.Context, r *request) {
	most := s.server.limits.descriptors
	r.long = s.longStatus.Add(1) <= longStatusMax
	if !r.long {
		s.longStatus.Add(-1)
		most = shortDescriptors
	}
	most = max(most/len(s.contexts), 1)
	if r.Flags&wire.CmdFlagReqOne != 0 {
		most = 1
	}
	var reply []byte
	for i, c := range s.contexts {
		extents, err := c.extents(ctx, r.Offset, uint64(r.Length), most)
		if err != nil {
			r.fail(err)
			return
		}
		reply = r.appendStatus(reply, i, extents, most)
	}
	r.reply = reply
	s.sendReply(r, 0)
}
