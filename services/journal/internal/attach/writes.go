package attach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"unicode"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/writer"
)

// ownMax is how many of a client's own positions are recorded before the safe ones are dropped.
const ownMax = 4096

var (
	errNoRight = fault.New(fault.VersionMismatch, "the client has lost its right to write to the image")
	errUnsafe  = errors.New("another client's change is not safe yet")
)

// placement is a client's change on its way into the log. It implements [writer.Guard].
type placement struct {
	from *clientConn
	// outcome starts with the Version and Before that a replayed request demands.
	outcome  clienttable.Outcome
	request  events.Request
	exact    bool
	first    uint64          // index of the first object
	position events.Position // zero until the change is placed
	unplaced error           // why it was not placed
}

// change submits a client's write, discard or zeroing. If the change is refused, it may be saved in a conflict image, a
// separate image that keeps refused writes for an operator. That happens if the client has lost its right to write, or
// has already acknowledged the change to its guest, as it has for a replay or under a lease.
func (cc *clientConn) change(ctx context.Context, e events.Entry) {
	replayed := e.Version != 0
	underLease := len(e.Before) > 0
	image, err := cc.writableImage(e)
	if err == nil {
		err = cc.submit(ctx, image, e, replayed)
	}
	cc.handleUnplaced(ctx, e, err, replayed || underLease)
}

// handleUnplaced handles a client's change that could not be given a position in the journal. err is the reason, and
// nil does nothing. The change is saved in a conflict image, a separate image that keeps refused writes, in two cases:
// the client has lost its right to write, or the change is refused although the client has already acknowledged it to
// its guest (answered). Any other error is sent to the client.
func (cc *clientConn) handleUnplaced(ctx context.Context, e events.Entry, err error, answered bool) {
	if errors.Is(err, errNoRight) || (answered && isRefusal(err)) {
		err = cc.saveRefused(ctx, e, err)
	}
	if err != nil {
		cc.sendFailed(e.Request.Number, err, false)
	}
}

// isRefusal reports whether an error means that a request does not fit the directory and never will.
func isRefusal(err error) bool {
	switch fault.CodeOf(err) {
	case fault.VersionMismatch, fault.Exists, fault.NotFound, fault.ReadOnly, fault.Usage, fault.Busy:
		return !errors.Is(err, ops.ErrQueueFull)
	default:
		return errors.Is(err, writer.ErrBeyondEnd)
	}
}

// writableImage returns the image that a client's change is for, or an error if the client has no right to make the
// change. A change that is not a replay also marks the image's writer as active.
//
// A change that was cached under a lease names the start of that lease in e.Before[0], and need not name the versions
// of its objects. While the lease lasts, no other client can have changed them.
func (cc *clientConn) writableImage(e events.Entry) (*store.Image, error) {
	id, _, _, _ := events.Range(e.Event)
	h := cc.handle(clienttable.Subject{Image: id})
	replayed := e.Version != 0
	switch {
	case h == nil || h.Mode < events.Writing:
		return nil, errNoRight
	case h.Spoiled && !h.image.Shared(): // an earlier write was refused, and this one may depend on it
		return nil, errNoRight
	case replayed:
		return h.image, cc.server.checkReplayVersion(e)
	case h.Spoiled:
		return nil, errNoRight
	case len(e.Before) > 0 && (h.Mode != events.Caching || e.Before[0] != h.Since): // the lease that it names has ended
		return nil, errNoRight
	}
	h.activity.recordChange(false)
	return h.image, nil
}

// submit passes a client's change to the writer, which gives it a position in the journal, and returns an error if it
// gets none. Once the change has a position, the client is answered asynchronously. If exact is set, the change is
// refused unless its objects have the versions in e.Before.
func (cc *clientConn) submit(ctx context.Context, image *store.Image, e events.Entry, exact bool) error {
	c, p, err := cc.prepare(image, e, exact)
	if err != nil {
		return err
	}
	w := cc.server.cfg.Writer
	w.Submit(ctx, c, p.done)
	if !errors.Is(p.unplaced, errUnsafe) {
		return p.unplaced
	}

	// The change builds on another client's change that is not durable yet, so sync the journal and submit it again. Pause
	// the writer during the sync. Otherwise a client that keeps writing could starve this one.
	if err := w.Pause(); err != nil {
		return err
	}
	defer w.Resume()
	if err := cc.server.cfg.Applier.Sync(ctx); err != nil {
		return err
	}
	p.unplaced = nil
	w.SubmitParts(ctx, []writer.Change{c}, new(atomic.Bool), p.done) // a non-nil flag lets the change bypass the pause
	return p.unplaced
}

// prepare turns a client's request into a change for the writer, and the guard that decides on its position.
func (cc *clientConn) prepare(image *store.Image, e events.Entry, exact bool) (writer.Change, *placement, error) {
	p := &placement{from: cc, request: e.Request, exact: exact}
	p.outcome = clienttable.Outcome{Number: e.Request.Number, Version: e.Version, Before: e.Before, Refused: e.Request.Refused}
	c := writer.Change{
		Image:    image,
		Event:    e.Event,
		Guard:    p,
		Durable:  cc.soft != nil,
		Replayed: e.Version != 0 || e.Request.Refused,
	}
	_, c.Offset, c.Length, _ = events.Range(e.Event)
	if written, ok := e.Event.(events.Written); ok {
		c.Bytes = len(written.Data)
	}
	if err := checkRange(&c); err != nil {
		return c, nil, err
	}
	if e.Version != 0 {
		cc.recordReplay(image.ID())
	}
	p.first, _ = store.Objects(c.Offset, c.Length, image.ObjectSize())
	return c, p, nil
}

// checkRange refuses a change that is empty, or too large for one entry.
func checkRange(c *writer.Change) error {
	withinLimits := c.Offset < api.ImageBytesMax && c.Length <= api.ImageBytesMax
	if c.Length > 0 && c.Bytes <= events.PayloadMax && withinLimits {
		if _, count := store.Objects(c.Offset, c.Length, c.Image.ObjectSize()); count <= events.ObjectsPerEntryMax {
			return nil
		}
	}
	return fault.New(fault.Usage, "%d bytes at %d are not a valid range for one entry", c.Length, c.Offset)
}

// Admit implements [writer.Guard]: it decides whether a client's change may take the given position. versions are the
// current versions of the objects that it changes. If p.exact is set, they must be the versions that the request
// expects. Otherwise, under the policy CommitOnSharing, Admit returns errUnsafe if another client's change of one of
// the objects is not durable yet.
func (p *placement) Admit(position events.Position, versions []events.Position) error {
	cc := p.from
	o := &p.outcome
	switch {
	case cc.stopped.Load():
		return writer.ErrClosed
	case p.exact && !slices.Equal(versions, o.Before):
		return mismatch(p.first, o.Before, versions)
	case cc.server.commitOnSharing.Load() && !p.exact:
		if cc.newestForeign(versions) != 0 {
			return errUnsafe
		}
		cc.recordOwn(position)
	}

	p.position = position
	if o.Version == 0 { // a replayed request keeps its original version
		o.Version = position
	}
	o.Before = slices.Clone(versions)
	cc.placed = position
	cc.inFlight.Add(1)
	return nil
}

// Admitted implements [writer.Guard].
func (p *placement) Admitted() (events.Request, events.Position, []events.Position) {
	return p.request, p.outcome.Version, p.outcome.Before
}

// mismatch returns the error for objects that have other versions than a request expects. first is the index of the
// first object.
func mismatch(first uint64, want, have []events.Position) error {
	for i := range min(len(want), len(have)) {
		if want[i] != have[i] {
			return fault.New(fault.VersionMismatch, "object %d has version %v where %v was expected", first+uint64(i), have[i], want[i])
		}
	}
	return fault.New(fault.VersionMismatch, "it names %d versions for %d objects", len(want), len(have))
}

// done is called by the writer when a client's change has been logged or has failed, and answers the client. If the
// change never got a position, done only stores the error for the submitting function.
func (p *placement) done(err error) {
	if p.position == 0 { // still in the submitting goroutine
		p.unplaced = err
		return
	}
	cc := p.from
	idle := cc.inFlight.Add(-1) == 0 && !cc.more.Load()
	if err != nil {
		cc.sendFailed(p.request.Number, err, false)
		return
	}
	cc.sendDone(p.outcome, p.position, idle)
}

// newestForeign returns the newest of the given object versions that another client has written and that is not durable
// yet. It returns zero if there is none.
func (cc *clientConn) newestForeign(versions []events.Position) (newest events.Position) {
	safe := cc.server.cfg.Applier.Safe()
	cc.mu.Lock()
	defer cc.mu.Unlock()
	if len(cc.own) > ownMax {
		maps.DeleteFunc(cc.own, func(p events.Position, _ struct{}) bool { return p <= safe })
	}
	for _, v := range versions {
		if _, own := cc.own[v]; v > safe && !own {
			newest = max(newest, v)
		}
	}
	return newest
}

func (cc *clientConn) recordOwn(p events.Position) {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	cc.own[p] = struct{}{}
}

var errBaseRefused = fault.New(fault.VersionMismatch, "it depends on a write that was refused")

// softWrites records the versions of the latest requests of a soft master, indexed by request number modulo the size.
type softWrites struct {
	taken [clienttable.OutcomesMax]struct {
		number  uint64
		version events.Position
	}
}

// resolve completes the versions that a soft master's write expects, in e.Before. A soft master does not know the
// versions of its own undelivered writes, so it refers to them by a position with tag 0, whose entry number says how
// many requests to go back. resolve replaces each such reference by the version that the earlier write received. It
// fails if that write was refused.
func (s *softWrites) resolve(e events.Entry) error {
	for i, named := range e.Before {
		if named == 0 || named.Tag() != 0 {
			continue
		}
		number := e.Request.Number - uint64(named.Entry())
		earlier := s.taken[number%clienttable.OutcomesMax]
		if earlier.number != number {
			return errBaseRefused
		}
		e.Before[i] = earlier.version
	}
	return nil
}

// softWrite validates and submits a write of a soft master. An error ends the connection.
func (cc *clientConn) softWrite(ctx context.Context, body []byte) error {
	write, err := clientproto.DecodeSoft(body)
	if err != nil {
		return err
	}
	e, err := cc.decodeRequest(write.Request)
	if err != nil || cc.stopped.Load() {
		return err
	}
	switch e.Event.(type) {
	case events.Written, events.Discarded, events.Zeroed:
	default:
		return clientproto.ErrMalformed
	}
	if e.Version != 0 || !cc.replayed.Load() {
		return clientproto.ErrMalformed
	}
	if cc.soft == nil {
		cc.soft = &softWrites{}
	}
	id, _, _, _ := events.Range(e.Event)
	if err = cc.placeSoft(ctx, id, write, e); err != nil {
		// A conflict image takes its name and size from this description.
		cc.known = []clientproto.Description{{
			Image: id, Name: write.Name, Size: write.Size, ObjectSize: write.ObjectSize,
		}}
		cc.handleUnplaced(ctx, e, err, true)
		return nil
	}
	taken := &cc.soft.taken[e.Request.Number%clienttable.OutcomesMax]
	taken.number = e.Request.Number
	taken.version = cc.placed
	return nil
}

// placeSoft submits a soft master's write to the image id, or returns why the write cannot enter the journal. A soft
// master has no hold, so the image is opened for this write alone. The write is refused if the image has another
// writer, or if its objects no longer have the versions that the soft master saw.
func (cc *clientConn) placeSoft(ctx context.Context, id events.ImageID, write clientproto.Soft, e events.Entry) error {
	srv := cc.server
	if err := cc.soft.resolve(e); err != nil {
		return err
	}
	// Refuse the write if the history has lost the version of the image that the soft master saw. The image's ID may then
	// belong to another image. The objects' versions would not reveal that, because an unwritten object has the same
	// version in every image.
	here := srv.history()
	if write.ImageVersion.Tag() >= here.tags[0].Tag && !here.has(write.ImageVersion) {
		return fault.New(fault.VersionMismatch, "the image was at version %v, which is lost", write.ImageVersion)
	}

	h, err := cc.open(ctx, clienttable.Hold{Image: id, Mode: events.Reserving})
	if fault.CodeOf(err) == fault.Denied {
		return fault.New(fault.ReadOnly, "%w", err)
	} else if err != nil {
		return err
	}
	defer h.close()

	if h.image.Shared() {
		srv.rights.flushLeaseOnOpen(ctx, h.image, cc.id) // this ends another client's lease
	}
	srv.rights.mu.Lock()
	err = srv.rights.conflict(h.image, cc.id)
	srv.rights.mu.Unlock()
	if err != nil {
		return err
	}
	return cc.submit(ctx, h.image, e, true)
}

// saveRefused redirects a refused change to a conflict image. That is an ordinary image of the target's size, empty
// except for such writes. It is mirrored, and stays until an operator removes it.
func (cc *clientConn) saveRefused(ctx context.Context, e events.Entry, why error) error {
	id, offset, length, _ := events.Range(e.Event)
	conflict := cc.conflicts[id]
	create := !cc.canSaveIn(conflict, offset+length)
	// Journaling a refusal marks the client's hold as spoiled, so that the client loses the image. The client may have
	// reopened the image since the last refusal. Its new hold is not spoiled, so this refusal must be journaled too.
	h := cc.handle(clienttable.Subject{Image: id})
	unspoiled := h != nil && !h.Spoiled
	if create || unspoiled {
		target := cc.describeAsKnown(id)
		endSector := (offset + length + api.SectorBytes - 1) / api.SectorBytes
		target.Size = max(target.Size, endSector*api.SectorBytes)
		if create {
			var err error
			if conflict, err = cc.prepareConflictImage(ctx, id, target); err != nil {
				return err
			}
		}
		text := fmt.Sprintf("request %d to image %s is refused: %v; refused writes are kept in %s",
			e.Request.Number, target.Name, why, conflict.Name())
		err := cc.server.withLock(ctx, func(context.Context) error {
			return cc.logRefusal(clienttable.Subject{Image: id}, text, events.Request{})
		})
		if err != nil {
			return err
		}
		cc.conflicts[id] = conflict
	}

	e.Request.Refused = true
	redirected := events.About(e.Event, func(events.ImageID) events.ImageID { return conflict.ID() })
	return cc.submit(ctx, conflict, events.Entry{Request: e.Request, Event: redirected}, false)
}

// logRefusal journals a notice that says why a client's request was refused, and publishes that reason as an event. If
// request is not zero, the notice's entry also stands for that request in the journal. Pass zero if the request gets an
// entry of its own. The caller holds the operation lock.
func (cc *clientConn) logRefusal(subject clienttable.Subject, text string, request events.Request) error {
	srv := cc.server
	e := events.Notice{What: events.RequestRefused, Client: cc.id, Image: subject.Image, Snapshot: subject.Snapshot, Text: text}.Entry()
	e.Request = request
	if err := srv.logEntry(e); err != nil {
		return err
	}
	srv.cfg.Dir.Log.Error("a client's request is refused", "client", cc.id.String(), "why", text)
	srv.cfg.Dir.EmitAbout(cc.id.String(), events.WritesKept, text)
	cc.refreshHandles()
	return nil
}

// describeAsKnown describes an image as the client knew it. Its ID may be unused by now, or belong to another image.
func (cc *clientConn) describeAsKnown(id events.ImageID) clientproto.Description {
	subject := clienttable.Subject{Image: id}
	i := slices.IndexFunc(cc.known, func(d clientproto.Description) bool { return d.Subject == subject })
	if i >= 0 && api.CheckImage(cc.known[i].Name, cc.known[i].Size, cc.known[i].ObjectSize) == nil {
		return cc.known[i]
	}
	d, _ := cc.describe(subject)
	d.Name = cmp.Or(d.Name, fmt.Sprintf("image-%d", id))
	d.ObjectSize = cmp.Or(d.ObjectSize, store.ObjectSizeDefault)
	return d
}

// canSaveIn reports whether a conflict image, which may be nil, can take a change that ends at an offset.
func (cc *clientConn) canSaveIn(conflict *store.Image, end uint64) bool {
	if conflict == nil || cc.server.cfg.Writer.Removed(conflict) {
		return false
	}
	return !conflict.ReadOnly() && end <= conflict.Size()
}

// prepareConflictImage returns the conflict image that keeps a client's refused writes to the image id, which target
// describes. It reuses the conflict image that an earlier connection of the client has created, or else creates one
// with the size of target. It sets metadata on the conflict image that name the target and the client.
func (cc *clientConn) prepareConflictImage(ctx context.Context, id events.ImageID, target clientproto.Description) (*store.Image, error) {
	cfg := &cc.server.cfg
	run := func(intend func() (events.Event, error)) error {
		_, err := cfg.Ops.Run(ctx, ops.Operation{Isolation: ops.Shared, Recovers: true, Intend: intend})
		return err
	}
	var created events.ImageCreated
	err := cc.server.withLock(ctx, func(context.Context) error {
		created = cc.begun[id]
		return nil
	})
	if err != nil {
		return nil, err
	}

	// begun is the conflict image that was created earlier, if any. Its ID is compared too, because an operator may have
	// renamed it, and given its name to another image.
	begun, _ := ops.FindImage(cfg.Store, created.Name)
	reusable := cc.canSaveIn(begun, target.Size) && begun.ID() == created.Image
	if !reusable {
		create := func() (events.Event, error) {
			name := host.ConflictName(target.Name, cfg.Applier.Marks().Logged.Position)
			created = events.ImageCreated{Image: cfg.Store.NewImageID(), Name: name, Size: target.Size, ObjectSize: target.ObjectSize}
			cc.begun[id] = created
			return created, cmp.Or(api.CheckImageSize(target.Size), ops.CheckImageLimit(cfg.Store))
		}
		if err := run(create); err != nil {
			return nil, err
		}
	}
	conflict, err := ops.FindImage(cfg.Store, created.Name)
	if err != nil {
		return nil, err
	}

	metadata := []events.MetadataSet{
		{Key: host.ConflictOfKey, Value: target.Name},
		{Key: host.ConflictClientKey, Value: cc.id.String()},
		// The name is stored too, because the client may have left the table when an operator looks.
		{Key: host.ConflictClientNameKey, Value: cmp.Or(cc.name, cc.id.String())},
	}
	for _, set := range metadata {
		set.Image = conflict.ID()
		if err := run(func() (events.Event, error) { return set, nil }); err != nil {
			return nil, err
		}
	}
	return conflict, nil
}

// printable replaces the unprintable characters of a client's name, which appears in tables and logs.
func printable(name string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return '?'
	}, name)
}
