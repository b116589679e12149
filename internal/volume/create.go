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

// Create creates a volume. If there is one of that name, pool and group, it returns that one as it is.
//
// The volume appears when it has its masters. If ctx ends while the site fills those or copies a source, that goes on, and
// the next call waits for it. [Site.Delete] removes what an unfinished call has left.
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
			// The caller will neither repeat the call nor delete a volume that it takes for missing, so the draft goes now.
			// But another caller's attempt may have succeeded.
			_ = c.abandon(ctx) // the first error says more
			if v, findErr := s.find(ctx, c.id); findErr == nil {
				return v.Volume, nil
			}
			return Volume{}, err
		}
	}
}

// mayPass reports whether an error says that the site cannot be asked now.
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

// newCreation checks the options, fills in the size, and chooses the names of the volume's image and of its draft.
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
	c.draft = c.target.Image + newInfix + digest(fmt.Sprintf("%d %t %s", o.Size, o.Shared, o.From))
	return c, err
}

// isDraft reports whether an image is the draft, or the copy that becomes it.
func (c creation) isDraft(image string) bool { return strings.HasPrefix(image, c.draft) }

// run does the steps of a creation, each of which may have been done before.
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

	// The work snapshot goes only now: without it, the next attempt would begin again.
	if source.Name == c.workSnapshot() {
		if err := source.of.dir.removeSnapshot(ctx, handle(source.of.image), source.Name); err != nil {
			return err
		}
	}
	// The new volume takes the directory from the deleted volumes of its name.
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
	return d.rename(ctx, c.draft, c.target.Image) // this commits
}

// createEmpty creates the directory and an empty draft in it, unless they exist.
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

// workSnapshotFor names the snapshot through which a volume is cloned into a draft.
func workSnapshotFor(d events.DirectoryName, draft string) string {
	return workPrefix + "clone-" + digest(d.Join(draft))
}

// removeWorkSnapshot removes the work snapshot with a name from a draft's source, if source is the id of a volume.
func (s *Site) removeWorkSnapshot(ctx context.Context, source, name string) error {
	err := s.inDirectory(ctx, ID(source), func(d directory, image string) error { return d.removeSnapshot(ctx, image, name) })
	return fault.Ignore(fault.NotFound, err)
}

// createClone makes the draft from a snapshot.
func (c creation) createClone(ctx context.Context, source foundSnapshot) (directory, error) {
	d, image, err := c.clone(ctx, source)
	if fault.CodeOf(err) == fault.Exists { // an earlier attempt has cloned another snapshot of that name
		if err := fault.Ignore(fault.NotFound, c.abandon(ctx)); err != nil {
			return d, err
		}
		if source, err = c.prepareSource(ctx); err == nil { // a work snapshot has gone with the draft
			d, image, err = c.clone(ctx, source)
		}
	}
	if err == nil && image.Size < c.Size {
		err = api.ImageResize.Do(ctx, d, api.ImageResizeRequest{Image: handle(image), Size: c.Size})
	}
	return d, err
}

// prepareSource returns the snapshot to clone, which it takes if the source is a volume. It refuses one that does not fit
// the options.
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

// snapshotSource returns the work snapshot of the volume that is the source.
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

// takeWorkSnapshot takes the snapshot to clone, unless an earlier attempt has, and is not outdated.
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

	// An earlier draft is outdated, so the creation begins again.
	if err := fault.Ignore(fault.NotFound, c.abandon(ctx)); err != nil {
		return err
	}
	return source.takeSnapshot(ctx, c.workSnapshot())
}

// copyIsCurrent reports whether the draft is being copied, or was copied or waited for only a short while ago.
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

// clone clones a snapshot into the draft, and waits until that is complete.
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

// awaitJob waits for a while, and returns the error of a job that has failed. A job does not outlast a take-over.
func (d directory) awaitJob(ctx context.Context, job api.Job) error {
	// Without an answer, the next request for the clone finds out what has become of it.
	job, _ = api.JobWait.Call(ctx, d, api.JobRequest{Image: job.Image, ID: job.ID})
	if job.Error != "" || job.Ending == events.JobCancelled {
		why := cmp.Or(job.Error, "it was cancelled")
		return fault.New(cmp.Or(job.Code, fault.Internal), "the copy into %s has stopped: %s", d.name, why)
	}
	return nil
}

// abandon removes what the attempts of a creation have made.
func (c creation) abandon(ctx context.Context) error {
	if err := c.site.removeWorkSnapshot(ctx, c.From, c.workSnapshot()); err != nil {
		return err
	}
	return c.site.inDirectory(ctx, c.id, func(d directory, _ string) error { return d.removeLeftovers(ctx, c.isDraft) })
}
