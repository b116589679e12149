package jobs

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
)

// newJob returns a job of a type, with the requested bandwidth and error policy.
func newJob(what events.JobType, p api.Pacing) (store.Job, error) {
	policy := cmp.Or(p.OnError, events.OnErrorReport)
	if !slices.Contains(events.ErrorPolicies(), policy) {
		return store.Job{}, fault.New(fault.Usage, "there is no error policy %.40q; there are report, stop and retry", policy)
	}
	return store.Job{Intent: events.JobCreated{Type: what, Bandwidth: p.Bandwidth, OnError: policy}}, nil
}

// onImage creates a job of the type what on the named image, unless another job involves the image or the image is
// quarantined. intend is called under the operation lock, to validate the request and to fill in the details of the
// job.
func (m *Manager) onImage(
	ctx context.Context, what events.JobType, name string, p api.Pacing, intend func(*store.Job, *store.Image) error,
) (api.Job, error) {
	job, err := newJob(what, p)
	if err != nil {
		return api.Job{}, err
	}
	isolation := ops.Shared
	if what == events.JobActiveCommit {
		// The plan checks whether the parent was written, and the store shows a write only once it is applied.
		isolation = ops.Exclusive
	}

	plan := func() (store.Job, error) {
		image, err := ops.FindImage(m.store, name)
		if err != nil {
			return job, err
		}
		job.Intent.Image = image.ID()
		job.Name = name
		if err := cmp.Or(m.CheckNoJob(what, image.ID()), m.cfg.Checks.Intact(events.ImageFlattened{Image: image.ID()})); err != nil {
			return job, err
		}
		err = intend(&job, image)
		return job, err
	}
	return m.create(ctx, isolation, plan, func() error { return m.checkParentUnwritten(job) })
}

// checkParentUnwritten refuses an active commit whose parent is open for writing.
func (m *Manager) checkParentUnwritten(job store.Job) error {
	writes := func(k ops.SessionKey) bool { return k.Writes(job.Parent) }
	if err := m.cfg.Checks.NotHeld(writes); err != nil {
		return err
	}
	if n := m.cfg.Sessions.Count(writes); n > 0 {
		return fault.New(fault.Busy, "the parent %q is open for writing in %d NBD sessions: end them first", job.Base, n)
	}
	return nil
}

// Pull starts a flatten job.
func (m *Manager) Pull(ctx context.Context, r api.PullRequest) (api.Job, error) {
	return m.onImage(ctx, events.JobFlatten, r.Image, r.Pacing, func(job *store.Job, image *store.Image) error {
		job.Intent.Bytes = m.store.Compactor().ToPull(image.ID())
		return nil
	})
}

// Flatten starts a flatten job, or finds the one that is running, and waits until it has ended.
func (m *Manager) Flatten(ctx context.Context, r api.ImageRequest, progress func(rpc.Progress)) error {
	image, err := ops.FindImage(m.store, r.Image)
	if err != nil {
		return err
	}

	job, err := m.Table().Find(ctx, api.JobRequest{Image: r.Image})
	running := err == nil && job.Type == events.JobFlatten && job.State != events.JobIsConcluded
	if !running {
		if job, err = m.Pull(ctx, api.PullRequest{Image: r.Image}); err != nil {
			return err
		}
	}

	job, err = m.Table().Wait(ctx, api.JobRequest{ID: job.ID}, func(p rpc.Progress) {
		p.Objects = p.Bytes / image.ObjectSize()
		p.ObjectsTotal = p.BytesTotal / image.ObjectSize()
		progress(p)
	})
	switch {
	case err != nil || job.Ending == events.JobCompleted:
		return err
	case job.Error != "":
		return fault.New(job.Code, "%s", job.Error)
	}
	return fault.New(fault.Busy, "the job that flattens %s is %s", job.Name, cmp.Or(string(job.Ending), string(job.State)))
}

// Commit starts a commit job.
func (m *Manager) Commit(ctx context.Context, r api.CommitRequest) (api.Job, error) {
	switch {
	case r.Shallow && r.Base != "":
		return api.Job{}, fault.New(fault.Usage, "--shallow and --base exclude each other")
	case r.Active && r.Top != "":
		return api.Job{}, fault.New(fault.Usage,
			"--active commits the active layer, and %.100q is not active: leave out one of --active and --top", r.Top)
	case r.Top != "":
		return m.onImage(ctx, events.JobCommit, r.Image, r.Pacing, func(job *store.Job, image *store.Image) error {
			return m.planIntermediateCommit(job, image, r)
		})
	}
	return m.onImage(ctx, events.JobActiveCommit, r.Image, r.Pacing, func(job *store.Job, image *store.Image) error {
		return m.planActiveCommit(job, image, r)
	})
}

// planIntermediateCommit validates a commit between two snapshots' layers, and fills in the job.
func (m *Manager) planIntermediateCommit(job *store.Job, image *store.Image, r api.CommitRequest) error {
	top, err := ops.FindSnapshot(image, r.Top)
	if err != nil {
		return fault.New(fault.NotFound, "top: %w", err)
	}
	var base events.SnapshotID
	if r.Base != "" {
		s, err := ops.FindSnapshot(image, r.Base)
		if err != nil {
			return fault.New(fault.NotFound, "base: %w", err)
		}
		base = s.ID()
	}

	plan, err := m.store.Compactor().PlanCommit(image.ID(), top.ID(), base, r.Shallow)
	if err == nil {
		err = m.checkRemovable(plan.Removed)
	}
	if err == nil && !r.Delete {
		names := lists.Map(plan.Removed, func(s store.SnapshotInfo) string { return s.Name })
		err = fault.New(fault.Busy, "the merged layer shows %q, so the snapshots %s would go: say --delete to agree",
			r.Top, strings.Join(names, ", "))
	}
	job.Intent.Base = plan.Base
	job.Intent.Top = plan.Top
	job.Intent.Bytes = plan.Bytes
	job.Intent.Delete = true
	return err
}

// checkRemovable refuses a commit that would remove a snapshot that is protected or in use.
func (m *Manager) checkRemovable(snapshots []store.SnapshotInfo) error {
	for _, s := range snapshots {
		if s.Protected {
			return fault.New(fault.Busy, "snapshot %q would go, and is protected", s.Name)
		}
		if err := m.cfg.Checks.NotInUse(events.SnapshotRemoved{Snapshot: s.ID}); err != nil {
			return fault.New(fault.Busy, "snapshot %q would go: %w", s.Name, err)
		}
	}
	return nil
}

// planActiveCommit validates a commit of a clone into its parent, and fills in the job.
func (m *Manager) planActiveCommit(job *store.Job, clone *store.Image, r api.CommitRequest) error {
	parentID, _, _ := clone.Parent()
	parent, isClone := m.store.Image(parentID)
	switch {
	case !isClone && len(clone.Snapshots()) == 0:
		return fault.New(fault.Usage, "image %q has no backing layer: it is no clone, and has no snapshot", r.Image)
	case !r.Active:
		return fault.New(fault.Usage, "a commit of the active layer requires --active; --top names another one")
	case !isClone:
		return fault.New(fault.Usage,
			"image %q is no clone, so it has no parent to commit into; `%s` merges its active layer with the one below",
			r.Image, hints.Command("snap", "remove", m.dir.Name.Join(r.Image)+"@SNAPSHOT"))
	}
	job.Parent = parentID
	job.Base = parent.Name()
	job.Intent.Delete = r.Delete

	described, _ := m.cfg.Catalog.Image(r.Image) // the image was found under the same lock
	_, origin, _ := strings.Cut(described.Parent, "@")
	if r.Base != "" {
		namesParent := r.Base == origin || r.Base == described.Parent || slices.Contains(parent.Names(), r.Base)
		if !namesParent {
			return fault.New(fault.NotFound, "base: a clone is committed into its parent, %s, not into %.100q", described.Parent, r.Base)
		}
	}

	err := cmp.Or(
		m.CheckNoJob(events.JobActiveCommit, parentID),
		// This refuses a quarantined parent. Nothing is flattened: the event only names the image to check.
		m.cfg.Checks.Intact(events.ImageFlattened{Image: parentID}),
		m.cfg.Local.CheckMirrored(clone),
		m.cfg.Local.CheckMirrored(parent),
	)
	if err != nil {
		return err
	}
	if bytes, differs := parent.DivergedFrom(clone); differs && !r.Agreed && !r.Delete {
		return fault.New(fault.Busy, "the parent %q was changed since its snapshot %q (%s written), and would show the clone instead: "+
			"say --yes to agree, and what it holds now is kept as a snapshot",
			parent.Name(), origin, quantity.Size(bytes))
	}
	return nil
}

// readyEvent returns the event that makes an active commit ready, after which the parent image shows the content of its
// clone. If the parent was changed since the clone was made, the event also takes a snapshot that keeps the parent's
// content. readyEvent fails if either image is quarantined.
func (m *Manager) readyEvent(job store.Job) (events.Event, error) {
	e := events.JobBecameReady{Job: job.ID()}
	clone, hasClone := m.store.Image(job.Intent.Image)
	parent, hasParent := m.store.Image(job.Parent)
	if !hasClone || !hasParent {
		return e, nil // the store's own check reports it
	}
	if _, differs := parent.DivergedFrom(clone); differs { // a snapshot keeps the parent's own changes
		e.Keep = "before-commit-" + job.ID().String()
		e.Snapshot = m.store.NextSnapshotID()
	}
	// Nothing is flattened: these events only name the images to check for a quarantine.
	cloneErr := m.cfg.Checks.Intact(events.ImageFlattened{Image: clone.ID()})
	parentErr := m.cfg.Checks.Intact(events.ImageFlattened{Image: parent.ID()})
	return e, cmp.Or(cloneErr, parentErr)
}
