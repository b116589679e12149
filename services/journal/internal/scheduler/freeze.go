package scheduler

import (
	"context"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
)

// logFrozen logs op, the run of a schedule for a time, which leaves its intent in ran. The hosts are frozen until that is
// safe, and not until the store has it. A snapshot that is not frozen is better than none, so logFrozen only warns of that.
func (s *Scheduler) logFrozen(ctx context.Context, name string, at time.Time, op ops.Operation, ran *events.ScheduleRan) error {
	s.freezing.Add(1)
	defer s.freezing.Add(-1)
	planned, _ := s.runIntent(name, at, false) // Begin and op report what is wrong with it
	f, unfrozen := s.cfg.Freezes.Begin(ctx, api.SnapRequest{Snapshot: planned.Name})
	switch err := s.logSafe(ctx, op); {
	case err != nil && f != nil:
		f.Cancel()
		return err
	case err != nil:
		return err
	case f != nil:
		unfrozen = f.End(ctx, ran.Snapshots())
	}
	if s.unfrozen.Delete(name); unfrozen != nil {
		s.unfrozen.Store(name, unfrozen.Error())
		s.cfg.Copy.Dir.Log.Warn("a schedule has taken its snapshot unfrozen", "schedule", name, "error", unfrozen)
		s.cfg.Copy.Dir.EmitAbout(name, events.FreezeFailed, unfrozen.Error())
	}
	return s.cfg.Ops.AwaitSettled(ctx)
}

// whyUnfrozen returns [api.Schedule].Unfrozen. The store decides if no run has given a reason: an operation can outlast
// its run, and an owner can die before it records a freeze.
func (s *Scheduler) whyUnfrozen(one store.Schedule) (why string) {
	if !one.Settings.Freeze {
		return ""
	}
	if stored, ok := s.unfrozen.Load(one.Name); ok {
		why, _ = stored.(string)
	} else if s.freezing.Load() == 0 && s.lastIsUnfrozen(one.Name) && s.freezing.Load() == 0 {
		why = "no freeze was confirmed for it"
	}
	return why
}

// lastIsUnfrozen reports whether a schedule has a snapshot, and the newest is not frozen.
func (s *Scheduler) lastIsUnfrozen(name string) bool {
	for _, taken := range slices.Backward(s.table().Snapshots) {
		if taken.Schedule == name {
			return slices.ContainsFunc(s.images(), func(image *store.Image) bool {
				return slices.ContainsFunc(image.Snapshots(), func(info store.SnapshotInfo) bool { return info.ID == taken.IDs[0] && !info.Frozen })
			})
		}
	}
	return false
}
