package replayer

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// ownerHeads is what a copy knows of how far the site's journal reaches. Whoever has the owner's seat says so at
// the directory's subject when it is news, so a copy follows a new owner without looking for it.
type ownerHeads struct {
	dir   *directory
	news  chan struct{} // signalled by each head; one waits for it at a time
	limit atomic.Uint64 // of the journal when it was opened last, in bytes; zero: none, or not known

	mu     sync.Mutex
	head   events.HeadAdvanced // the newest; zero: none
	at     time.Time           // when it came
	hinted events.Position     // the commit position of another that the owner was last asked about
}

func newOwnerHeads(dir *directory) *ownerHeads {
	return &ownerHeads{dir: dir, news: make(chan struct{}, 1)}
}

// listen takes heads until stop is called.
func (h *ownerHeads) listen() (stop func(), err error) {
	sub, err := h.dir.Service.Bus.Conn().Subscribe(events.HeadSubject(h.dir.ID), func(msg *nats.Msg) {
		fact, _ := events.Unmarshal(msg.Data) // one that cannot be read is as good as lost
		if head, ok := fact.(*events.HeadAdvanced); ok {
			h.note(*head, true)
		}
	})
	if err != nil {
		return nil, fmt.Errorf("listen to heads: %w", err)
	}
	return func() { _ = sub.Unsubscribe() }, nil // fails only with the connection
}

// note takes a head. One that is not known to be the newest counts only if it reaches further.
func (h *ownerHeads) note(head events.HeadAdvanced, newest bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if newest || head.Safe.Position > h.head.Safe.Position {
		h.head, h.at = head, time.Now()
		signal(h.news)
	}
}

// forget drops what was heard: it may be of a journal that is gone.
func (h *ownerHeads) forget() { h.note(events.HeadAdvanced{}, true) }

// newest returns the newest head and when it came.
func (h *ownerHeads) newest() (events.HeadAdvanced, time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.head, h.at
}

// primaryTime is [hearing.primaryTime] for a copy.
func (h *ownerHeads) primaryTime() time.Time {
	head, at := h.newest()
	origin, heard := heardOf(&head, at)
	if origin.At == 0 {
		return time.Now()
	}
	return origin.At.Time().Add(time.Since(heard))
}

// ask asks the owner how it stands, which is as good as a head.
func (h *ownerHeads) ask(ctx context.Context) (api.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, h.dir.timeouts.OwnerRequest)
	defer cancel()
	status, err := rpc.Call[api.Status](ctx, h.dir.Service.Bus.Conn(), api.HostSubject(h.dir.ID, api.DirectoryStatus), api.Nothing{})
	if err == nil && status.Position == (events.Mark{}) {
		err = errors.New("it has nothing open")
	}
	if err != nil {
		return status, noOwner(err)
	}
	h.note(events.HeadAdvanced{Logged: status.Position, Safe: status.Safe}, false)
	return status, nil
}

// noOwner is [errAway] with the words of why the owner has not answered: their code says nothing about the copy.
func noOwner(why error) error { return fmt.Errorf("%w for the owner: %s", errAway, why.Error()) }

// makeUp asks the owner if a head was lost. That shows when another node has committed more than was heard of,
// so an idle directory asks nothing.
func (h *ownerHeads) makeUp(ctx context.Context, taken events.Position) {
	var newest events.PositionCommitted
	for _, f := range h.dir.Service.Clients.Copies(h.dir.ID) {
		if f.Mark.Position > newest.Mark.Position {
			newest = f
		}
	}
	h.mu.Lock()
	lost := newest.Mark.Position > max(taken, h.head.Safe.Position) && newest.Mark.Position != h.hinted
	h.mu.Unlock()
	if !lost {
		return
	}
	if _, err := h.ask(ctx); err == nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.hinted = newest.Mark.Position
	}
}

// openJournal opens the site's journal as it is.
func (h *ownerHeads) openJournal(ctx context.Context) (*bus.Log, error) {
	ctx, cancel := context.WithTimeout(ctx, h.dir.timeouts.OwnerRequest)
	defer cancel()
	journal, err := h.dir.Service.Bus.ExistingLog(ctx, h.dir.Stream(0).Name)
	if err != nil {
		return nil, blame(err)
	}
	_, limit := journal.Size()
	h.limit.Store(limit)
	return journal, nil
}

// blame makes an error of reading the journal [errAway], unless it is about what the journal holds.
func blame(err error) error {
	if err == nil || applier.InJournal(err) || errors.Is(err, errGivenUp) {
		return err
	}
	return fmt.Errorf("%w for the journal: %s", errAway, err.Error())
}

// locate opens the site's journal, and has files that were just opened stand where it continues them: it may have
// begun anew since they were written. hint is where that is likely to be, if they do not know.
func (h *ownerHeads) locate(ctx context.Context, r *store.Store, hint uint64) (*bus.Log, error) {
	journal, err := h.openJournal(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, h.dir.timeouts.Request)
	defer cancel()
	mark, sequence := r.Committed()
	if sequence = max(sequence, hint); sequence == 0 || !journalHas(ctx, journal, sequence, mark) {
		if sequence, err = h.find(ctx, journal, mark, sequence); err != nil {
			return nil, blame(err)
		}
	}
	if noted, ok := notedAhead(r); ok { // the files may hold parts of it
		if _, err := applier.Find(ctx, journal, noted); err != nil {
			return nil, blame(err)
		}
	}
	return journal, r.ContinueIn(sequence)
}

// find returns the sequence behind which the journal continues a mark; believed is where it did.
func (h *ownerHeads) find(ctx context.Context, journal *bus.Log, mark events.Mark, believed uint64) (uint64, error) {
	next, err := applier.Find(ctx, journal, mark)
	if _, last := journal.Opened(); err != nil || last > 0 {
		return max(next, 1) - 1, err
	}
	// A journal that has held nothing contradicts nobody: only its owner knows where it begins.
	owner, err := h.ask(ctx)
	switch {
	case err != nil && believed == 0:
		return 0, nil
	case err != nil:
		return 0, fmt.Errorf("the journal has begun anew, and no owner says where: %w", applier.ErrLostTail)
	case !owner.Position.Same(mark):
		if state, err := journal.State(ctx); err != nil || state.Last > 0 {
			return 0, errors.New("it has just begun")
		}
		return 0, fmt.Errorf("the journal begins anew at %v, and the copy is at %v: %w", owner.Position.Position, mark.Position, applier.ErrDiverged)
	}
	return 0, nil
}

// notedAhead returns how far the journal was safe, if that lies behind the last checkpoint.
func notedAhead(r *store.Store) (events.Mark, bool) {
	_, committed := r.Committed()
	if noted, sequence := r.Notes().NotedSafe(); sequence > committed && !r.NewJournal() {
		return noted, true
	}
	return events.Mark{}, false
}
