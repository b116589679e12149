package command

import (
	"cmp"
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/proto/volumeimage"
	"tidemark/internal/store"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// cloneImage answers [api.CloneImage], which makes a new image from a snapshot, and creates the target directory if
// that is missing. The reply does not wait for a copy, so it may lack the image; see [api.ClonedImage]. cloneImage
// keeps no record of its progress: a repeated request finds the directory in the state, and finds the copy job or the
// finished image at the directory's host.
func (c *Commands) cloneImage(ctx context.Context, r api.CloneImageRequest) (api.ClonedImage, error) {
	r, err := checkCloneImage(r)
	if err != nil {
		return api.ClonedImage{}, err
	}
	target, err := c.describeActive(ctx, r.To.DirectoryName)
	created := false
	if fault.CodeOf(err) == fault.NotFound {
		target, created, err = c.createForClone(ctx, r)
	}
	if err != nil {
		return api.ClonedImage{}, err
	}

	var cloned api.ClonedImage
	switch {
	case target.Ended != nil:
		err = fault.New(fault.NotPrimary, "%s is the copy of a directory that site %s has removed: choose another directory, or first run `%s`, which renames that copy",
			target.Name, target.Ended.Site, hints.Command("dir", "create", hints.Directory(target.Name)))
	case target.unbuilt:
		err = c.checkBuild(ctx, r, target, created)
	case created && target.ClonedFrom != nil:
		// The new directory was built with the image in it. If its host does not answer, the reply has no image, as if the
		// directory were still being built.
		if image, err := api.ImageInfo.Call(ctx, c.host(target.Directory), api.ImageRequest{Image: r.To.Image}); err == nil {
			cloned.Image = &image
		}
	default:
		cloned, err = c.copyImage(ctx, r, target.Directory)
	}
	cloned.Directory = target.Directory
	return cloned, err
}

// checkCloneImage validates a request, and returns it with clean paths.
func checkCloneImage(r api.CloneImageRequest) (_ api.CloneImageRequest, err error) {
	for _, name := range []*events.ImageName{&r.From, &r.To} {
		if name.DirectoryName, err = state.CheckName(name.DirectoryName); err != nil {
			return r, err
		}
		if err := events.CheckName(name.Image); err != nil {
			return r, fault.New(fault.Usage, "image: %w", err)
		}
	}
	if err := events.CheckName(r.From.Snapshot); err != nil {
		return r, fault.New(fault.Usage, "the snapshot to clone: %w", err)
	}
	if r.To.Snapshot != "" {
		return r, fault.New(fault.Usage, "a clone is an image, and its name has no snapshot")
	}
	bytes := 0
	for key, value := range r.Metadata {
		bytes += len(key) + len(value)
	}
	if bytes > api.CloneMetadataBytesMax {
		return r, fault.New(fault.Usage, "a clone starts with at most %d bytes of metadata, not %d", api.CloneMetadataBytesMax, bytes)
	}
	return r, store.CheckMetadata(r.Metadata)
}

// activeDirectory is a directory that is not being removed.
type activeDirectory struct {
	api.Directory
	unbuilt bool       // see [state.State.IsUnbuilt]
	failure fault.Code // of its Error
}

// describeActive describes a directory by the latest state. It fails if the directory does not exist or is being
// removed.
func (c *Commands) describeActive(ctx context.Context, name events.DirectoryName) (activeDirectory, error) {
	return statelog.Query(ctx, c.stateLog, func(st *state.State) (activeDirectory, error) {
		d, err := st.FindActive(name)
		if err != nil {
			return activeDirectory{}, err
		}
		active := activeDirectory{Directory: st.Describe(d.ID, statelog.Now()), unbuilt: st.IsUnbuilt(d.ID)}
		if a := st.Assignments[d.ID]; a != nil && a.Owner.Failure != nil {
			active.failure = a.Owner.Failure.Code
		}
		return active, nil
	})
}

// createForClone creates the directory that is to hold the clone of a snapshot. If the new directory can share the
// snapshot's files, it is built with the cloned image in it. Otherwise it starts empty, and the caller must copy the
// snapshot. created is false if another request has created the directory meanwhile.
func (c *Commands) createForClone(ctx context.Context, r api.CloneImageRequest) (d activeDirectory, created bool, err error) {
	from, err := c.findSnapshot(ctx, r)
	if err != nil {
		return d, false, err
	}
	image := events.SourceImage{
		Name: r.To.Image, Metadata: r.Metadata,
		From: from.Name, ImageUUID: from.Content.Name.Image, SnapshotUUID: from.Content.Name.Snapshot,
	}
	made, createErr := c.createPrimary(ctx, r.To.DirectoryName, func(st *state.State) (*events.Source, error) {
		return st.ImageSource(from.Directory, image, statelog.Now())
	})
	if createErr != nil && fault.CodeOf(createErr) != fault.Exists {
		return d, false, createErr
	}
	if d, err = c.describeActive(ctx, r.To.DirectoryName); err != nil {
		return d, false, cmp.Or(createErr, err)
	}
	return d, d.ID == made.ID, nil
}

// findSnapshot asks the host of the source directory to describe the snapshot that r wants to clone.
func (c *Commands) findSnapshot(ctx context.Context, r api.CloneImageRequest) (*api.CopySource, error) {
	name := r.From
	d, err := c.describeActive(ctx, name.DirectoryName)
	if err != nil {
		return nil, err
	}
	content, err := api.ContentInfo.Call(ctx, c.host(d.Directory), api.ContentName{Image: name.Image, Snapshot: name.Snapshot})
	// The host reports no object size for a conflict image or a removed image.
	if err == nil && content.ObjectSize == 0 {
		err = fault.New(fault.Usage, "%s is kept by one node only, and cannot be cloned: export it, and import that", name)
	}
	// A storage driver's request names the snapshot by UUIDs, and has a readable name for it in the metadata.
	shown := cmp.Or(r.Metadata[volumeimage.KeySource], name.String())
	return &api.CopySource{Directory: d.ID, Name: shown, Content: content}, err
}

// checkBuild handles a clone request whose target directory d is itself a clone that is not built yet. It returns nil
// if the build is under way and will produce the requested image. created says that this very request has created d.
//
// If the build has failed, checkBuild removes the directory, so that the name is free for another attempt. The returned
// error has the code of the build's failure, so that the client can repeat the request if the source was only
// restarting.
func (c *Commands) checkBuild(ctx context.Context, r api.CloneImageRequest, d activeDirectory, created bool) error {
	switch image := d.ClonedFrom.Image; {
	case image == nil || image.Name != r.To.Image:
		return fault.New(fault.NotReady, "the directory %s is still being built", d.Name)
	case d.Error == "" && (created || api.Repeats(r.Metadata, image.Metadata)):
		return nil
	case d.Error == "":
		return fault.New(fault.Exists, "image %s is being cloned from %s", r.To, image.From)
	}

	why := fault.New(cmp.Or(d.failure, fault.Internal), "%s cannot be built: %s", d.Name, d.ShortError())
	findUnbuilt := func(st *state.State, name events.DirectoryName) (*state.Directory, error) {
		if !st.IsUnbuilt(d.ID) {
			return nil, fault.New(fault.NotReady, "the directory %s has changed meanwhile", name)
		}
		return findPrimary(st, name)
	}
	err := c.removeDirectory(ctx, r.To.DirectoryName, findUnbuilt, false) // false: even if it has images
	if err != nil {
		return prose.Errorf("%s; nor is it removed again: %w", why, err)
	}
	return why
}

// copyImage makes the host of the existing directory d copy the requested snapshot into a new image. Its first call
// names no source, and only asks whether an earlier request has already started or finished the copy. So a repeated
// request succeeds even if the snapshot no longer exists.
func (c *Commands) copyImage(ctx context.Context, r api.CloneImageRequest, d api.Directory) (api.ClonedImage, error) {
	request := api.ImageCopyRequest{Image: r.To.Image, Metadata: r.Metadata, Bandwidth: r.Bandwidth}
	cloned, err := api.ImageCopy.Call(ctx, c.host(d), request)
	if err != nil || cloned.Image != nil || cloned.Job != nil {
		return cloned, err
	}
	if request.From, err = c.findSnapshot(ctx, r); err != nil {
		return cloned, err
	}
	return api.ImageCopy.Call(ctx, c.host(d), request)
}

// host returns the target through which requests about a clone are sent to the host of d. Each request gets a timeout.
// The target returns an explanatory error if no node serves the directory.
func (c *Commands) host(d api.Directory) api.Target {
	to := api.ToHost(c.bus.Conn(), d.ID)
	return api.TargetFunc(func(ctx context.Context, call api.Call) error {
		ctx, cancel := context.WithTimeout(ctx, c.timeouts.Holder)
		defer cancel()
		if err := to.Send(ctx, call); !rpc.IsNoResponder(err) {
			return err
		}
		return fault.New(fault.NotReady, "no node serves the directory %s now: %s", d.Name, cmp.Or(d.Error, prose.Plain(d.Reason), "try again in a moment"))
	})
}
