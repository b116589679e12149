package scheduler

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// frozen calls take, which logs the run of a schedule for a time and leaves its intent in ran. If the schedule asks for
// it, the hosts are frozen meanwhile. A snapshot that is not frozen is better than none, so frozen only warns of that.
func (s *Scheduler) frozen(ctx context.Context, one store.Schedule, at time.Time, ran *events.ScheduleRan, take func() error) error {
	if !one.Settings.Freeze {
		s.unfrozen.Delete(one.Name)
		return take()
	}
	planned, _ := s.runIntent(one.Name, at, false) // Begin and take report what is wrong with it
	f, unfrozen := s.cfg.Freezes.Begin(ctx, api.SnapRequest{Snapshot: planned.Name})
	switch err := take(); {
	case err != nil && f != nil:
		f.Cancel()
		return err
	case err != nil:
		return err
	case f != nil:
		unfrozen = f.End(ctx, ran.Snapshots())
	}
	if unfrozen == nil {
		s.unfrozen.Delete(one.Name)
		return nil
	}
	s.unfrozen.Store(one.Name, unfrozen.Error())
	s.cfg.Copy.Dir.Log.Warn("a schedule has taken its snapshot unfrozen", "schedule", one.Name, "error", unfrozen)
	s.cfg.Copy.Dir.EmitAbout(one.Name, events.FreezeFailed, unfrozen.Error())
	return nil
}

// whyUnfrozen returns [api.Schedule].Unfrozen.
func (s *Scheduler) whyUnfrozen(one store.Schedule) (why string) {
	if stored, ok := s.unfrozen.Load(one.Name); ok && one.Settings.Freeze {
		why, _ = stored.(string)
	}
	return why
}
