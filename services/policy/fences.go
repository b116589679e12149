package policy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// fencesMax is how many directories are fenced at a time.
const fencesMax = 64

// dueFences returns the fences that must stand before the next step of directories.
func dueFences(state *State, ids []events.DirectoryID) (due []*events.PositionsFenced) {
	at := now()
	for _, id := range ids {
		v := newView(state, id, at, "")
		if v == nil || !v.owner.mustFence() && !slices.ContainsFunc(v.copySeats(), (*seatView).mustFence) {
			continue
		}
		if f := fenceOf(Decide(state, id, at, "").Fact); f != nil {
			due = append(due, f)
		}
	}
	return due
}

// fenceAll fences what must be before the next step of each directory, and returns those whose
// step can be taken, and the epochs up to which their seats are fenced.
//
// The streams are caught up with first: who let go in order since is not fenced, because the
// fence would also hit its successor in the same epoch.
func (s *steering) fenceAll(ctx context.Context, ids []events.DirectoryID) ([]events.DirectoryID, map[events.SeatID]uint64) {
	due := look(s.ledger, func(state *State) []*events.PositionsFenced { return dueFences(state, ids) })
	if len(due) == 0 {
		return ids, nil
	}
	unread := s.ledger.fold.CatchUp(ctx, events.StreamInstances, events.StreamNotifications)
	var mu sync.Mutex // protects fenced and failed
	fenced, failed := map[events.SeatID]uint64{}, map[events.DirectoryID]error{}
	var g errgroup.Group
	g.SetLimit(fencesMax)
	for _, f := range due {
		g.Go(func() error {
			stands, err := false, unread
			if err == nil {
				stands, err = s.fence(ctx, f)
			}
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed[f.Directory] = fmt.Errorf("fence epoch %d of %s: %w", f.Epoch, f.Directory, err)
			} else if stands {
				fenced[f.Seat()] = f.Epoch
			}
			return nil
		})
	}
	_ = g.Wait() // what failed is tried again
	if again := slices.Sorted(maps.Keys(failed)); len(again) > 0 && ctx.Err() == nil {
		s.retry(again, failed[again[0]])
	}
	return slices.DeleteFunc(slices.Clone(ids), func(id events.DirectoryID) bool { return failed[id] != nil }), fenced
}

// fence makes the log refuse what a gone instance still says of a directory, before the fact
// that says so is published. It is needed no more if the instance has let go in order.
func (s *steering) fence(ctx context.Context, f *events.PositionsFenced) (stands bool, err error) {
	if !s.stillUnfenced(f) {
		return false, nil
	}
	for {
		if err := fenceOnce(ctx, s.bus, f); !errors.Is(err, bus.ErrOvertaken) {
			return err == nil, err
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
