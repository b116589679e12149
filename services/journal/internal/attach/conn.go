package attach

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/base/workqueue"
	"tidemark/internal/host"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/transport"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/writer"
)

// clientConn is one connection of a client, from the offer to its end. One goroutine reads it and submits changes of
// data. Reads go to a work queue. Barriers and other calls run in goroutines of their own.
type clientConn struct {
	server      *Server
	id          events.ClientID
	name        string
	incarnation string
	known       []clientproto.Description // see [api.AttachState]
	admitted    events.Position           // the journal's end at admission, which the client stores before it sends anything
	gap         events.Position           // the client has seen lost entries after this position; zero if none
	late        bool                      // no recovery was running at admission
	conn        *transport.Conn
	cancel      context.CancelFunc
	working     sync.WaitGroup
	reads       *workqueue.Queue[readCall]
	largeRead   sync.Mutex // see answerRead
	ended       chan struct{}
	endedAt     time.Time

	// The operation lock guards these fields.
	knownEviction events.Position                        // the version of the eviction that the recovery has reported, or zero
	begun         map[events.ImageID]events.ImageCreated // the last conflict image for each image; see [Server.admit]

	// These fields belong to the reading goroutine, or to its stand-in [clientConn.tryFrame]. Once that has ended,
	// the operation lock guards hadRequest.
	last       uint64 // the number of the last request
	hadRequest bool
	conflicts  map[events.ImageID]*store.Image // the conflict image for the refused writes to each image
	soft       *softWrites                     // nil unless the client is a soft master
	placed     events.Position                 // position of the last placed change

	replayed    atomic.Bool // the client has finished its replay
	serving     atomic.Bool // its recovery has concluded too
	barrier     atomic.Bool // a barrier is running
	stopped     atomic.Bool // a change has failed, so no later one may be placed
	more        atomic.Bool // more frames are buffered
	inFlight    atomic.Int32
	calls       atomic.Int32
	recallAcked atomic.Uint64 // the last lease recall that the client has acknowledged

	report atomic.Pointer[api.SiteReport] // the client's last

	freezes freezes

	mu      sync.Mutex
	handles map[clienttable.Subject]*handle
	own     map[events.Position]struct{} // see [clientConn.newestForeign]
}

func newClientConn(srv *Server, req api.AttachRequest, c *clienttable.Client) *clientConn {
	return &clientConn{
		server:      srv,
		id:          c.ID,
		name:        c.Name,
		incarnation: req.Incarnation,
		known:       req.State.Images,
		last:        c.Last,
		ended:       make(chan struct{}),
		conflicts:   map[events.ImageID]*store.Image{},
		handles:     map[clienttable.Subject]*handle{},
		own:         map[events.Position]struct{}{},
		begun:       map[events.ImageID]events.ImageCreated{},
	}
}

// serve accepts the offered connection, reads it until it ends, and then closes the client's handles.
func (cc *clientConn) serve(ctx context.Context, offered *transport.Offered) {
	cc.reads = workqueue.New(clientproto.CallsMax, func(r readCall) { cc.answerRead(ctx, r.handle, r.call) })
	accepting, cancel := context.WithTimeout(ctx, cc.server.cfg.AcceptTimeout)
	conn, err := offered.Accept(accepting)
	cancel()
	if err == nil {
		cc.conn = conn
		context.AfterFunc(ctx, conn.Close)
		err = cc.read(ctx)
	}

	cc.cancel()
	cc.reads.Close()
	cc.reads.Wait()
	cc.working.Wait()
	cc.closeHandles()
	cc.server.window.leave(cc.id)
	cc.server.cfg.Dir.Log.Debug("a client's connection has ended", "client", cc.id.String(), "error", err)
	cc.endedAt = time.Now()
	if errors.Is(err, transport.ErrSilent) { // the client has been away since it fell silent
		cc.endedAt = cc.endedAt.Add(-transport.SilenceTimeout)
	}
	close(cc.ended)
}

// read handles the client's frames until the connection or ctx ends, or a frame is invalid.
func (cc *clientConn) read(ctx context.Context) error {
	cc.conn.AllowShortcut(func(frame []byte) bool { return cc.tryFrame(ctx, frame) })
	for {
		frame, err := cc.conn.Next()
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		cc.more.Store(cc.conn.More())
		switch kind, body := frame[0], frame[1:]; kind {
		case clientproto.KindRequest:
			err = cc.request(ctx, body)
		case clientproto.KindSoft:
			err = cc.softWrite(ctx, body)
		case clientproto.KindCall:
			err = cc.call(ctx, body)
		default:
			err = clientproto.ErrMalformed
		}
		if err != nil {
			return err
		}
	}
}

// decodeRequest decodes a client's numbered request into an entry, and records its number. It fails if the number is
// not higher than the previous one, or if the client has too many requests in flight. It also fails while a barrier, a
// request other than a change of data, is still running. The entry is valid until the next frame is read.
func (cc *clientConn) decodeRequest(body []byte) (events.Entry, error) {
	e, err := events.DecodeEntry(body)
	if err != nil {
		return e, err
	}
	inSequence := e.Request.Number > cc.last && e.Request.Answered < e.Request.Number
	// No request may follow a barrier that is still running.
	if !inSequence || cc.barrier.Load() || cc.inFlight.Load() > clienttable.OutcomesMax {
		return e, clientproto.ErrMalformed
	}

	cc.last = e.Request.Number
	cc.hadRequest = true
	e.Request.Client = cc.id
	e.Request.Refused = false
	e.Part = events.Part{}
	return e, nil
}

// request starts to execute a client's numbered request. A change of data is submitted at once. Any other request is a
// barrier: it runs in its own goroutine, and the client may send no further request until it is answered. An error ends
// the connection.
func (cc *clientConn) request(ctx context.Context, body []byte) error {
	e, err := cc.decodeRequest(body)
	if err != nil || cc.stopped.Load() {
		return err
	}
	if !cc.serving.Load() { // the client is still replaying
		if err := cc.server.window.awaitOrder(ctx, cc.id, e.Version); err != nil {
			return err
		}
	}
	switch e.Event.(type) {
	case events.Written, events.Discarded, events.Zeroed:
		cc.change(ctx, e)
	default:
		cc.barrier.Store(true)
		cc.working.Go(func() { cc.runBarrier(ctx, e) })
	}
	return nil
}

// sendDone tells the client that a request is logged at position. idle is set if no other reply is about to follow. If
// the request was the replay of a lost one, sendDone also records that its original version is in the journal again.
func (cc *clientConn) sendDone(o clienttable.Outcome, position events.Position, idle bool) {
	if o.Version != position { // a replayed request
		cc.server.window.markRestored(o.Version)
	}
	d := clientproto.Done{Outcome: o, Position: position, Safe: cc.server.cfg.Applier.Safe()}
	cc.conn.Send(idle, d.Append)
}

// sendFailed tells the client that the request with the given number has failed, and normally ends the connection. The
// client's next connection then continues from what the journal contains. The connection stays open only if the error
// is not transient and last is set, which means that no later request is in flight. Of the failures that end the
// connection, only the first is sent.
func (cc *clientConn) sendFailed(number uint64, err error, last bool) {
	err = toClientError(err)
	endsConnection := !last || clientproto.IsTransient(err)
	if endsConnection && cc.stopped.Swap(true) {
		return // an earlier failure has been sent
	}
	cc.conn.Send(true, clientproto.Failed{Number: number, Err: err}.Append)
	if cc.stopped.Load() {
		cc.conn.Finish()
	}
}

// toClientError turns errors that are not the request's fault into NotReady, which makes the client retry.
func toClientError(err error) error {
	code := fault.CodeOf(err)
	if code == fault.Internal || code == fault.Corrupt || errors.Is(err, ops.ErrQueueFull) {
		return fault.New(fault.NotReady, "%w", err)
	}
	return err
}

// extentsMax bounds the extents in one reply. The client requests the rest.
const extentsMax = 8192

//nolint:gochecknoglobals // a pool of buffers that all connections share
var readBuffers = sync.Pool{New: func() any { return new([]byte) }}

// call starts to answer a call, which is a client's request that is answered but not journaled, such as a read or a
// flush. A client's reports that it has returned its leases, or has frozen or thawed its guests, also arrive as calls,
// but get no answer. An error ends the connection.
func (cc *clientConn) call(ctx context.Context, body []byte) error {
	c, err := clientproto.DecodeCall(body)
	switch {
	case err != nil:
		return err
	case c.Verb == clientproto.Returned:
		cc.recallAcked.Store(c.ID)
		cc.server.rights.changed.Notify()
		return nil
	case c.Verb == clientproto.Frozen, c.Verb == clientproto.Thawed:
		cc.freezes.report(c)
		return nil
	case cc.calls.Add(1) > clientproto.CallsMax:
		return clientproto.ErrMalformed
	}

	h := cc.handle(c.Subject)
	needsHold := c.Verb <= clientproto.AwaitRight
	switch {
	case h == nil && needsHold:
		notOpen := fault.New(fault.VersionMismatch, "the client does not have the image open any more")
		cc.answer(ctx, clientproto.Answer{ID: c.ID, Err: notOpen})
	case c.Verb == clientproto.Flush:
		h.activity.recordFlush()
		h.device.Flush(ctx, func(err error) { cc.answer(ctx, clientproto.Answer{ID: c.ID, Err: toClientError(err)}) })
	case c.Verb == clientproto.Read:
		cc.reads.Push(readCall{handle: h, call: c})
	default:
		c.Body = bytes.Clone(c.Body) // the call outlasts its frame
		cc.working.Go(func() {
			reply, err := cc.executeCall(ctx, h, c)
			answer := clientproto.Answer{ID: c.ID, Err: err}
			if err == nil {
				answer.Body, answer.Err = json.Marshal(reply)
			}
			cc.answer(ctx, answer)
		})
	}
	return nil
}

// answer sends the answer to a call. While the connection or the directory closes, any error becomes [writer.ErrClosed].
func (cc *clientConn) answer(ctx context.Context, answer clientproto.Answer) {
	if answer.Err != nil && (ctx.Err() != nil || wait.Fired(cc.server.cfg.Ended())) {
		answer.Err = writer.ErrClosed
	}
	idle := cc.calls.Add(-1) == 0
	cc.conn.Send(idle, answer.Append)
}

// readCall is a read that waits in the work queue.
type readCall struct {
	handle *handle
	call   clientproto.Call
}

// answerRead answers a client's read with the data and with the versions of the objects that were read. If the journal
// later loses entries, these versions show whether the client has read data that is now lost. The versions are looked
// up after the data is read, so they are never older than the data. They may be newer, which only makes that check
// stricter than necessary.
func (cc *clientConn) answerRead(ctx context.Context, h *handle, c clientproto.Call) {
	backlog := cc.server.cfg.Journal.Memory().Budget().InFlight
	if backlog > 0 && c.Length > uint64(backlog/8) {
		// Many such answers would exceed the budget, so each waits until the client has taken the earlier ones.
		cc.largeRead.Lock()
		defer cc.largeRead.Unlock()
		cc.conn.AwaitBacklog(backlog)
	}

	answer := clientproto.Answer{ID: c.ID, Err: checkCallRange(h, c, clientproto.ReadMax)}
	// An image may be rolled back while a client holds it only for reading. Such a client's read therefore waits until
	// the store shows every acknowledged operation.
	if answer.Err == nil && h.Mode == events.Reading && h.Snapshot == 0 {
		answer.Err = toClientError(cc.server.cfg.Ops.AwaitSettled(ctx))
	}
	if answer.Err != nil {
		cc.answer(ctx, answer)
		return
	}

	buffer, _ := readBuffers.Get().(*[]byte)
	defer readBuffers.Put(buffer)
	answer.Versions, answer.Err = cc.readInto(ctx, h, c, buffer)
	if answer.Err == nil {
		answer.Body = (*buffer)[:c.Length]
	}
	cc.answer(ctx, answer)
}

// readInto reads the range of a call into buffer, which it enlarges if necessary. It returns the versions of the objects
// read, except for a snapshot.
func (cc *clientConn) readInto(ctx context.Context, h *handle, c clientproto.Call, buffer *[]byte) ([]events.Position, error) {
	if uint64(cap(*buffer)) < c.Length {
		*buffer = make([]byte, c.Length)
	}
	if err := h.device.ReadAt(ctx, (*buffer)[:c.Length], c.Offset); err != nil {
		return nil, err
	}
	if h.Snapshot != 0 {
		return nil, nil
	}

	var versions []events.Position
	first, count := store.Objects(c.Offset, c.Length, h.image.ObjectSize())
	for index := range count {
		versions = append(versions, h.image.VisibleVersion(first+index))
	}
	if cc.server.commitOnSharing.Load() { // the client must not see another client's change before that is safe
		err := cc.server.cfg.Applier.AwaitApplied(ctx, cc.newestForeign(versions))
		return versions, toClientError(err)
	}
	return versions, nil
}

// checkCallRange refuses a range that is empty, longer than limit, or not within the device.
func checkCallRange(h *handle, c clientproto.Call, limit uint64) error {
	size := h.device.Info().Size
	inside := c.Offset <= size && c.Length <= size-c.Offset
	if c.Length == 0 || c.Length > limit || !inside {
		return fault.New(fault.Usage, "%d bytes at %d are not a valid range in an image of %d bytes", c.Length, c.Offset, size)
	}
	return nil
}

// executeCall executes a call whose bodies are JSON, and returns the reply for the caller to send. h may be nil if the
// verb needs no hold.
func (cc *clientConn) executeCall(ctx context.Context, h *handle, c clientproto.Call) (any, error) {
	srv := cc.server
	switch c.Verb {
	case clientproto.Extents:
		return withBody(c, func(bitmap string) ([]nbd.Extent, error) { return extentsFor(ctx, h, c, bitmap) })
	case clientproto.Bitmaps:
		var names []string
		withIDs := string(c.Body) == "true"
		for _, b := range h.device.Bitmaps(ctx) {
			if withIDs {
				b.Name += "@" + b.ID
			}
			names = append(names, b.Name)
		}
		return names, nil
	case clientproto.AwaitRight:
		return withBody(c, func(req clientproto.RightRequest) (clientproto.RightReply, error) { return cc.awaitRight(ctx, h, req) })
	case clientproto.Lookup:
		return withBody(c, func(req clientproto.LookupRequest) (clientproto.Opened, error) {
			return cc.answerLookup(ctx, h, c.Subject, req)
		})
	case clientproto.Recovered:
		return withBody(c, func(report clientproto.Recovery) (clientproto.RecoveryResult, error) {
			return cc.endReplay(ctx, report)
		})
	case clientproto.Leave:
		return nil, toClientError(srv.withLock(ctx, cc.leave))
	default:
		return nil, fault.New(fault.Usage, "there is no call %d", c.Verb)
	}
}

// awaitRight executes the call AwaitRight: it waits until no other writer has the image, and fails if one remains. If
// the client has set req.Patient, and the other writer has been idle and has flushed, the reply tells the client to try
// again, because that writer may be the source of a live migration. If the client has set req.Identify, the reply names
// the other client in place of an error.
func (cc *clientConn) awaitRight(ctx context.Context, h *handle, req clientproto.RightRequest) (clientproto.RightReply, error) {
	// A client that has handed the image over gets it back only if no other client has written to it since.
	if req.Yielded != 0 {
		if err := cc.server.rights.checkUnchangedSince(ctx, h.image, req.Yielded); err != nil {
			return clientproto.RightReply{}, toClientError(err)
		}
	}

	changesBefore := h.activity.changes.Load()
	err := cc.server.rights.awaitWritable(ctx, h.image, cc.id)
	if req.Starts && err == nil {
		err = cc.fenceLostRuns(ctx, h.image)
	}
	taken := fault.CodeOf(err) == fault.Busy
	if req.Patient && taken && h.activity.idleSince(changesBefore) {
		return clientproto.RightReply{Again: true}, nil
	}
	rivals := cc.server.rights.otherWriters(h.image, cc.id)
	if req.Identify && taken && len(rivals) > 0 {
		rival := &clientproto.Rival{Client: rivals[0].Client.String(), Name: rivals[0].Name, Refusal: err.Error()}
		return clientproto.RightReply{Rival: rival}, nil
	}
	return clientproto.RightReply{}, toClientError(err)
}

// answerLookup executes the call Lookup, which describes an image or a snapshot to the client. s identifies the image
// or snapshot by ID, unless req has a name. h is the client's open handle of s, or nil. Only with a handle does the
// reply say whether the image is shared and, on request, give its content version and timeline.
func (cc *clientConn) answerLookup(
	ctx context.Context, h *handle, s clienttable.Subject, req clientproto.LookupRequest,
) (clientproto.Opened, error) {
	d, err := cc.lookUp(ctx, s, req)
	opened := clientproto.Opened{Description: d, Cleared: cc.server.table.Cleared(d.Image)}
	opened.OutdatedBy = cc.server.cfg.OutdatedBy()
	if err != nil || h == nil {
		return opened, err
	}
	opened.Shared = h.image.Shared()
	opened.Lenient = cc.server.table.Policy().Lenient
	opened.Fence = host.FenceOf(h.image)
	if h.Snapshot != 0 {
		opened.SnapshotUUID, err = cc.snapshotUUID(h.Subject)
		return opened, toClientError(err)
	}
	rights := cc.server.rights
	opened.HasWriter = !opened.Shared && h.Mode < events.Writing && rights.otherMayWrite(h, cc.id)
	opened.Taken = opened.HasWriter && rights.hasOtherWriter(h.image, cc.id)
	opened.Alone = rights.isAlone(h)
	settled := !opened.Taken || h.activity.idleSince(h.activity.changes.Load())
	// A block device never gives up its right to write. Its lookup counts as an unflushed change, so that other clients
	// do not take it for an idle writer and wait for it.
	if req.Mapped && h.Mode >= events.Writing {
		h.activity.recordChange(false)
	}
	if req.Content || (req.Flushed && settled) {
		asksAgain := !req.Content && opened.HasWriter
		opened.Content, err = cc.contentOf(ctx, h, asksAgain)
		opened.Timeline = cc.server.cfg.Store.Timeline(h.image)
	}
	return opened, toClientError(err)
}

func (cc *clientConn) snapshotUUID(s clienttable.Subject) (string, error) {
	image, name, err := ops.FindSubject(cc.server.cfg.Copy, s)
	if err != nil {
		return "", err
	}
	snapshot, err := ops.FindSnapshot(image, name.Snapshot)
	if err != nil {
		return "", err
	}
	return snapshot.UUID(), nil
}

// contentOf returns the version of an image's content. The scan for it holds up the applier, so a client that asks again
// soon gets the last result, unless a client has changed or flushed the image since.
func (cc *clientConn) contentOf(ctx context.Context, h *handle, asksAgain bool) (*events.Position, error) {
	steps := h.activity.steps()
	if last := h.activity.scanned.Load(); asksAgain && last != nil && last.steps == steps {
		return &last.content, nil
	}
	// The client's reads show all logged writes, but ContentVersion counts only the applied ones. So wait for those.
	applier := cc.server.cfg.Applier
	if err := applier.AwaitApplied(ctx, applier.Marks().Logged.Position); err != nil {
		return nil, err
	}
	content := h.image.ContentVersion()
	h.activity.scanned.Store(&scan{steps: steps, content: content})
	return &content, nil
}

// withBody decodes the JSON body of a call, and passes it to f.
func withBody[Body, Reply any](c clientproto.Call, f func(Body) (Reply, error)) (any, error) {
	var body Body
	if err := json.Unmarshal(c.Body, &body); err != nil {
		return nil, fault.New(fault.Usage, "call %d: %w", c.Verb, err)
	}
	return f(body)
}

// extentsFor returns up to extentsMax extents of a call's range. They are those of the bitmap with the given name or ID,
// or those of the device itself if bitmap is empty.
func extentsFor(ctx context.Context, h *handle, c clientproto.Call, bitmap string) ([]nbd.Extent, error) {
	if err := checkCallRange(h, c, api.ImageBytesMax); err != nil {
		return nil, err
	}
	if bitmap == "" {
		extents, err := h.device.Extents(ctx, c.Offset, c.Length)
		return extents[:min(len(extents), extentsMax)], err
	}
	for _, b := range h.device.Bitmaps(ctx) {
		if b.Name == bitmap || b.ID == bitmap {
			return b.Extents(ctx, c.Offset, c.Length, extentsMax)
		}
	}
	return nil, fault.New(fault.NotFound, "the snapshot %.100q was removed", bitmap)
}

// lookUp describes the named image or snapshot. If the name is empty, it describes the image or snapshot that s
// identifies. The client has then just opened it, so lookUp first makes other clients deliver their cached writes to
// it. If s is zero too, the empty result only confirms that the directory is served.
func (cc *clientConn) lookUp(ctx context.Context, s clienttable.Subject, req clientproto.LookupRequest) (clientproto.Description, error) {
	cfg, name := &cc.server.cfg, req.Name
	if err := cfg.Ops.AwaitSettled(ctx); err != nil {
		return clientproto.Description{}, toClientError(err)
	}
	if name.Image == "" && s.Image == 0 {
		return clientproto.Description{}, nil
	}
	if name.Image == "" {
		if h := cc.handle(s); h != nil && s.Snapshot == 0 && !req.Flushed {
			cc.server.rights.flushLeaseOnOpen(ctx, h.image, cc.id)
		}
		return cc.describe(s)
	}
	image, err := ops.FindImage(cfg.Store, name.Image)
	if err != nil {
		return clientproto.Description{}, ops.WrapWithDirectory(cfg.Dir.Name, err)
	}
	s = clienttable.Subject{Image: image.ID()}
	if name.Snapshot != "" {
		snapshot, err := ops.FindSnapshot(image, name.Snapshot)
		if err != nil {
			return clientproto.Description{}, ops.WrapWithDirectory(cfg.Dir.Name, err)
		}
		s.Snapshot = snapshot.ID()
	}
	return cc.describe(s)
}

// leave removes a client from the client table, at its own request. It does nothing if the client has a newer
// connection. It also keeps a client that was evicted and has no hold left ([api.ClientEvicted]), so that operators see
// the eviction in the status. A client that was evicted from only some of its images is removed. The caller holds the
// operation lock.
func (cc *clientConn) leave(openCtx context.Context) error {
	srv := cc.server
	c := srv.table.Get(cc.id)
	if c == nil || c.FullyEvicted() || srv.connOf(cc.id) != cc {
		return nil
	}
	defer cc.refreshHandles()
	err := srv.logNotices(events.Notice{What: events.ClientLeft, Client: cc.id})
	// The client does not repeat its request, so after a lack of space the owner retries in the background.
	if fault.CodeOf(err) == fault.NoSpace {
		srv.mu.Lock()
		defer srv.mu.Unlock()
		if !srv.closed {
			srv.running.Go(func() { cc.leaveWhenSpace(openCtx) })
		}
	}
	return err
}

// leaveWhenSpace retries leave as soon as the log has space.
func (cc *clientConn) leaveWhenSpace(openCtx context.Context) {
	srv := cc.server
	for wait.Sleep(openCtx, spacePollInterval) {
		if srv.cfg.Journal.CheckSpace(diskspace.Admitted, 0) != nil {
			continue
		}
		err := srv.withLock(openCtx, cc.leave)
		if err == nil || fault.CodeOf(err) == fault.NoSpace { // after NoSpace, leave has started another retry
			return
		}
	}
}
