package store

import (
	"fmt"

	"tidemark/events"
)

// applier carries out the steps of [Store.ApplyRun]: it plans and writes changes of data, and hands
// tags, facts and operations to the parts that keep them. core.applying is held throughout.
type applier struct {
	core       *core
	failed     *failedFiles
	progress   *progress
	layers     *layerStore
	catalogue  *catalogue
	operations *operations
	witnesses  *Witnesses
	clients    *Clients

	verdicts []decision
	plan     plan
	shares   []share
	writers  []*spanWriter // one for each goroutine that has written
}

func (a *applier) applyMessages(ms []events.JournalMessage) error {
	defer func() { a.progress.passed = 0 }()
	whole := 0 // entries from here on that belong to a run which is complete
	for i, m := range ms {
		var err error
		switch m := m.(type) {
		case *events.Batch:
			whole, err = a.applyBatch(m, ms[i+1:], whole, i == 0)
		case *events.TagClaimed:
			if err = a.carryOut(); err == nil {
				err = a.progress.applyTag(m)
			}
		}
		switch {
		case err == nil:
		case i > 0 && refusal(err):
			return a.core.fail(err) // messages before it were applied
		default:
			return err
		}
		if err := a.pass(m.Ends(), whole == 0); err != nil {
			return err
		}
	}
	return a.carryOut()
}

// pass notes that a message was dealt with; between says that no run goes on behind it.
// From where catching up ends versions are exact, and nothing may be missing. Who waits for
// a message's end is told of it.
func (a *applier) pass(end events.Mark, between bool) error {
	was := a.progress.catchingUp()
	a.progress.passed = end.Position
	caughtUp := was && !a.progress.catchingUp()
	witnessed := between && a.witnesses.waiting.Load() > 0
	if caughtUp || witnessed || between && len(a.plan.spans) >= plannedMax {
		if err := a.carryOut(); err != nil {
			return err
		}
	}
	if witnessed {
		a.core.mu.Lock()
		a.progress.applied = end
		a.core.mu.Unlock()
		a.witnesses.arrived(end.Position)
	}
	if caughtUp {
		return a.checkCaughtUp()
	}
	return nil
}

// checkCaughtUp demands, when replay has reached all that was installed, that nothing
// is missing any more.
func (a *applier) checkCaughtUp() error {
	if a.layers.lost == 0 || a.progress.catchingUp() {
		return nil
	}
	for _, l := range a.layers.byID {
		var err error
		l.objects.touched(0, func(index uint64, o *object) bool {
			if o.flags&missing != 0 {
				err = &MismatchError{Position: a.progress.applied.Position, Image: l.owner, Object: index, Want: o.version}
			}
			return err == nil
		})
		if err != nil {
			return a.core.fail(fmt.Errorf("the first sync did not bring an object: %w", err))
		}
	}
	return nil
}

// applyBatch applies a batch, of which the first whole entries are known to belong to a
// complete run; it returns how many of the next batch do. untouched says that nothing was
// applied before it.
func (a *applier) applyBatch(b *events.Batch, next []events.JournalMessage, whole int, untouched bool) (int, error) {
	for i := range b.Entries {
		e := &b.Entries[i]
		at := stamp{position: b.Position(i), version: e.Version, time: b.End.Time, bytes: b.End.Bytes}
		if at.version == 0 {
			at.version = at.position
		}
		if whole == 0 && e.Part.Count != 0 {
			if e.Part.Index != 0 || !complete(b.Entries[i:], next) {
				a.void(e, at.position)
				continue
			}
			whole = int(e.Part.Count)
		}
		whole = max(0, whole-1)
		err := a.applyEntry(e, at)
		switch {
		case err == nil:
			a.clients.fold(e, at.position)
		case i == 0 && untouched && refusal(err):
			return 0, err // nothing was changed
		default:
			return 0, a.core.fail(err)
		}
	}
	return whole, nil
}

// complete reports whether the run that begins with the first of entries ends, in them or
// in the messages that follow.
func complete(entries []events.Entry, next []events.JournalMessage) bool {
	last, rest := entries[0].Part, entries[1:]
	for !last.Last() {
		for len(rest) == 0 {
			if len(next) == 0 {
				return false
			}
			b, ok := next[0].(*events.Batch)
			if !ok {
				return false // a tag breaks it off
			}
			rest, next = b.Entries, next[1:]
		}
		if !rest[0].Part.Continues(last) {
			return false
		}
		last, rest = rest[0].Part, rest[1:]
	}
	return true
}

// void takes away what was staged of an entry that changes nothing.
func (a *applier) void(e *events.Entry, position events.Position) {
	c, ok := changeOf(e.Event)
	if !ok || !c.sound() {
		return
	}
	if img := a.catalogue.images[c.image]; img != nil {
		img.unstage(&c, position)
	}
}

func (a *applier) applyEntry(e *events.Entry, at stamp) error {
	if c, ok := changeOf(e.Event); ok {
		return a.planChange(&c, at, e.Before)
	}
	if err := a.carryOut(); err != nil {
		return err
	}
	defer a.witnesses.rearranged()
	switch ev := e.Event.(type) {
	case events.Flushed:
		return nil
	case events.OperationStarted:
		return a.operations.start(ev, at)
	case events.OperationFinished:
		return a.operations.finish(ev, at, e.Before)
	}
	return a.catalogue.applyFact(e.Event, at, e.Before)
}
