package mirror

import (
	"context"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

// jobHandlers returns the handlers for the directory's jobs, which work whether or not the copy is open.
func (f *Follower) jobHandlers() []rpc.Handler {
	closed := host.Catalog{ID: f.Dir.ID, Name: f.Dir.Name}
	return host.Jobs{Catalog: closed, Others: f.copyJobs, Say: f.controlJob, Current: func() host.Catalog {
		if own := f.Status.Copy(); own != nil {
			return own.Catalog()
		}
		return closed
	}}.Handlers()
}

// copyJobs lists the copy's jobs, with the progress of the running one.
func (f *Follower) copyJobs(ctx context.Context) ([]api.Job, error) {
	jobs := f.Status.Jobs
	if err := jobs.Load(ctx); err != nil {
		return nil, err
	}
	if own := f.Status.Copy(); own != nil { // so that the list never lags the status
		f.Status.FinishFirstSync(ctx, own)
	}
	all := jobs.List()
	if n := len(all); n > 0 && all[n-1].Ending == "" {
		all[n-1] = f.Status.WithProgress(all[n-1])
	}
	return all, nil
}

// controlJob applies a verb that the job accepts in its current state.
func (f *Follower) controlJob(ctx context.Context, job api.Job, r api.JobVerbRequest) (api.Job, error) {
	switch {
	case !job.Type.OfCopy():
		return api.Job{}, fault.New(fault.NotPrimary, "directory %s is not primary at this site: job %s takes %s where it is", f.Dir.Name, job.Type, r.Verb)
	case r.Verb != events.JobCancel:
		return api.Job{}, fault.New(fault.Usage, "%s of job %s is a setting of directory %s: send %s", r.Verb, job.Type, f.Dir.Name, api.MirrorSet)
	}
	own := f.Status.Copy()
	return f.Status.Jobs.Cancel(ctx, job.ID, own != nil && !own.Filling.Load())
}

// recoverJob determines the outcome of an interrupted resync once the copy is open. It returns
// [store.ErrNoRestorePoint] if the copy is known to fail for that reason, so that the staging copy is resumed.
func (f *Follower) recoverJob(ctx context.Context, own *follow.Copy) error {
	jobs := f.Status.Jobs
	job := jobs.Running()
	if job.Decided {
		// Opening has completed the swap if the staging copy was marked as the replacement.
		prepared, err := f.Dir.Service.FS.Exists(store.Beside(f.Dir.Folder()))
		if err != nil {
			return err
		}
		if !prepared {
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
	return own.Replica.SetResynced(min(request, f.Dir.Resync.Number))
}

// beginJob records the job that an open copy needs, even while it is paused or has no source. It drops a staging copy
// that is no longer needed.
func (f *Follower) beginJob(ctx context.Context, own *follow.Copy) error {
	jobs, due := f.Status.Jobs, f.Dir.ResyncDue(own.Replica)
	if own.Replica.Complete() {
		jobs.End(ctx, events.JobCompleted, nil, events.JobFirstSync)
	}
	unwanted := !due && (!f.Dir.Settings().AutoResync || f.Status.ResyncCancelled(own))
	switch {
	case !own.Replica.Complete():
		own.Filling.Store(true)
		jobs.BeginCopying(ctx, events.JobFirstSync, false)
	case due:
		jobs.BeginCopying(ctx, events.JobResync, false)
	case unwanted:
		jobs.EndCopying(ctx, events.JobCancelled, follow.ErrResyncObsolete)
	}
	if !unwanted {
		return nil
	}
	return store.Drop(f.Dir.Service.FS, f.Dir.Folder())
}

// awaitFirstSync ends the job of a copy that is being filled as soon as the copy is complete, or returns when ctx ends.
func (f *Follower) awaitFirstSync(ctx context.Context, own *follow.Copy) {
	for {
		changed := own.Tail.Changed()
		f.Status.FinishFirstSync(ctx, own)
		if !own.Filling.Load() || ctx.Err() != nil {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
