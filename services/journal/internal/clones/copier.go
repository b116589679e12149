// Package clones makes an image by copying a snapshot from any directory of the site. It reads by requests to that
// directory's host, which checks every block. Package fill makes the image.
//
// Its temporary name is NAME.cloning-XXXXXXXX, whose ending comes from the image's own UUID. So every copy of the
// directory can tell an unfinished clone from a user's image, without a record.
//
// # When a step fails
//
//   - The source's host does not answer, as in a restart or a take-over: the request is repeated for a while.
//   - The job fails or is cancelled: it removes its image, or leaves that to [Copier.RemoveLeftovers] if it cannot.
//   - The directory is closed, or the process dies: the job fails. The next primary, at any node or site, removes the
//     image: see [Copier.RemoveLeftovers].
package clones

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/feature/fill"
	"tidemark/internal/host"
	"tidemark/internal/job"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
)

// runningMax bounds the clones that one directory copies at a time.
const runningMax = 256

// Config has the parts of an open directory that a [Copier] uses.
type Config struct {
	Copy    *host.Copy
	Catalog host.Catalog
	Jobs    *job.Runner
	Ops     *ops.Runner
	Filler  *fill.Filler
	// Replaced reports whether another site may have been promoted, so that a new entry could cause a split brain.
	Replaced func() bool
	// SourceTimeout is how long the host of a source may fail to answer.
	SourceTimeout time.Duration
}

// Copier runs the clones of one opening of a directory.
type Copier struct {
	cfg        Config
	reads      chan struct{} // one element for each piece in memory; see piecesMax
	removalDue chan struct{} // signaled when a job could not remove its image
	removing   sync.Mutex    // before mu; jobs that fail together remove each image once

	mu      sync.Mutex
	running map[string]*clone // by the image's final name
}

// clone is a running job.
type clone struct {
	api.ImageCopyRequest
	job  string                 // its ID
	uuid atomic.Pointer[string] // of its image, from before that is logged
}

// New returns a copier. It starts clones only while [Config.Jobs] is attached.
func New(cfg Config) *Copier {
	return &Copier{cfg: cfg, reads: make(chan struct{}, piecesMax), removalDue: make(chan struct{}, 1), running: map[string]*clone{}}
}

// Copy answers [api.ImageCopy]: it starts a job that creates an image as a copy of a snapshot. A repetition of an
// earlier request starts no job, but gets the job that is running, or the image that the job has made. A request
// without a source only asks for such a job or image, and gets an empty reply if there is neither.
func (c *Copier) Copy(ctx context.Context, r api.ImageCopyRequest) (api.ClonedImage, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if running := c.running[r.Image]; running != nil {
		if !api.Repeats(r.Metadata, running.Metadata) {
			return api.ClonedImage{}, fault.New(fault.Exists, "image %q is being cloned from %s", r.Image, running.From.Name)
		}
		jobs := c.cfg.Jobs.Open() // it has the job, because a job is removed from c.running before it ends
		i := slices.IndexFunc(jobs, func(j api.Job) bool { return j.ID == running.job })
		return api.ClonedImage{Job: &jobs[i]}, nil
	}

	// A job that has just ended has journaled its image's final name. Wait until the store shows that name.
	if err := c.cfg.Ops.AwaitSettled(ctx); err != nil {
		return api.ClonedImage{}, err
	}
	if image, ok := c.cfg.Copy.Store.Lookup(r.Image); ok {
		if !api.Repeats(r.Metadata, image.Metadata()) {
			return api.ClonedImage{}, fault.New(fault.Exists, "image %q exists", r.Image)
		}
		described, err := c.cfg.Catalog.Image(r.Image)
		return api.ClonedImage{Image: &described}, err
	}

	if r.From == nil {
		return api.ClonedImage{}, nil
	}
	started, err := c.start(r)
	return api.ClonedImage{Job: &started}, err
}

// start starts the job of a request. mu is held.
func (c *Copier) start(r api.ImageCopyRequest) (api.Job, error) {
	if len(c.running) >= runningMax {
		return api.Job{}, fault.New(fault.Busy, "%d images are being cloned into it, which is the maximum: wait for one", runningMax)
	}
	id, idErr := site.NewID()
	err := cmp.Or(
		idErr,
		api.CheckImage(r.Image, r.From.Content.Size, r.From.Content.ObjectSize),
		store.CheckMetadata(r.Metadata),
		ops.CheckNewName(c.cfg.Copy.Store, r.Image),
	)
	if err != nil {
		return api.Job{}, err
	}

	dir := c.cfg.Copy.Dir
	one := &clone{ImageCopyRequest: r, job: "clone-" + id}
	described := api.Job{
		ID: one.job, Name: dir.Name.Join(r.Image), Image: r.Image, Type: events.JobClone, Source: r.From.Name, Bandwidth: r.Bandwidth,
	}
	rule := job.Rule{Credit: job.TimerSlack} // without Busy, because the journal's writer makes the job yield to guests
	work := func(ctx, open context.Context, run *job.Run) error { return c.run(ctx, open, one, run.Meter) }
	run, err := c.cfg.Jobs.Start(described, rule, work)
	if err != nil {
		return api.Job{}, err
	}
	c.running[r.Image] = one
	return run.Describe(), nil
}

// run is the work of a job that copies a snapshot into a new image. If the job fails, run removes the unfinished image,
// or leaves that to [Copier.RemoveLeftovers]. ctx ends when the job is cancelled. The context open lasts as long as the
// directory is open, so that the removal can follow a cancellation.
func (c *Copier) run(ctx, open context.Context, one *clone, m *job.Meter) error {
	err := c.build(ctx, open, one, m)
	c.mu.Lock()
	delete(c.running, one.Image)
	c.mu.Unlock()
	if err != nil && c.removeUnfinished(open) != nil {
		wait.Wake(c.removalDue)
	}
	return err
}

// build creates the new image and copies the source into it. It first adds up the bytes to copy, so that m can show the
// job's progress. ctx and open are as for [Copier.run].
func (c *Copier) build(ctx, open context.Context, one *clone, m *job.Meter) error {
	from := source{CopySource: *one.From, nc: c.cfg.Copy.Dir.Service.Bus.Conn(), timeout: c.cfg.SourceTimeout}
	err := from.eachPiece(ctx, func(piece api.ByteRange) error {
		m.Expect(piece.Length)
		return nil
	})
	if err != nil {
		return err
	}
	_, err = c.cfg.Filler.Run(ctx, open, fill.Image{
		Names: []string{one.Image}, Size: from.Content.Size, ObjectSize: from.Content.ObjectSize, Metadata: one.Metadata,
		Temporary: func(uuid string) string {
			one.uuid.Store(&uuid)
			return events.DeriveName(one.Image, ops.CloningSuffix(uuid))
		},
		Write: func(ctx context.Context, to nbd.Device) error { return from.copyTo(ctx, to, m, c.reads) },
	})
	return err
}

// RemoveLeftovers removes the unfinished images that an earlier opening or a failed job has left, until ctx ends.
func (c *Copier) RemoveLeftovers(ctx context.Context) {
	for {
		c.removeUntilGone(ctx)
		if !wait.Receive(ctx, c.removalDue) {
			return
		}
	}
}

// removeUntilGone removes the images of unfinished clones, and retries with a backoff until none is left or ctx ends.
// It removes nothing while another site may have been promoted, because a new entry could then cause a split brain.
func (c *Copier) removeUntilGone(ctx context.Context) {
	backoff := wait.Backoff{First: time.Second, Max: time.Minute}
	for {
		leftovers, err := c.leftovers(ctx)
		if err == nil && len(leftovers) == 0 {
			return
		}
		if err == nil && !c.cfg.Replaced() {
			err = c.removeUnfinished(ctx)
		}
		if err != nil && ctx.Err() == nil {
			c.cfg.Copy.Dir.Log.Warn("the image of an unfinished clone cannot be removed yet", "error", err)
		}
		if !wait.Sleep(ctx, backoff.Next()) {
			return
		}
	}
}

// removeUnfinished makes one attempt to remove each of the leftovers.
func (c *Copier) removeUnfinished(ctx context.Context) error {
	c.removing.Lock()
	defer c.removing.Unlock()
	leftovers, err := c.leftovers(ctx)
	for _, name := range leftovers {
		err = errors.Join(err, c.cfg.Filler.Remove(ctx, name))
	}
	return err
}

// leftovers returns the names of the unfinished clones that no running job is filling. An unfinished clone is an image
// that has only its temporary name. The result has names rather than IDs, so that the caller does not remove an image
// that a user renames in the meantime.
func (c *Copier) leftovers(ctx context.Context) (names []string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	// A job that has just ended has journaled its image's final name, but the store may not show it yet. Wait for that,
	// or the image would count as a leftover. mu is held so that no further job ends in the meantime.
	if err := c.cfg.Ops.AwaitSettled(ctx); err != nil {
		return nil, err
	}
	st := c.cfg.Copy.Store
	// List the images before reading the jobs' UUIDs. A job records the UUID before its image exists, so the UUID of
	// every listed image that is being filled is then known.
	images := st.Images()
	filling := make(map[string]bool, len(c.running))
	for _, one := range c.running {
		if uuid := one.uuid.Load(); uuid != nil {
			filling[*uuid] = true
		}
	}
	for _, image := range images {
		if ops.IsUnfinishedClone(st, image) && !filling[st.Identity().ImageUUID(image.ID)] {
			names = append(names, image.Name)
		}
	}
	return names, nil
}
