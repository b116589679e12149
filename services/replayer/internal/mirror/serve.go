package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/host/source"
	"tidemark/internal/job"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

// handlers returns the handlers for requests about the directory's images, which need an open copy.
func (f *Follower) handlers(own *follow.Copy) []rpc.Handler {
	images := own.Catalog()
	images.ReadOnly = true
	images.Journal = &host.Journal{
		Log: own.Journal, Info: api.Journal{Durability: f.Dir.Service.Durability}, Condition: f.Status.JournalCondition,
	}
	server := source.New(own.Copy, own.Consistent)
	server.FullDisk = f.Status.FullDisk
	server.OnCopied = own.History.FollowerCopied
	server.OnCompared = f.Selector.onCompared
	queries := api.Amend(api.JournalStatus, f.Dir.ID, images.Handlers(), f.addSilence(own, time.Now()))
	return slices.Concat(
		queries,
		images.Refusals(),
		server.Handlers(),
		source.ComparisonHandlers(own.Copy, own.Consistent),
		host.Contents{Catalog: images, Copy: own.Copy, Consistent: own.Consistent}.Handlers(),
		own.Reports(own.History.StartsChanged).Handlers(),
		own.Features.Handlers(),
	)
}

// addSilence returns a function that completes a journal's status. For each replica at another site that follows this
// copy and has fallen silent, the function adds the length of that silence. opened is when this copy was opened, and no
// silence is counted from before then.
//
// It skips the primary's site, which is still listed as a follower only because it was once a replica.
func (f *Follower) addSilence(own *follow.Copy, opened time.Time) func(*api.JournalState) {
	return func(j *api.JournalState) {
		s := f.Dir.Service
		for _, c := range s.Followers.Others(f.Dir.ID) {
			i := slices.IndexFunc(j.Followers, func(listed api.JournalFollower) bool { return listed.ID == c.Client })
			if i < 0 || c.Site == s.Node.Site.UUID {
				continue
			}
			if c.Site == f.Status.Primary.SiteID() {
				continue
			}
			quiet := min(time.Since(opened), time.Since(own.Heads.Journal().LastSeen(c.Client)))
			if quiet > f.Dir.Timeouts.Stall {
				j.Followers[i].SilentFor = quiet.Seconds()
			}
		}
	}
}

// Directory implements [host.Hosted].
func (f *Follower) Directory() *host.Directory { return f.Dir.Directory }

// Served implements [host.Hosted]. A copy whose first sync has not ended is not served, because it is not consistent.
func (f *Follower) Served() (*store.Store, error) {
	own, err := f.ServedCopy()
	if err != nil {
		return nil, err
	}
	return own.Store, nil
}

// ServedCopy returns the copy if clients may read it, and otherwise the reason.
func (f *Follower) ServedCopy() (*follow.Copy, error) {
	own := f.Status.Copy()
	switch {
	case own != nil && !own.Store.Complete():
		err := fault.New(fault.NotReady, "the replica of %s here is not complete yet: its first sync has not ended", f.Dir.Name)
		return nil, errors.Join(err, nbd.ErrWithheld)
	case own == nil || !own.Consistent():
		return nil, fault.New(fault.NotReady, "the replica of %s here is not open yet", f.Dir.Name)
	}
	return own, nil
}

// Kept implements [host.Hosted].
func (f *Follower) Kept() *host.Conflicts {
	if own := f.Status.Copy(); own != nil {
		return own.Conflicts
	}
	return nil
}

// Export implements [host.Hosted].
func (f *Follower) Export(ctx context.Context, name events.ImageName) (nbd.Device, error) {
	f.AwaitOpen(ctx)
	own, err := f.ServedCopy()
	if err != nil {
		return nil, err
	}
	return own.OpenReadOnly(name, func() {})
}

// RunTrash keeps removed images for the configured time, and serves requests about them, until ctx ends.
func (f *Follower) RunTrash(ctx context.Context, own *follow.Copy) error {
	trash := host.NewTrash(own.Catalog(), own.Ages, f.Dir.Folder(), f.Dir.Damage())
	trash.Keep = func() (time.Duration, <-chan struct{}) {
		changed := f.Dir.Config.Changed()
		return f.Dir.Settings().KeepRemoved, changed
	}
	trash.Frozen = f.Dir.HasEnded
	restore := api.TrashRestore.Handle(f.Dir.ID, func(context.Context, api.TrashRestoreRequest) (api.Image, error) {
		return api.Image{}, fault.New(fault.NotPrimary,
			"directory %s is not primary at this site: promote it, or restore the image in a directory that is", f.Dir.Name)
	})
	stop, err := f.Dir.Serve(ctx, append(trash.Handlers(), restore)...)
	if err != nil {
		return err
	}
	defer stop()
	// Wait for the settings. Before they are loaded, the time for which removed images are kept would read as zero.
	if wait.Receive(ctx, f.Dir.Config.Loaded()) {
		trash.Run(ctx)
	}
	return nil
}

// jobHandlers returns the handlers for the directory's jobs, which work whether or not the copy is open.
func (f *Follower) jobHandlers() []rpc.Handler {
	closed := host.Catalog{ID: f.Dir.ID, Name: f.Dir.Name}
	currentCatalog := func() host.Catalog {
		if own := f.Status.Copy(); own != nil {
			return own.Catalog()
		}
		return closed
	}
	core := host.Jobs{OfCopy: f.copyJobs, Execute: f.controlJob, Current: currentCatalog}
	sources := append([]job.Source{core}, f.featureJobs()...)
	return job.Table{ID: f.Dir.ID, Name: f.Dir.Name, Sources: sources}.Handlers()
}

// copyJobs lists the copy's jobs, with the progress of the running one.
func (f *Follower) copyJobs(ctx context.Context) ([]api.Job, error) {
	jobs := f.Status.Jobs
	if err := jobs.Load(ctx); err != nil {
		return nil, err
	}
	// The status may already show the copy as complete. The list must then not show its first sync as running.
	if own := f.Status.Copy(); own != nil {
		f.Status.FinishFirstSync(ctx, own)
	}
	all := jobs.List()
	if n := len(all); n > 0 && all[n-1].Ending == "" {
		all[n-1] = f.Status.WithProgress(all[n-1])
	}
	return all, nil
}

// controlJob executes a command on a job. A replica accepts only cancel, and only for the jobs of its own copy.
func (f *Follower) controlJob(ctx context.Context, job api.Job, r api.JobVerbRequest) (api.Job, error) {
	switch {
	case !job.Type.OfCopy():
		return api.Job{}, fault.New(fault.NotPrimary,
			"directory %s is not primary at this site: job %s accepts %s only at the primary", f.Dir.Name, job.Type, r.Verb)
	case r.Verb != events.JobCancel:
		return api.Job{}, fault.New(fault.Usage,
			"%s of job %s is a setting of directory %s: send %s", r.Verb, job.Type, f.Dir.Name, api.MirrorSet)
	}
	own := f.Status.Copy()
	complete := own != nil && !own.Filling.Load()
	return f.Status.Jobs.Cancel(ctx, job.ID, complete)
}

// recoverJob settles the record of a resync that a crash or restart has interrupted, once the copy is open. If the new
// copy has been swapped in, the job is recorded as completed. If the resync is needed because the old copy lacks a
// restore point, that copy would only fail again; recoverJob then returns [store.ErrNoRestorePoint], so that the resync
// is resumed. Otherwise it records any cancelled resync request as done.
func (f *Follower) recoverJob(ctx context.Context, own *follow.Copy) error {
	jobs := f.Status.Jobs
	job := jobs.Running()
	if job.Decided { // the resync was about to swap in the staging copy
		// If the staging copy was already marked as the replacement, opening the copy has completed the swap. So a
		// staging copy that still exists was not swapped in.
		stagingExists, err := f.Dir.Service.FS.Exists(store.StagingDir(f.Dir.Folder()))
		if err != nil {
			return err
		}
		if !stagingExists {
			jobs.EndCopying(ctx, events.JobCompleted, nil)
			return nil
		}
		if err := jobs.SetDecided(ctx, false); err != nil {
			return err
		}
	}
	if job.LacksPoint && !own.Unsynced() {
		return fmt.Errorf("its resync has not ended: %w", store.ErrNoRestorePoint)
	}
	request, _ := jobs.Cancelled()
	return own.Store.SetResynced(min(request, f.Dir.Resync.Number))
}

// beginJob records the job that an open copy needs, even while it is paused or has no source. It drops a staging copy
// that is no longer needed.
func (f *Follower) beginJob(ctx context.Context, own *follow.Copy) error {
	jobs := f.Status.Jobs
	due := f.Dir.ResyncDue(own.Store)
	if own.Store.Complete() {
		jobs.End(ctx, events.JobCompleted, nil, events.JobFirstSync)
	}
	resyncUnwanted := !due && (!f.Dir.Settings().AutoResync || f.Status.ResyncCancelled(own))
	switch {
	case !own.Store.Complete():
		own.Filling.Store(true)
		jobs.BeginCopying(ctx, events.JobFirstSync, false)
	case due:
		jobs.BeginCopying(ctx, events.JobResync, false)
	case resyncUnwanted:
		jobs.EndCopying(ctx, events.JobCancelled, follow.ErrResyncObsolete)
	}
	if !resyncUnwanted {
		return nil
	}
	return store.DropStaging(f.Dir.Service.FS, f.Dir.Folder())
}

// awaitFirstSync waits until a copy that is being filled is complete, and then records its first sync as completed. It
// returns early if ctx ends.
func (f *Follower) awaitFirstSync(ctx context.Context, own *follow.Copy) {
	for {
		changed := own.Applier.Changed()
		filled := own.Filled.Watch()
		f.Status.FinishFirstSync(ctx, own)
		if !own.Filling.Load() || ctx.Err() != nil {
			return
		}
		select {
		case <-changed:
		case <-filled: // with nothing to replay, the applier does not change
		case <-ctx.Done():
		}
	}
}

var errResynced = errors.New("it is being resynced")

// health returns the health of the follower's copy, or the zero value while the copy is being opened. It asks the store
// whether it is complete only while the copy is being filled, because that question blocks if a write to the disk
// hangs.
func (f *Follower) health() host.Health {
	own := f.Status.Copy()
	failure := f.Status.Err()
	stuck := own.Stalled()
	switch {
	case stuck != nil:
		return host.Faulty(stuck)
	case own != nil && own.Filling.Load() && !own.Store.Complete():
		return host.Health{Condition: events.CopyAbsent}
	case own == nil && f.noCopyYet.Load():
		return host.Health{Condition: events.CopyAbsent}
	case own != nil:
		return follow.HealthOf(own, f.Status.Shortage())
	case f.Status.IsIn(follow.Errored) && failure != nil:
		return host.Faulty(failure)
	case f.Status.IsIn(follow.Resyncing) || (failure != nil && follow.IsBroken(failure)):
		return host.Faulty(errResynced)
	}
	return host.Health{}
}

// ReportCondition publishes the condition of the follower's copy, if the directory has standbys.
func (f *Follower) ReportCondition(ctx context.Context) error {
	v := f.health()
	if !f.Dir.Config.Clustered(f.Dir.ID) {
		return nil
	}
	return f.Dir.Report(ctx, v)
}

// monitorStandbys performs the owner's duties towards the standbys until ctx ends: it reports the condition
// of its own copy, and disconnects a standby that would fill up the journal.
func (f *Follower) monitorStandbys(ctx context.Context) {
	for ok := ctx.Err() == nil; ok; ok = wait.Sleep(ctx, wait.Until(follow.ConditionInterval)) {
		f.Status.Copy().ProbeDisk()
		err := errors.Join(f.ReportCondition(ctx), f.disconnectLaggingStandbys(ctx))
		if err != nil && ctx.Err() == nil && !f.Dir.Token.Revoked() {
			f.Dir.Log.Warn("monitoring the directory's copies failed", "error", err)
		}
	}
}

// disconnectLaggingStandbys disconnects each standby that lags this copy's commit position by more than half of the
// journal's limit.
func (f *Follower) disconnectLaggingStandbys(ctx context.Context) (err error) {
	own := f.Status.Copy()
	s := f.Dir.Service
	if own == nil || f.Dir.Token.Revoked() {
		return nil
	}
	_, limit := own.Journal.Size()
	// The lag is not measured from the journal's end, because a configured delay keeps every copy short of that end.
	committed := own.Applier.Marks().Committed.Bytes
	lagBytesMax := cmp.Or(limit, follow.UnlimitedBytes) / 2
	for _, c := range s.Followers.Copies(f.Dir.ID) {
		if c.State == events.ClientConnected && committed > c.Mark.Bytes+lagBytesMax {
			_, failed := s.Followers.Disconnect(ctx, s.Bus, f.Dir.ID, c.Client)
			err = errors.Join(err, failed)
		}
	}
	return err
}
