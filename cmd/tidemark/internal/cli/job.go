package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
)

func newJob(c *cli) *cobra.Command {
	cmd := group("job", "Watch and steer long work on images and directories",
		newJobList(c), newJobInfo(c), newJobWait(c), newJobPivot(c), newJobCancel(c),
		newJobVerb(c, events.JobPause, "Pause a job until it is resumed"),
		newJobVerb(c, events.JobResume, "Resume a paused job"), newJobLimit(c))
	cmd.Long = `A commit, a flatten and a clone are jobs of an image; a restore, a first sync, a resync,
a verification, a scrub and a backup are jobs of a directory. A job outlives the command
that started it, and most outlive a restart. One that has ended stays listed for 7 days;
of scrubs, the last four, and of backups and clones, the last 16.
The commands take the name of an image or directory, and act on its newest job.`
	return cmd
}

func newJobList(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "list [POOL[/DIR[/IMAGE]]]", Short: "List jobs, oldest first", Args: takes(0, 1),
		RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
			if len(args) == 0 || !strings.Contains(args[0], "/") || isTree(args[0]) {
				return listAllJobs(ctx, c, s, args)
			}
			t, err := findJobTarget(ctx, s, args[0])
			if err != nil {
				return err
			}
			jobs, err := api.JobList.Call(ctx, s.Host(t.Directory), api.ImageRequest{Image: t.Image})
			if err != nil {
				return err
			}
			return showJobs(c, jobs)
		}),
	}
}

// listAllJobs prints the jobs of many directories, oldest first. pool holds the command's argument, which is a pool or
// a tree, or is empty for the whole site. If a directory has not answered, listAllJobs prints the other jobs and then
// fails.
func listAllJobs(ctx context.Context, c *cli, s *admin.Client, pool []string) error {
	dirs, err := s.Directories(ctx, pool)
	if err != nil {
		return err
	}
	var jobs []api.Job
	var unanswered error
	for _, a := range admin.CallHosts(ctx, s, dirs, api.JobList) {
		jobs = append(jobs, a.Reply...)
		unanswered = cmp.Or(unanswered, a.Err)
	}
	slices.SortStableFunc(jobs, func(a, b api.Job) int { return cmp.Compare(a.Created, b.Created) })
	return cmp.Or(showJobs(c, jobs), unanswered)
}

func showJobs(c *cli, jobs []api.Job) error {
	return c.Show(term.List(jobs), func(t *term.Table) { jobRows(t, jobs...) })
}

// findJobTarget returns the directory or the image that text, the argument of a `job` command, names. Unlike
// [admin.Client.Find], it also accepts the name of an image that no longer exists but still has jobs. For example, a
// clone loses its name when `job pivot` makes it replace its parent.
func findJobTarget(ctx context.Context, s *admin.Client, text string) (admin.Target, error) {
	if strings.Contains(text, "@") {
		return admin.Target{}, fault.New(fault.Usage, "%q names a snapshot, and jobs belong to images and directories", text)
	}
	target, findErr := s.Find(ctx, text)
	name, err := admin.ParseImage(text)
	if fault.CodeOf(findErr) != fault.NotFound || err != nil {
		return target, findErr
	}

	// Nothing has that name now. Look for the jobs of an image that had it.
	d, err := s.Resolve(ctx, name.DirectoryName)
	if err != nil {
		return target, findErr
	}
	jobs, err := api.JobList.Call(ctx, s.Host(d), api.ImageRequest{Image: name.Image})
	answered := err == nil || fault.CodeOf(err) == fault.NotFound
	if answered && len(jobs) == 0 {
		return target, findErr
	}
	return admin.Target{Directory: d, Image: name.Image}, err
}

// jobAction returns the run function of a command whose first argument names an image or a directory. That function
// looks up the newest job of the image or directory, calls f with it, and prints the job that f returns. The context
// that f gets has no deadline.
func jobAction(
	c *cli, f func(context.Context, *admin.Client, api.Directory, api.Job) (api.Job, error),
) func(*cobra.Command, []string) error {
	return c.withClient(func(ctx context.Context, s *admin.Client, args []string) error {
		reqCtx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		t, err := findJobTarget(reqCtx, s, args[0])
		if err != nil {
			return err
		}
		job, err := api.JobInfo.Call(reqCtx, s.Host(t.Directory), api.JobRequest{Image: t.Image})
		if err != nil {
			return err
		}
		if job, err = f(ctx, s, t.Directory, job); err != nil {
			return err
		}
		return showJob(c, job)
	})
}

func newJobInfo(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "info POOL/DIR[/IMAGE]", Short: "Show a job", Args: takes(1, 1),
		RunE: jobAction(c, func(_ context.Context, _ *admin.Client, _ api.Directory, job api.Job) (api.Job, error) {
			return job, nil
		}),
	}
}

func newJobWait(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "wait POOL/DIR[/IMAGE]", Short: "Wait until a job is ready or has ended", Args: takes(1, 1),
		Long: `Waits until a job is ready or has ended. The command fails if the job fails, is paused
by an error, or ends as cancelled or abandoned. An interrupt leaves the job running.
--timeout limits the time without a progress report, not the total time.`,
		RunE: jobAction(c, func(ctx context.Context, s *admin.Client, d api.Directory, job api.Job) (api.Job, error) {
			return awaitSuccess(ctx, c, s, d, job)
		}),
	}
}

func newJobPivot(c *cli) *cobra.Command {
	return setUpEndingCommand(c, &api.JobVerbRequest{Verb: events.JobPivot}, &cobra.Command{
		Use: "pivot POOL/DIR/IMAGE", Short: "End a ready commit: the clone takes its parent's place",
		Long: `Ends an active commit that is ready. The clone takes the names and snapshots of
its parent and loses its own names. Clients that have it open notice nothing.`,
	})
}

func newJobCancel(c *cli) *cobra.Command {
	request := &api.JobVerbRequest{Verb: events.JobCancel}
	cmd := setUpEndingCommand(c, request, &cobra.Command{
		Use: "cancel POOL/DIR[/IMAGE]", Short: "End a job without a pivot",
		Long: `Ends a job. If the job is not ready, images and snapshots stay as they were before it,
and it ends as "cancelled".

Only the commit of a clone becomes ready. Cancelling it then keeps both images: the
parent becomes an exact copy of the clone as it is now, and the job ends as "stopped".
With --force the parent gets the content that the clone had when the job became ready,
and the job ends as "abandoned".`,
	})
	cmd.Flags().BoolVar(&request.Force, "force", false, "leave out of the parent what was written since the job became ready")
	return cmd
}

// setUpEndingCommand adds arguments, --async and a run function to cmd, which ends a job by sending request.
func setUpEndingCommand(c *cli, request *api.JobVerbRequest, cmd *cobra.Command) *cobra.Command {
	async := cmd.Flags().Bool("async", false, "do not wait until the job has ended")
	cmd.Args = takes(1, 1)
	cmd.RunE = jobAction(c, func(ctx context.Context, s *admin.Client, d api.Directory, job api.Job) (api.Job, error) {
		if *async {
			return controlJob(ctx, c, s, d, job, *request)
		}
		return endJob(ctx, c, s, d, job, *request)
	})
	return cmd
}

func newJobVerb(c *cli, verb events.JobVerb, short string) *cobra.Command {
	return &cobra.Command{
		Use: string(verb) + " POOL/DIR[/IMAGE]", Short: short, Args: takes(1, 1),
		RunE: jobAction(c, func(ctx context.Context, s *admin.Client, d api.Directory, job api.Job) (api.Job, error) {
			return controlJob(ctx, c, s, d, job, api.JobVerbRequest{Verb: verb})
		}),
	}
}

func newJobLimit(c *cli) *cobra.Command {
	var limit flagvalue.Rate
	cmd := &cobra.Command{
		Use: "limit POOL/DIR[/IMAGE] RATE", Short: "Change how fast a job may copy",
		Long: "Changes how many bytes a job may copy per second, like 10MiB; 0 or unlimited: no bound.",
		Args: cobra.MatchAll(takes(2, 2), func(_ *cobra.Command, args []string) error { return limit.Set(args[1]) }),
		RunE: jobAction(c, func(ctx context.Context, s *admin.Client, d api.Directory, job api.Job) (api.Job, error) {
			return controlJob(ctx, c, s, d, job, api.JobVerbRequest{Verb: events.JobLimit, Bandwidth: uint64(limit)})
		}),
	}
	cmd.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		// pflag takes a negative rate for short flags, and its error then ends in " in -10MiB".
		_, word, _ := strings.Cut(err.Error(), " in -")
		beginsWithDigit := strings.IndexAny(word, "0123456789") == 0
		if beginsWithDigit {
			return fmt.Errorf("rate -%s: it cannot be negative; 0 is no bound", word)
		}
		return suggestFlag(cmd, err)
	})
	return cmd
}

// controlJob asks a job to pause, resume, pivot, cancel or change its bandwidth, as request.Verb says. It returns the
// job's state once the request is recorded, and does not wait for the job to end.
func controlJob(ctx context.Context, c *cli, s *admin.Client, d api.Directory, job api.Job, request api.JobVerbRequest) (api.Job, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	if job.Type.OfCopy() {
		return controlCopyJob(ctx, s, d, job, request)
	}
	request.JobRequest = api.JobRequest{Image: job.Image, ID: job.ID}
	return api.JobControl.Call(ctx, s.Host(d), request)
}

// endJob ends a job as request says, and waits until the job has ended. The request either cancels the job, or pivots
// it, which makes the clone of a commit job replace its parent.
func endJob(ctx context.Context, c *cli, s *admin.Client, d api.Directory, job api.Job, request api.JobVerbRequest) (api.Job, error) {
	job, err := controlJob(ctx, c, s, d, job, request)
	if err != nil {
		return job, err
	}
	return followJob(ctx, c, s, d, job, events.JobIsConcluded)
}

func jobRows(t *term.Table, jobs ...api.Job) {
	t.Row("JOB OF", "TYPE", "STATE", "ENDING", "PROGRESS", "BANDWIDTH", "ID", "ERROR")
	for _, j := range jobs {
		t.Row(j.Name, j.Type, j.State, j.Ending, jobProgress(j), jobBandwidth(j), j.ID, j.Error)
	}
}

func showJob(c *cli, job api.Job) error {
	return c.Show(job, func(t *term.Table) {
		var ready, moment, ended, result, backup string
		if job.Backup != nil {
			backup = job.Backup.ID + " in " + job.Backup.Repo
		}
		if job.Scrub != nil {
			result = overview.ScrubText(job.Scrub)
		}
		if job.ReadyAt != nil {
			ready = job.ReadyAt.String()
		}
		if job.Moment != 0 {
			moment = job.Moment.String()
		}
		if job.Ended != 0 {
			ended = job.Ended.Time().Format(time.RFC3339)
		}
		for _, row := range [][2]any{
			{"job of", job.Name},
			{"id", job.ID},
			{"type", string(job.Type)},
			{"state", string(job.State)},
			{"ending", string(job.Ending)},
			{"progress", jobProgress(job)},
			{"result", result},
			{"backup", backup},
			{"source", job.Source},
			{"ready at", ready},
			{"bandwidth", jobBandwidth(job)},
			{"on error", string(job.OnError)},
			{"error", job.Error},
			{"base", job.Base},
			{"top", job.Top},
			{"parent kept as", job.Kept},
			{"back to", moment},
			{"created", job.Created.Time().Format(time.RFC3339)},
			{"ended", ended},
		} {
			if value := prose.Of(row[1]); value != "" {
				t.Row(fmt.Sprint(row[0], ":"), value)
			}
		}
	})
}

// jobProgress returns a job's progress as a percentage of its size, or "" if the job reports no progress. job.Cur is
// the amount that is done, and job.End is the total.
func jobProgress(job api.Job) string {
	if job.End == 0 {
		return ""
	}
	percent := fmt.Sprintf("%d%%", min(job.Cur, job.End)*100/job.End)
	if job.End == 1 { // a job that has no data to copy, or whose size is not known yet
		return percent
	}
	return percent + " of " + quantity.Size(job.End)
}

func jobBandwidth(job api.Job) string {
	if job.Bandwidth == 0 {
		return flagvalue.Unlimited
	}
	return quantity.Size(job.Bandwidth) + "/s"
}

// settingPollsMax and settingPollInterval bound the wait for a setting to reach the host. The wait is bounded because
// another client may change the setting back.
const (
	settingPollsMax     = 250
	settingPollInterval = 20 * time.Millisecond
)

// controlCopyJob pauses, resumes, limits or cancels a job that is a first sync, a resync or a verification, and returns
// the job's new state. Pause, resume and limit change the same settings of the directory as `mirror pause`, `mirror
// resume` and `mirror set`, so their effect outlasts the job.
func controlCopyJob(ctx context.Context, s *admin.Client, d api.Directory, job api.Job, r api.JobVerbRequest) (api.Job, error) {
	if err := job.CheckVerb(r.Verb); err != nil {
		return api.Job{}, err
	}
	r.JobRequest = api.JobRequest{ID: job.ID}
	settings := api.MirrorSettings{Pool: d.Pool, Path: d.Path}
	var applied func() bool // whether job, as it was last read, shows the new setting
	switch r.Verb {
	case events.JobPause, events.JobResume:
		paused := r.Verb == events.JobPause
		settings.Paused = &paused
		applied = func() bool { return (job.State == events.JobIsPaused) == paused }
	case events.JobLimit:
		settings.Limit = &r.Bandwidth
		applied = func() bool { return job.Bandwidth == r.Bandwidth }
	default:
		return api.JobControl.Call(ctx, s.Host(d), r)
	}
	if err := api.MirrorSet.Do(ctx, s, settings); err != nil {
		return api.Job{}, err
	}

	// Wait until the setting has reached the host.
	for range settingPollsMax {
		var err error
		job, err = api.JobInfo.Call(ctx, s.Host(d), r.JobRequest)
		if err != nil || job.Ending != "" || applied() {
			return job, err
		}
		wait.Sleep(ctx, settingPollInterval)
	}
	return job, nil
}

const (
	// jobSilenceTimeout is how long to wait for a progress report, which the host sends every second, before resending the
	// request: another host may have taken over.
	jobSilenceTimeout = 3 * time.Second
	// jobPollInterval is the pause between two requests about a job whose state has not changed.
	jobPollInterval = 250 * time.Millisecond
)

// awaitJob waits until a job is ready, on standby or concluded, and shows its progress. It returns an error if the job
// has failed or an error has paused it. --timeout bounds the time without a progress report, so ctx should have no
// deadline.
func (c *cli) awaitJob(ctx context.Context, s *admin.Client, d api.Directory, job api.Job) (api.Job, error) {
	return followJob(ctx, c, s, d, job, events.JobIsReady, events.JobIsStandby, events.JobIsConcluded)
}

// followJob waits for a job and shows its progress. It returns the job once the job's state is one of those in the
// parameter until. It returns an error if the job fails or an error pauses it. It retries through a take-over of the
// directory, and gives up when --timeout has passed without a progress report.
func followJob(ctx context.Context, c *cli, s *admin.Client, d api.Directory, job api.Job, until ...events.JobState) (api.Job, error) {
	bar := c.Progress()
	defer bar.End()
	lastReport := time.Now()
	onProgress := func(p rpc.Progress) {
		lastReport = time.Now()
		if p.BytesTotal > 0 {
			bar.Update(p.Bytes, p.BytesTotal)
		}
	}

	for jobError(job) == nil && !slices.Contains(until, job.State) {
		stage := jobTitle(job)
		if job.State != events.JobIsCreated && job.State != events.JobIsRunning {
			stage += " is " + string(job.State)
		}
		if stage != bar.Stage() {
			bar.Begin(stage)
		} else {
			wait.Sleep(ctx, jobPollInterval)
		}

		host := api.Watch(s.HostOnce(d), min(c.timeout, jobSilenceTimeout), onProgress)
		latest, err := api.JobWait.Call(ctx, host, api.JobRequest{Image: job.Image, ID: job.ID})
		switch {
		case err == nil:
			job = latest
			lastReport = time.Now()
		case ctx.Err() != nil:
			return job, stillRunningError(job, errors.New("interrupted"))
		case !isTransient(err):
			return job, err
		case time.Since(lastReport) >= c.timeout:
			// Reword a timeout, whose original text is about NATS subjects and buffers.
			if fault.CodeOf(err) == fault.Timeout && !rpc.IsNoResponder(err) {
				err = fault.New(fault.Timeout, "the host of directory %s has reported no progress for %s", d.Name, c.timeout)
			}
			return job, stillRunningError(job, err)
		}
	}

	if bar.Stage() != "" && job.End > 0 {
		bar.Update(job.Cur, job.End)
	}
	return job, jobError(job)
}

// isTransient reports whether an error may go away when the directory is reopened, on this node or another. A closing
// host may return whatever error ended its work.
func isTransient(err error) bool {
	return !slices.Contains([]fault.Code{fault.NotFound, fault.Usage, fault.Denied, fault.VersionMismatch}, fault.CodeOf(err))
}

// stillRunningError wraps the reason why the wait has ended, and adds that the job continues.
func stillRunningError(job api.Job, why error) error {
	return prose.Errorf("%w; %s goes on: see `%s`", why, jobTitle(job), hints.Command("job", "info", job.Name))
}

// jobError returns the error that made a job fail or pause, or nil.
func jobError(job api.Job) error {
	code := cmp.Or(job.Code, fault.Internal)
	switch {
	case job.Ending == events.JobFailed:
		return fault.New(code, "%s has failed: %s", jobTitle(job), job.Error)
	case job.PausedByError():
		return fault.New(code, "%s is paused by an error: %s; go on with `%s`, or end it with `%s`", jobTitle(job), job.Error,
			hints.Command("job", "resume", job.Name), hints.Command("job", "cancel", job.Name))
	}
	return nil
}

// awaitSuccess waits until a job has ended or waits for a decision, and shows its progress, as [cli.awaitJob] does. It
// returns an error if the job has failed, is paused by an error, or was cancelled or abandoned.
func awaitSuccess(ctx context.Context, c *cli, s *admin.Client, d api.Directory, job api.Job) (api.Job, error) {
	job, err := c.awaitJob(ctx, s, d, job)
	if err == nil && (job.Ending == events.JobCancelled || job.Ending == events.JobAbandoned) {
		err = fmt.Errorf("%s was %s", jobTitle(job), job.Ending)
	}
	return job, err
}

func jobTitle(job api.Job) string { return fmt.Sprintf("job %s of %s", job.Type, job.Name) }

// withProgress returns a target that sends a request, which may take hours, to the host of a directory. While the
// request runs, a progress bar with the title stage shows how many objects are done. --timeout bounds the time between
// progress reports, and not the total time.
func (c *cli) withProgress(name events.DirectoryName, stage string) api.Target {
	return api.TargetFunc(func(ctx context.Context, call api.Call) error {
		s := c.client()
		defer s.Close()
		reqCtx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		d, err := s.Resolve(reqCtx, name)
		if err != nil {
			return err
		}

		bar := c.Progress()
		bar.SetUnit(func(n uint64) string { return quantity.Count(n, "object", "objects") })
		begin := sync.OnceFunc(func() { bar.Begin(stage) })
		// A change of an image's feature is usually immediate, so its bar appears only once the host reports progress.
		if call.Request != api.ImageFeature.Spec {
			begin()
		}
		defer bar.End()
		onProgress := func(p rpc.Progress) {
			begin()
			if p.ObjectsTotal > 0 { // otherwise the total is not known yet
				bar.Update(p.Objects, p.ObjectsTotal)
			}
		}
		return api.Watch(s.Host(d), c.timeout, onProgress).Send(ctx, call)
	})
}
