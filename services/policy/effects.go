package policy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/bus"
	"tidemark/internal/site"
	"tidemark/internal/turns"
)

// balanceEvery is how often it is looked at most how directories are spread.
const balanceEvery = time.Second

// catchUpTime is how long a round waits for its streams before it logs that and tries again.
const catchUpTime = 5 * time.Second

// steering brings each directory to where the log says that it should be: it publishes what [Decide]
// says, step by step.
type steering struct {
	ledger *ledger
	bus    *bus.Bus
	log    *slog.Logger
	notes  *turns.Outbox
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
}

func newSteering(l *ledger, b *bus.Bus, log *slog.Logger, notes *turns.Outbox) *steering {
	return &steering{
		ledger: l, bus: b, log: log, notes: notes,
		work:       make(chan struct{}, 1),
		stale:      map[events.DirectoryID]bool{},
		wakes:      map[events.DirectoryID]events.Instant{},
		unassigned: map[events.DirectoryID]bool{},
	}
}

// steer carries decisions out until ctx ends.
func (s *steering) steer(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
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
	reading, cancel := context.WithTimeout(ctx, catchUpTime)
	defer cancel()
	if err := s.ledger.fold.CatchUp(reading, events.StreamInstances, events.StreamDirectories, events.StreamNotifications); err != nil {
		if ctx.Err() == nil {
			s.retry(due, fmt.Errorf("read the state of the site: %w", err))
		}
		return
	}
	for batch := range slices.Chunk(due, batchMax) {
		s.step(ctx, batch)
	}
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

// fencesMax is how many directories are fenced at a time.
const fencesMax = 16

// fenceAll fences what must be before the next step of each directory, and returns those whose
// step can be taken, and the epochs up to which their seats are fenced.
func (s *steering) fenceAll(ctx context.Context, ids []events.DirectoryID) ([]events.DirectoryID, map[events.SeatID]uint64) {
	due := look(s.ledger, func(state *State) []events.DirectoryID {
		at := now()
		return slices.DeleteFunc(slices.Clone(ids), func(id events.DirectoryID) bool {
			v := newView(state, id, at, "")
			return v == nil || !v.owner.mustFence() && !slices.ContainsFunc(v.copySeats(), (*seatView).mustFence)
		})
	})
	var mu sync.Mutex // protects fenced and failed
	fenced, failed := map[events.SeatID]uint64{}, map[events.DirectoryID]bool{}
	var g errgroup.Group
	g.SetLimit(fencesMax)
	for _, id := range due {
		g.Go(func() error {
			fence, err := s.fenceFirst(ctx, id)
			if err != nil && ctx.Err() == nil {
				s.retry([]events.DirectoryID{id}, err)
			}
			mu.Lock()
			defer mu.Unlock()
			if failed[id] = err != nil; fence != nil {
				fenced[fence.Seat()] = fence.Epoch
			}
			return nil
		})
	}
	_ = g.Wait() // what failed is tried again
	return slices.DeleteFunc(slices.Clone(ids), func(id events.DirectoryID) bool { return failed[id] }), fenced
}

// plan decides about directories, one after the other, on the newest state. fenced says which
// fences stand.
func (s *steering) plan(state *State, ids []events.DirectoryID, fenced map[events.SeatID]uint64) ([]bus.Batch, error) {
	var batches []bus.Batch
	about := map[string][]events.DirectoryID{} // the directory of each fact, by stream
	planned, at := state.plan(), now()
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

// fenceFirst fences what must be before the directory's next step, and returns the fence; nil:
// nothing had to be.
func (s *steering) fenceFirst(ctx context.Context, id events.DirectoryID) (*events.PositionsFenced, error) {
	f := fenceOf(look(s.ledger, func(state *State) Decision { return Decide(state, id, now(), "") }).Fact)
	if f == nil {
		return nil, nil
	}
	if needed, err := s.fence(ctx, f); !needed {
		return nil, err
	}
	return f, nil
}

// fence makes the log refuse what a gone instance still says of a directory, before the fact
// that says so is published. It is needed no more if the instance has let go in order.
//
// The streams are caught up with first: who let go in order since is not fenced, because the
// fence would also hit its successor in the same epoch.
func (s *steering) fence(ctx context.Context, f *events.PositionsFenced) (needed bool, err error) {
	if err := s.ledger.fold.CatchUp(ctx, events.StreamInstances, events.StreamNotifications); err != nil {
		return false, fmt.Errorf("fence epoch %d of %s: %w", f.Epoch, f.Directory, err)
	}
	if !s.stillUnfenced(f) {
		return false, nil
	}
	for {
		err := fenceOnce(ctx, s.bus, f)
		if err == nil {
			return true, nil
		}
		if !errors.Is(err, bus.ErrOvertaken) {
			return false, fmt.Errorf("fence epoch %d of %s: %w", f.Epoch, f.Directory, err)
		}
	}
}

func (s *steering) stillUnfenced(f *events.PositionsFenced) bool {
	return look(s.ledger, func(state *State) bool {
		v := newView(state, f.Directory, f.At, "")
		if v == nil {
			return false
		}
		h := v.seat(f.Seat()).unfenced()
		return h != nil && h.Assignment.Epoch == f.Epoch
	})
}

// fenceOnce stores the fence over the newest one, unless that covers it.
// [bus.ErrOvertaken]: another policy stored one meanwhile.
func fenceOnce(ctx context.Context, b *bus.Bus, f *events.PositionsFenced) error {
	newest, err := b.Last(ctx, events.StreamPositions, f.Subject())
	if err != nil && !errors.Is(err, bus.ErrNotFound) {
		return err
	}
	if err == nil {
		if fact, err := events.Unmarshal(newest.Data); err == nil {
			if before, ok := fact.(*events.PositionsFenced); ok && before.Epoch >= f.Epoch {
				return nil
			}
		}
	}
	_, err = b.PublishOver(ctx, events.StreamPositions, newest.Sequence, f)
	return err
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
