package command

import (
	"cmp"
	"context"
	"maps"

	"tidemark/events"
	"tidemark/internal/base/confusable"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/schedule"
	"tidemark/internal/proto/api"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// treeScheduleCreate records a schedule for all directories at and below a path, or with r.OfDirectory a backup
// schedule for one replica. Policy only stores the fact. The owners of the directories read it, and run the schedule.
func (c *Commands) treeScheduleCreate(ctx context.Context, r api.TreeScheduleCreateRequest) (api.Schedule, error) {
	root, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.Schedule{}, err
	}
	if err := schedule.Check(r.Name, r.Settings); err != nil {
		return api.Schedule{}, err
	}
	if r.OfDirectory && r.Settings.Backup.Repo == "" {
		return api.Schedule{}, fault.New(fault.Usage, "the schedule of a replica needs a repository")
	}
	set := events.TreeScheduleSet{
		Pool: root.Pool, Path: root.Path, Name: r.Name, Settings: r.Settings, At: statelog.Now(), OfDirectory: r.OfDirectory,
	}
	described := describeTreeSchedule(set)
	tree := cmp.Or(described.Tree, described.Directory)
	_, err = c.stateLog.Change(ctx, "create a schedule for "+tree, events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		others := st.Schedules.At(schedule.Root{DirectoryName: root, OfDirectory: r.OfDirectory})
		_, exists := others[r.Name]
		switch {
		case st.Pools[root.Pool] == nil:
			return nil, state.NoPoolError(root.Pool)
		case exists && !r.Replace && !r.DryRun:
			return nil, fault.New(fault.Exists, "%s: schedule %q exists: --replace changes it", tree, r.Name)
		case !exists && len(others) >= events.SchedulesMax:
			return nil, fault.New(fault.NoSpace, "%s has %d schedules, the most there can be", tree, len(others))
		}
		if err := confusable.Check(r.Name, maps.Keys(others)); err != nil || r.DryRun {
			return nil, err
		}
		return &set, nil
	})
	return described, err
}

func describeTreeSchedule(s events.TreeScheduleSet) api.Schedule {
	root := events.DirectoryName{Pool: s.Pool, Path: s.Path}
	if s.OfDirectory {
		return api.Schedule{Name: s.Name, Directory: root.String(), ScheduleSettings: s.Settings, BackupOnly: true}
	}
	return api.Schedule{Name: s.Name, Tree: api.TreeName(root), ScheduleSettings: s.Settings}
}

func (c *Commands) treeScheduleList(ctx context.Context, _ api.Nothing) ([]api.Schedule, error) {
	if err := c.stateLog.Sync(ctx); err != nil {
		return nil, err
	}
	all := []api.Schedule{}
	for _, s := range statelog.Get(c.stateLog, func(st *state.State) []events.TreeScheduleSet { return st.Schedules.All() }) {
		all = append(all, describeTreeSchedule(s))
	}
	return all, nil
}

func (c *Commands) treeScheduleRemove(ctx context.Context, r api.TreeScheduleRequest) (api.Nothing, error) {
	root, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.Nothing{}, err
	}
	what := "remove a schedule of " + api.TreeName(root)
	_, err = c.stateLog.Change(ctx, what, events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		schedules := st.Schedules.At(schedule.Root{DirectoryName: root, OfDirectory: r.OfDirectory})
		if _, exists := schedules[r.Name]; !exists {
			return nil, fault.New(fault.NotFound, "%s has no schedule %.100q", api.TreeName(root), r.Name)
		}
		return &events.TreeScheduleRemoved{Pool: root.Pool, Path: root.Path, Name: r.Name, At: statelog.Now(), OfDirectory: r.OfDirectory}, nil
	})
	return api.Nothing{}, err
}

// removeTreeSchedules removes all schedules of a pool, so that a later pool of the same name starts without them. It
// does nothing while the pool has a directory. It is called before the pool itself is removed, so that an interrupted
// removal can be repeated.
func (c *Commands) removeTreeSchedules(ctx context.Context, pool string) error {
	what := "remove the schedules of pool " + pool
	for found := true; found; { // each pass removes one schedule
		_, err := c.stateLog.Change(ctx, what, events.StreamDirectories, func(st *state.State) (events.Fact, error) {
			for _, s := range st.Schedules.All() {
				if s.Pool == pool && st.DirectoriesIn(pool) == 0 {
					return &events.TreeScheduleRemoved{Pool: pool, Path: s.Path, Name: s.Name, At: statelog.Now(), OfDirectory: s.OfDirectory}, nil
				}
			}
			found = false
			return nil, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
