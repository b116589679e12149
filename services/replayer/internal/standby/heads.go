package standby

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/internal/follow"
)

// OwnerHeads tracks how far the site's journal reaches. The current owner publishes each change on the directory's
// subject, so a standby follows a new owner without searching for it.
type OwnerHeads struct {
	dir          *follow.Directory
	arrived      chan struct{} // signalled by each head; it has one receiver at a time
	JournalLimit atomic.Uint64 // in bytes, as of the last opening; zero if unlimited or unknown

	mu         sync.Mutex
	head       events.HeadAdvanced // the newest; zero if none
	at         time.Time           // when it arrived
	queriedFor events.Position     // the commit position of another copy that last caused a query to the owner
}

func newOwnerHeads(dir *follow.Directory) *OwnerHeads {
	return &OwnerHeads{dir: dir, arrived: make(chan struct{}, 1)}
}

// listen receives heads until stop is called.
func (h *OwnerHeads) listen() (stop func(), err error) {
	sub, err := h.dir.Service.Bus.Conn().Subscribe(events.HeadSubject(h.dir.ID), func(msg *nats.Msg) {
		fact, _ := events.Unmarshal(msg.Data) // treat an undecodable head as lost
		if head, ok := fact.(*events.HeadAdvanced); ok {
			h.record(*head, true) // a published head counts as the newest
		}
	})
	if err != nil {
		return nil, fmt.Errorf("listen to heads: %w", err)
	}
	return func() { _ = sub.Unsubscribe() }, nil // fails only with the connection
}

// record stores a head, the owner's report of how far the journal reaches, and wakes the reader. newest says that the
// head is known to be the latest. Otherwise it is stored only if its safe position is after that of the current head.
func (h *OwnerHeads) record(head events.HeadAdvanced, newest bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if newest || head.Safe.Position > h.head.Safe.Position {
		h.head = head
		h.at = time.Now()
		wait.Wake(h.arrived)
	}
}

// forget drops the head, which may describe a journal that no longer exists.
func (h *OwnerHeads) forget() { h.record(events.HeadAdvanced{}, true) }

// newest returns the newest head and when it arrived.
func (h *OwnerHeads) newest() (events.HeadAdvanced, time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.head, h.at
}

// primaryTime estimates the time on the primary's clock: the time in the last head (report of the journal's end) plus
// the time elapsed since. If no head has given that time, it uses the local clock.
func (h *OwnerHeads) primaryTime() time.Time {
	head, at := h.newest()
	origin, seenAt := follow.PrimaryHead(&head, at)
	if origin.At == 0 {
		return time.Now()
	}
	return origin.At.Time().Add(time.Since(seenAt))
}

// queryOwner requests the owner's status, and records it as a head.
func (h *OwnerHeads) queryOwner(ctx context.Context) (api.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, h.dir.Timeouts.OwnerRequest)
	defer cancel()
	status, err := api.DirectoryStatus.Call(ctx, api.ToHost(h.dir.Service.Bus.Conn(), h.dir.ID), api.Nothing{})
	if err == nil && status.Position == (events.Mark{}) {
		err = errors.New("it has no open copy")
	}
	if err != nil {
		return status, noOwner(err)
	}
	// The reply does not count as the newest head, because a later head may have arrived during the request.
	h.record(events.HeadAdvanced{Logged: status.Position, Safe: status.Safe}, false)
	return status, nil
}

// noOwner returns [errUnavailable] with the text of cause. It drops the error code of cause, which does not describe
// the copy.
func noOwner(cause error) error {
	return prose.Errorf("%w for the owner: %s", errUnavailable, cause)
}

// recoverLostHead asks the owner how far the journal reaches, if the owner's last report of that (a head) seems to have
// been lost. The sign is that another copy has committed beyond both the newest head and logged, this copy's position.
// Without that sign it sends nothing, so an idle directory causes no requests.
func (h *OwnerHeads) recoverLostHead(ctx context.Context, logged events.Position) {
	var newest events.PositionCommitted
	for _, f := range h.dir.Service.Followers.Copies(h.dir.ID) {
		if f.Mark.Position > newest.Mark.Position {
			newest = f
		}
	}
	h.mu.Lock()
	lost := newest.Mark.Position > max(logged, h.head.Safe.Position) && newest.Mark.Position != h.queriedFor
	h.mu.Unlock()
	if !lost {
		return
	}
	if _, err := h.queryOwner(ctx); err == nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.queriedFor = newest.Mark.Position
	}
}

// openJournal opens the site's existing journal, and records its size limit in h.JournalLimit.
func (h *OwnerHeads) openJournal(ctx context.Context) (*bus.Log, error) {
	ctx, cancel := context.WithTimeout(ctx, h.dir.Timeouts.OwnerRequest)
	defer cancel()
	journal, err := h.dir.Service.Bus.ExistingLog(ctx, h.dir.Stream(0).Name)
	if err != nil {
		return nil, classifyReadError(err)
	}
	_, limit := journal.Size()
	h.JournalLimit.Store(limit)
	return journal, nil
}

// classifyReadError turns an error of reading the journal into [errUnavailable], unless it concerns the journal's
// content.
func classifyReadError(err error) error {
	if err == nil || applier.IsJournalError(err) || errors.Is(err, errJournalLost) {
		return err
	}
	return prose.Errorf("%w for the journal: %s", errUnavailable, err)
}

// locate opens the site's journal, finds the sequence number at which the journal continues the newly opened store r,
// and records it in r. The number that r has stored may be wrong, because the journal may have been recreated since.
// hint is the likely number if r has none. locate fails if the journal does not continue r.
func (h *OwnerHeads) locate(ctx context.Context, r *store.Store, hint uint64) (*bus.Log, error) {
	journal, err := h.openJournal(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, h.dir.Timeouts.Request)
	defer cancel()
	mark, sequence := r.Committed()
	sequence = max(sequence, hint)
	if sequence == 0 || !journalHas(ctx, journal, sequence, mark) {
		if sequence, err = h.find(ctx, journal, mark, sequence); err != nil {
			return nil, classifyReadError(err)
		}
	}
	// The store's files may already contain parts of messages after its checkpoint, up to the mark safe. So the journal
	// must continue that mark too.
	if safe, ok := safeAfterCheckpoint(r); ok {
		if _, err := applier.Find(ctx, journal, safe); err != nil {
			return nil, classifyReadError(err)
		}
	}
	return journal, r.ContinueIn(sequence)
}

// journalHas reports whether the journal's message at sequence ends at the mark ends.
func journalHas(ctx context.Context, journal *bus.Log, sequence uint64, ends events.Mark) bool {
	m, err := journal.Get(ctx, sequence)
	if err != nil {
		return false
	}
	message, err := events.DecodeJournal(m.Data)
	return err == nil && message.Ends().Same(ends)
}

// find returns the sequence number after which the journal continues mark; zero means from the journal's start.
// knownSequence is the number that the copy had recorded, or zero. An error means that the journal does not continue
// mark, or that this cannot be told now.
func (h *OwnerHeads) find(ctx context.Context, journal *bus.Log, mark events.Mark, knownSequence uint64) (uint64, error) {
	next, err := applier.Find(ctx, journal, mark)
	if _, last := journal.Opened(); err != nil || last > 0 {
		return max(next, 1) - 1, err // the sequence before next, but never below zero
	}
	// A journal that never had a message matches any mark. Only the owner's position shows where it begins.
	owner, err := h.queryOwner(ctx)
	switch {
	case err != nil && knownSequence == 0: // the copy knows of no earlier message, so nothing shows a loss
		return 0, nil
	case err != nil:
		return 0, fmt.Errorf("the journal was recreated, and no owner reports where it begins: %w", applier.ErrLostTail)
	case !owner.Position.Same(mark):
		// The owner's position is the journal's beginning only while the journal is still empty.
		if state, err := journal.State(ctx); err != nil || state.Last > 0 {
			return 0, errors.New("it has just received its first message")
		}
		return 0, fmt.Errorf("the recreated journal begins at %v, and the copy is at %v: %w",
			owner.Position.Position, mark.Position, applier.ErrDiverged)
	}
	return 0, nil
}

// safeAfterCheckpoint returns the last mark that the store r has recorded as safe (durable in the journal), if that is
// later than the store's last checkpoint. The store's files may then contain parts of the messages up to that mark.
// Otherwise it returns false.
func safeAfterCheckpoint(r *store.Store) (events.Mark, bool) {
	_, committed := r.Committed()
	if safe, sequence := r.Markers().RecordedSafe(); sequence > committed && !r.NewJournal() {
		return safe, true
	}
	return events.Mark{}, false
}
