package journal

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
)

// extentsMax bounds the extents of one answer: the client asks on from there.
const extentsMax = 8192

//nolint:gochecknoglobals // memory that belongs to nobody
var readBuffers = sync.Pool{New: func() any { return new([]byte) }}

// call begins to answer a call. An error ends the pipe.
func (a *attachment) call(ctx context.Context, body []byte) error {
	c, err := clientproto.DecodeCall(body)
	switch {
	case err != nil:
		return err
	case c.Verb == clientproto.Returned:
		a.returned.Store(c.ID)
		a.reception.rights.changed.Notify()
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
		h.device.Flush(ctx, func(err error) { a.answer(ctx, clientproto.Answer{ID: c.ID, Err: toAttached(err)}) })
	case c.Verb == clientproto.Read:
		a.working.Go(func() { a.readFor(ctx, h, c) })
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

func (a *attachment) answer(ctx context.Context, answer clientproto.Answer) {
	if answer.Err != nil && (ctx.Err() != nil || wait.Fired(a.reception.cfg.Ended())) {
		answer.Err = errClosed
	}
	a.conn.Send(a.calls.Add(-1) == 0, answer.Append)
}

// readFor answers a read with the versions of what it shows. Those are taken afterwards: they may be too new, which
// makes a client stricter than it need be, but never too old.
func (a *attachment) readFor(ctx context.Context, h *handle, c clientproto.Call) {
	answer := clientproto.Answer{ID: c.ID, Err: checkAsked(h, c, clientproto.ReadMax)}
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
		if a.reception.commitOnSharing.Load() {
			answer.Err = toAttached(a.reception.cfg.Tail.AwaitApplied(ctx, a.foreign(answer.Versions)))
		}
	}
	if answer.Err == nil {
		answer.Body = (*buffer)[:c.Length]
	}
	a.answer(ctx, answer)
}

func checkAsked(h *handle, c clientproto.Call, most uint64) error {
	if size := h.device.Info().Size; c.Length == 0 || c.Length > most || c.Offset > size || c.Length > size-c.Offset {
		return fault.New(fault.Usage, "%d bytes at %d cannot be asked for of an image of %d", c.Length, c.Offset, size)
	}
	return nil
}

// respond answers the calls that speak JSON.
func (a *attachment) respond(ctx context.Context, h *handle, c clientproto.Call) (any, error) {
	r := a.reception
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
		return withBody(c, func(said clientproto.Recovery) (clientproto.Verdict, error) { return a.recovered(ctx, said) })
	case clientproto.Leave:
		return nil, toAttached(r.alone(ctx, a.leave))
	default:
		return nil, fault.New(fault.Usage, "there is no call %d", c.Verb)
	}
}

// claim waits for the image's other writers. One that is idle and flushed may be the source of a live migration.
func (a *attachment) claim(ctx context.Context, h *handle, req clientproto.ClaimRequest) (clientproto.ClaimReply, error) {
	if req.Yielded != 0 {
		if err := a.reception.rights.unchangedSince(ctx, h.image, req.Yielded); err != nil {
			return clientproto.ClaimReply{}, toAttached(err)
		}
	}
	before := h.activity.changes.Load()
	err := a.reception.rights.clear(ctx, h.image, a.id)
	if req.Patient && fault.CodeOf(err) == fault.Busy && h.activity.idleSince(before) {
		return clientproto.ClaimReply{Again: true}, nil
	}
	return clientproto.ClaimReply{}, toAttached(err)
}

func withBody[Body, Reply any](c clientproto.Call, f func(Body) (Reply, error)) (any, error) {
	var body Body
	if err := json.Unmarshal(c.Body, &body); err != nil {
		return nil, fault.New(fault.Usage, "call %d: %w", c.Verb, err)
	}
	return f(body)
}

func extentsFor(ctx context.Context, h *handle, c clientproto.Call, bitmap string) ([]nbd.Extent, error) {
	if err := checkAsked(h, c, imageBytesMax); err != nil {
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

// lookUp describes what has a name. Without one it describes a subject that the client has just opened, which is
// to show what others have written to it. With neither it only shows that the directory is served.
func (a *attachment) lookUp(ctx context.Context, s clienttable.Subject, name clientproto.Name) (clientproto.Description, error) {
	l := &a.reception.cfg
	if err := l.Ops.settled(ctx); err != nil {
		return clientproto.Description{}, toAttached(err)
	}
	if name.Image == "" && s.Image == 0 {
		return clientproto.Description{}, nil
	}
	if name.Image == "" {
		if h := a.handle(s); h != nil && s.Snapshot == 0 {
			a.reception.rights.opened(ctx, h.image, a.id)
		}
		return a.describe(s)
	}
	image, err := imageOf(l.Replica, name.Image)
	if err != nil {
		return clientproto.Description{}, InDirectory(l.Dir.Name, err)
	}
	s = clienttable.Subject{Image: image.ID()}
	if name.Snapshot != "" {
		snapshot, err := snapshotOf(image, name.Snapshot)
		if err != nil {
			return clientproto.Description{}, InDirectory(l.Dir.Name, err)
		}
		s.Snapshot = snapshot.ID()
	}
	return a.describe(s)
}

// leave forgets a client, unless there is something that an operator is to see. It is called in a turn.
func (a *attachment) leave(life context.Context) error {
	r := a.reception
	if c := r.table.Get(a.id); c == nil || c.Evicted && len(c.Holds) == 0 || r.attachment(a.id) != a {
		return nil
	}
	defer a.refreshHandles()
	err := r.note(events.Notice{What: events.ClientLeft, Client: a.id})
	if fault.CodeOf(err) == fault.NoSpace { // the client does not ask again
		r.mu.Lock()
		defer r.mu.Unlock()
		if !r.closed {
			r.running.Go(func() { a.leaveWithRoom(life) })
		}
	}
	return err
}

// leaveWithRoom has a client leave as soon as the log has room for that.
func (a *attachment) leaveWithRoom(life context.Context) {
	r := a.reception
	for wait.Sleep(life, roomLook) {
		if r.cfg.Journal.Room(diskspace.Placed, 0) != nil {
			continue
		}
		if err := r.alone(life, a.leave); err == nil || fault.CodeOf(err) == fault.NoSpace { // then another has begun
			return
		}
	}
}
