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
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// fencesMax limits how many fences are stored concurrently.
const fencesMax = 64

// fenceAll stores the fences that the next steps of the directories need. It returns the directories that can proceed,
// and the epochs up to which their seats are fenced.
//
// It first catches up with the streams. A host that has released its seat meanwhile must not be fenced, because the
// fence would also hit its successor in the same epoch.
func (s *controller) fenceAll(ctx context.Context, ids []events.DirectoryID) ([]events.DirectoryID, map[events.SeatID]uint64) {
	due := statelog.Get(s.stateLog, func(st *state.State) []*events.PositionsFenced { return st.DueFences(ids, statelog.Now()) })
	if len(due) == 0 {
		return ids, nil
	}
	catchUpErr := s.stateLog.Fold.CatchUp(ctx, events.StreamInstances, events.StreamNotifications)
	var mu sync.Mutex // protects fenced and failed
	fenced, failed := map[events.SeatID]uint64{}, map[events.DirectoryID]error{}
	var g errgroup.Group
	g.SetLimit(fencesMax)
	for _, f := range due {
		g.Go(func() error {
			stored, err := false, catchUpErr
			if err == nil {
				stored, err = s.fence(ctx, f)
			}
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed[f.Directory] = fmt.Errorf("fence epoch %d of %s: %w", f.Epoch, f.Directory, err)
			} else if stored {
				fenced[f.Seat()] = f.Epoch
			}
			return nil
		})
	}
	_ = g.Wait() // failures are retried below
	if again := slices.Sorted(maps.Keys(failed)); len(again) > 0 && ctx.Err() == nil {
		s.retry(again, failed[again[0]])
	}
	return slices.DeleteFunc(slices.Clone(ids), func(id events.DirectoryID) bool { return failed[id] != nil }), fenced
}

// fence makes the log reject further updates from an instance that is gone. This must precede the fact that records the
// fence. It does nothing if the instance has released the seat meanwhile.
func (s *controller) fence(ctx context.Context, f *events.PositionsFenced) (stored bool, err error) {
	if !statelog.Get(s.stateLog, func(st *state.State) bool { return st.NeedsFence(f) }) {
		return false, nil
	}
	for {
		if err := fenceOnce(ctx, s.bus, f); !errors.Is(err, bus.ErrOvertaken) {
			return err == nil, err
		}
	}
}

// fenceOnce replaces the latest fence with f, unless that already covers f's epoch. It returns [bus.ErrOvertaken] if
// another policy stored a fence meanwhile.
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
