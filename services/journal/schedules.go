package journal

import (
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/journal/internal/scheduler"
)

// newScheduler connects a scheduler to the other parts of the directory, which must exist.
func (od *openDirectory) newScheduler() *scheduler.Scheduler {
	return scheduler.New(scheduler.Config{
		Copy:      od.Copy,
		Ops:       od.operations,
		Checks:    od.checks,
		Snapshots: od.snapshots,
		Now:       od.res.deps.now,
		Replaced:  od.replaced,
		Crowded:   od.crowdedSite,
		Freezes:   od.freezes,
		Backups:   od.res.backups,
		Trees:     od.treeSchedules,
	})
}

// replaced implements [scheduler.Config].Replaced. Its first result is true if another site may have been promoted in
// this primary's place. Its second result is true if another site is known to be primary. Callers then hold back
// automatic changes, because a new entry would make a resync necessary at the fail-back. Both results are false once
// this opening has logged an entry, or if the opening is a promotion. For such a primary, scheduled snapshots matter
// more than avoiding that resync.
func (od *openDirectory) replaced() (may, is bool) {
	head := od.Applier.Marks().Logged
	reason := od.claim.Load().Reason
	if head.Position.Entry() > 0 || isPromotion(reason) {
		return false, false
	}
	replicas := od.replication(od.journalFollowers(), head).Replicas
	may = mayBeReplaced(head, replicas, time.Now(), od.timeouts().ReplicaSilence)
	return may, od.res.peerCopies.hasPrimary()
}

func (od *openDirectory) scheduleHandlers() []rpc.Handler {
	s := od.schedules
	return []rpc.Handler{
		onChangeWithReply(od, api.ScheduleCreate, s.Create),
		onChangeWithReply(od, api.ScheduleRun, s.Run),
		onChange(od, api.ScheduleRemove, s.Remove, noReply),
	}
}

// treeSchedules returns the schedules that the site's trees give a directory, by name.
func (c *overrides) treeSchedules(name events.DirectoryName) map[string]events.TreeScheduleSet {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.trees.For(name)
}

// treeSchedules returns the directory's schedules from the site's trees. They skip the clone of a plan's drill.
func (od *openDirectory) treeSchedules() map[string]events.TreeScheduleSet {
	if od.Dir.IsPlanClone() {
		return nil
	}
	return od.res.overrides.treeSchedules(od.Dir.Name)
}

// backupOnlySchedules returns the schedules that the directory has kept from its time as a replica, by name.
func (od *openDirectory) backupOnlySchedules() map[string]events.TreeScheduleSet {
	c := od.res.overrides
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.trees.BackupOnly(od.Dir.Name, events.Master)
}

// wakeSchedulers makes each directory reread the schedules of the trees that contain it. A directory that is not ready
// yet reads them when it becomes ready.
func (s *Service) wakeSchedulers() {
	for _, d := range s.directories.All() {
		d.backups.Wake()
		if od, err := d.current(); err == nil {
			od.schedules.Wake()
		}
	}
}

// describeSchedules replaces the schedules in a status with the scheduler's more detailed descriptions of them. It
// keeps the schedules that only make backups, which the scheduler does not run.
func (od *openDirectory) describeSchedules(s *api.Status) {
	fromScheduler := od.schedules.Describe()
	backupOnly := slices.DeleteFunc(s.Schedules, func(one api.Schedule) bool { return !one.BackupOnly })
	s.Schedules = append(fromScheduler, backupOnly...)
}
