package attach

import (
	"bytes"
	"context"
	"encoding/json"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/writer"
)

// extentsMax bounds the extents in one reply. The client requests the rest.
const extentsMax = 8192

//nolint:gochecknoglobals // memory that belongs to nobody
var readBuffers = sync.Pool{New: func() any { return new([]byte) }}

// call starts to answer a call. An error ends the connection.
func (a *clientConn) call(ctx context.Context, body []byte) error {
	c, err := clientproto.DecodeCall(body)
	switch {
	case err != nil:
		return err
	case c.Verb == clientproto.Returned:
		a.recallAcked.Store(c.ID)
		a.server.rights.changed.Notify()
		return nil
	case a.calls.Add(1) > clientproto.CallsMax:
		return clientproto.ErrMalformed
	}
	h := a.handle(c.Subject)
	switch {
	case h == nil && c.Verb <= clientproto.Claim:
		a.answer(ctx, clientproto.Answer{ID: c.ID, Err: fault.New(fault.VersionMismatch, "the client does not have the image open any more")})
	case c.Verb == clientproto.Flush:
		h.activity.flush()
		h.device.Flush(ctx, func(err error) { a.answer(ctx, clientproto.Answer{ID: c.ID, Err: toClientError(err)}) })
	case c.Verb == clientproto.Read:
		a.working.Go(func() { a.answerRead(ctx, h, c) })
	default:
		c.Body = bytes.Clone(c.Body)
		a.working.Go(func() {
			reply, err := a.respond(ctx, h, c)
			answer := clientproto.Answer{ID: c.ID, Err: err}
			if err == nil {
				answer.Body, answer.Err = json.Marshal(reply)
			}
			a.answer(ctx, answer)
		})
	}
	return nil
}

func (a *clientConn) answer(ctx context.Context, answer clientproto.Answer) {
	if answer.Err != nil && (ctx.Err() != nil || wait.Fired(a.server.cfg.Ended())) {
		answer.Err = writer.ErrClosed
	}
	a.conn.Send(a.calls.Add(-1) == 0, answer.Append)
}

// answerRead answers a read, with the versions of the objects read. It takes the versions after the data: they may be
// too new, which makes the client stricter than necessary, but they are never too old.
func (a *clientConn) answerRead(ctx context.Context, h *handle, c clientproto.Call) {
	answer := clientproto.Answer{ID: c.ID, Err: checkCallRange(h, c, clientproto.ReadMax)}
	buffer, _ := readBuffers.Get().(*[]byte)
	defer readBuffers.Put(buffer)
	if answer.Err == nil {
		if uint64(cap(*buffer)) < c.Length {
			*buffer = make([]byte, c.Length)
		}
		answer.Err = h.device.ReadAt(ctx, (*buffer)[:c.Length], c.Offset)
	}
	if answer.Err == nil && h.Snapshot == 0 {
		first, count := store.Objects(c.Offset, c.Length, h.image.ObjectSize())
		for index := range count {
			answer.Versions = append(answer.Versions, h.image.ShownVersion(first+index))
		}
		if a.server.commitOnSharing.Load() {
			answer.Err = toClientError(a.server.cfg.Tail.AwaitApplied(ctx, a.newestForeign(answer.Versions)))
		}
	}
	if answer.Err == nil {
		answer.Body = (*buffer)[:c.Length]
	}
	a.answer(ctx, answer)
}

func checkCallRange(h *handle, c clientproto.Call, limit uint64) error {
	if size := h.device.Info().Size; c.Length == 0 || c.Length > limit || c.Offset > size || c.Length > size-c.Offset {
		return fault.New(fault.Usage, "%d bytes at %d cannot be asked for of an image of %d", c.Length, c.Offset, size)
	}
	return nil
}

// respond answers the calls whose bodies are JSON.
func (a *clientConn) respond(ctx context.Context, h *handle, c clientproto.Call) (any, error) {
	r := a.server
	switch c.Verb {
	case clientproto.Extents:
		return withBody(c, func(bitmap string) ([]nbd.Extent, error) { return extentsFor(ctx, h, c, bitmap) })
	case clientproto.Bitmaps:
		var names []string
		for _, b := range h.device.Bitmaps(ctx) {
			if string(c.Body) == "true" {
				b.Name += "@" + b.ID
			}
			names = append(names, b.Name)
		}
		return names, nil
	case clientproto.Claim:
		return withBody(c, func(req clientproto.ClaimRequest) (clientproto.ClaimReply, error) { return a.claim(ctx, h, req) })
	case clientproto.Lookup:
		return withBody(c, func(name clientproto.Name) (clientproto.Opened, error) {
			d, err := a.lookUp(ctx, c.Subject, name)
			return clientproto.Opened{Description: d, Shared: h != nil && h.image.Shared(), Cleared: r.table.Cleared(d.Image)}, err
		})
	case clientproto.Recovered:
		return withBody(c, func(report clientproto.Recovery) (clientproto.Verdict, error) { return a.recovered(ctx, report) })
	case clientproto.Leave:
		return nil, toClientError(r.withLock(ctx, a.leave))
	default:
		return nil, fault.New(fault.Usage, "there is no call %d", c.Verb)
	}
}

// claim waits until no other writer has the image. It lets the client try again if the other writer is idle and has
// flushed, because that may be the source of a live migration.
func (a *clientConn) claim(ctx context.Context, h *handle, req clientproto.ClaimRequest) (clientproto.ClaimReply, error) {
	if req.Yielded != 0 {
		if err := a.server.rights.checkUnchangedSince(ctx, h.image, req.Yielded); err != nil {
			return clientproto.ClaimReply{}, toClientError(err)
		}
	}
	before := h.activity.changes.Load()
	err := a.server.rights.awaitWritable(ctx, h.image, a.id)
	if req.Patient && fault.CodeOf(err) == fault.Busy && h.activity.idleSince(before) {
		return clientproto.ClaimReply{Again: true}, nil
	}
	return clientproto.ClaimReply{}, toClientError(err)
}

func withBody[Body, Reply any](c clientproto.Call, f func(Body) (Reply, error)) (any, error) {
	var body Body
	if err := json.Unmarshal(c.Body, &body); err != nil {
		return nil, fault.New(fault.Usage, "call %d: %w", c.Verb, err)
	}
	return f(body)
}

func extentsFor(ctx context.Context, h *handle, c clientproto.Call, bitmap string) ([]nbd.Extent, error) {
	if err := checkCallRange(h, c, ops.ImageBytesMax); err != nil {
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

// lookUp describes the image or snapshot of a name. Without a name it describes the subject s, which the client has
// just opened and which must therefore show the cached writes of other clients. With neither, it only confirms that the
// directory is served.
func (a *clientConn) lookUp(ctx context.Context, s clienttable.Subject, name clientproto.Name) (clientproto.Description, error) {
	l := &a.server.cfg
	if err := l.Ops.Settled(ctx); err != nil {
		return clientproto.Description{}, toClientError(err)
	}
	if name.Image == "" && s.Image == 0 {
		return clientproto.Description{}, nil
	}
	if name.Image == "" {
		if h := a.handle(s); h != nil && s.Snapshot == 0 {
			a.server.rights.flushLeaseOnOpen(ctx, h.image, a.id)
		}
		return a.describe(s)
	}
	image, err := ops.FindImage(l.Replica, name.Image)
	if err != nil {
		return clientproto.Description{}, ops.InDirectory(l.Dir.Name, err)
	}
	s = clienttable.Subject{Image: image.ID()}
	if name.Snapshot != "" {
		snapshot, err := ops.FindSnapshot(image, name.Snapshot)
		if err != nil {
			return clientproto.Description{}, ops.InDirectory(l.Dir.Name, err)
		}
		s.Snapshot = snapshot.ID()
	}
	return a.describe(s)
}

// leave removes the client from the table, unless an operator still has to see its eviction. The caller holds the
// operation lock.
func (a *clientConn) leave(openCtx context.Context) error {
	r := a.server
	if c := r.table.Get(a.id); c == nil || c.Evicted && len(c.Holds) == 0 || r.connOf(a.id) != a {
		return nil
	}
	defer a.refreshHandles()
	err := r.logNotices(events.Notice{What: events.ClientLeft, Client: a.id})
	if fault.CodeOf(err) == fault.NoSpace { // the client does not retry
		r.mu.Lock()
		defer r.mu.Unlock()
		if !r.closed {
			r.running.Go(func() { a.leaveWhenSpace(openCtx) })
		}
	}
	return err
}

// leaveWhenSpace retries leave as soon as the log has space.
func (a *clientConn) leaveWhenSpace(openCtx context.Context) {
	r := a.server
	for wait.Sleep(openCtx, spacePollInterval) {
		if r.cfg.Journal.Room(diskspace.Placed, 0) != nil {
			continue
		}
		if err := r.withLock(openCtx, a.leave); err == nil || fault.CodeOf(err) == fault.NoSpace { // after NoSpace, leave has started another retry
			return
		}
	}
}
