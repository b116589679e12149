package scheduler

import (
	"cmp"
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/confusable"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/schedule"
	"tidemark/internal/feature/backup"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
)

// Create serves [api.ScheduleCreate]: it creates or replaces a schedule. The schedule takes over the snapshots that
// earlier schedules of the same name have taken, and at once removes those that it does not keep.
func (s *Scheduler) Create(ctx context.Context, r api.ScheduleCreateRequest) (api.ScheduleResult, error) {
	if err := cmp.Or(schedule.Check(r.Name, r.Settings), s.cfg.Backups.CheckPlan(r.Settings)); err != nil {
		return api.ScheduleResult{}, err
	}
	defer s.Wake()
	one := store.Schedule{Name: r.Name, Settings: r.Settings}
	err := s.command(ctx, r.DryRun, ops.Operation{Frees: true, Intend: func() (events.Event, error) {
		if _, exists := s.table().Find(r.Name); exists && !r.Replace && !r.DryRun {
			return nil, fault.New(fault.Exists, "schedule %q exists: --replace changes it", r.Name)
		}
		intent := s.setting(one)
		one.Done = intent.Since
		return intent, confusable.Check(r.Name, slices.Values(s.names()))
	}})
	if err != nil {
		return api.ScheduleResult{}, err
	}
	return s.finish(ctx, one, r.DryRun, events.ScheduleRan{}), nil
}

// Run serves [api.ScheduleRun]: it takes a snapshot now, and prunes. The schedule's times stay as they are.
func (s *Scheduler) Run(ctx context.Context, r api.ScheduleRequest) (api.ScheduleResult, error) {
	// Check the name first, so that a wrong name does not make the operation below recall the clients' leases.
	one, err := s.find(r.Name)
	if err != nil {
		if b := s.cfg.Backups; b.HasBackupOnly(r.Name) {
			return b.RunBackupOnly(ctx, r)
		}
		return api.ScheduleResult{}, err
	}
	defer s.Wake()

	var ran events.ScheduleRan
	op := ops.Operation{Recalls: ops.EveryImage, Intend: func() (_ events.Event, err error) {
		if one, err = s.find(r.Name); err == nil { // again, under the operation lock
			ran, err = s.runIntent(r.Name, s.cfg.Now(), true)
		}
		return ran, err
	}}
	if one.Settings.Freeze && !r.DryRun {
		err = s.logFrozen(ctx, r.Name, s.cfg.Now(), op, &ran)
	} else {
		err = s.command(ctx, r.DryRun, op)
	}
	if err != nil {
		if !r.DryRun && fault.CodeOf(err) != fault.NotFound {
			s.cfg.Copy.Dir.EmitAbout(r.Name, events.ScheduleFailed, "take a snapshot on request: "+err.Error())
		}
		return api.ScheduleResult{}, err
	}
	return s.finish(ctx, one, r.DryRun, ran), nil
}

// Remove serves [api.ScheduleRemove]. The schedule's snapshots stay.
func (s *Scheduler) Remove(ctx context.Context, r api.ScheduleRequest) error {
	defer s.Wake()
	intend := func() (events.Event, error) {
		one, err := s.find(r.Name)
		tree, inTree := s.cfg.Trees()[r.Name]
		isOwn := err == nil && one.Tree == ""
		if inTree && !isOwn {
			root := s.ofTree(tree).Tree
			err = fault.New(fault.Busy, "schedule %q is that of the tree %s: `%s` removes it from all its directories",
				r.Name, root, hints.Command("schedule", "remove", root, r.Name))
		}
		return events.ScheduleRemoved{Name: r.Name}, err
	}
	// Check the name first. It may belong to a schedule that the site keeps, and not this directory. The caller must learn
	// that, even if s.command would fail for another reason, such as a full journal.
	if _, err := intend(); err != nil {
		return err
	}
	err := s.command(ctx, r.DryRun, ops.Operation{Frees: true, Intend: intend})
	if err == nil && !r.DryRun {
		s.unfrozen.Delete(r.Name)
	}
	return err
}

func (s *Scheduler) find(name string) (store.Schedule, error) {
	one, found := s.table().Find(name)
	if !found {
		return one, fault.New(fault.NotFound, "there is no schedule %.100q", name)
	}
	return one, nil
}

// command journals the operation op of an operator's command, and waits until it is applied. For a dry run, it only
// checks that the operation would be allowed.
func (s *Scheduler) command(ctx context.Context, dryRun bool, op ops.Operation) error {
	if dryRun {
		intent, err := op.Intend()
		if err != nil {
			return err
		}
		return s.check(intent)
	}
	// An operation that has begun continues after its request is cancelled. The caller's Wake may then come too early, so
	// wake the scheduler again once the operation is applied.
	op.OnEnd = func() {
		if s.cfg.Ops.AwaitSettled(s.cfg.Ops.Context()) == nil && ctx.Err() != nil {
			s.Wake()
		}
	}
	return s.log(ctx, op)
}

// finish completes an operator's command for the schedule one: it removes the schedule's expired snapshots, and builds
// the reply. For a dry run, it only lists the snapshots and backups that would be removed. ran is zero unless the
// command takes a snapshot. An error is reported inside the reply, because the command itself has succeeded.
func (s *Scheduler) finish(ctx context.Context, one store.Schedule, dryRun bool, ran events.ScheduleRan) api.ScheduleResult {
	calendar, err := s.calendar(one.Settings)
	var pruned pruning
	var expiredBackups []string
	var lastOf map[string][]string
	switch {
	case err != nil:
	case dryRun:
		pruned = s.preview(one, calendar.Zone(), ran)
		expiredBackups, lastOf, err = s.cfg.Backups.Preview(ctx, backup.Plan{Name: one.Name, Settings: one.Settings}, ran.Due)
	default:
		s.cfg.Backups.Wake()
		pruned, err = s.prune(ctx, one, calendar.Zone()) // the next round removes any expired snapshots that are left
	}

	out := api.ScheduleResult{
		Schedule: s.describe(one),
		DryRun:   dryRun,
		Snapshot: ran.Name,
		Removed:  append([]string{}, pruned.removed...),
		Held:     pruned.held,
	}
	out.RemovedBackups = expiredBackups
	out.LastBackupOf = lastOf
	// describe has filled in the error of the scheduler's last round. Replace it with the error from above, if any.
	out.Overdue = false
	out.Error = ""
	out.Diagnosis = nil
	if err != nil {
		out.SetError(err)
	}
	return out
}
