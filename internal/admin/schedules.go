package admin

import (
	"cmp"
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// Schedules lists the schedules within a scope: those that apply to whole trees of directories, and those of each
// directory. unknown has a message for each tree list or directory whose schedules could not be read.
func (c *Client) Schedules(ctx context.Context, s Scope) (all []api.Schedule, unknown []prose.Text, err error) {
	dirs, err := c.DirectoriesIn(ctx, s)
	if err != nil {
		return nil, nil, err
	}
	if s != (Scope{}) && !s.Tree { // a single directory
		err = c.Retry().Do(ctx, func(ctx context.Context) (err error) {
			all, err = schedulesOf(CallHosts(ctx, c, dirs, api.DirectoryStatus)[0])
			return err
		})
		return all, nil, err
	}

	if all, err = api.TreeScheduleList.Call(ctx, c, api.Nothing{}); err != nil {
		unknown = append(unknown, prose.Sprintf("the schedules of trees are not listed: %s", err))
	}
	all = slices.DeleteFunc(all, func(one api.Schedule) bool {
		tree, _ := ParseScope(cmp.Or(one.Tree, one.Directory)) // policy has checked it
		return !s.Has(tree.DirectoryName)
	})

	for _, a := range CallHosts(ctx, c, dirs, api.DirectoryStatus) {
		more, err := schedulesOf(a)
		// Policy lists a replica's own schedules too, so those of a replica that is gone or closed can still be found.
		all = slices.DeleteFunc(all, func(one api.Schedule) bool {
			return one.Directory == a.Directory.Name && one.BackupOnly && findSchedule(more, one.Name, true).Name != ""
		})
		all = append(all, more...)
		if err != nil {
			unknown = append(unknown, prose.Sprintf("the schedules of %s are not listed: %v", a.Directory.Name, err))
		}
	}
	return all, unknown, nil
}

// schedulesOf returns the schedules in a host's answer to a status request. It returns an error if the request failed,
// or if the status cannot include schedules because the directory is not open.
func schedulesOf(a Answer[api.Status]) ([]api.Schedule, error) {
	if a.Err == nil && a.Reply.Contents == nil {
		return nil, fault.New(fault.NotReady, "directory %s is not open; its state is %s", a.Directory.Name, a.Reply.State)
	}
	return a.Reply.Schedules, a.Err
}

// findSchedule returns the named schedule, or zero if there is none. If backupOnly is set, it searches only the
// schedules that make backups without taking snapshots. Otherwise it searches only the other schedules.
func findSchedule(all []api.Schedule, name string, backupOnly bool) api.Schedule {
	found, _ := lists.Find(all, func(s api.Schedule) bool { return s.Name == name && s.BackupOnly == backupOnly })
	return found
}

// RemoveSchedule removes the named schedule of a directory. It first tries the schedules in the directory's journal. If
// the journal has no such schedule or this site is not primary, it tries the backup-only schedules, which this site's
// policy service stores.
func (c *Client) RemoveSchedule(ctx context.Context, directory events.DirectoryName, name string) error {
	err := api.ScheduleRemove.Do(ctx, c.HostOf(directory), api.ScheduleRequest{Name: name})
	if code := fault.CodeOf(err); code != fault.NotFound && code != fault.NotPrimary {
		return err
	}
	siteErr := api.TreeScheduleRemove.Do(ctx, c, api.TreeScheduleRequest{DirectoryName: directory, Name: name, OfDirectory: true})
	if fault.CodeOf(siteErr) == fault.NotFound {
		return err
	}
	if siteErr == nil {
		c.AwaitBackupOnly(ctx, directory, name, nil)
	}
	return siteErr
}

// AwaitBackupOnly waits briefly until the host of a directory shows a change of a backup-only schedule (one that takes
// no snapshots), so that the next command sees the change. It waits until the directory's own schedule of that name has
// the settings in want or, if want is nil, is gone.
func (c *Client) AwaitBackupOnly(ctx context.Context, directory events.DirectoryName, name string, want *events.ScheduleSettings) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Settle)
	defer cancel()
	for {
		all, _, err := c.Schedules(ctx, Scope{DirectoryName: directory})
		has := findSchedule(all, name, true)
		own := has.Name != "" && has.Tree == ""
		changed := !own
		if want != nil {
			changed = own && has.ScheduleSettings == *want
		}
		if err != nil || changed || !wait.Sleep(ctx, RetryDelay) {
			return
		}
	}
}

// AwaitTreeSchedule waits briefly until a change of a schedule for a tree of directories has reached the tree's primary
// directories. want has the new settings of the named schedule, and is nil if the schedule was removed. It returns a
// warning for each directory that has not applied the change in time, or has a problem with the schedule.
func (c *Client) AwaitTreeSchedule(ctx context.Context, tree Scope, name string, want *events.ScheduleSettings) (warnings []prose.Text) {
	pending, err := c.primariesIn(ctx, tree)
	if err != nil {
		return []prose.Text{prose.Sprintf("its directories could not be checked: %s", err)}
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Settle)
	defer cancel()
	why := map[events.DirectoryID]prose.Text{}
	for {
		answers := CallHosts(ctx, c, pending, api.DirectoryStatus)
		pending = nil
		for _, a := range answers {
			all, err := schedulesOf(a)
			done, warning := followsTree(all, tree, name, want)
			if err != nil || !done {
				pending = append(pending, a.Directory)
				if err != nil && ctx.Err() == nil {
					why[a.Directory.ID] = ": " + prose.Of(err)
				}
			} else if warning != "" {
				warnings = append(warnings, prose.Sprintf("%s: %s", a.Directory.Name, warning))
			}
		}
		if len(pending) == 0 || !wait.Sleep(ctx, RetryDelay) {
			break
		}
	}
	for _, d := range pending {
		warnings = append(warnings, prose.Sprintf("%s has not followed yet%s", d.Name, why[d.ID]))
	}
	return warnings
}

// followsTree reports whether a directory has processed a change of the named schedule of a tree that contains it. all
// has the directory's schedules. want has the new settings, and is nil if the schedule was removed. warning says what
// is unexpected about the outcome, for example that the schedule fails or that another schedule takes precedence.
func followsTree(all []api.Schedule, tree Scope, name string, want *events.ScheduleSettings) (done bool, warning prose.Text) {
	has := findSchedule(all, name, false)
	if has.LastBackup != nil && has.LastBackup.Error != "" {
		has.Error = cmp.Or(has.Error, "its backups fail: "+has.LastBackup.Error)
	}
	switch {
	case has.Name == "":
		return want == nil, ""
	case want == nil:
		return has.Tree != tree.String(), ""
	case !tree.Yields(has):
		return true, prose.Sprintf("the schedule of that name of %s prevails", cmp.Or(has.Tree, "the directory itself"))
	}
	applied := has.Tree == tree.String() && has.ScheduleSettings == *want
	// An overdue schedule ends the wait too, and its error becomes the warning.
	return has.Overdue || applied, has.Error
}

// CallTree sends a request about the named schedule to some of the directories in a tree, and returns their answers in
// the order of the directories. selects chooses the directories. It gets a directory's role and its schedule of that
// name, which is zero if there is none. For a replica, that is the schedule that only makes backups. A primary whose
// schedules cannot be read is sent nothing, and gets that error as its answer.
func CallTree[Body any](ctx context.Context, c *Client, tree Scope, name string, selects func(api.Schedule, events.Role) bool,
	request api.HostRequest[Body, api.ScheduleResult], body Body,
) ([]Answer[api.ScheduleResult], error) {
	dirs, err := c.DirectoriesIn(ctx, tree)
	if err != nil {
		return nil, err
	}
	var answers []Answer[api.ScheduleResult]
	for _, a := range CallHosts(ctx, c, dirs, api.DirectoryStatus) {
		all, err := schedulesOf(a)
		primary := a.Directory.Role == events.Master
		if (err != nil && primary) || selects(findSchedule(all, name, !primary), a.Directory.Role) {
			answers = append(answers, Answer[api.ScheduleResult]{Directory: a.Directory, Err: err})
		}
	}

	var calls errgroup.Group
	calls.SetLimit(ConcurrentCallsMax)
	for i := range answers {
		if a := &answers[i]; a.Err == nil {
			calls.Go(func() error {
				a.Reply, a.Err = request.Call(ctx, c.HostOnce(a.Directory), body)
				return nil
			})
		}
	}
	return answers, calls.Wait()
}

// Yields reports whether a schedule for the tree s would apply to a directory in it that currently has the schedule
// has, of the same name. has is zero if the directory has no such schedule. A directory's own schedule takes precedence
// over the tree's, and so does the schedule of a tree further inside.
func (s Scope) Yields(has api.Schedule) bool {
	return has.Name == "" || (has.Tree != "" && len(has.Tree) <= len(s.String()))
}
