package attach

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/fault"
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

// placement is a client's change on its way into the log. It implements [Writer.Guard].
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

// change submits a change of data. If the change is refused, it may be saved in a conflict image.
func (a *clientConn) change(ctx context.Context, e events.Entry) {
	image, err := a.writableImage(e)
	if err == nil {
		err = a.submit(ctx, image, e, e.Version != 0)
	}
	a.handleUnplaced(ctx, e, err, e.Version != 0 || len(e.Before) > 0)
}

// handleUnplaced handles the result of submitting a change. A change that was already acknowledged to a guest must not
// be dropped, so it goes to a conflict image.
func (a *clientConn) handleUnplaced(ctx context.Context, e events.Entry, err error, answered bool) {
	if errors.Is(err, errNoRight) || answered && isRefusal(err) {
		err = a.saveRefused(ctx, e, err)
	}
	if err != nil {
		a.sendFailed(e.Request.Number, err, false)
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

// writableImage returns the image of a change if the client has the right to make it. Under an unbroken lease every
// object has a version from before the lease or from the client's own requests, so the request need only name the
// lease.
func (a *clientConn) writableImage(e events.Entry) (*store.Image, error) {
	id, _, _, _ := events.Range(e.Event)
	h, replayed := a.handle(clienttable.Subject{Image: id}), e.Version != 0
	switch {
	case h == nil || h.Mode < events.Writing:
		return nil, errNoRight
	case h.Spoiled && !h.image.Shared(): // an earlier write was refused, and this one may depend on it
		return nil, errNoRight
	case replayed:
		return h.image, a.server.checkReplayVersion(e)
	case h.Spoiled || len(e.Before) > 0 && (h.Mode != events.Caching || e.Before[0] != h.Since):
		return nil, errNoRight
	}
	h.activity.change(false)
	return h.image, nil
}

// submit places a change in the log, or returns why it could not. If exact is set, the objects must have the versions
// in e.Before.
func (a *clientConn) submit(ctx context.Context, image *store.Image, e events.Entry, exact bool) error {
	p := &placement{from: a, request: e.Request, exact: exact}
	p.outcome = clienttable.Outcome{Number: e.Request.Number, Version: e.Version, Before: e.Before, Refused: e.Request.Refused}
	c := writer.Change{Image: image, Event: e.Event, Guard: p, Safe: a.soft != nil}
	_, c.Offset, c.Length, _ = events.Range(e.Event)
	if written, ok := e.Event.(events.Written); ok {
		c.Bytes = len(written.Data)
	}
	if err := checkRange(&c); err != nil {
		return err
	}
	p.first, _ = store.Objects(c.Offset, c.Length, image.ObjectSize())
	w := a.server.cfg.Writer
	if w.Submit(ctx, c, p.done); !errors.Is(p.unplaced, errUnsafe) {
		return p.unplaced
	}
	// Pause the writer during the sync. Otherwise a client that keeps writing could starve this one.
	if err := w.Pause(); err != nil {
		return err
	}
	defer w.Resume()
	if err := a.server.cfg.Tail.Sync(ctx); err != nil {
		return err
	}
	p.unplaced = nil
	w.SubmitParts(ctx, []writer.Change{c}, new(atomic.Bool), p.done)
	return p.unplaced
}

func checkRange(c *writer.Change) error {
	if c.Length > 0 && c.Bytes <= events.PayloadMax && c.Offset < ops.ImageBytesMax && c.Length <= ops.ImageBytesMax {
		if _, count := store.Objects(c.Offset, c.Length, c.Image.ObjectSize()); count <= events.ObjectsPerEntryMax {
			return nil
		}
	}
	return fault.New(fault.Usage, "%d bytes at %d are no change that one entry holds", c.Length, c.Offset)
}

// Admit implements [Writer.Guard].
func (p *placement) Admit(position events.Position, versions []events.Position) error {
	a, o := p.from, &p.outcome
	switch {
	case a.stopped.Load():
		return writer.ErrClosed
	case p.exact && !slices.Equal(versions, o.Before):
		return mismatch(p.first, o.Before, versions)
	case a.server.commitOnSharing.Load() && !p.exact:
		if a.newestForeign(versions) != 0 {
			return errUnsafe
		}
		a.recordOwn(position)
	}
	p.position, o.Version, o.Before = position, cmp.Or(o.Version, position), slices.Clone(versions)
	a.placed = position
	a.inFlight.Add(1)
	return nil
}

// Admitted implements [Writer.Guard].
func (p *placement) Admitted() (events.Request, events.Position, []events.Position) {
	return p.request, p.outcome.Version, p.outcome.Before
}

func mismatch(first uint64, want, have []events.Position) error {
	for i := range min(len(want), len(have)) {
		if want[i] != have[i] {
			return fault.New(fault.VersionMismatch, "object %d has version %v where %v was expected", first+uint64(i), have[i], want[i])
		}
	}
	return fault.New(fault.VersionMismatch, "it names %d versions for %d objects", len(want), len(have))
}

func (p *placement) done(err error) {
	if p.position == 0 { // still in the submitting goroutine
		p.unplaced = err
		return
	}
	a := p.from
	idle := a.inFlight.Add(-1) == 0 && !a.more.Load()
	if err != nil {
		a.sendFailed(p.request.Number, err, false)
		return
	}
	a.sendDone(p.outcome, p.position, idle)
}

// newestForeign returns the newest of the versions that is neither safe nor the client's own, or zero.
func (a *clientConn) newestForeign(versions []events.Position) (newest events.Position) {
	safe := a.server.cfg.Tail.Marks().Safe.Position
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.own) > ownMax {
		maps.DeleteFunc(a.own, func(p events.Position, _ struct{}) bool { return p <= safe })
	}
	for _, v := range versions {
		if _, own := a.own[v]; v > safe && !own {
			newest = max(newest, v)
		}
	}
	return newest
}

func (a *clientConn) recordOwn(p events.Position) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.own[p] = struct{}{}
}
