package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// ExplainNoSchedules takes the error of a request about schedules. If no service has answered, it adds that earlier
// releases have no schedules.
func ExplainNoSchedules(err error) error {
	if rpc.IsNoResponder(err) {
		return fault.New(fault.CodeOf(err), "%w (releases up to 0.2.0 have no schedules)", err)
	}
	return err
}

// Schedules lists the schedules of the trees and directories within a scope. unknown says which could not be listed.
func (c *Client) Schedules(ctx context.Context, s Scope) (all []api.Schedule, unknown []string, err error) {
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
		unknown = append(unknown, "the schedules of trees are not listed: "+ExplainNoSchedules(err).Error())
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
			unknown = append(unknown, fmt.Sprintf("the schedules of %s are not listed: %v", a.Directory.Name, err))
		}
	}
	return all, unknown, nil
}

// schedulesOf returns the schedules in a host's answer, or an error if the answer cannot have any.
func schedulesOf(a Answer[api.Status]) ([]api.Schedule, error) {
	if a.Err == nil && a.Reply.Contents == nil {
		return nil, fault.New(fault.NotReady, "directory %s is not open, or its node runs a release without schedules; its state is %s",
			a.Directory.Name, a.Reply.State)
	}
	return a.Reply.Schedules, a.Err
}

// findSchedule returns the schedule of a name among those that only make backups, or among the others. It is zero if there
// is none.
func findSchedule(all []api.Schedule, name string, backupOnly bool) api.Schedule {
	found, _ := lists.Find(all, func(s api.Schedule) bool { return s.Name == name && s.BackupOnly == backupOnly })
	return found
}

// RemoveSchedule removes a schedule of a directory's journal, or else one of this site that only backs it up.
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

// AwaitBackupOnly waits briefly until the host of a directory shows a change of a backup-only schedule, so that the next
// command finds the change. The directory's own schedule of that name must have the settings want, or be gone if want is
// nil.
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

// AwaitTreeSchedule waits briefly until the primary directories of a tree have its schedule of a name with the settings
// want, or no longer have it if want is nil. It returns warnings about those where that has not happened, or has failed.
func (c *Client) AwaitTreeSchedule(ctx context.Context, tree Scope, name string, want *events.ScheduleSettings) (warnings []string) {
	pending, err := c.primariesIn(ctx, tree)
	if err != nil {
		return []string{"its directories could not be checked: " + err.Error()}
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Settle)
	defer cancel()
	why := map[events.DirectoryID]string{}
	for {
		answers := CallHosts(ctx, c, pending, api.DirectoryStatus)
		pending = nil
		for _, a := range answers {
			all, err := schedulesOf(a)
			done, warning := followsTree(all, tree, name, want)
			if err != nil || !done {
				pending = append(pending, a.Directory)
				if err != nil && ctx.Err() == nil {
					why[a.Directory.ID] = ": " + err.Error()
				}
			} else if warning != "" {
				warnings = append(warnings, a.Directory.Name+": "+warning)
			}
		}
		if len(pending) == 0 || !wait.Sleep(ctx, RetryDelay) {
			break
		}
	}
	for _, d := range pending {
		warnings = append(warnings, d.Name+" has not followed yet"+why[d.ID])
	}
	return warnings
}

// followsTree reports whether a directory with these schedules has dealt with a change of a tree's schedule, and what is
// unexpected about the outcome.
func followsTree(all []api.Schedule, tree Scope, name string, want *events.ScheduleSettings) (done bool, warning string) {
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
		return true, "the schedule of that name of " + cmp.Or(has.Tree, "the directory itself") + " prevails"
	}
	applied := has.Tree == tree.String() && has.ScheduleSettings == *want
	return has.Overdue || applied, has.Error
}

// CallTree sends a request about a schedule to some directories of a tree. selects chooses them, given a directory's
// schedule of that name, which is zero if it has none, and its role. A replica's schedule is one that only makes backups.
// A primary whose schedules cannot be read gets that error as its answer. The answers are in the order of the directories.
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

// Yields reports whether a directory's schedule, which may be zero, gives way to one of the same name of the tree. A
// directory's own does not, nor that of a nearer tree.
func (s Scope) Yields(has api.Schedule) bool {
	return has.Name == "" || (has.Tree != "" && len(has.Tree) <= len(s.String()))
}
