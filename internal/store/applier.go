package store

import (
	"fmt"

	"tidemark/events"
)

// applier executes the steps of [Store.ApplyRun].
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
	writers  []*spanWriter // one per writing goroutine
}

func (a *applier) applyMessages(ms []events.JournalMessage) error {
	defer func() { a.progress.passed = 0 }()
	whole := 0 // number of upcoming entries that belong to a complete run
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
			return a.core.fail(err) // earlier messages were already applied
		default:
			return err
		}
		if err := a.pass(m.Ends(), whole == 0); err != nil {
			return err
		}
	}
	return a.carryOut()
}

// finishMessage records that a message was processed. between is true if no run continues after it. Once catching up
// ends, versions are exact and no object may be missing. Waiters for the message's end are notified.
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

// checkCaughtUp fails the store if an object is still missing although replay has reached every installed object.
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

// applyBatch applies a batch. Its first whole entries are known to belong to a complete run, and it returns the same
// number for the next batch. untouched is true if the step has applied nothing yet.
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

// runComplete reports whether the run that begins with entries[0] ends within entries or the following messages.
func complete(entries []events.Entry, next []events.JournalMessage) bool {
	last, rest := entries[0].Part, entries[1:]
	for !last.Last() {
		for len(rest) == 0 {
			if len(next) == 0 {
				return false
			}
			b, ok := next[0].(*events.Batch)
			if !ok {
				return false // a tag interrupts the run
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

// discardVoid unstages an entry of an incomplete run.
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
