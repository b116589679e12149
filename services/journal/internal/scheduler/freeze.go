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

// logFrozen takes the snapshot of the named schedule for the time at, while the hosts that write to the images are
// frozen. op is the operation that takes the snapshot, and must store its intent in ran. The hosts thaw once the
// operation is durable, without waiting until it is applied. If the freeze fails, the snapshot is still taken and a
// warning is published, because a snapshot that is not frozen is better than none.
func (s *Scheduler) logFrozen(ctx context.Context, name string, at time.Time, op ops.Operation, ran *events.ScheduleRan) error {
	s.freezing.Add(1)
	defer s.freezing.Add(-1)
	// Only the snapshot's name is needed here. If the snapshot cannot be taken, Begin and op report that below.
	planned, _ := s.runIntent(name, at, false)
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

// whyUnfrozen returns why a schedule's last snapshot is not frozen although the schedule asks for that, or "" if
// nothing is wrong; see [api.Schedule].Unfrozen. If the last run has left no reason in memory, it checks the snapshot
// in the store. A reason may be missing because the snapshot was completed after its run had given up, or because an
// earlier owner died before it recorded the freeze.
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
