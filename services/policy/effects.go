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

// balanceInterval is the minimum time between two checks of the balance between nodes.
const balanceEvery = time.Second

// publishRetryDelay is the delay before a new decision after the log has rejected a fact.
const publishRetryDelay = time.Second

// controller drives each directory to the state that the log prescribes, by publishing the decisions of [state.Decide]
// step by step.
type steering struct {
	ledger   *ledger
	bus      *bus.Bus
	log      *slog.Logger
	timeouts Timeouts
	notes    *eventlog.Outbox
	// work signals that a directory needs a decision.
	work chan struct{}

	// The state log's lock protects the fields below, so that a fact changes the state and marks its directory stale
	// atomically. See round.

	// stale contains the directories whose decision may have changed. wakes contains those that need a new decision at a
	// given time.
	stale map[events.DirectoryID]bool
	wakes map[events.DirectoryID]events.Instant
	// uneven is set when directories may have to move for balance. rebalance is the time of the next balance check (zero
	// means never), and balanced that of the last one.
	uneven              bool
	rebalance, balanced events.Instant
	looked              events.Instant // the time of the last call to takeDue
	// unassigned contains the directories for which an Unassigned event has been emitted.
	unassigned map[events.DirectoryID]bool
	// faulty contains the copies that were reported faulty and have not recovered since.
	faulty map[events.SeatID]bool
	rivals rivals
}

func newSteering(l *ledger, b *bus.Bus, log *slog.Logger, notes *eventlog.Outbox, node string, t Timeouts) *steering {
	return &steering{
		ledger: l, bus: b, log: log, notes: notes, timeouts: t,
		work:       make(chan struct{}, 1),
		stale:      map[events.DirectoryID]bool{},
		wakes:      map[events.DirectoryID]events.Instant{},
		unassigned: map[events.DirectoryID]bool{},
		faulty:     map[events.SeatID]bool{},
		rivals:     rivals{node: node},
	}
}

// run carries out decisions until ctx ends.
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

// round takes the next step for the directories that are due.
//
// Each stream has its own reader, so the state may contain an effect without its cause, such as a release without the
// demotion for which another policy requested it. Therefore round first catches up with the streams, and defers any
// directory that became stale again to the next round. For the others, the state contained everything that was in the
// log when they were taken.
func (s *steering) round(ctx context.Context, due []events.DirectoryID) {
	reading, cancel := context.WithTimeout(ctx, s.timeouts.CatchUp)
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

// yieldDelay returns how much longer this policy leaves the work to another one.
func (s *steering) givesWay() time.Duration {
	return look(s.ledger, func(state *State) time.Duration { return s.rivals.pause(state, time.Now()) })
}

// step decides on directories and publishes the resulting facts. Each fact marks its directory stale again, which
// triggers the next step.
func (s *steering) step(ctx context.Context, ids []events.DirectoryID) {
	ids, fenced := s.fenceAll(ctx, ids)
	err := s.ledger.commitAll(ctx, func(state *State) ([]bus.Batch, error) { return s.plan(state, ids, fenced) })
	if err != nil && ctx.Err() == nil {
		s.retry(ids, err)
	}
}

// plan decides on directories in order, on the latest state. fenced has the epochs up to which seats are fenced.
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
			s.stale[id] = true // another host has gone since, and needs its own fence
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

// requeueUnpublished schedules the directories whose facts were not stored because of err.
func (s *steering) unpublished(ids []events.DirectoryID, err error) {
	switch {
	case errors.Is(err, bus.ErrOvertaken):
		s.again(ids)
	case err != nil:
		s.retry(ids, err)
	}
}

// requeue schedules directories for an immediate new decision.
func (s *steering) again(ids []events.DirectoryID) {
	s.ledger.read(func(*State) {
		for _, id := range ids {
			s.stale[id] = true
		}
	})
}

// retry schedules directories for a new decision after a delay. The log rejected their facts, or stored them and the
// reply was lost; the next decision uses whatever the log then contains.
func (s *steering) retry(ids []events.DirectoryID, err error) {
	s.log.Warn("decisions not published", "directories", len(ids), "error", err)
	s.ledger.read(func(*State) {
		for _, id := range ids {
			s.wakes[id] = now() + events.Instant(publishRetryDelay)
		}
	})
}

// emitStalled emits one event when no live node can host a directory. The notifier emits the event for the next
// assignment.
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
		Detail: state.StallReason(id, now()),
	}, func() bool {
		return look(s.ledger, func(*State) bool { return s.unassigned[id] })
	})
}

// emitCondition emits an event when a copy becomes faulty or recovers. The caller must hold the lock.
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
