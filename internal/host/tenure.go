package host

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// Tenure is an assignment under which this node holds a seat of a directory, for as long as the log
// goes along with it. Policy ends it by a fence of that seat ([events.PositionsFenced]) with the epoch of
// the assignment or a later one.
//
// What is published under a tenure names the newest fence that it knows, and is refused by
// the log if there is a newer one, whatever this process believes, and however long it was
// stopped in between.
type Tenure struct {
	bus   *bus.Bus
	ended chan<- string // the incarnation whose tenure ended; may be nil

	mu         sync.Mutex // over what follows
	assignment events.Assignment
	known      bool
	fence      uint64 // sequence of the newest fence, 0 if there is none; if known
	over       error  // applier.ErrFenced once it ended
}

// Tenure returns the tenure of an assignment of this node.
func (s Service) Tenure(a events.Assignment) *Tenure {
	return &Tenure{bus: s.Bus, ended: s.Ended, assignment: a}
}

// Renew goes on with the same seat under a later assignment.
func (t *Tenure) Renew(a events.Assignment) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if a.Epoch >= t.assignment.Epoch {
		t.assignment = a
	}
}

// Over reports whether the tenure was found to have ended.
func (t *Tenure) Over() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.over != nil
}

// resign ends the tenure in this process. The log would go on taking its word: a node that lives is not fenced.
func (t *Tenure) resign() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.over == nil {
		t.over = fault.New(fault.Fenced, "this node has let go of directory %s: %w", t.assignment.Directory, applier.ErrFenced)
	}
}

// Check looks whether the tenure lasts: [applier.ErrFenced] if it has ended. It may end in the
// next moment: only what is published under it is sure.
func (t *Tenure) Check(ctx context.Context) error {
	t.mu.Lock()
	a, over := t.assignment, t.over
	t.mu.Unlock()
	if over != nil {
		return over
	}
	newest, err := t.bus.Last(ctx, events.StreamPositions, a.Seat().FenceSubject())
	if errors.Is(err, bus.ErrNotFound) {
		err = nil
	}
	if err != nil {
		return fmt.Errorf("look for fences of directory %s: %w", a.Directory, err)
	}
	var fence events.PositionsFenced
	if newest.Sequence > 0 {
		fact, err := events.Unmarshal(newest.Data)
		if f, ok := fact.(*events.PositionsFenced); ok && err == nil {
			fence = *f
		} else {
			return fmt.Errorf("look for fences of directory %s: message %d is none: %w", a.Directory, newest.Sequence, err)
		}
	}
	return t.note(fence.Epoch, newest.Sequence)
}

// note takes the newest fence over.
func (t *Tenure) note(epoch, sequence uint64) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.known, t.fence = true, sequence
	if epoch < t.assignment.Epoch || sequence == 0 || t.over != nil {
		return t.over
	}
	t.over = fault.New(fault.Fenced, "this node was taken for dead, and directory %s given on: epoch %d is fenced: %w",
		t.assignment.Directory, epoch, applier.ErrFenced)
	select {
	case t.ended <- t.assignment.Incarnation:
	default: // it was told, or nobody wants to know
	}
	return t.over
}

// Announce publishes this node's commit position under the tenure; [applier.ErrFenced] if that
// has ended.
func (t *Tenure) Announce(ctx context.Context, f events.PositionCommitted) error {
	t.mu.Lock()
	f.Incarnation, f.Epoch = t.assignment.Incarnation, t.assignment.Epoch
	t.mu.Unlock()
	f.Reads = events.RevisionNewest
	return t.Publish(ctx, &f)
}

// Publish stores a fact in POSITIONS under the tenure; [applier.ErrFenced] if that has ended.
func (t *Tenure) Publish(ctx context.Context, f events.Fact) error {
	f = t.signed(f)
	for {
		t.mu.Lock()
		known, fence, over, seat := t.known, t.fence, t.over, t.assignment.Seat()
		t.mu.Unlock()
		if over != nil {
			return over
		}
		if known {
			_, err := t.bus.PublishWhile(ctx, events.StreamPositions, seat.FenceSubject(), fence, f)
			if !errors.Is(err, bus.ErrOvertaken) {
				return err
			}
		}
		if err := t.Check(ctx); err != nil {
			return err
		}
	}
}

// signed returns a fact with what policy must know of the assignment under which it is said.
func (t *Tenure) signed(fact events.Fact) events.Fact {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch f := fact.(type) {
	case *events.CopyReported:
		report := *f
		report.Epoch = t.assignment.Epoch
		return &report
	case *events.DirectoryMeasured:
		measure := *f
		measure.Copy = t.assignment.Copy
		return &measure
	}
	return fact
}
