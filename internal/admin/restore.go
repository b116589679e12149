package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/schedule"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
)

const (
	restoreCallsMax     = 8
	restorePollInterval = 500 * time.Millisecond
)

// RestoreState is how far the restore of a directory has come.
type RestoreState string

// The states of a [DirectoryRestore].
const (
	RestorePlanned RestoreState = "planned"
	RestoreRunning RestoreState = "restoring"
	RestoreDone    RestoreState = "restored"
	RestoreSkipped RestoreState = "already_restored"
	RestoreFailed  RestoreState = "failed"
)

// DirectoryRestore is the part of a [Restore] for one directory.
type DirectoryRestore struct {
	Directory string           `json:"directory"`
	Backup    api.ChosenBackup `json:"backup"`
	State     RestoreState     `json:"state"`
	Error     prose.Text       `json:"error,omitempty"`
	Code      fault.Code       `json:"code,omitempty"`

	name events.DirectoryName
	job  api.Job
}

// BytesToAdd estimates how many bytes the restore will still add to the directory.
func (d *DirectoryRestore) BytesToAdd() uint64 {
	b := d.Backup
	// ExcessBytes is data of the backup that overwrites other data of it, and so takes no space. The bytes that the job
	// has read (Cur) may include that excess, so only the larger of the two is subtracted.
	return b.Bytes - min(b.Bytes, max(b.ExcessBytes, d.job.Cur))
}

// RestoreOptions say what a [Restore] is to do.
type RestoreOptions struct {
	api.BackupChooseRequest
	Repo      string
	Pool      string // to restore into
	Bandwidth uint64 // of each directory
	DryRun    bool
	Timeout   time.Duration // of each request
}

// Restore restores the directories of a scope. It stores nothing: their hosts know what is left to do.
type Restore struct {
	Directories []*DirectoryRestore `json:"directories"`
	// Schedules are the commands that create the schedules which the directories had.
	Schedules []prose.Text  `json:"schedules"`
	Warnings  []string      `json:"warnings,omitempty"`
	LeftOut   []api.LeftOut `json:"left_out,omitempty"`

	site    *Client
	options RestoreOptions
}

// PlanRestore chooses the backup to restore for each directory of a scope, and changes nothing. The result also has the
// commands that would create the directories' former schedules again.
func (c *Client) PlanRestore(ctx context.Context, o RestoreOptions) (*Restore, error) {
	nodes := api.Watch(c.Repo(o.Repo), o.Timeout, nil)
	chosen, err := api.RepoChoose.At(o.Repo).Call(ctx, nodes, o.BackupChooseRequest)
	if err != nil {
		return nil, err
	}

	r := &Restore{Schedules: []prose.Text{}, Warnings: chosen.Warnings, LeftOut: chosen.LeftOut, site: c, options: o}
	for _, b := range chosen.Backups {
		name, err := ParseDirectory(b.Directory)
		if err != nil {
			return nil, err
		}
		name.Pool = o.Pool
		r.Directories = append(r.Directories, &DirectoryRestore{Directory: name.String(), Backup: b, State: RestorePlanned, name: name})
	}

	former := formerNames(chosen, o.Repo)
	restored := Scope{DirectoryName: o.Scope, Tree: o.Tree}
	for _, s := range chosen.Schedules {
		scope, err := ParseScope(cmp.Or(s.Tree, s.Directory))
		if err != nil {
			return nil, err
		}
		// A schedule of a wider tree is narrowed to the restored scope. Otherwise it might expire the snapshots and
		// backups of that tree's other directories.
		if !restored.Tree || !restored.Has(scope.DirectoryName) {
			scope = restored
		}
		scope.Pool = o.Pool

		switch name := s.Backup.Repo; {
		case name == "": // the schedule makes no backups
		// If no schedule is known to refer to this repository, all of them are assumed to.
		case len(former) == 0 || former[name]:
			s.Backup.Repo = o.Repo
		default:
			r.Warnings = append(r.Warnings, fmt.Sprintf(
				"schedule %s of %s names a repository %s, which may not be this one: add that here, or change --backup in its command",
				s.Name, scope, name))
		}
		words := slices.Concat([]string{"schedule", "create", scope.String(), s.Name}, schedule.Flags(s.ScheduleSettings))
		r.Schedules = append(r.Schedules, hints.Command(words...))
	}
	return r, nil
}

// formerNames returns the names under which the schedules that the backups record refer to the repository being
// restored from. present is that repository's name at this site. Each site names its repositories itself, so the site
// that made the backups may have used another name. Another name counts if a schedule with that repository name has
// made one of the chosen backups.
func formerNames(chosen api.BackupsChosen, present string) map[string]bool {
	names := map[string]bool{}
	for _, s := range chosen.Schedules {
		made := func(b api.ChosenBackup) bool {
			covers := s.Tree != "" || s.Directory == b.Directory
			// A moment of a continuous backup, which has a Base, carries its schedule's name in Label.
			named := b.Schedule == s.Name || (b.Base != "" && b.Label == s.Name)
			return covers && named
		}
		if name := s.Backup.Repo; name == present || (name != "" && slices.ContainsFunc(chosen.Backups, made)) {
			names[name] = true
		}
	}
	return names
}

// Start creates the pool and the directories that are missing, and starts a restore job for each directory, or finds
// the job of an earlier run. A directory's failure is recorded in its state, and is not returned.
func (r *Restore) Start(ctx context.Context) error {
	if !r.options.DryRun {
		ctx, cancel := context.WithTimeout(ctx, r.options.Timeout)
		defer cancel()
		if err := api.PoolCreate.Do(ctx, r.site, api.Pool{Pool: r.options.Pool}); fault.Ignore(fault.Exists, err) != nil {
			return err
		}
	}
	r.each(ctx, RestorePlanned, func(ctx context.Context, d *DirectoryRestore) error {
		o := r.options
		refusal := d.refusal(o)
		// An earlier run with other flags may have restored a directory that this run refuses. So look for that restore
		// with a dry run, and return the refusal only if there is none.
		o.DryRun = o.DryRun || refusal != nil
		if err := r.start(ctx, d, o); err != nil || d.State != RestorePlanned {
			return err
		}
		return refusal
	})
	return ctx.Err()
}

// refusal returns why the directory's chosen backup cannot restore what the user asked for, or nil. A backup that was
// found damaged is refused only in a dry run. A real run tries it, because its lost objects may have been put back
// since.
func (d *DirectoryRestore) refusal(o RestoreOptions) error {
	orSalvage := func(id string) prose.Text {
		if id == "" {
			return ""
		}
		salvage := hints.Command("backup", "restore", id, d.Directory, "--salvage", "--repo", o.Repo)
		return prose.Sprintf(", or restore all that is readable with `%s`", salvage)
	}
	switch b := d.Backup; {
	case b.Gap != "" && !o.SkipDamaged:
		return fault.New(fault.Corrupt, "its continuous backup has a gap after %s: add --skip-damaged to do without all later writes%s",
			b.Time.Time().Format(time.RFC3339), orSalvage(b.AfterGap))
	case b.Damage != "" && o.DryRun:
		return fault.New(fault.Corrupt, "its backup was found damaged: add --skip-damaged for the one before%s", orSalvage(b.ID))
	}
	return nil
}

// Err returns an error if the restore of a directory has failed, or if a directory is left out because all its backups
// are damaged.
func (r *Restore) Err() error {
	if failed := r.In(RestoreFailed); len(failed) > 0 {
		return fault.New(failed[0].Code, "not restored: %d of %d directories, such as %s; the same command tries only those again",
			len(failed), len(r.Directories), failed[0].Directory)
	}
	for _, out := range r.LeftOut {
		if out.Damaged == "" {
			continue
		}
		salvage := "restore that ID with --salvage, "
		if out.Directory == "" { // the backup's head, which names the directory, is lost, so nothing can be salvaged
			salvage = ""
		}
		verify := hints.Command("backup", "verify", out.Damaged, "--repo", r.options.Repo)
		return fault.New(fault.Corrupt,
			"not restored: %s, whose backups are all damaged, such as %s: `%s` names the lost objects; put those back, %sor remove it",
			cmp.Or(out.Directory, "a directory of unknown name"), out.Damaged, verify, salvage)
	}
	return nil
}

// start starts the job that restores one directory, or finds the job of an earlier run, and updates d. A dry run
// creates no directory, and leaves a missing directory in the state RestorePlanned.
func (r *Restore) start(ctx context.Context, d *DirectoryRestore, o RestoreOptions) error {
	resolve := r.site.ResolveOrCreate
	if o.DryRun {
		resolve = r.site.Resolve
	}
	directory, err := resolve(ctx, d.name)
	if o.DryRun && (fault.CodeOf(err) == fault.NotFound || directory.Ended != nil) {
		return nil
	}
	if err != nil {
		return err
	}

	host := r.site.Host(directory)
	request := api.BackupResumeRequest{Repo: o.Repo, ID: d.Backup.ID, Bandwidth: o.Bandwidth, DryRun: o.DryRun}
	// Without a time (Until is 0), the latest backup is wanted. The very directory that this backup was made from, which
	// History identifies, then counts as restored. It does not count as restored to an earlier time.
	if o.Until == 0 {
		request.History = d.Backup.History
	}
	resumed, err := api.BackupResume.Call(ctx, host, request)
	switch {
	case resumed.Done:
		d.State = RestoreSkipped
	case resumed.Job.ID != "":
		return d.observe(resumed.Job)
	}
	return err
}

// observe updates the directory's state from its job. It returns an error if the job has failed or was cancelled.
func (d *DirectoryRestore) observe(job api.Job) error {
	d.job = job
	d.State = RestoreRunning
	switch {
	case job.Ending == events.JobCompleted:
		d.State = RestoreDone
	case job.Error != "":
		return fault.New(cmp.Or(job.Code, fault.Internal), "%s", job.Error)
	case job.Ending != "":
		return fmt.Errorf("its job was %s", job.Ending)
	}
	return nil
}

// Wait returns when no restore job runs any more. Meanwhile it calls progress with the bytes of all jobs together.
func (r *Restore) Wait(ctx context.Context, progress func(done, total uint64)) error {
	for len(r.In(RestoreRunning)) > 0 && wait.Sleep(ctx, restorePollInterval) {
		r.each(ctx, RestoreRunning, func(ctx context.Context, d *DirectoryRestore) error {
			job, err := api.JobInfo.Call(ctx, r.site.HostOf(d.name), api.JobRequest{ID: d.job.ID})
			if err != nil {
				return fmt.Errorf("its job cannot be followed: %w", err)
			}
			return d.observe(job)
		})
		var done, total uint64
		for _, d := range r.Directories {
			done += d.job.Cur
			total += d.job.End
		}
		if total > 0 {
			progress(done, total)
		}
	}
	return ctx.Err()
}

// In returns the directories in a state.
func (r *Restore) In(state RestoreState) []*DirectoryRestore {
	return slices.DeleteFunc(slices.Clone(r.Directories), func(d *DirectoryRestore) bool { return d.State != state })
}

// stepAttempts is how many timeouts a step gets while the site works on it. With a broken link in a cluster, a new directory
// opens only after several elections.
const stepAttempts = 6

// each calls step concurrently for all directories in the given state. It repeats a step that timed out while the site
// was still working on it. If a step fails, its directory is marked as failed, and the other directories continue.
func (r *Restore) each(ctx context.Context, state RestoreState, step func(context.Context, *DirectoryRestore) error) {
	var group errgroup.Group
	group.SetLimit(restoreCallsMax)
	for _, d := range r.In(state) {
		group.Go(func() error {
			var err error
			for range stepAttempts {
				ctx, cancel := context.WithTimeout(ctx, r.options.Timeout)
				err = step(ctx, d)
				cancel()
				siteIsWorking := errors.Is(err, errOpening) || errors.Is(err, rpc.ErrTaken)
				if !siteIsWorking {
					break
				}
			}
			if err != nil {
				d.State = RestoreFailed
				d.Error = prose.Of(err)
				d.Code = fault.CodeOf(err)
			}
			return nil
		})
	}
	_ = group.Wait() // the directories have the errors
}
