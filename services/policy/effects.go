package policy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/bus"
	"tidemark/internal/site"
)

// batchMax is how many directories are decided about at a time: what is decided is under way
// to the log together, and a command waits for one batch at most.
const batchMax = 128

// balanceEvery is how often it is looked at most how directories are spread.
const balanceEvery = time.Second

// catchUpTime is how long a round waits for its streams before it logs that and tries again.
const catchUpTime = 5 * time.Second

// steer carries decisions out until ctx ends.
func (s *Service) steer(ctx context.Context) {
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
func (s *Service) round(ctx context.Context, due []events.DirectoryID) {
	reading, cancel := context.WithTimeout(ctx, catchUpTime)
	defer cancel()
	if err := s.fold.CatchUp(reading, events.StreamInstances, events.StreamDirectories, events.StreamNotifications); err != nil {
		if ctx.Err() == nil {
			s.retry(due, fmt.Errorf("read the state of the site: %w", err))
		}
		return
	}
	for batch := range slices.Chunk(due, batchMax) {
		s.step(ctx, batch)
	}
}

func now() events.Instant { return events.InstantOf(time.Now()) }

// due takes the directories that must be looked at, in a fixed order, and says when the
// next one must. How directories are spread is looked at when nothing else is to be done.
func (s *Service) due(at events.Instant) (due []events.DirectoryID, next events.Instant) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id := range s.stale {
		due = append(due, id)
	}
	clear(s.stale)
	again := s.wasSetBack(at)
	s.uneven = s.uneven || again
	for id, wake := range s.wakes {
		switch {
		case wake <= at || again:
			due = append(due, id)
			delete(s.wakes, id)
		default:
			next = earlier(next, wake)
		}
	}
	if len(due) > 0 {
		slices.Sort(due)
		return slices.Compact(due), next
	}
	if s.uneven {
		s.uneven = false
		s.rebalance = earlier(s.rebalance, max(at, min(at, s.balanced)+events.Instant(balanceEvery)))
	}
	if s.rebalance > 0 && s.rebalance <= at {
		s.balanced = at
		due, s.rebalance = s.state.Rebalance(at)
	}
	return due, earlier(next, s.rebalance)
}

// earlier returns the earlier of two times, of which zero is never.
func earlier(a, b events.Instant) events.Instant {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}

// step looks at directories, and publishes what the table says of them. What it publishes
// makes a directory stale again, so that the next step follows.
func (s *Service) step(ctx context.Context, ids []events.DirectoryID) {
	ids, fenced := s.fenceAll(ctx, ids)
	err := s.fold.CommitAll(ctx, func() ([]bus.Batch, error) { return s.plan(ids, fenced) })
	if err != nil && ctx.Err() == nil {
		s.retry(ids, err)
	}
}

// fencesMax is how many directories are fenced at a time.
const fencesMax = 16

// fenceAll fences what must be before the next step of each directory, and returns those whose
// step can be taken, and the epochs up to which they are fenced.
func (s *Service) fenceAll(ctx context.Context, ids []events.DirectoryID) ([]events.DirectoryID, map[events.DirectoryID]uint64) {
	s.mu.Lock()
	at := now()
	due := slices.DeleteFunc(slices.Clone(ids), func(id events.DirectoryID) bool {
		v := newView(s.state, id, at, "")
		return v == nil || v.unfenced() == nil
	})
	s.mu.Unlock()
	var mu sync.Mutex // protects fenced and failed
	fenced, failed := map[events.DirectoryID]uint64{}, map[events.DirectoryID]bool{}
	var g errgroup.Group
	g.SetLimit(fencesMax)
	for _, id := range due {
		g.Go(func() error {
			epoch, err := s.fenceFirst(ctx, id)
			if err != nil && ctx.Err() == nil {
				s.retry([]events.DirectoryID{id}, err)
			}
			mu.Lock()
			defer mu.Unlock()
			fenced[id], failed[id] = epoch, err != nil
			return nil
		})
	}
	_ = g.Wait() // what failed is tried again
	return slices.DeleteFunc(slices.Clone(ids), func(id events.DirectoryID) bool { return failed[id] }), fenced
}

// plan decides about directories, one after the other, on the newest state. fenced says which
// fences stand. It is called under the lock.
func (s *Service) plan(ids []events.DirectoryID, fenced map[events.DirectoryID]uint64) ([]bus.Batch, error) {
	var batches []bus.Batch
	about := map[string][]events.DirectoryID{} // the directory of each fact, by stream
	state, at := s.state.plan(), now()
	for _, id := range ids {
		if s.stale[id] {
			continue // see round
		}
		operation, err := site.NewID()
		if err != nil {
			return nil, err
		}
		d := Decide(state, id, at, operation)
		if f, ok := d.Fact.(*events.DirectoryFenced); ok && f.Epoch > fenced[id] {
			s.stale[id] = true // somebody else is gone since: another step
			continue
		}
		s.noteStalled(id, d.Stalled)
		delete(s.wakes, id)
		if d.Wake > 0 {
			s.wakes[id] = d.Wake
		}
		if d.Fact == nil {
			continue
		}
		state.anticipate(d.Fact)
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
func (s *Service) unpublished(ids []events.DirectoryID, err error) {
	switch {
	case errors.Is(err, bus.ErrOvertaken):
		s.again(ids)
	case err != nil:
		s.retry(ids, err)
	}
}

// again looks at directories again at once: another writer was faster.
func (s *Service) again(ids []events.DirectoryID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range ids {
		s.stale[id] = true
	}
}

// retry looks at directories again soon: the log did not take the facts, or did and the
// answer was lost; the next decision is made on what the log then holds.
func (s *Service) retry(ids []events.DirectoryID, err error) {
	s.log.Warn("decisions not published", "directories", len(ids), "error", err)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range ids {
		s.wakes[id] = now() + events.Instant(retryFirst)
	}
}
