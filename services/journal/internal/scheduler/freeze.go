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

// logFrozen logs op, the run of a schedule for a time, while the hosts are frozen. op must store its intent in ran. The
// hosts thaw once the operation is safe, without waiting until it is applied. A snapshot that is not frozen is better
// than none, so a freeze that fails only causes a warning.
func (s *Scheduler) logFrozen(ctx context.Context, name string, at time.Time, op ops.Operation, ran *events.ScheduleRan) error {
	s.freezing.Add(1)
	defer s.freezing.Add(-1)
	planned, _ := s.runIntent(name, at, false) // Begin and op report what is wrong with it
	frozen, freezeErr := s.cfg.Freezes.Begin(ctx, api.SnapRequest{Snapshot: planned.Name})
	if err := s.logSafe(ctx, op); err != nil {
		if frozen != nil {
			frozen.Cancel()
		}
		return err
	}
	if frozen != nil {
		freezeErr = frozen.End(ctx, ran.Snapshots())
	}

	s.unfrozen.Delete(name)
	if freezeErr != nil {
		s.unfrozen.Store(name, freezeErr.Error())
		s.cfg.Copy.Dir.Log.Warn("a schedule has taken its snapshot unfrozen", "schedule", name, "error", freezeErr)
		s.cfg.Copy.Dir.EmitAbout(name, events.FreezeFailed, freezeErr.Error())
	}
	return s.cfg.Ops.AwaitSettled(ctx)
}

// whyUnfrozen returns why a schedule's last snapshot is not frozen although it should be, for [api.Schedule].Unfrozen.
// The store decides if no run has given a reason: an operation can outlast its run, and an owner can die before it
// records a freeze.
func (s *Scheduler) whyUnfrozen(one store.Schedule) string {
	if !one.Settings.Freeze {
		return ""
	}
	if stored, ok := s.unfrozen.Load(one.Name); ok {
		why, _ := stored.(string)
		return why
	}
	// A running freeze may yet be recorded, so check for one both before and after looking at the store.
	if s.freezing.Load() == 0 && s.lastIsUnfrozen(one.Name) && s.freezing.Load() == 0 {
		return "no freeze was confirmed for it"
	}
	return ""
}

// lastIsUnfrozen reports whether a schedule has a snapshot, and the newest is not frozen.
func (s *Scheduler) lastIsUnfrozen(name string) bool {
	for _, taken := range slices.Backward(s.table().Snapshots) {
		if taken.Schedule != name {
			continue
		}
		isUnfrozen := func(info store.SnapshotInfo) bool { return info.ID == taken.IDs[0] && !info.Frozen }
		return slices.ContainsFunc(s.images(), func(image *store.Image) bool { return slices.ContainsFunc(image.Snapshots(), isUnfrozen) })
	}
	return false
}
