package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/admin"
	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/schedule"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

const scopeUsage = "POOL/DIR|POOL/TREE/..."

func newSchedule(c *cli) *cobra.Command {
	return group("schedule", "Take and remove snapshots by schedule", newScheduleCreate(c), newScheduleList(c), newScheduleRun(c), newScheduleRemove(c))
}

// requestSchedule is [cli.request] for a command whose arguments are a directory or a tree, and a schedule.
func (c *cli) requestSchedule(f func(ctx context.Context, s *admin.Client, scope admin.Scope, name string) error) func(*cobra.Command, []string) error {
	return c.request(func(ctx context.Context, s *admin.Client, args []string) error {
		scope, err := admin.ParseScope(args[0])
		if err = cmp.Or(err, schedule.CheckName(args[1])); err != nil {
			return err
		}
		return admin.ExplainNoSchedules(f(ctx, s, scope, args[1]))
	})
}

// keepCount is the value of a flag like --keep-last. Unlike pflag's numbers, it reads 010 as ten.
type keepCount uint32

// Set implements [pflag.Value].
func (k *keepCount) Set(text string) error {
	n, err := strconv.ParseUint(strings.TrimSpace(text), 10, 32)
	if err != nil || n >= events.SnapshotsMax {
		return fmt.Errorf("it is a number from 0 to %d", events.SnapshotsMax-1)
	}
	*k = keepCount(n)
	return nil
}

func (k *keepCount) String() string { return strconv.FormatUint(uint64(*k), 10) }

// Type names the value in the help.
func (*keepCount) Type() string { return "count" }

// keepFlags gives a command the flags of a retention. Their names begin with prefix.
func keepFlags(cmd *cobra.Command, prefix string, keep *events.KeepCounts) {
	f := cmd.Flags()
	f.Var((*keepCount)(&keep.Last), prefix+"last", "keep this many of the newest")
	f.Var((*keepCount)(&keep.Hourly), prefix+"hourly", "keep the newest one of this many hours")
	f.Var((*keepCount)(&keep.Daily), prefix+"daily", "keep the newest one of this many days")
	f.Var((*keepCount)(&keep.Weekly), prefix+"weekly", "keep the newest one of this many weeks")
	f.Var((*keepCount)(&keep.Monthly), prefix+"monthly", "keep the newest one of this many months")
}

func newScheduleCreate(c *cli) *cobra.Command {
	var r api.ScheduleCreateRequest
	var every time.Duration
	cmd := &cobra.Command{
		Use: "create " + scopeUsage + " NAME", Short: "Take snapshots of a directory or a tree by interval or cron line", Args: takes(2, 2),
		Long: `Takes a snapshot of all images of a directory each time that --every or --cron
gives, and names it NAME- and that time in UTC. POOL/TREE/... does so for every
directory at and below a path that is primary at this site, also for later ones.
The schedule moves with the directory's primary, and makes up one missed run.

A snapshot stays if any --keep flag keeps it; without one, all stay. Periods
without a snapshot do not count. A schedule removes only the snapshots that a
schedule of its name has taken, and none that is renamed, protected or open.`,
	}
	flagvalue.DurationVar(cmd.Flags(), &every, "every", 0, "the interval, like 15m or 1d; at least 5s")
	cmd.Flags().StringVar(&r.Settings.Cron, "cron", "", "the times, as the five fields of a crontab line, like '30 2 * * *', or like @daily")
	cmd.Flags().StringVar(&r.Settings.TimeZone, "time-zone", "", "the zone of --cron and of the periods to keep, like Europe/Berlin (default UTC)")
	keepFlags(cmd, "keep-", &r.Settings.KeepCounts)
	cmd.Flags().BoolVar(&r.Settings.Freeze, "freeze", false, "run the freeze and thaw hooks around each snapshot; if that fails, take it unfrozen and warn")
	cmd.Flags().BoolVar(&r.Replace, "replace", false, "replace all settings of the schedule of that name, if there is one")
	cmd.Flags().BoolVar(&r.DryRun, "dry-run", false, "change nothing; show the next time, and the snapshots that these settings would remove now")
	cmd.RunE = c.requestSchedule(func(ctx context.Context, s *admin.Client, scope admin.Scope, name string) (err error) {
		if cmd.Flags().Changed("every") == cmd.Flags().Changed("cron") {
			return fault.New(fault.Usage, "schedule create needs either --every or --cron")
		}
		if err := schedule.CheckInterval(every); err != nil && cmd.Flags().Changed("every") {
			return fault.New(fault.Usage, "--every: %w", err)
		}
		r.Name, r.Settings = name, typedSettings(r.Settings, every)
		if err := schedule.Check(name, r.Settings); err != nil {
			return err
		}
		if scope.Tree {
			err = createTreeSchedule(ctx, c, s, scope, r)
		} else {
			err = callSchedule(ctx, c, s, scope, api.ScheduleCreate, r)
		}
		if err == nil && r.Settings.KeepCounts == (events.KeepCounts{}) {
			c.Infof("without a --keep flag all snapshots stay, and the schedule fails once an image has %d", events.SnapshotsMax)
		}
		return err
	})
	return cmd
}

// typedSettings completes the settings of the flags, and removes what only their typing has added.
func typedSettings(s events.ScheduleSettings, every time.Duration) events.ScheduleSettings {
	s.EverySeconds, s.Cron, s.TimeZone = uint32(every/time.Second), term.OneLine(s.Cron), strings.TrimSpace(s.TimeZone)
	if strings.EqualFold(s.TimeZone, "UTC") {
		s.TimeZone = "UTC"
	}
	return s
}

// callSchedule sends a request about a schedule to a directory, and prints the result.
func callSchedule(ctx context.Context, c *cli, s *admin.Client, scope admin.Scope, request string, body any) error {
	result, err := admin.CallByName[api.ScheduleResult](ctx, s, scope.DirectoryName, request, body)
	if err != nil {
		return err
	}
	return c.Show(result, func(t *term.Table) { scheduleResultRows(t, result) })
}

func createTreeSchedule(ctx context.Context, c *cli, s *admin.Client, tree admin.Scope, r api.ScheduleCreateRequest) error {
	made, err := admin.Call[api.Schedule](ctx, s, api.TreeScheduleCreate, api.TreeScheduleCreateRequest{DirectoryName: tree.DirectoryName, ScheduleCreateRequest: r})
	if err != nil {
		return err
	}
	result := api.ScheduleResult{Schedule: made, DryRun: r.DryRun, Removed: []string{}}
	if calendar, err := schedule.NewCalendar(r.Settings); err == nil {
		result.Next = events.InstantOf(calendar.Next(time.Now()))
	}
	if r.DryRun {
		answers, err := s.CallTree(ctx, tree, r.Name, tree.Yields, api.ScheduleCreate, r)
		if err != nil {
			return err
		}
		for _, a := range answers {
			if result.Removed, result.Held = append(result.Removed, a.Reply.Removed...), append(result.Held, a.Reply.Held...); a.Err != nil {
				c.Warn(a.Err.Error())
			}
		}
	} else {
		c.Warn(s.AwaitTreeSchedule(ctx, tree, r.Name, &r.Settings)...)
	}
	return c.Show(result, func(t *term.Table) { scheduleResultRows(t, result) })
}

func newScheduleList(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "list [" + scopeUsage + "]", Short: "List schedules, with their last snapshot and their next time", Args: takes(0, 1),
		Long: `Lists the schedules of a directory, of a tree or pool with its directories, or of
the whole site. A replica lists those of its primary, without the next time.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) (err error) {
			var scope admin.Scope
			if len(args) > 0 {
				if scope, err = admin.ParseScope(args[0]); err != nil {
					return err
				}
				scope.Tree = scope.Tree || !strings.Contains(args[0], "/")
			}
			all, unknown, err := s.Schedules(ctx, scope)
			if err != nil {
				return err
			}
			c.Warn(unknown...)
			return c.Show(term.List(all), func(t *term.Table) { scheduleRows(t, all...) })
		}),
	}
}

func newScheduleRun(c *cli) *cobra.Command {
	var r api.ScheduleRequest
	cmd := &cobra.Command{
		Use: "run " + scopeUsage + " NAME", Short: "Run a schedule now: take a snapshot, and remove the expired ones", Args: takes(2, 2),
		Long: `Takes a snapshot that counts as one of the schedule, and removes those that it no
longer keeps. The schedule's times stay as they are. For a tree it runs the
schedule of that name in each of its primary directories that has one.`,
	}
	cmd.Flags().BoolVar(&r.DryRun, "dry-run", false, "change nothing; show the snapshots that would be taken and removed")
	cmd.PreRun = func(*cobra.Command, []string) { c.allowFreeze() }
	cmd.RunE = c.requestSchedule(func(ctx context.Context, s *admin.Client, scope admin.Scope, name string) error {
		if r.Name = name; !scope.Tree {
			return callSchedule(ctx, c, s, scope, api.ScheduleRun, r)
		}
		answers, err := s.CallTree(ctx, scope, name, func(has api.Schedule) bool { return has.Name != "" }, api.ScheduleRun, r)
		if err != nil {
			return err
		}
		if len(answers) == 0 {
			return fault.New(fault.NotFound, "no primary directory of %s has a schedule %q", scope, name)
		}
		return showTreeRun(c, answers)
	})
	return cmd
}

// showTreeRun prints the runs in a tree's directories, and returns an error if one has failed. A directory without
// images has nothing to do.
func showTreeRun(c *cli, answers []admin.Answer[api.ScheduleResult]) error {
	var results []api.ScheduleResult
	var failed []error
	for _, a := range answers {
		if a.Err == nil {
			results = append(results, a.Reply)
			continue
		}
		if c.Warn(a.Err.Error()); fault.CodeOf(a.Err) != fault.NotFound {
			failed = append(failed, a.Err)
		}
	}
	err := c.Show(term.List(results), func(t *term.Table) { scheduleResultRows(t, results...) })
	if len(failed) > 0 {
		return fault.New(fault.CodeOf(failed[0]), "it has failed in %d of %d directories; the first: %s", len(failed), len(answers), failed[0].Error())
	}
	return err
}

func newScheduleRemove(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "remove " + scopeUsage + " NAME", Short: "Remove a schedule; its snapshots stay", Args: takes(2, 2),
		Long: `Ends a schedule. Its snapshots stay until you remove them, or until a later
schedule of the same name takes them over.`,
		RunE: c.requestSchedule(func(ctx context.Context, s *admin.Client, scope admin.Scope, name string) (err error) {
			if !scope.Tree {
				_, err = admin.CallByName[api.Nothing](ctx, s, scope.DirectoryName, api.ScheduleRemove, api.ScheduleRequest{Name: name})
			} else if _, err = admin.Call[api.Nothing](ctx, s, api.TreeScheduleRemove, api.TreeScheduleRequest{DirectoryName: scope.DirectoryName, Name: name}); err == nil {
				c.Warn(s.AwaitTreeSchedule(ctx, scope, name, nil)...)
			}
			if err != nil {
				return err
			}
			return c.ShowRemoved(name)
		}),
	}
}

func scheduleRows(t *term.Table, all ...api.Schedule) {
	t.Row("OF", "SCHEDULE", "WHEN", "KEEPS", "SNAPSHOTS", "LAST", "NEXT", "FROM")
	for _, s := range all {
		when, keeps := schedule.WhenText(s.ScheduleSettings), schedule.KeepText(s.KeepCounts)
		if s.Directory == "" {
			t.Row(s.Tree, s.Name, when, keeps, "", "", nextText(s), "")
		} else {
			t.Row(s.Directory, s.Name, when, keeps, s.Snapshots, overview.SnapshotAgeText(s), nextText(s), s.Tree)
		}
	}
	for _, s := range all {
		if s.Error != "" {
			t.Message(fmt.Sprintf("schedule %s of %s fails: %s", s.Name, s.Directory, term.OneLine(s.Error)))
		}
		if s.Unfrozen != "" {
			t.Message(fmt.Sprintf("the last snapshot of schedule %s of %s is not frozen: %s", s.Name, s.Directory, term.OneLine(s.Unfrozen)))
		}
	}
}

func nextText(s api.Schedule) string {
	switch {
	case s.Overdue:
		return "overdue"
	case s.Next == 0:
		return ""
	}
	return s.Next.Time().Format(time.RFC3339)
}

func scheduleResultRows(t *term.Table, results ...api.ScheduleResult) {
	var all []api.Schedule
	for _, r := range results {
		all = append(all, r.Schedule)
	}
	scheduleRows(t, all...)
	for _, r := range results {
		took, removed := "took ", "removed "
		if r.DryRun {
			took, removed = "would take ", "would remove "
		}
		if r.Snapshot != "" {
			t.Line(took + r.Directory + "@" + r.Snapshot)
		}
		for _, name := range r.Removed {
			t.Line(removed + name)
		}
		for _, name := range r.Held {
			t.Line("expired, but protected or in use: " + name)
		}
		if r.DryRun && len(r.Removed) == 0 {
			t.Line(removed + "nothing of " + cmp.Or(r.Directory, r.Tree))
		}
	}
}

// lastSnapshotRows lists the last snapshot of each schedule of the directories in a status.
func lastSnapshotRows(t *term.Table, rows []overview.Row) {
	if !slices.ContainsFunc(rows, func(d overview.Row) bool { return len(d.Schedules) > 0 }) {
		return
	}
	t.Gap()
	t.Row("SNAPSHOTS OF", "SCHEDULE", "LAST", "NEXT")
	for _, d := range rows {
		for _, s := range d.Schedules {
			t.Row(d.Directory, s.Name, overview.SnapshotAgeText(s), nextText(s))
		}
	}
}
