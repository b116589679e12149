package replayer

import (
	"context"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// jobHandlers answer for all jobs of the directory, whether its copy is open or not.
func (f *follower) jobHandlers() []rpc.Handler {
	closed := host.Catalog{ID: f.dir.ID, Name: f.dir.Name}
	return host.Jobs{Catalog: closed, Others: f.copyJobs, Say: f.sayToJob, Current: func() host.Catalog {
		if own := f.standing.copy(); own != nil {
			return own.Catalog()
		}
		return closed
	}}.Handlers()
}

// copyJobs lists the jobs of the copy, with what only this process knows of the one that goes on.
func (f *follower) copyJobs(ctx context.Context) ([]api.Job, error) {
	jobs := f.standing.jobs
	if err := jobs.recall(ctx); err != nil {
		return nil, err
	}
	if own := f.standing.copy(); own != nil { // the list is never behind the status
		f.standing.settleFirstSync(ctx, own)
	}
	all := jobs.described()
	if n := len(all); n > 0 && all[n-1].Ending == "" {
		all[n-1] = f.standing.atWork(all[n-1])
	}
	return all, nil
}

// sayToJob carries out a verb that the job takes in its state.
func (f *follower) sayToJob(ctx context.Context, job api.Job, r api.JobVerbRequest) (api.Job, error) {
	switch {
	case !job.Type.OfCopy():
		return api.Job{}, fault.New(fault.NotPrimary, "directory %s is not primary at this site: job %s takes %s where it is", f.dir.Name, job.Type, r.Verb)
	case r.Verb != events.JobCancel:
		return api.Job{}, fault.New(fault.Usage, "%s of job %s is a setting of directory %s: send %s", r.Verb, job.Type, f.dir.Name, api.MirrorSet)
	}
	own := f.standing.copy()
	return f.standing.jobs.cancel(ctx, job.ID, own != nil && !own.filling.Load())
}

// recoverJob finds out what has become of a resync, once the copy is open. It returns
// [store.ErrNoRestorePoint] if the copy is known to fail for that, so that what was prepared is gone on with.
func (f *follower) recoverJob(ctx context.Context, own *ownCopy) error {
	jobs := f.standing.jobs
	job := jobs.running()
	if job.Decided {
		// Opening has carried out what the new copy knew to be decided.
		prepared, err := f.dir.Service.FS.Exists(store.Beside(f.dir.Folder()))
		if err != nil {
			return err
		}
		if !prepared {
			jobs.endCopying(ctx, events.JobCompleted, nil)
			return nil
		}
		if err := jobs.setDecided(ctx, false); err != nil {
			return err
		}
	}
	if job.LacksPoint && !own.unsynced() {
		return fmt.Errorf("its resync has not ended: %w", store.ErrNoRestorePoint)
	}
	request, _ := jobs.cancelled()
	return own.Replica.SetResynced(min(request, f.dir.asked.number))
}

// beginJob records what a copy that is served needs, also while it is paused or has no source. What was
// prepared beside it stays only if it is still wanted.
func (f *follower) beginJob(ctx context.Context, own *ownCopy) error {
	jobs, due := f.standing.jobs, f.dir.resyncDue(own.Replica)
	if own.Replica.Complete() {
		jobs.end(ctx, events.JobCompleted, nil, events.JobFirstSync)
	}
	unwanted := !due && (!f.dir.settings().AutoResync || f.standing.resyncCancelled(own))
	switch {
	case !own.Replica.Complete():
		own.filling.Store(true)
		jobs.beginCopying(ctx, events.JobFirstSync, false)
	case due:
		jobs.beginCopying(ctx, events.JobResync, false)
	case unwanted:
		jobs.endCopying(ctx, events.JobCancelled, errUnwanted)
	}
	if !unwanted {
		return nil
	}
	return store.Drop(f.dir.Service.FS, f.dir.Folder())
}

// awaitFirstSync ends the job of a copy that is being filled as soon as that is complete, or returns with ctx.
func (f *follower) awaitFirstSync(ctx context.Context, own *ownCopy) {
	for {
		changed := own.Tail.Changed()
		f.standing.settleFirstSync(ctx, own)
		if !own.filling.Load() || ctx.Err() != nil {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
