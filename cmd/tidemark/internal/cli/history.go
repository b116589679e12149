package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
)

func newHistory(c *cli) *cobra.Command {
	var around flagvalue.PointInTime
	var request api.ActivityRequest
	cmd := &cobra.Command{
		Use: "history POOL/DIR", Short: "Show how far back a directory can be reached, and what happened when", Args: takes(1, 1),
		Long: `Shows the oldest moment that 'tidemark clone --at' and 'tidemark restore --at' reach
at this site, the space that the history takes, and the marks.

With --around it lists the writes of each minute and the operations near a moment. The
column BEFORE has the position just before each line, which you can give to --at.
--step 1s lists each second instead, and --image only one image, by a name that it has
or had.

` + momentHelp,
	}
	cmd.Flags().Var(&around, "around", "list what happened near this moment")
	flagvalue.DurationVar(cmd.Flags(), &request.Span, "span", 10*time.Minute, "how far --around looks to either side")
	flagvalue.DurationVar(cmd.Flags(), &request.Step, "step", 0, "sum the writes of --around by this time, like 1s or 10m, instead of by the minute")
	cmd.Flags().StringVar(&request.Image, "image", "", "with --around, list only this image of the directory")
	run := func(ctx context.Context, s *admin.Client, name events.DirectoryName, _ []string) (err error) {
		if request, err = checkAround(cmd, name, request); err != nil {
			return err
		}
		if around.String() != "" {
			return showAround(ctx, c, s, name, around.PointInTime, request)
		}
		ctx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		return showHistory(ctx, c, s, name, api.PastInfo, api.Nothing{})
	}
	cmd.RunE = c.withClient(named(admin.ParseDirectory, run))
	cmd.AddCommand(newHistorySet(c))
	return cmd
}

// checkAround validates --span, --step and --image, the flags that go with `history --around`. It returns the request
// r, with any prefix POOL/DIR/ removed from the image's name.
func checkAround(cmd *cobra.Command, name events.DirectoryName, r api.ActivityRequest) (api.ActivityRequest, error) {
	given := cmd.Flags().Changed
	switch {
	case r.Span <= 0:
		return r, fault.New(fault.Usage, "--span %s: it must be more than zero", r.Span)
	case given("step") && (r.Step <= 0 || r.Step%time.Second != 0):
		return r, fault.New(fault.Usage, "--step %s: it must be a whole number of seconds, at least one", r.Step)
	}
	for _, flag := range []string{"span", "step", "image"} {
		if given(flag) && !given("around") {
			return r, fault.New(fault.Usage, "--%s would be ignored: there is no --around", flag)
		}
	}
	r.Image = strings.TrimPrefix(r.Image, name.Join(""))
	if err := events.CheckName(r.Image); err != nil && given("image") {
		return r, fault.New(fault.Usage, "--image takes the name of an image in %s: %w", name, err)
	}
	return r, nil
}

func newHistorySet(c *cli) *cobra.Command {
	var keep flagvalue.Retention
	var keepBytes uint64
	cmd := &cobra.Command{
		Use: "set POOL/DIR", Short: "Set how long a directory's history is kept", Args: takes(1, 1),
		Long: `From now on every copy of the directory keeps its history for --keep, so that any
moment in it can be reached. The history has space of its own: when that runs out,
Tidemark raises an alarm and drops the oldest moments. It never drops marks or
snapshots to make room. Settings that are not given stay unchanged.`,
	}
	cmd.Flags().Var(&keep, "keep", "how far back, like 48h or 7d; 0 or off: keep no history")
	cmd.Flags().Var((*flagvalue.Offset)(&keepBytes), "keep-bytes", "the most that the history may take, like 100GiB; 0: what the disk can spare")
	cmd.RunE = c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
		var request api.PastSetRequest
		if cmd.Flags().Changed("keep") {
			request.Keep = (*time.Duration)(&keep.Duration)
		}
		if cmd.Flags().Changed("keep-bytes") {
			request.KeepBytes = &keepBytes
		}
		if request == (api.PastSetRequest{}) {
			return fault.New(fault.Usage, "history set needs --keep or --keep-bytes")
		}
		return showHistory(ctx, c, s, name, api.PastSet, request)
	})
	return cmd
}

// showHistory sends a request whose reply describes a directory's retained history, and prints that.
func showHistory[Body any](
	ctx context.Context, c *cli, s *admin.Client, name events.DirectoryName, request api.HostRequest[Body, api.RetainedHistory], body Body,
) error {
	history, err := request.Call(ctx, s.HostOf(name), body)
	if err != nil {
		return err
	}
	if history.KeepSeconds == 0 && request.Spec == api.PastInfo.Spec {
		primary := s.PrimaryPlace(ctx, name)
		c.Infof("no history is kept: `%s` begins one", primary.Command("history", "set", primary.NameOf(name), "--keep", "48h"))
	}
	history.Marks = term.List(history.Marks)
	return c.Show(history, func(t *term.Table) { historyRows(t, history) })
}

// historyRows prints the output of `history`: how far back the directory can be restored, how much space that history
// takes, and the marks, which are points in time that the user has named.
func historyRows(t *term.Table, history api.RetainedHistory) {
	var reaches, capacity string
	if history.Reaches != nil {
		reaches = resolvedText(*history.Reaches)
	}
	if history.CapacitySeconds > 0 {
		const day = 24 * 60 * 60
		capacity = quantity.Seconds(history.CapacitySeconds)
		if history.CapacitySeconds > 3*day {
			capacity = fmt.Sprintf("%.0f days", history.CapacitySeconds/day)
		}
		capacity += " at today's " + quantity.Size(uint64(history.Rate)) + "/s"
	}

	takes := quantity.Size(history.Bytes)
	switch {
	case history.KeepBytes > 0 && history.MarkBytes > 0: // the limit does not count marks
		takes += fmt.Sprintf(": %s for marks, and %s of %s",
			quantity.Size(history.MarkBytes), quantity.Size(history.Bytes-history.MarkBytes), quantity.Size(history.KeepBytes))
	case history.KeepBytes > 0:
		takes += " of " + quantity.Size(history.KeepBytes)
	case history.MarkBytes > 0:
		takes += ", of which marks hold " + quantity.Size(history.MarkBytes)
	}

	t.Row("directory:", history.Name)
	t.Row("keep:", cmp.Or(settingText(history.KeepSeconds), "off"))
	t.Row("reaches back to:", reaches)
	t.Row("takes:", takes)
	t.Row("restore points:", history.Points)
	t.Row("room for:", capacity)
	if len(history.Marks) > 0 {
		t.Gap()
		markRows(t, history.Marks...)
	}
}

// showAround carries out `history --around`: it prints the writes and operations of a directory near a point in time.
// --timeout bounds the time between the host's progress reports, and not the total time.
func showAround(
	ctx context.Context, c *cli, s *admin.Client, name events.DirectoryName, at api.PointInTime, request api.ActivityRequest,
) error {
	reqCtx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	d, err := s.Resolve(reqCtx, name)
	if err != nil {
		return err
	}
	if at.Mark != "" || at.Position != 0 { // the request takes only a time
		found, err := api.PastFind.Call(reqCtx, s.Host(d), at)
		if err != nil {
			return err
		}
		at.Time = found.Time
	}
	request.Time = at.Time
	if at.Time == 0 {
		request.Time = events.InstantOf(s.Now(reqCtx))
	}

	around, err := api.PastAround.Call(ctx, api.Watch(s.Host(d), c.timeout, nil), request)
	if err != nil {
		return err
	}
	around.Minutes = term.List(around.Minutes)
	around.Operations = term.List(around.Operations)
	return c.Show(around, func(t *term.Table) { aroundRows(t, around) })
}

// aroundRows prints the table of `history --around`, in the order of time. The table has a row for each operation, and
// a row that sums the writes of each step of time. Despite its name, around.Minutes holds those sums for steps of any
// length.
func aroundRows(t *term.Table, around api.Activity) {
	step := "this minute"
	switch around.StepSeconds {
	case 0, time.Minute.Seconds():
	case 1:
		step = "this second"
	default:
		step = "these " + quantity.Seconds(around.StepSeconds)
	}

	var lines []api.Operation
	for _, m := range around.Minutes {
		what := fmt.Sprintf("writes in %s: %d, %s", step, m.Writes, quantity.Size(m.Bytes))
		if m.Discarded > 0 {
			what += "; " + quantity.Size(m.Discarded) + " discarded or zeroed"
		}
		lines = append(lines, api.Operation{Time: m.Time, Before: m.Before, What: what})
	}
	lines = append(lines, around.Operations...)
	slices.SortStableFunc(lines, func(a, b api.Operation) int { return cmp.Compare(a.Time, b.Time) })
	t.Row("TIME", "BEFORE", "WHAT")
	for _, line := range lines {
		t.Row(line.Time.Time().Format(time.RFC3339), line.Before, line.What)
	}
}

// momentHelp is appended to the help of commands that take a point in time.
const momentHelp = `A MOMENT is a mark, a position (TAG.ENTRY), 'now', or a time: 14:03 (the most recent
14:03), 'yesterday 14:03', '2026-12-18 14:03:20', 2026-12-18T13:03:20.5Z, '10m ago' or
-10m. A time without a zone is local.`

// atFlag gives a command the flag --at.
func atFlag(cmd *cobra.Command, usage string) *flagvalue.PointInTime {
	at := new(flagvalue.PointInTime)
	cmd.Flags().Var(at, "at", usage+": a time, TAG.ENTRY, a mark, or now")
	return at
}

// exactTime formats a time precisely enough for --at to find the same position.
func exactTime(i events.Instant) string { return i.Time().Format(time.RFC3339Nano) }

// resolvedText formats a position with its time.
func resolvedText(r api.ResolvedPoint) string {
	return r.Position.String() + " (" + exactTime(r.Time) + ")"
}

// chosenText describes the position that was found for --at. chosen is that position, and asked is the flag's value. If
// the user has asked for a time, the text adds that the position is the last change up to that time. Times are in the
// local time zone, as for --at.
func chosenText(chosen api.ResolvedPoint, asked api.PointInTime) string {
	text := chosen.Position.String()
	if chosen.Time != 0 {
		text += " (" + chosen.Time.Time().Local().Format(time.RFC3339Nano) + ")"
	}
	if asked.Time != 0 {
		text += ", the last change up to " + asked.Time.Time().Local().Format(time.RFC3339Nano)
	}
	return text
}

func newMark(c *cli) *cobra.Command {
	var remove bool
	cmd := &cobra.Command{
		Use: "mark POOL/DIR NAME", Short: "Give the present moment of a directory a name", Args: takes(2, 2),
		Long: `Names the present moment of all images of a directory, for 'tidemark clone --at' and
'tidemark restore --at'. Nothing is copied. A mark stays until it is removed, and so
do the blocks that only it holds. 'tidemark mark list' lists the marks.`,
		RunE: c.request(named(admin.ParseDirectory, func(ctx context.Context, s *admin.Client, name events.DirectoryName, args []string) error {
			request := api.MarkRequest{Name: args[1]}
			if err := flagvalue.CheckMarkName(request.Name); err != nil {
				return err
			}
			if remove {
				if err := api.MarkRemove.Do(ctx, s.HostOf(name), request); err != nil {
					return err
				}
				return c.ShowRemoved(request.Name)
			}
			mark, err := api.MarkSet.Call(ctx, s.HostOf(name), request)
			if err != nil {
				return err
			}
			return c.Show(mark, func(t *term.Table) { markRows(t, mark) })
		})),
	}
	cmd.Flags().BoolVar(&remove, "remove", false, "remove the mark of that name")
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
		if remove && len(args) == 1 {
			return c.complete(cmd, "moment", args, typed)
		}
		return c.complete(cmd, placeholder(cmd.Use, len(args)), args, typed)
	}
	addMarkVerbs(c, cmd)
	return cmd
}

func markRows(t *term.Table, marks ...api.NamedPoint) {
	t.Row("MARK", "POSITION", "TIME")
	for _, m := range marks {
		t.Row(m.Name, m.Position, exactTime(m.Time))
	}
}

func newRestore(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "restore POOL/DIR --at MOMENT", Short: "Restore a directory to a moment of its history", Args: takes(1, 1),
		Long: `Puts all images of a directory back to one moment, and waits until that is done.
The directory takes no writes meanwhile. Replicas follow. Snapshots made since
stay, and what was undone can be reached as long as the history keeps it.
'tidemark clone --at' shows a moment without changing the directory.

The job goes on if this command is interrupted. --timeout limits the time
without a progress report, not the total time.

` + momentHelp,
	}
	at := atFlag(cmd, "the moment to go back to")
	var pacing api.Pacing
	cmd.Flags().Var((*flagvalue.Rate)(&pacing.Bandwidth), "bandwidth", "bytes per second that the job may copy, like 10MiB; 0: no bound")
	cmd.RunE = c.withClient(named(admin.ParseDirectory, func(ctx context.Context, s *admin.Client, name events.DirectoryName, _ []string) error {
		if at.String() == "" {
			return fault.New(fault.Usage, "restore needs --at: a time, TAG.ENTRY or a mark")
		}
		d, job, err := startJob(ctx, c, s, name, api.PastRestore, api.RestoreRequest{At: at.PointInTime, Pacing: pacing})
		if err != nil {
			return err
		}
		c.Infof("restoring %s to %s", name, chosenText(restoreTarget(ctx, c, s, d, job), at.PointInTime))
		noteClocks(ctx, c, s, d, at.PointInTime)
		if job, err = followJob(ctx, c, s, d, job, events.JobIsConcluded); err != nil {
			return err
		}
		if job.Ending != events.JobCompleted {
			return fault.New(fault.Internal, "%s was %s", jobTitle(job), job.Ending)
		}
		return showJob(c, job)
	}))
	return cmd
}

// noteClocks asks the directory's host whether clocks disagree about the time that `restore --at` returns to, and
// prints the host's note if they do. It does nothing unless --at gave a time. It ignores a failure, because the restore
// is already running.
func noteClocks(ctx context.Context, c *cli, s *admin.Client, d api.Directory, at api.PointInTime) {
	if at.Time == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	if found, _ := api.PastFind.Call(ctx, s.Host(d), at); found.ClockNote != "" {
		c.Infof("%s", found.ClockNote)
	}
}

// restoreTarget returns the point in time that a restore returns to. The job is already running, so a failed lookup
// only omits the time.
func restoreTarget(ctx context.Context, c *cli, s *admin.Client, d api.Directory, job api.Job) api.ResolvedPoint {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	found, _ := api.PastFind.Call(ctx, s.Host(d), api.PointInTime{Position: job.Moment})
	return api.ResolvedPoint{Time: found.Time, Position: job.Moment}
}
