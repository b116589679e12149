package journal

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
)

// newJob returns the beginning of a job that works as was asked.
func newJob(what events.JobType, p api.Pacing) (store.Job, error) {
	policy := cmp.Or(p.OnError, events.OnErrorReport)
	if !slices.Contains(events.ErrorPolicies(), policy) {
		return store.Job{}, fault.New(fault.Usage, "there is no error policy %.40q; there are report, stop and retry", policy)
	}
	return store.Job{Intent: events.JobCreated{Type: what, Bandwidth: p.Bandwidth, OnError: policy}}, nil
}

// onImage creates a job on an image. intend completes it.
func (js *jobs) onImage(ctx context.Context, what events.JobType, name string, p api.Pacing, intend func(*store.Job, *store.Image) error) (api.Job, error) {
	job, err := newJob(what, p)
	if err != nil {
		return api.Job{}, err
	}
	isolation := sharing
	if what == events.JobActiveCommit {
		isolation = excluding // what the parent was written to is seen only when that is applied
	}
	return js.create(ctx, isolation, func() (store.Job, error) {
		image, err := imageOf(js.replica, name)
		if err != nil {
			return job, err
		}
		job.Intent.Image, job.Name = image.ID(), name
		if err := cmp.Or(js.vacant(what, image.ID()), js.cfg.Checks.whole(events.ImageFlattened{Image: image.ID()})); err != nil {
			return job, err
		}
		err = intend(&job, image)
		return job, err
	}, func() error { return js.unwritten(job) })
}

// unwritten refuses an active commit whose parent has a writer.
func (js *jobs) unwritten(job store.Job) error {
	writes := func(k sessionKey) bool { return k.writes(job.Parent) }
	if err := js.cfg.Checks.unheld(writes); err != nil {
		return err
	}
	if n := js.cfg.Sessions.count(writes); n > 0 {
		return fault.New(fault.Busy, "the parent %q is open for writing in %d NBD sessions: end them first", job.Base, n)
	}
	return nil
}

// pull starts a flatten job.
func (js *jobs) pull(ctx context.Context, r api.PullRequest) (api.Job, error) {
	return js.onImage(ctx, events.JobFlatten, r.Image, r.Pacing, func(job *store.Job, image *store.Image) error {
		job.Intent.Bytes = js.replica.Compactor().ToPull(image.ID())
		return nil
	})
}

// flatten starts a flatten job, or finds the one that runs, and waits until it has ended.
func (js *jobs) flatten(ctx context.Context, r api.ImageRequest, tell func(rpc.Progress)) error {
	image, err := imageOf(js.replica, r.Image)
	if err != nil {
		return err
	}
	job, err := js.served().Find(ctx, api.JobRequest{Image: r.Image})
	if err != nil || job.Type != events.JobFlatten || job.State == events.JobIsConcluded {
		job, err = js.pull(ctx, api.PullRequest{Image: r.Image})
	}
	if err == nil {
		job, err = js.served().Wait(ctx, api.JobRequest{ID: job.ID}, func(p rpc.Progress) {
			p.Objects, p.ObjectsTotal = p.Bytes/image.ObjectSize(), p.BytesTotal/image.ObjectSize()
			tell(p)
		})
	}
	switch {
	case err != nil || job.Ending == events.JobCompleted:
		return err
	case job.Error != "":
		return fault.New(job.Code, "%s", job.Error)
	}
	return fault.New(fault.Busy, "the job that flattens %s is %s", job.Name, cmp.Or(string(job.Ending), string(job.State)))
}

// commit starts a commit job.
func (js *jobs) commit(ctx context.Context, r api.CommitRequest) (api.Job, error) {
	switch {
	case r.Shallow && r.Base != "":
		return api.Job{}, fault.New(fault.Usage, "--shallow and --base exclude each other")
	case r.Active && r.Top != "":
		return api.Job{}, fault.New(fault.Usage, "--active commits the active layer, and %.100q is not active: leave out one of --active and --top", r.Top)
	case r.Top != "":
		return js.onImage(ctx, events.JobCommit, r.Image, r.Pacing, func(job *store.Job, image *store.Image) error {
			return js.intermediate(job, image, r)
		})
	}
	return js.onImage(ctx, events.JobActiveCommit, r.Image, r.Pacing, func(job *store.Job, image *store.Image) error {
		return js.active(job, image, r)
	})
}

func (js *jobs) intermediate(job *store.Job, image *store.Image, r api.CommitRequest) error {
	top, err := snapshotOf(image, r.Top)
	if err != nil {
		return fault.New(fault.NotFound, "top: %w", err)
	}
	var base events.SnapshotID
	if r.Base != "" {
		s, err := snapshotOf(image, r.Base)
		if err != nil {
			return fault.New(fault.NotFound, "base: %w", err)
		}
		base = s.ID()
	}
	plan, err := js.replica.Compactor().PlanCommit(image.ID(), top.ID(), base, r.Shallow)
	if err == nil {
		err = js.mayGo(plan.Going)
	}
	if err == nil && !r.Delete {
		names := make([]string, len(plan.Going))
		for i, s := range plan.Going {
			names[i] = s.Name
		}
		err = fault.New(fault.Busy, "the merged layer shows %q, so the snapshots %s would go: say --delete to agree", r.Top, strings.Join(names, ", "))
	}
	job.Intent.Base, job.Intent.Top, job.Intent.Bytes, job.Intent.Delete = plan.Base, plan.Top, plan.Bytes, true
	return err
}

// mayGo refuses a commit over snapshots that somebody needs.
func (js *jobs) mayGo(snapshots []store.SnapshotInfo) error {
	for _, s := range snapshots {
		if s.Protected {
			return fault.New(fault.Busy, "snapshot %q would go, and is protected", s.Name)
		}
		if err := js.cfg.Checks.unused(events.SnapshotRemoved{Snapshot: s.ID}); err != nil {
			return fault.New(fault.Busy, "snapshot %q would go: %w", s.Name, err)
		}
	}
	return nil
}

func (js *jobs) active(job *store.Job, clone *store.Image, r api.CommitRequest) error {
	id, _, _ := clone.Parent()
	parent, isClone := js.replica.Image(id)
	switch {
	case !isClone && len(clone.Snapshots()) == 0:
		return fault.New(fault.Usage, "image %q has no backing layer: it is no clone, and has no snapshot", r.Image)
	case !r.Active:
		return fault.New(fault.Usage, "a commit of the active layer requires --active; --top names another one")
	case !isClone:
		return fault.New(fault.Usage, "image %q is no clone, so it has no parent to commit into; `%s` merges its active layer with the one below",
			r.Image, hints.Command("snap", "remove", js.dir.Name.Join(r.Image)+"@SNAPSHOT"))
	}
	job.Parent, job.Base, job.Intent.Delete = id, parent.Name(), r.Delete
	described, _ := js.cfg.Catalog.Image(r.Image) // it was found in this turn
	_, origin, _ := strings.Cut(described.Parent, "@")
	if r.Base != "" && r.Base != origin && r.Base != described.Parent && !slices.Contains(parent.Names(), r.Base) {
		return fault.New(fault.NotFound, "base: a clone is committed into its parent, %s, not into %.100q", described.Parent, r.Base)
	}
	local := js.cfg.Local
	err := cmp.Or(js.vacant(events.JobActiveCommit, id), js.cfg.Checks.whole(events.ImageFlattened{Image: id}), local.CheckMirrored(clone), local.CheckMirrored(parent))
	if err != nil {
		return err
	}
	if bytes, differs := parent.WrittenApart(clone); differs && !r.Agreed && !r.Delete {
		return fault.New(fault.Busy, "the parent %q was changed since its snapshot %q (%s written), and would show the clone instead: say --yes to agree, and what it holds now is kept as a snapshot",
			parent.Name(), origin, overview.Size(bytes))
	}
	return nil
}

// ready decides the entry that makes an active commit ready.
func (js *jobs) ready(job store.Job) (events.Event, error) {
	e := events.JobBecameReady{Job: job.ID()}
	clone, there := js.replica.Image(job.Intent.Image)
	parent, thereToo := js.replica.Image(job.Parent)
	if !there || !thereToo {
		return e, nil // the replica says so
	}
	if _, differs := parent.WrittenApart(clone); differs {
		e.Keep, e.Snapshot = "before-commit-"+job.ID().String(), js.replica.NextSnapshotID()
	}
	return e, cmp.Or(js.cfg.Checks.whole(events.ImageFlattened{Image: clone.ID()}), js.cfg.Checks.whole(events.ImageFlattened{Image: parent.ID()}))
}
