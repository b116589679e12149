package host

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// FencingToken is this node's right to a seat of a directory, under one assignment. Policy revokes it with a fence of
// that seat ([events.PositionsFenced]) whose epoch is the assignment's or later.
//
// Each publish under the token names the newest known fence, and POSITIONS rejects it if there is a newer one. That
// holds regardless of this process's state, and however long it was suspended.
type FencingToken struct {
	bus   *bus.Bus
	ended chan<- string // receives the incarnation when the token is fenced; may be nil

	mu         sync.Mutex // guards the fields below
	assignment events.Assignment
	known      bool
	fence      uint64 // sequence of the newest fence, 0 if there is none; valid if known
	revoked    error  // wraps applier.ErrFenced once the token is revoked
}

// FencingToken returns the token for an assignment of this node.
func (s Service) FencingToken(a events.Assignment) *FencingToken {
	return &FencingToken{bus: s.Bus, ended: s.Ended, assignment: a}
}

// Renew continues in the same seat under a later assignment.
func (t *FencingToken) Renew(a events.Assignment) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if a.Epoch >= t.assignment.Epoch {
		t.assignment = a
	}
}

// Revoked reports whether the token is known to be revoked.
func (t *FencingToken) Revoked() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.revoked != nil
}

// revoke revokes the token in this process only. The POSITIONS stream would still accept a publish under the token,
// because policy does not fence a node that is alive.
func (t *FencingToken) revoke() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.revoked == nil {
		t.revoked = fault.New(fault.Fenced, "this node has abandoned directory %s: %w", t.assignment.Directory, applier.ErrFenced)
	}
}

// Check reads the seat's newest fence, and returns [applier.ErrFenced] if the token is revoked. The result may be stale
// at once. Only a publish under the token is atomic with the check.
func (t *FencingToken) Check(ctx context.Context) error {
	t.mu.Lock()
	a, revoked := t.assignment, t.revoked
	t.mu.Unlock()
	if revoked != nil {
		return revoked
	}

	newest, err := t.bus.Last(ctx, events.StreamPositions, a.Seat().FenceSubject())
	if err != nil && !errors.Is(err, bus.ErrNotFound) {
		return fmt.Errorf("check the fences of directory %s: %w", a.Directory, err)
	}
	if newest.Sequence == 0 { // the seat has never been fenced
		return t.recordFence(0, 0)
	}
	fact, err := events.Unmarshal(newest.Data)
	fence, ok := fact.(*events.PositionsFenced)
	if !ok || err != nil {
		return fmt.Errorf("check the fences of directory %s: message %d is not a fence: %w", a.Directory, newest.Sequence, err)
	}
	return t.recordFence(fence.Epoch, newest.Sequence)
}

// recordFence records the epoch and the stream sequence of the seat's newest fence. A sequence of zero means that there
// is no fence. If the fenced epoch is the token's epoch or a later one, recordFence revokes the token and notifies
// [Service.Ended]. It returns an error if the token is revoked.
func (t *FencingToken) recordFence(epoch, sequence uint64) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.known = true
	t.fence = sequence
	coversToken := sequence > 0 && epoch >= t.assignment.Epoch
	if !coversToken || t.revoked != nil {
		return t.revoked
	}
	t.revoked = fault.New(fault.Fenced, "this node was taken for dead, and directory %s given on: epoch %d is fenced: %w",
		t.assignment.Directory, epoch, applier.ErrFenced)
	select {
	case t.ended <- t.assignment.Incarnation:
	default: // already notified, or there is no receiver
	}
	return t.revoked
}

// Announce publishes this node's commit position under the token. It returns [applier.ErrFenced] if the token is
// revoked.
func (t *FencingToken) Announce(ctx context.Context, f events.PositionCommitted) error {
	t.mu.Lock()
	f.Incarnation = t.assignment.Incarnation
	f.Epoch = t.assignment.Epoch
	t.mu.Unlock()
	f.Reads = events.RevisionNewest
	return t.Publish(ctx, &f)
}

// Publish stores a fact in POSITIONS under the token. It returns [applier.ErrFenced] if the token is revoked.
func (t *FencingToken) Publish(ctx context.Context, f events.Fact) error {
	f = t.stamped(f)
	for {
		t.mu.Lock()
		known := t.known
		fence := t.fence
		revoked := t.revoked
		seat := t.assignment.Seat()
		t.mu.Unlock()
		if revoked != nil {
			return revoked
		}
		if known {
			_, err := t.bus.PublishWhile(ctx, events.StreamPositions, seat.FenceSubject(), fence, f)
			if !errors.Is(err, bus.ErrOvertaken) {
				return err
			}
		}
		// The newest fence is unknown, or there is a newer one. Read it, and try again unless it covers this token.
		if err := t.Check(ctx); err != nil {
			return err
		}
	}
}

// stamped returns the fact with the details of this node's assignment that policy needs: the epoch in a health report,
// and the copy in a measurement. Other facts are returned unchanged.
func (t *FencingToken) stamped(fact events.Fact) events.Fact {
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

// OpenJournal opens the journal of the copy that is hosted under the token. If the copy was rewound or has replaced
// another copy, its store asks for a new journal. OpenJournal then first replaces the journal with an empty one, and
// records in the store that this is done. It is safe to repeat after a crash.
func (t *FencingToken) OpenJournal(ctx context.Context, st *store.Store, s events.Stream) (*bus.Log, error) {
	if !st.NewJournal() {
		return t.bus.OpenLog(ctx, s)
	}
	log, err := t.ReplaceJournal(ctx, s)
	if err == nil {
		err = st.JournalReplaced()
	}
	return log, err
}

// ReplaceJournal drops the directory's journal and opens an empty one. If the token is revoked, it drops nothing and
// returns [applier.ErrFenced], because a successor may be writing to the journal.
//
// JetStream has no conditional delete, so the token is checked last. A race remains: a process that is suspended for
// longer than the failure timeout, exactly between that check and its next request, drops its successor's journal.
func (t *FencingToken) ReplaceJournal(ctx context.Context, s events.Stream) (*bus.Log, error) {
	if err := t.bus.RemoveLogWhile(ctx, s.Name, t.Check); err != nil {
		return nil, err
	}
	return t.bus.OpenLog(ctx, s)
}
