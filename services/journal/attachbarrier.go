package journal

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/store"
)

// passBarrier carries out a request that is no change of data, and answers when it is safe.
func (a *attachment) passBarrier(ctx context.Context, e events.Entry) {
	r := a.reception
	err := a.carryOut(ctx, e)
	if e.Version != 0 && (refuses(err) || fault.CodeOf(err) == fault.Denied) {
		var about clienttable.Subject
		if e.Notice != nil {
			about = clienttable.Subject{Image: e.Notice.Image, Snapshot: e.Notice.Snapshot}
		}
		text := fmt.Sprintf("request %d, first carried out at %v, is refused: %v", e.Request.Number, e.Version, err)
		e.Request.Refused = true
		err = r.alone(ctx, func(context.Context) error { return a.noteRefusal(about, text, e.Request) })
	}
	if err == nil {
		r.sweep(ctx)
	}
	c := r.table.Get(a.id)
	if err == nil && (c == nil || c.Last != e.Request.Number) {
		err = errClosed // it was cleared meanwhile
	}
	a.barrier.Store(false)
	if err != nil {
		a.fail(e.Request.Number, InDirectory(r.cfg.Dir.Name, err), true)
		return
	}
	if e.Notice != nil && e.Notice.Mode == events.Caching {
		r.rights.tell(a) // first, so that the writes which wait for this find the lease
	}
	a.done(c.Outcomes[len(c.Outcomes)-1], c.Position, true)
}

func (a *attachment) carryOut(ctx context.Context, e events.Entry) error {
	r := a.reception
	if e.Version != 0 {
		if err := r.replayable(e); err != nil {
			return err
		}
		if c := r.table.Get(a.id); c != nil && c.Evicted && c.EvictedAt >= r.history().ancestry(e.Version) &&
			(e.Notice == nil || e.Notice.Mode != events.Unheld) {
			return fault.New(fault.VersionMismatch, "the client was evicted")
		}
	}
	if e.Notice != nil {
		return r.alone(ctx, func(life context.Context) error { return a.hold(life, e) })
	}
	l := &r.cfg
	asked := e // an orphan gives it a notice
	op := operation{isolation: sharing, recovers: e.Version != 0, client: &asked}
	op.intend = func() (events.Event, error) {
		intent, err := a.intend(&asked)
		switch {
		case err != nil:
			return intent, err
		case !op.recovers:
			return intent, r.unforeseen(asked, op.destroys)
		}
		if err = r.unwritten(intent, &asked); err == nil && op.frees {
			err = a.vacate(intent, asked)
		}
		return intent, err
	}
	switch intent := e.Event.(type) {
	case events.ImageResized:
		image, ok := l.Replica.Image(intent.Image)
		shrinks := ok && intent.Size < image.Size()
		op.isolation, op.destroys, op.frees = excluding, shrinks, shrinks
	case events.ImageUnlinked:
		op.isolation, op.destroys, op.frees = excluding, true, true
	case events.SnapshotsCreated:
		op.isolation = ordering
		op.callsIn = func(id events.ImageID) bool { return intent.Group || slices.Contains(intent.Images, id) }
	}
	if _, err := l.Ops.run(ctx, op); err != nil {
		return err
	}
	if err := l.Ops.settled(ctx); err != nil || op.recovers {
		return err
	}
	return l.Confirmed(ctx, nil)
}

// unforeseen refuses a resizing that has become a shrinking on its way. It is called in the operation's turn.
func (r *reception) unforeseen(e events.Entry, destroys bool) error {
	f, _ := e.Event.(events.ImageResized)
	if image, ok := r.cfg.Replica.Image(f.Image); ok && f.Size < image.Size() && (!destroys || len(e.Before) > 0 && e.Before[0] != image.Version()) {
		return fault.New(fault.Busy, "image %q has grown meanwhile, and would shrink from %d to %d bytes", image.Name(), image.Size(), f.Size)
	}
	return nil
}

// unwritten refuses the replay of an operation that would destroy or freeze what was written after it. The version
// of an image does not tell: writes leave it alone. It is called in the operation's turn.
func (r *reception) unwritten(intent events.Event, e *events.Entry) error {
	l := &r.cfg
	for _, id := range store.ImagesOf(intent) {
		image, ok := l.Replica.Image(id)
		takes := e.Notice != nil // it makes an orphan
		switch f := intent.(type) {
		case events.ImageRemoved, events.SnapshotsCreated:
			takes = true
		case events.ImageResized:
			takes = ok && f.Size < image.Size()
		}
		if !ok || !takes {
			continue
		}
		if err := l.Tail.Drain(l.Ops.Context()); err != nil {
			return err
		}
		if image.HasLater(e.Version) {
			return fault.New(fault.VersionMismatch, "image %s was changed after %v", image.Name(), e.Version)
		}
	}
	return nil
}

// vacate is [attachment.endAgain] for a removal or a shrinking that is about to be replayed.
func (a *attachment) vacate(intent events.Event, e events.Entry) error {
	switch intent.(type) {
	case events.ImageRemoved, events.ImageResized:
		if before, err := a.reception.cfg.Replica.Check(intent); err == nil && slices.Equal(before, e.Before) {
			return a.endAgain(store.ImagesOf(intent)[0], e.Version, events.Reading, events.Unheld)
		}
	}
	return nil
}

// intend decides what a client's operation makes true. Numbers for what is new are given here.
func (a *attachment) intend(e *events.Entry) (events.Event, error) {
	r := a.reception.cfg.Replica
	switch f := e.Event.(type) {
	case events.ImageCreated: // a replay keeps its number while that is free
		if next := r.NextImageID(); e.Version == 0 || f.Image < next || f.Image > next+imagesInDirectory {
			f.Image = next
		}
		f.ObjectSize = cmp.Or(f.ObjectSize, store.ObjectSizeDefault)
		return f, cmp.Or(checkImage(f.Name, f.Size, f.ObjectSize), roomForName(r, f.Name))
	case events.ImageResized:
		return f, checkSize(f.Size)
	case events.ImageRenamed:
		return f, distinctImage(r, f.To, f.Image)
	case events.ImageLinked:
		return f, distinctImage(r, f.Name, 0)
	case events.ImageUnlinked:
		return a.unlink(e, f), nil
	case events.SnapshotsCreated:
		name := ""
		if !f.Group && len(f.Images) == 1 {
			image, _, err := findSubject(a.reception.cfg.Copy, clienttable.Subject{Image: f.Images[0]})
			if err != nil {
				return nil, err
			}
			name = image.Name()
		}
		intent, _, err := a.reception.cfg.Snapshots.intend(name, f.Name)
		return intent, cmp.Or(checkName(f.Name), err)
	}
	return nil, fault.New(fault.Usage, "a client cannot ask for %T", e.Event)
}

// orphanEnding ends the name of an image that was removed by a client which still has it open.
func orphanEnding(id events.ImageID) string { return ".orphan-" + strconv.Itoa(int(id)) }

// unlink decides what it means to take a name away. An image that only this client has open stays as an orphan.
func (a *attachment) unlink(e *events.Entry, f events.ImageUnlinked) events.Event {
	l := &a.reception.cfg
	image, ok := l.Replica.Image(f.Image)
	if !ok || !slices.Equal(image.Names(), []string{f.Name}) {
		return f
	}
	open := l.Sessions.count(func(k sessionKey) bool { return k.image == f.Image })
	holders := a.reception.table.Holders(func(h clienttable.Hold) bool { return h.Image == f.Image })
	if open != 1 || len(holders) != 1 || holders[0].Client != a.id || len(image.Snapshots()) > 0 {
		return events.ImageRemoved{Image: f.Image}
	}
	e.Notice = &events.Notice{What: events.ImageOrphaned, Client: a.id, Image: f.Image}
	return events.ImageRenamed{Image: f.Image, From: f.Name, To: events.DeriveName(f.Name, orphanEnding(f.Image))}
}

// sweep removes the orphans that nobody holds any more. One that was given another name is spared.
func (r *reception) sweep(ctx context.Context) {
	l := &r.cfg
	for _, id := range r.table.Orphans() {
		image, ok := l.Replica.Image(id)
		if !ok || len(image.Names()) > 1 || !strings.HasSuffix(image.Name(), orphanEnding(id)) ||
			len(r.table.Holders(func(h clienttable.Hold) bool { return h.Image == id })) > 0 {
			continue
		}
		op := operation{isolation: excluding, destroys: true, frees: true, recovers: true}
		op.intend = func() (events.Event, error) { return events.ImageRemoved{Image: id}, nil }
		if _, err := l.Ops.run(ctx, op); err != nil && ctx.Err() == nil {
			l.Dir.Log.Warn("an orphan cannot be removed yet", "image", image.Name(), "error", err)
		}
	}
}
