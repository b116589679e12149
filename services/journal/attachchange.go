package journal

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
)

// ownMax is how many of a client's own positions are remembered before the safe ones are forgotten.
const ownMax = 4096

var (
	errNoRight = fault.New(fault.VersionMismatch, "the client has lost its right to write to the image")
	errUnsafe  = errors.New("another client's change is not safe yet")
)

// placement is a client's change on its way into the log.
type placement struct {
	from *attachment
	// outcome has Version and Before from the beginning if those are what a replay demands.
	outcome  clienttable.Outcome
	request  events.Request
	exact    bool
	first    uint64          // index of the first object
	position events.Position // once it has its place
	unplaced error           // why it got none
}

// change places a change of data, or keeps it if that is refused.
func (a *attachment) change(ctx context.Context, e events.Entry) {
	image, err := a.entitled(e)
	if err == nil {
		err = a.submit(ctx, image, e, e.Version != 0)
	}
	a.settle(ctx, e, err, e.Version != 0 || len(e.Before) > 0)
}

// settle deals with a change that got no place. One that a guest was told is done cannot simply fail.
func (a *attachment) settle(ctx context.Context, e events.Entry, err error, answered bool) {
	if errors.Is(err, errNoRight) || answered && refuses(err) {
		err = a.keep(ctx, e, err)
	}
	if err != nil {
		a.fail(e.Request.Number, err, false)
	}
}

// refuses reports whether an error says that a request does not fit the directory, and never will.
func refuses(err error) bool {
	switch fault.CodeOf(err) {
	case fault.VersionMismatch, fault.Exists, fault.NotFound, fault.ReadOnly, fault.Usage, fault.Busy:
		return !errors.Is(err, errCrowded)
	default:
		return errors.Is(err, errBeyond)
	}
}

// entitled returns the image of a change that the client has the right to make. Under an unbroken lease every
// object has a version from before the lease or of the client's own earlier requests, so naming the lease is enough.
func (a *attachment) entitled(e events.Entry) (*store.Image, error) {
	id, _, _, _ := events.Range(e.Event)
	h, replayed := a.handle(clienttable.Subject{Image: id}), e.Version != 0
	switch {
	case h == nil || h.Mode < events.Writing:
		return nil, errNoRight
	case h.Spoiled && !h.image.Shared(): // it would lie on top of a hole
		return nil, errNoRight
	case replayed:
		return h.image, a.reception.replayable(e)
	case h.Spoiled || len(e.Before) > 0 && (h.Mode != events.Caching || e.Before[0] != h.Since):
		return nil, errNoRight
	}
	h.activity.change(false)
	return h.image, nil
}

// submit gives a change its place, or returns why it has none. exact demands the versions that it names.
func (a *attachment) submit(ctx context.Context, image *store.Image, e events.Entry, exact bool) error {
	p := &placement{from: a, request: e.Request, exact: exact}
	p.outcome = clienttable.Outcome{Number: e.Request.Number, Version: e.Version, Before: e.Before, Refused: e.Request.Refused}
	c := change{image: image, event: e.Event, placement: p, safe: a.soft != nil}
	_, c.offset, c.length, _ = events.Range(e.Event)
	if written, ok := e.Event.(events.Written); ok {
		c.bytes = len(written.Data)
	}
	if err := checkRange(&c); err != nil {
		return err
	}
	p.first, _ = store.Objects(c.offset, c.length, image.ObjectSize())
	w := a.reception.cfg.Writer
	if w.submit(ctx, c, p.done); !errors.Is(p.unplaced, errUnsafe) {
		return p.unplaced
	}
	// Others wait meanwhile: else one that goes on writing would keep this one out for ever.
	if err := w.pause(); err != nil {
		return err
	}
	defer w.resume()
	if err := a.reception.cfg.Tail.Sync(ctx); err != nil {
		return err
	}
	p.unplaced = nil
	w.submitParts(ctx, []change{c}, new(atomic.Bool), p.done)
	return p.unplaced
}

func checkRange(c *change) error {
	if c.length > 0 && c.bytes <= events.PayloadMax && c.offset < imageBytesMax && c.length <= imageBytesMax {
		if _, count := store.Objects(c.offset, c.length, c.image.ObjectSize()); count <= events.ObjectsPerEntryMax {
			return nil
		}
	}
	return fault.New(fault.Usage, "%d bytes at %d are no change that one entry holds", c.length, c.offset)
}

// judge decides whether the change takes a position, where its objects have these versions. It is called under the
// writer's lock.
func (p *placement) Admit(position events.Position, versions []events.Position) error {
	a, o := p.from, &p.outcome
	switch {
	case a.stopped.Load():
		return errClosed
	case p.exact && !slices.Equal(versions, o.Before):
		return mismatch(p.first, o.Before, versions)
	case a.reception.commitOnSharing.Load() && !p.exact:
		if a.foreign(versions) != 0 {
			return errUnsafe
		}
		a.noteOwn(position)
	}
	p.position, o.Version, o.Before = position, cmp.Or(o.Version, position), slices.Clone(versions)
	a.placed = position
	a.inFlight.Add(1)
	return nil
}

// Admitted implements [writer.Guard].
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
	if p.position == 0 { // this is still the goroutine that submits it
		p.unplaced = err
		return
	}
	a := p.from
	alone := a.inFlight.Add(-1) == 0 && !a.more.Load()
	if err != nil {
		a.fail(p.request.Number, err, false)
		return
	}
	a.done(p.outcome, p.position, alone)
}

// foreign returns the newest of some versions that is neither safe nor the client's own; zero if there is none.
func (a *attachment) foreign(versions []events.Position) (newest events.Position) {
	safe := a.reception.cfg.Tail.Marks().Safe.Position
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

func (a *attachment) noteOwn(p events.Position) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.own[p] = struct{}{}
}
