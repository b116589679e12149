package volume

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// resumeTimeout is for how long an interrupted clone of a volume is resumed. Later it starts again, with the volume's
// current content.
const resumeTimeout = time.Hour

// Create creates a volume. If a volume with that name, pool and group exists, Create returns it unchanged.
//
// The image is prepared under a temporary name, as a draft, and becomes the volume once its directory has its master
// copies. If ctx ends while the site is filling those copies or copying the source, the site continues, and the next
// call waits for the result. [Site.Delete] removes what an unfinished call has left.
func (s *Site) Create(ctx context.Context, name string, o Options) (Volume, error) {
	c, err := newCreation(s, name, o)
	if err != nil {
		return Volume{}, err
	}
	for {
		v, err := s.find(ctx, c.id)
		switch {
		case errors.Is(err, errForeign):
			return Volume{}, fault.New(fault.Exists, "%w: choose another name", err)
		case fault.CodeOf(err) != fault.NotFound:
			return v.Volume, err
		}

		switch err := c.run(ctx); {
		case err == nil: // the next round finds the volume
		case errors.Is(err, errRemoved): // the directory has gone with its last volume, so the next round begins again
			if !wait.Sleep(ctx, pollInterval) {
				return Volume{}, ctx.Err()
			}
		case ctx.Err() != nil, mayPass(err):
			return Volume{}, err
		default:
			// After a permanent error, the caller assumes that no volume exists, and will neither repeat the call nor delete
			// the volume. So the draft is removed now. A concurrent call may have created the volume, however.
			_ = c.abandon(ctx) // the first error says more
			if v, findErr := s.find(ctx, c.id); findErr == nil {
				return v.Volume, nil
			}
			return Volume{}, err
		}
	}
}

// mayPass reports whether an error is temporary: the site cannot answer now, but a later attempt may succeed.
func mayPass(err error) bool {
	return slices.Contains([]fault.Code{fault.Timeout, fault.NotReady, fault.NoQuorum, fault.Fenced}, fault.CodeOf(err))
}

// creation is the making of one volume.
type creation struct {
	Options
	site   *Site
	name   string
	id     ID
	target events.ImageName
	// draft is the name of the image until it is complete. Attempts that would give it other content do not share it.
	draft string
}

// newCreation prepares the creation of a volume. It checks the options, fills in the size, and chooses the final name
// of the volume's image and the temporary name (the draft) that the image has until it is complete.
func newCreation(s *Site, name string, o Options) (c creation, err error) {
	if err := o.check(); err != nil {
		return c, err
	}
	if o.Size, err = roundSize(o.Size); err != nil {
		return c, err
	}
	if o.From == "" {
		o.Size = cmp.Or(o.Size, SizeDefault)
		if err := checkFits(o.FileSystem, o.Size); err != nil {
			return c, err
		}
	}

	c = creation{Options: o, site: s, name: name}
	if c.id, err = NewID(o.Pool, o.Group, name); err != nil {
		return c, err
	}
	c.target, err = c.id.parse()
	// The digest of the options is part of the name, so that a call resumes only a draft with the same size, sharing and
	// source.
	c.draft = c.target.Image + newInfix + digest(fmt.Sprintf("%d %t %s", o.Size, o.Shared, o.From))
	return c, err
}

// isDraft reports whether an image is the draft, or the copy that becomes it.
func (c creation) isDraft(image string) bool { return strings.HasPrefix(image, c.draft) }

// run creates the volume. It makes an image under a temporary name (the draft), either empty or as a clone, applies the
// settings, waits for the directory's copies, and finally renames the draft to the volume's name. Every step can be
// repeated, so run also completes an interrupted attempt.
func (c creation) run(ctx context.Context) error {
	record := Record{
		Name: c.name, From: c.From, FileSystem: c.FileSystem, MountOptions: c.MountOptions,
		Created: time.Now().UTC().Truncate(time.Second),
	}
	var d directory
	var source foundSnapshot
	var err error
	if c.From == "" {
		d, err = c.createEmpty(ctx)
	} else {
		if source, err = c.prepareSource(ctx); err != nil {
			return err
		}
		record.FileSystem = cmp.Or(c.FileSystem, source.of.FileSystem)
		d, err = c.createClone(ctx, source)
	}
	if err != nil {
		return err
	}

	if err := d.recordOwnership(ctx, c.draft); err != nil {
		return err
	}
	if err := c.configure(ctx, d); err != nil {
		return err
	}
	if err := c.awaitCopies(ctx, d); err != nil {
		return err
	}

	// If a volume was cloned, its temporary snapshot is removed only now, because an attempt that does not find that
	// snapshot starts the cloning from the beginning.
	if source.Name == c.workSnapshot() {
		if err := source.of.dir.removeSnapshot(ctx, handle(source.of.image), source.Name); err != nil {
			return err
		}
	}
	// Deleted volumes of the same name stop owning the directory, so that their final removal does not remove the history
	// and the schedule that now protect the new volume.
	if err := d.setOwnership(ctx, inState(c.target.Image, deleted), false); err != nil {
		return err
	}

	text, err := json.Marshal(record)
	if err != nil {
		return err
	}
	if err := d.setMetadata(ctx, c.draft, keyRecord, string(text)); err != nil {
		return err
	}
	// The rename is the commit point: the volume exists from then on.
	return d.rename(ctx, c.draft, c.target.Image)
}

// createEmpty creates the volume's directory, and in it an empty image under the volume's temporary name (the draft).
// It is no error if either exists already.
func (c creation) createEmpty(ctx context.Context) (directory, error) {
	made, err := api.DirectoryCreate.Call(ctx, policy(c.site.nc), c.target.DirectoryName)
	d := newDirectory(c.site.nc, made)
	if fault.CodeOf(err) == fault.Exists {
		if d, err = resolve(ctx, c.site.nc, c.target.DirectoryName); fault.CodeOf(err) == fault.NotFound {
			err = fault.New(fault.NotFound, "directory %s %w", c.target.DirectoryName, errRemoved)
		}
	}
	if err != nil {
		return d, err
	}
	err = api.ImageCreate.Do(ctx, d, api.ImageCreateRequest{Image: c.draft, Size: c.Size})
	return d, fault.Ignore(fault.Exists, err)
}

func (c creation) workSnapshot() string { return workSnapshotFor(c.target.DirectoryName, c.draft) }

// workSnapshotFor returns the name of the work snapshot for a draft: the temporary snapshot of a source volume from
// which the draft, a new volume's unfinished image, is cloned.
func workSnapshotFor(d events.DirectoryName, draft string) string {
	return workPrefix + "clone-" + digest(d.Join(draft))
}

// removeWorkSnapshot removes the temporary snapshot called name, which was taken to clone the volume with the id
// source. It does nothing if source is not the id of an existing volume.
func (s *Site) removeWorkSnapshot(ctx context.Context, source, name string) error {
	err := s.inDirectory(ctx, ID(source), func(d directory, image string) error { return d.removeSnapshot(ctx, image, name) })
	return fault.Ignore(fault.NotFound, err)
}

// createClone clones a snapshot into the draft, the unfinished image of the new volume, and grows the draft to the
// requested size. It returns the draft's directory.
func (c creation) createClone(ctx context.Context, source foundSnapshot) (directory, error) {
	d, image, err := c.clone(ctx, source)
	if fault.CodeOf(err) == fault.Exists { // an earlier attempt has cloned another snapshot of that name
		if err := fault.Ignore(fault.NotFound, c.abandon(ctx)); err != nil {
			return d, err
		}
		if source, err = c.prepareSource(ctx); err == nil { // abandon has also removed a source volume's temporary snapshot
			d, image, err = c.clone(ctx, source)
		}
	}
	if err == nil && image.Size < c.Size {
		err = api.ImageResize.Do(ctx, d, api.ImageResizeRequest{Image: handle(image), Size: c.Size})
	}
	return d, err
}

// prepareSource returns the snapshot from which the new volume is cloned. If the option From names a volume and not a
// snapshot, prepareSource takes a temporary snapshot of that volume. It refuses a source that is larger than the
// requested size, or that has a file system other than the requested one.
func (c creation) prepareSource(ctx context.Context) (source foundSnapshot, err error) {
	if strings.Contains(c.From, "@") {
		source, err = c.site.findSnapshot(ctx, SnapshotID(c.From))
	} else {
		source, err = c.snapshotSource(ctx)
	}
	switch {
	case err != nil:
		return source, err
	case c.Size != 0 && c.Size < source.Size:
		return source, fault.New(fault.Usage, "%w: %s has %d bytes, which is more than %d", ErrSize, c.From, source.Size, c.Size)
	case c.FileSystem == "":
		return source, nil
	}

	switch has, err := source.fileSystem(ctx); {
	case err != nil:
		return source, err
	case has == "": // the source has no file system, so the wanted one must fit
		return source, checkFits(c.FileSystem, max(c.Size, source.Size))
	case has != c.FileSystem:
		return source, fault.New(fault.Usage, "%s has %s, not %s", c.From, has, c.FileSystem)
	}
	return source, nil
}

// snapshotSource returns the temporary snapshot (the work snapshot) through which the source volume is cloned. It takes
// that snapshot, unless an earlier attempt has left a usable one.
func (c creation) snapshotSource(ctx context.Context) (foundSnapshot, error) {
	v, err := c.site.find(ctx, ID(c.From))
	if err != nil {
		return foundSnapshot{}, err
	}
	if err := c.takeWorkSnapshot(ctx, v); err != nil {
		return foundSnapshot{}, err
	}
	all, err := v.dir.snapshots(ctx, handle(v.image))
	for _, s := range all {
		if s.Snapshot == c.workSnapshot() {
			return v.describeSnapshot(s), nil
		}
	}
	return foundSnapshot{}, cmp.Or(err, errNoSnapshot(SnapshotID(c.From+"@"+c.workSnapshot())))
}

// takeWorkSnapshot takes the temporary snapshot of the source volume from which the new volume is cloned. It keeps the
// snapshot of an earlier attempt if that snapshot is younger than resumeTimeout, or if the cloning from it was active
// within that time.
func (c creation) takeWorkSnapshot(ctx context.Context, source found) error {
	snapshots, err := source.dir.snapshots(ctx, handle(source.image))
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(snapshots, func(s api.Snapshot) bool { return s.Snapshot == c.workSnapshot() }); i >= 0 {
		if time.Since(snapshots[i].Created.Time()) < resumeTimeout {
			return nil
		}
		if current, err := c.copyIsCurrent(ctx); err != nil || current {
			return err
		}
	}

	// Whatever an earlier attempt has cloned is outdated, so remove it and begin again.
	if err := fault.Ignore(fault.NotFound, c.abandon(ctx)); err != nil {
		return err
	}
	return source.takeSnapshot(ctx, c.workSnapshot())
}

// copyIsCurrent reports whether an earlier attempt to clone a volume is recent enough to be resumed. That is so if the
// job that copies the source into the draft (the new volume's unfinished image) still runs or has ended within
// resumeTimeout, or if a call has begun to wait for the directory's master copies within that time.
func (c creation) copyIsCurrent(ctx context.Context) (current bool, _ error) {
	err := c.site.inDirectory(ctx, c.id, func(d directory, _ string) error {
		metadata, err := d.metadata(ctx, c.draft)
		awaited, _ := time.Parse(time.RFC3339, metadata[keyAwaited]) // zero if no call has waited
		current = time.Since(awaited) < resumeTimeout
		if current || fault.Ignore(fault.NotFound, err) != nil {
			return err
		}

		job, err := api.JobInfo.Call(ctx, d, api.JobRequest{Image: c.draft})
		if err == nil {
			stillCopying := job.Ending == ""
			current = stillCopying || time.Since(job.Ended.Time()) < resumeTimeout
		}
		return err
	})
	return current, fault.Ignore(fault.NotFound, err)
}

// clone has the site clone a snapshot into the draft, the unfinished image of the new volume. It repeats the request
// until the clone is complete, and returns the draft and its directory.
func (c creation) clone(ctx context.Context, source foundSnapshot) (directory, api.Image, error) {
	request := api.CloneImageRequest{
		From:     events.ImageName{DirectoryName: source.of.dir.name, Image: handle(source.of.image), Snapshot: source.uuid},
		To:       events.ImageName{DirectoryName: c.target.DirectoryName, Image: c.draft},
		Metadata: map[string]string{keySource: c.From, keySourceUUID: source.uuid},
	}
	began := time.Now()
	for {
		reply, err := api.CloneImage.Call(ctx, policy(c.site.nc), request)
		if fault.CodeOf(err) == fault.Busy && time.Since(began) < settleTimeout { // a directory of that name is being removed
			err = nil
		}
		d := newDirectory(c.site.nc, reply.Directory)
		switch {
		case err != nil:
			return d, api.Image{}, err
		case reply.Image != nil:
			return d, *reply.Image, nil
		case reply.Job != nil:
			err = d.awaitJob(ctx, *reply.Job)
		}
		if err == nil {
			wait.Sleep(ctx, pollInterval)
		}
		if ctx.Err() != nil {
			err = fault.New(fault.Timeout, "%s is still being copied to %s: repeat the request to wait for it", c.From, c.id)
		}
		if err != nil {
			return d, api.Image{}, err
		}
	}
}

// awaitJob waits for a limited time for the job that copies a clone's source. It returns an error only if the job has
// failed or was cancelled, so nil does not mean that the copy is complete. A job does not survive a take-over of its
// directory by another node.
func (d directory) awaitJob(ctx context.Context, job api.Job) error {
	// The call's error is ignored, because the caller repeats its request for the clone, and so learns the outcome.
	job, _ = api.JobWait.Call(ctx, d, api.JobRequest{Image: job.Image, ID: job.ID})
	if job.Error != "" || job.Ending == events.JobCancelled {
		why := cmp.Or(job.Error, "it was cancelled")
		return fault.New(cmp.Or(job.Code, fault.Internal), "the copy into %s has stopped: %s", d.name, why)
	}
	return nil
}

// abandon removes what the attempts to create this volume have left: the temporary snapshot of the source, the
// unfinished image, and the directory if nothing else needs it.
func (c creation) abandon(ctx context.Context) error {
	if err := c.site.removeWorkSnapshot(ctx, c.From, c.workSnapshot()); err != nil {
		return err
	}
	return c.site.inDirectory(ctx, c.id, func(d directory, _ string) error { return d.removeLeftovers(ctx, c.isDraft) })
}
