package policy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/eventlog"
	"tidemark/internal/cluster/site"
	"tidemark/internal/stream/bus"
)

// balanceEvery is how often it is looked at most how directories are spread.
const balanceEvery = time.Second

// steering brings each directory to where the log says that it should be: it publishes what [Decide]
// says, step by step.
type steering struct {
	ledger *ledger
	bus    *bus.Bus
	log    *slog.Logger
	notes  *eventlog.Outbox
	// work wakes the steering: a directory must be looked at.
	work chan struct{}

	// The ledger's lock protects what follows: a fact changes the state and makes its directory
	// stale at one moment. See round.

	// stale holds the directories whose decision may have changed, and wakes those that
	// must be looked at again at a time, in Unix nanoseconds.
	stale map[events.DirectoryID]bool
	wakes map[events.DirectoryID]events.Instant
	// uneven is set when directories may have to move for the sake of balance, and rebalance
	// is when that must be looked at again; zero is never. It was looked at last when balanced
	// says.
	uneven              bool
	rebalance, balanced events.Instant
	looked              events.Instant // when it was looked last what is due
	// unassigned holds the directories of which listeners were told that no live node can
	// hold them.
	unassigned map[events.DirectoryID]bool
	// faulty holds the copies, by their nodes, that were reported faulty and not sound since.
	faulty map[events.SeatID]bool
	rivals rivals
}

func newSteering(l *ledger, b *bus.Bus, log *slog.Logger, notes *eventlog.Outbox, node string) *steering {
	return &steering{
		ledger: l, bus: b, log: log, notes: notes,
		work:       make(chan struct{}, 1),
		stale:      map[events.DirectoryID]bool{},
		wakes:      map[events.DirectoryID]events.Instant{},
		unassigned: map[events.DirectoryID]bool{},
		faulty:     map[events.SeatID]bool{},
		rivals:     rivals{node: node},
	}
}

// steer carries decisions out until ctx ends.
func (s *steering) steer(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		if delay := s.givesWay(); delay > 0 {
			if !wait.Sleep(ctx, min(delay, givingWayLook)) {
				return
			}
			continue
		}
		due, next := s.due(now())
		if len(due) > 0 {
			s.round(ctx, due)
			continue
		}
		if next > 0 {
			timer.Reset(time.Until(next.Time()))
		}
		select {
		case <-s.work:
		case <-timer.C:
		case <-ctx.Done():
			return
		}
	}
}

// round takes the next step of the directories that are due.
//
// Each stream has its own reader, so the state may hold an effect without its cause, such as a
// release without the demotion that another policy carried out by it. Hence the streams are caught
// up with first, and a directory that is stale again waits for the next round. Of the others the
// state held all that the log did when they were taken.
func (s *steering) round(ctx context.Context, due []events.DirectoryID) {
	reading, cancel := context.WithTimeout(ctx, s.ledger.timeouts.CatchUp)
	defer cancel()
	if err := s.ledger.fold.CatchUp(reading, events.StreamInstances, events.StreamDirectories, events.StreamNotifications); err != nil {
		if ctx.Err() == nil {
			s.retry(due, fmt.Errorf("read the state of the site: %w", err))
		}
		return
	}
	var later []events.DirectoryID
	s.ledger.read(func(state *State) { due, later = ownersFirst(state, due) })
	for batch := range slices.Chunk(due, batchMax) {
		if s.givesWay() > 0 {
			later = append(later, batch...)
			continue
		}
		s.step(ctx, batch)
	}
	s.again(later)
}

// givesWay is for how long this policy still leaves the work to another.
func (s *steering) givesWay() time.Duration {
	return look(s.ledger, func(state *State) time.Duration { return s.rivals.pause(state, time.Now()) })
}

// step looks at directories, and publishes what the table says of them. What it publishes
// makes a directory stale again, so that the next step follows.
func (s *steering) step(ctx context.Context, ids []events.DirectoryID) {
	ids, fenced := s.fenceAll(ctx, ids)
	err := s.ledger.commitAll(ctx, func(state *State) ([]bus.Batch, error) { return s.plan(state, ids, fenced) })
	if err != nil && ctx.Err() == nil {
		s.retry(ids, err)
	}
}

// plan decides about directories, one after the other, on the newest state. fenced says which
// fences stand.
func (s *steering) plan(state *State, ids []events.DirectoryID, fenced map[events.SeatID]uint64) ([]bus.Batch, error) {
	var batches []bus.Batch
	about := map[string][]events.DirectoryID{} // the directory of each fact, by stream
	planned, at := state.plan(), now()
	s.rivals.own = at
	for _, id := range ids {
		if s.stale[id] {
			continue // see round
		}
		operation, err := site.NewID()
		if err != nil {
			return nil, err
		}
		d := Decide(planned, id, at, operation)
		if f := fenceOf(d.Fact); f != nil && f.Epoch > fenced[f.Seat()] {
			s.stale[id] = true // somebody else is gone since: another step
			continue
		}
		s.noteStalled(state, id, d.Stalled)
		delete(s.wakes, id)
		if d.Wake > 0 {
			s.wakes[id] = d.Wake
		}
		if d.Fact == nil {
			continue
		}
		planned.anticipate(d.Fact)
		s.log.Debug("decided", "directory", id, "rule", d.Rule, "fact", d.Fact.Kind())
		i := slices.IndexFunc(batches, func(b bus.Batch) bool { return b.Stream == d.Stream })
		if i < 0 {
			i = len(batches)
			stream := d.Stream
			batches = append(batches, bus.Batch{Stream: stream, Done: func(stored int, err error) { s.unpublished(about[stream][stored:], err) }})
		}
		about[d.Stream] = append(about[d.Stream], id)
		batches[i].Facts = append(batches[i].Facts, d.Fact)
	}
	return batches, nil
}

// unpublished looks again at the directories whose facts err kept out of the log.
func (s *steering) unpublished(ids []events.DirectoryID, err error) {
	switch {
	case errors.Is(err, bus.ErrOvertaken):
		s.again(ids)
	case err != nil:
		s.retry(ids, err)
	}
}

// again looks at directories again at once: another writer was faster.
func (s *steering) again(ids []events.DirectoryID) {
	s.ledger.read(func(*State) {
		for _, id := range ids {
			s.stale[id] = true
		}
	})
}

// retry looks at directories again soon: the log did not take the facts, or did and the
// answer was lost; the next decision is made on what the log then holds.
func (s *steering) retry(ids []events.DirectoryID, err error) {
	s.log.Warn("decisions not published", "directories", len(ids), "error", err)
	s.ledger.read(func(*State) {
		for _, id := range ids {
			s.wakes[id] = now() + events.Instant(retryFirst)
		}
	})
}

// noteStalled tells listeners, once, that no live node can hold a directory, and why; that a node
// has it again, the notifier tells them.
func (s *steering) noteStalled(state *State, id events.DirectoryID, stalled bool) {
	if s.unassigned[id] == stalled {
		return
	}
	if !stalled {
		delete(s.unassigned, id)
		return
	}
	d := state.Directories[id]
	if d == nil {
		return
	}
	s.unassigned[id] = true
	s.notes.NoteWhile(events.LifecycleNoted{
		Directory: id, Pool: d.Name.Pool, Path: d.Name.Path, What: events.Unassigned, At: now(),
		Detail: newView(state, id, now(), "").whyStalled(),
	}, func() bool {
		return look(s.ledger, func(*State) bool { return s.unassigned[id] })
	})
}

// noteCondition tells listeners that a copy has become faulty, or sound again. It is called under the lock.
func (s *steering) noteCondition(state *State, f *events.CopyReported) {
	seat, faulty := events.SeatID{Directory: f.Directory, Node: f.Node}, f.Condition == events.CopyFaulty
	if f.Condition == events.CopyAbsent || s.faulty[seat] == faulty {
		return
	}
	what := events.CopyFailed
	if s.faulty[seat] = true; !faulty {
		what = events.CopyMended
		delete(s.faulty, seat)
	}
	if d := state.Directories[f.Directory]; d != nil {
		s.notes.NoteOnce(events.LifecycleNoted{
			Directory: d.ID, Pool: d.Name.Pool, Path: d.Name.Path, Node: f.Node, What: what, With: f.Node, Detail: f.Error, At: f.At,
		})
	}
}
