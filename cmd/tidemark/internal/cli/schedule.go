package cli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/schedule"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

const scopeUsage = "POOL/DIR|POOL/TREE/..."

func newSchedule(c *cli) *cobra.Command {
	return group("schedule", "Take snapshots and make backups by schedule, and remove the old ones",
		newScheduleCreate(c), newScheduleList(c), newScheduleRun(c), newScheduleRemove(c))
}

// requestSchedule returns the run function of a command whose first argument is a directory or a tree, and whose second
// is the name of a schedule. That function validates both and calls f, with a deadline of --timeout.
func (c *cli) requestSchedule(
	f func(ctx context.Context, s *admin.Client, scope admin.Scope, name string) error,
) func(*cobra.Command, []string) error {
	return c.request(func(ctx context.Context, s *admin.Client, args []string) error {
		scope, err := admin.ParseScope(args[0])
		if err != nil {
			return err
		}
		if err := schedule.CheckName(args[1]); err != nil {
			return err
		}
		return f(ctx, s, scope, args[1])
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

// keepFlags gives cmd the flags that say how many snapshots or backups a schedule keeps, such as --keep-last and
// --keep-daily. The flags' names begin with prefix, and their values go into keep. The parameter what is the word for
// the help texts: "snapshot" or "backup".
func keepFlags(cmd *cobra.Command, prefix, what string, keep *events.KeepCounts) {
	f := cmd.Flags()
	f.Var((*keepCount)(&keep.Last), prefix+"last", "keep this many of the newest "+what+"s")
	f.Var((*keepCount)(&keep.Hourly), prefix+"hourly", "keep the newest "+what+" of this many hours")
	f.Var((*keepCount)(&keep.Daily), prefix+"daily", "keep the newest "+what+" of this many days")
	f.Var((*keepCount)(&keep.Weekly), prefix+"weekly", "keep the newest "+what+" of this many weeks")
	f.Var((*keepCount)(&keep.Monthly), prefix+"monthly", "keep the newest "+what+" of this many months")
}

func newScheduleCreate(c *cli) *cobra.Command {
	var r api.ScheduleCreateRequest
	var every, verifyEvery time.Duration
	cmd := &cobra.Command{
		Use: "create " + scopeUsage + " NAME", Short: "Take snapshots of a directory or a tree by interval or cron line", Args: takes(2, 2),
		Long: `Takes a snapshot of all images of a directory each time that --every or --cron
gives, and names it NAME- and that time in UTC. POOL/TREE/... does so for every
directory at and below a path that is primary at this site, also for later ones.
The schedule moves with the directory's primary, and makes up one missed run.

A snapshot stays if any --keep flag keeps it; without one, all stay. Periods
without a snapshot do not count. A schedule removes only the snapshots that a
schedule of its name has taken, and none that is renamed, protected or open.

--backup REPO also backs up each snapshot, in the background, and the flags
--backup-keep-... say which of those backups stay. At a replica such a schedule
takes no snapshots: it backs up the newest one, and is a setting of that site.

--continuous also ships the changed blocks at that interval, from now on and
without snapshots. backup restore --at and backup serve open each such moment.`,
	}
	flagvalue.DurationVar(cmd.Flags(), &every, "every", 0, "the interval, like 15m or 1d; at least 5s")
	cmd.Flags().StringVar(&r.Settings.Cron, "cron", "", "the times, as the five fields of a crontab line, like '30 2 * * *', or like @daily")
	cmd.Flags().StringVar(&r.Settings.TimeZone, "time-zone", "", "the zone of --cron and of the periods to keep, like Europe/Berlin (default UTC)")
	keepFlags(cmd, "keep-", "snapshot", &r.Settings.KeepCounts)
	cmd.Flags().StringVar(&r.Settings.Backup.Repo, "backup", "", "back up to the repository of this `name`, as in serve --backup-repo")
	keepFlags(cmd, "backup-keep-", "backup", &r.Settings.Backup.KeepCounts)
	cmd.Flags().Var((*flagvalue.Rate)(&r.Settings.Backup.Bandwidth), "backup-bandwidth", "bytes that the backup of a directory reads per second, like 10MiB; 0: no bound")
	flagvalue.DurationVar(cmd.Flags(), &verifyEvery, "verify-every", 0, "read the schedule's backups back this often, like 7d, as backup verify does")
	setContinuous := continuousFlags(cmd)
	cmd.Flags().BoolVar(&r.Settings.Freeze, "freeze", false, "run the freeze and thaw hooks around each snapshot; if that fails, take it unfrozen and warn")
	cmd.Flags().BoolVar(&r.Replace, "replace", false, "replace all settings of the schedule of that name, if there is one")
	cmd.Flags().BoolVar(&r.DryRun, "dry-run", false, "change nothing; show the next time, and the snapshots and backups that these settings would remove now")
	cmd.RunE = c.requestSchedule(func(ctx context.Context, s *admin.Client, scope admin.Scope, name string) error {
		if cmd.Flags().Changed("every") == cmd.Flags().Changed("cron") { // both, or neither
			return fault.New(fault.Usage, "schedule create needs either --every or --cron")
		}
		if err := schedule.CheckInterval(every); err != nil && cmd.Flags().Changed("every") {
			return fault.New(fault.Usage, "--every: %w", err)
		}
		if err := schedule.CheckInterval(verifyEvery); err != nil && cmd.Flags().Changed("verify-every") {
			return fault.New(fault.Usage, "--verify-every: %w", err)
		}

		r.Name = name
		r.Settings = typedSettings(r.Settings, every, verifyEvery)
		if err := setContinuous(&r.Settings.Backup); err != nil {
			return err
		}
		if err := schedule.Check(name, r.Settings); err != nil {
			return err
		}
		// An empty --backup, as from an unset shell variable, must not silently create a schedule without backups.
		if cmd.Flags().Changed("backup") && r.Settings.Backup.Repo == "" {
			return fault.New(fault.Usage, "--backup: the name of the repository is empty")
		}
		return createSchedule(ctx, c, s, scope, r)
	})
	return cmd
}

// continuousFlags gives cmd the flags of a continuous backup, which ships the changed blocks to a repository at short
// intervals. The returned function validates those flags, and stores them in a schedule's backup settings.
func continuousFlags(cmd *cobra.Command) (set func(*events.BackupSettings) error) {
	const keepDefault = 24 * time.Hour
	var every, keep time.Duration
	f := cmd.Flags()
	flagvalue.DurationVar(f, &every, "continuous", 0, "also ship the changed blocks to the repository this often, like 10s; at least 5s")
	flagvalue.DurationVar(f, &keep, "continuous-keep", 0, "how long each moment of --continuous can be restored, like 7d (default 1d)")
	return func(b *events.BackupSettings) error {
		if err := schedule.CheckInterval(every); err != nil && f.Changed("continuous") {
			return fault.New(fault.Usage, "--continuous: %w", err)
		}
		if err := schedule.CheckInterval(keep); err != nil && f.Changed("continuous-keep") {
			return fault.New(fault.Usage, "--continuous-keep: %w", err)
		}
		if every != 0 && keep == 0 {
			keep = max(every, keepDefault)
		}
		b.ContinuousSeconds = uint32(every / time.Second)
		b.ContinuousKeepSeconds = uint32(keep / time.Second)
		return nil
	}
}

// createSchedule carries out `schedule create` for a primary directory, a replica or a tree of directories. The new
// schedule may replace an old schedule of the same name. createSchedule then warns of each thing that only the old
// schedule did, such as making backups.
func createSchedule(ctx context.Context, c *cli, s *admin.Client, scope admin.Scope, r api.ScheduleCreateRequest) error {
	atReplica := false
	if !scope.Tree && r.Settings.Backup.Repo != "" {
		d, err := s.Resolve(ctx, scope.DirectoryName)
		if err != nil {
			return err
		}
		atReplica = d.Role != events.Master
	}

	was, err := replacedSchedule(ctx, s, scope, r, atReplica)
	switch {
	case err != nil:
	case atReplica:
		err = createReplicaSchedule(ctx, c, s, scope, r)
	case scope.Tree:
		err = createTreeSchedule(ctx, c, s, scope, r)
	default:
		err = callSchedule(ctx, c, s, scope, api.ScheduleCreate, r)
	}
	if err != nil {
		return err
	}

	c.Warn(endedProtection(was, r)...)
	if !atReplica && r.Settings.KeepCounts == (events.KeepCounts{}) {
		c.Infof("without a --keep flag all snapshots stay, and the schedule fails once an image has %d", events.SnapshotsMax)
	}
	return nil
}

// inheritedTimeout keeps a directory that hangs from using up the time in which its tree is to get a schedule.
const inheritedTimeout = 3 * time.Second

// replacedSchedule returns the existing schedule of the same name that the new schedule r replaces in a scope, or the
// zero value if there is none. atReplica says that the scope is a replica, whose own schedules only make backups. If
// the scope is a tree of directories, the replaced schedule may be that of an enclosing tree.
func replacedSchedule(
	ctx context.Context, s *admin.Client, scope admin.Scope, r api.ScheduleCreateRequest, atReplica bool,
) (was api.Schedule, err error) {
	var all []api.Schedule
	if scope.Tree {
		all, err = api.TreeScheduleList.Call(ctx, s, api.Nothing{})
	} else if r.Replace || r.DryRun || atReplica {
		var status api.Status
		status, err = api.DirectoryStatus.Call(ctx, s.HostOf(scope.DirectoryName), api.Nothing{})
		all = status.Schedules
	}

	for _, one := range all {
		if one.Name != r.Name || one.BackupOnly != atReplica {
			continue
		}
		// Of the trees that contain the scope, the innermost one counts.
		containsScope := strings.HasPrefix(scope.String(), strings.TrimSuffix(one.Tree, "..."))
		furtherIn := len(one.Tree) > len(was.Tree)
		if !scope.Tree || (containsScope && furtherIn) {
			was = one
		}
	}
	if !scope.Tree || err != nil {
		return was, err
	}

	// A directory that has moved here may have brought a schedule of that name that protects more than the tree's.
	// The new schedule replaces that one too, so merge its settings into the result.
	ctx, cancel := context.WithTimeout(ctx, inheritedTimeout)
	defer cancel()
	all, _, _ = s.Schedules(ctx, scope) // the list serves only for warnings, and creating the schedule reports any problem
	for _, one := range all {
		runsAtPrimary := one.Next != 0 && !one.BackupOnly // only a primary has a next time
		if one.Name == r.Name && runsAtPrimary && scope.Yields(one) {
			was.ScheduleSettings = schedule.Widen(was.ScheduleSettings, one.ScheduleSettings)
		}
	}
	return was, nil
}

// endedProtection compares an old schedule, the parameter was, with the request r that replaces it. It returns a
// warning for each protection that the new schedule drops or weakens: backups, their verification, continuous backups,
// or frozen snapshots.
func endedProtection(was api.Schedule, r api.ScheduleCreateRequest) (warnings []string) {
	verb := "will"
	if r.DryRun {
		verb = "would"
	}
	ends := func(what, flag string) {
		warnings = append(warnings, fmt.Sprintf("schedule %s %s no longer %s: to go on with that, give %s again", r.Name, verb, what, flag))
	}

	before, after := was.Backup, r.Settings.Backup
	switch {
	case before.Repo != "" && before.Repo != after.Repo:
		ends("make backups to "+before.Repo+", where the existing ones stay", "--backup "+before.Repo)
	case before.VerifySeconds != 0 && after.VerifySeconds == 0:
		ends("verify its backups", "--verify-every")
	}
	if before.ContinuousSeconds != 0 && after.ContinuousSeconds == 0 {
		ends("ship its changes, and the existing moments stay", "--continuous")
	} else if after.ContinuousKeepSeconds < before.ContinuousKeepSeconds {
		ends("keep its moments as long", "the earlier --continuous-keep")
	}
	if was.Freeze && !was.BackupOnly && !r.Settings.Freeze {
		ends("freeze its snapshots", "--freeze")
	}
	return warnings
}

// typedSettings adds the intervals to the settings from the flags, and normalizes their white space and the case of "UTC".
func typedSettings(s events.ScheduleSettings, every, verifyEvery time.Duration) events.ScheduleSettings {
	s.EverySeconds = uint32(every / time.Second)
	s.Cron = term.OneLine(s.Cron)
	s.TimeZone = strings.TrimSpace(s.TimeZone)
	s.Backup.Repo = strings.TrimSpace(s.Backup.Repo)
	s.Backup.VerifySeconds = uint32(verifyEvery / time.Second)
	if strings.EqualFold(s.TimeZone, "UTC") {
		s.TimeZone = "UTC"
	}
	return s
}

// callSchedule sends a request about a schedule to a directory, and prints the result.
func callSchedule[Body any](
	ctx context.Context, c *cli, s *admin.Client, scope admin.Scope, request api.HostRequest[Body, api.ScheduleResult], body Body,
) error {
	result, err := request.Call(ctx, s.HostOf(scope.DirectoryName), body)
	if err != nil {
		return err
	}
	rows := scheduleResultRows
	if request.Spec == api.ScheduleRun.Spec {
		rows = scheduleRunRows
	}
	return c.Show(result, func(t *term.Table) { rows(t, result) })
}

// createSiteSchedule asks the policy service to store a schedule that belongs to this site, and does not move with a
// directory's primary. That is the schedule of a tree of directories, or the backup schedule of a replica. The result
// includes the time of the schedule's next run.
func createSiteSchedule(ctx context.Context, s *admin.Client, scope admin.Scope, r api.ScheduleCreateRequest) (api.ScheduleResult, error) {
	request := api.TreeScheduleCreateRequest{DirectoryName: scope.DirectoryName, ScheduleCreateRequest: r, OfDirectory: !scope.Tree}
	made, err := api.TreeScheduleCreate.Call(ctx, s, request)
	if calendar, err := schedule.NewCalendar(r.Settings); err == nil {
		made.Next = events.InstantOf(calendar.Next(time.Now()))
	}
	return api.ScheduleResult{Schedule: made, DryRun: r.DryRun, Removed: []string{}}, err
}

// createReplicaSchedule creates a schedule for a replica, and prints it. A replica takes no snapshots, so the schedule
// only makes backups. The policy service stores the schedule, but the replica's host first checks the settings in a dry
// run.
func createReplicaSchedule(ctx context.Context, c *cli, s *admin.Client, replica admin.Scope, r api.ScheduleCreateRequest) error {
	if r.Settings.Freeze || r.Settings.KeepCounts != (events.KeepCounts{}) {
		c.Warn("a replica takes no snapshots, so --freeze and --keep-... are ignored; --backup-keep-... is for its backups")
		r.Settings.Freeze = false
		r.Settings.KeepCounts = events.KeepCounts{}
	}

	trial := r
	trial.DryRun = true
	preview, err := api.ScheduleCreate.Call(ctx, s.HostOf(replica.DirectoryName), trial)
	if err != nil {
		return err
	}

	result, err := createSiteSchedule(ctx, s, replica, r)
	if err != nil {
		return err
	}
	result.Error = preview.Error
	if r.DryRun {
		result.RemovedBackups = preview.RemovedBackups
		result.LastBackupOf = preview.LastBackupOf
	} else {
		s.AwaitBackupOnly(ctx, replica.DirectoryName, r.Name, &r.Settings)
	}
	return c.Show(result, func(t *term.Table) { scheduleResultRows(t, result) })
}

// createTreeSchedule creates a schedule for all directories at and below a path, waits until those directories have it,
// and prints it. A dry run instead asks the directories which snapshots and backups the schedule would remove.
func createTreeSchedule(ctx context.Context, c *cli, s *admin.Client, tree admin.Scope, r api.ScheduleCreateRequest) error {
	result, err := createSiteSchedule(ctx, s, tree, r)
	if err != nil {
		return err
	}
	if r.DryRun {
		wouldGetIt := func(has api.Schedule, role events.Role) bool {
			return tree.Yields(has) && (role == events.Master || r.Settings.Backup.Repo != "")
		}
		answers, err := admin.CallTree(ctx, s, tree, r.Name, wouldGetIt, api.ScheduleCreate, r)
		if err != nil {
			return err
		}
		result.LastBackupOf = map[string][]string{}
		for _, a := range answers {
			maps.Copy(result.LastBackupOf, a.Reply.LastBackupOf)
			result.Removed = append(result.Removed, a.Reply.Removed...)
			result.Held = append(result.Held, a.Reply.Held...)
			result.RemovedBackups = append(result.RemovedBackups, a.Reply.RemovedBackups...)
			if a.Err != nil {
				c.Warn(prose.Of(a.Err))
			} else if a.Reply.Error != "" {
				c.Warnf("%s: %s", a.Directory.Name, a.Reply.Error)
			}
		}
	} else {
		c.Warn(s.AwaitTreeSchedule(ctx, tree, r.Name, &r.Settings)...)
	}
	return c.Show(result, func(t *term.Table) { scheduleResultRows(t, result) })
}

func newScheduleList(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "list [" + scopeUsage + "]", Short: "List schedules, with their last snapshot and backup, and their next time", Args: takes(0, 1),
		Long: `Lists the schedules of a directory, of a tree or pool with its directories, or of
the whole site. A replica lists those of its primary, without the next time, and
those of its own site that back it up.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) (err error) {
			var scope admin.Scope
			if len(args) > 0 {
				if scope, err = admin.ParseScope(args[0]); err != nil {
					return err
				}
				scope.Tree = scope.Tree || !strings.Contains(args[0], "/") // POOL alone is the whole pool
			}
			all, unknown, err := s.Schedules(ctx, scope)
			if err != nil {
				return err
			}
			c.Warn(unknown...)
			if len(all) == 0 && len(args) > 0 && isTree(args[0]) {
				c.Infof("%s matches no schedule", scope)
			}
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
schedule of that name in each of its primary directories that has one.

Its backup follows in the background: 'job list' shows it. A schedule of a
replica backs up the newest snapshot, unless it has done so already.`,
	}
	cmd.Flags().BoolVar(&r.DryRun, "dry-run", false, "change nothing; show the snapshot that would be taken, and the snapshots and backups that would be removed")
	cmd.PreRun = func(*cobra.Command, []string) { c.allowFreeze() }
	cmd.RunE = c.requestSchedule(func(ctx context.Context, s *admin.Client, scope admin.Scope, name string) error {
		r.Name = name
		if !scope.Tree {
			return callSchedule(ctx, c, s, scope, api.ScheduleRun, r)
		}

		hasSchedule := func(has api.Schedule, _ events.Role) bool { return has.Name != "" }
		answers, err := admin.CallTree(ctx, s, scope, name, hasSchedule, api.ScheduleRun, r)
		if err != nil {
			return err
		}
		if len(answers) == 0 {
			return fault.New(fault.NotFound, "no directory of %s runs a schedule %q", scope, name)
		}
		return showTreeRun(c, answers)
	})
	return cmd
}

// showTreeRun prints the results of `schedule run` in the directories of a tree, and returns an error if a run has
// failed. A directory without images answers with fault.NotFound. It has nothing to do, so that causes only a warning.
func showTreeRun(c *cli, answers []admin.Answer[api.ScheduleResult]) error {
	var results []api.ScheduleResult
	var failed []error
	for _, a := range answers {
		if a.Err == nil {
			results = append(results, a.Reply)
			continue
		}
		c.Warn(prose.Of(a.Err))
		if fault.CodeOf(a.Err) != fault.NotFound {
			failed = append(failed, a.Err)
		}
	}
	err := c.Show(term.List(results), func(t *term.Table) { scheduleRunRows(t, results...) })
	if len(failed) > 0 {
		return fault.New(fault.CodeOf(failed[0]), "it has failed in %d of %d directories; the first: %s",
			len(failed), len(answers), failed[0])
	}
	return err
}

func newScheduleRemove(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "remove " + scopeUsage + " NAME", Short: "Remove a schedule; its snapshots and backups stay", Args: takes(2, 2),
		Long: `Ends a schedule. Its snapshots and backups stay until you remove them, or until a
later schedule of the same name takes them over.`,
		RunE: c.requestSchedule(func(ctx context.Context, s *admin.Client, scope admin.Scope, name string) error {
			if scope.Tree {
				request := api.TreeScheduleRequest{DirectoryName: scope.DirectoryName, Name: name}
				if err := api.TreeScheduleRemove.Do(ctx, s, request); err != nil {
					return err
				}
				c.Warn(s.AwaitTreeSchedule(ctx, scope, name, nil)...)
			} else if err := s.RemoveSchedule(ctx, scope.DirectoryName, name); err != nil {
				return err
			}
			return c.ShowRemoved(name)
		}),
	}
}

// scheduleRows prints a table of schedules, and below it their failures. The two columns about backups appear only if a
// schedule makes any.
func scheduleRows(t *term.Table, all ...api.Schedule) {
	head := []any{"OF", "SCHEDULE", "WHEN", "KEEPS", "SNAPSHOTS", "LAST", "NEXT", "FROM", "BACKUPS", "LAST BACKUP"}
	if !slices.ContainsFunc(all, func(s api.Schedule) bool { return s.Backup.Repo != "" }) {
		head = head[:len(head)-2]
	}
	t.Row(head...)
	for _, s := range all {
		var keeps, snapshots, last, from, lastBackup string
		if !s.BackupOnly {
			keeps = schedule.KeepText(s.KeepCounts)
		}
		if s.Directory != "" {
			from = s.Tree
			if !s.BackupOnly {
				snapshots = strconv.Itoa(s.Snapshots)
				last = overview.SnapshotAgeText(s)
			}
		}
		if s.LastBackup != nil {
			lastBackup = lastBackupText(*s.LastBackup)
		}
		cells := []any{
			cmp.Or(s.Directory, s.Tree), s.Name, schedule.WhenText(s.ScheduleSettings), keeps, snapshots, last, nextText(s), from,
			schedule.BackupText(s.Backup), lastBackup,
		}
		t.Row(cells[:len(head)]...)
	}

	for _, s := range all {
		if s.Error != "" {
			t.Message(prose.Sprintf("schedule %s of %s fails: %s", s.Name, s.Directory, term.OneLine(s.Error)))
		}
		if s.Unfrozen != "" {
			t.Message(fmt.Sprintf("the last snapshot of schedule %s of %s is not frozen: %s", s.Name, s.Directory, term.OneLine(s.Unfrozen)))
		}
		b := s.LastBackup
		if b == nil {
			continue
		}
		if b.Error != "" {
			t.Message(prose.Sprintf("the backups of schedule %s of %s fail: %s", s.Name, s.Directory, term.OneLine(b.Error)))
		}
		if b.Continuous != nil && b.Continuous.Error != "" {
			t.Message(prose.Sprintf("the continuous backup of schedule %s of %s lags or fails: %s",
				s.Name, s.Directory, term.OneLine(b.Continuous.Error)))
		}
		coverageLines(t, fmt.Sprintf("the backups of schedule %s of %s ", s.Name, s.Directory), b.BackupCoverage)
	}
}

// coverageLines prints which images a schedule's backups omit, and when those backups were last verified. Each line
// begins with subject, a phrase that names the backups.
func coverageLines(t *term.Table, subject string, c api.BackupCoverage) {
	if len(c.OmittedLocal) > 0 {
		t.Message(subject + "omit local images: " + strings.Join(c.OmittedLocal, ", "))
	}
	if len(c.OmittedQuarantined) > 0 {
		t.Message(subject + "omit quarantined images: " + strings.Join(c.OmittedQuarantined, ", "))
	}
	if len(c.OmittedAbsent) > 0 {
		t.Message(subject + "omit images that are not in their snapshot: " + strings.Join(c.OmittedAbsent, ", "))
	}
	if c.Verified != 0 {
		t.Message(subject + "were last verified at " + c.Verified.Time().Format(time.RFC3339))
	}
}

func lastBackupText(b api.LastBackup) string {
	text := overview.BackupAgeText(b)
	if b.Overdue {
		text += ", overdue"
	}
	if b.Continuous != nil {
		text += "; continuous: " + overview.MomentAgeText(*b.Continuous)
	}
	return text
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

// scheduleResultRows prints a table of schedules. Below it come the snapshots that the schedules have taken or are
// backing up, and the snapshots and backups that they have removed. For a dry run, those lines say what would happen.
func scheduleResultRows(t *term.Table, results ...api.ScheduleResult) {
	all := lists.Map(results, func(r api.ScheduleResult) api.Schedule { return r.Schedule })
	scheduleRows(t, all...)
	for _, r := range results {
		took := "took "
		removed := "removed "
		backs := "backing up "
		if r.DryRun {
			took = "would take "
			removed = "would remove "
			backs = "would back up "
		}
		if r.Snapshot != "" && !r.BackupOnly {
			t.Line(took + r.Directory + "@" + r.Snapshot)
		}
		if r.Snapshot != "" && r.Backup.Repo != "" {
			t.Line(backs + r.Directory + "@" + r.Snapshot + " to " + r.Backup.Repo)
		}
		for _, name := range r.Removed {
			t.Line(removed + name)
		}
		for _, name := range r.Held {
			t.Line("expired, but protected, in use or the base of a backup: " + name)
		}
		for _, id := range r.RemovedBackups {
			line := removed + "backup " + id
			if images := r.LastBackupOf[id]; len(images) > 0 {
				line += ", the schedule's last backup of " + strings.Join(images, ", ")
			}
			t.Line(line)
		}
		removesNothing := len(r.Removed) == 0 && len(r.RemovedBackups) == 0
		if r.DryRun && removesNothing && r.Error == "" {
			t.Line(removed + "nothing of " + cmp.Or(r.Directory, r.Tree))
		}
	}
}

// scheduleRunRows prints the results of `schedule run`, as [scheduleResultRows] does. It adds a line for each replica
// that had no new snapshot to back up.
func scheduleRunRows(t *term.Table, results ...api.ScheduleResult) {
	scheduleResultRows(t, results...)
	for _, r := range results {
		if r.BackupOnly && r.Snapshot == "" {
			t.Line("nothing to back up: " + r.Directory + " has no snapshot here that is newer than its last backup; take one at the primary")
		}
	}
}

// lastSnapshotRows lists the last snapshot of each schedule of the directories in a status.
func lastSnapshotRows(t *term.Table, rows []overview.Row) {
	takesSnapshots := func(s api.Schedule) bool { return !s.BackupOnly }
	if !slices.ContainsFunc(rows, func(d overview.Row) bool { return slices.ContainsFunc(d.Schedules, takesSnapshots) }) {
		return
	}
	t.Gap()
	t.Row("SNAPSHOTS OF", "SCHEDULE", "LAST", "NEXT")
	for _, d := range rows {
		for _, s := range d.Schedules {
			if takesSnapshots(s) {
				t.Row(d.Directory, s.Name, overview.SnapshotAgeText(s), nextText(s))
			}
		}
	}
}

// lastBackupRows lists the last good backups of the directories in a status.
func lastBackupRows(t *term.Table, rows []overview.Row) {
	if !slices.ContainsFunc(rows, func(d overview.Row) bool { return len(d.Backups) > 0 }) {
		return
	}
	t.Gap()
	t.Row("BACKUPS OF", "REPOSITORY", "SCHEDULE", "LAST")
	for _, d := range rows {
		for _, b := range d.Backups {
			t.Row(d.Directory, b.Repo, b.Schedule, lastBackupText(b))
		}
	}
}
