package admin

import (
	"context"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
)

// CreatedImage is a new image.
type CreatedImage struct {
	api.Image
	// SingleMaster is that of its directory; see [api.Directory].
	SingleMaster bool `json:"single_master,omitempty"`
}

// CreateImage creates an image, and first its directory if that is missing. It waits until a new directory has a host,
// but not for a directory that its node cannot open.
func (c *Client) CreateImage(ctx context.Context, name events.ImageName, bytes, objectBytes uint64) (CreatedImage, error) {
	request := api.ImageCreateRequest{Image: name.Image, Size: bytes, ObjectSize: objectBytes}
	// Check the request first, so that no directory is created for an invalid image.
	if err := api.CheckCreation(request); err != nil {
		return CreatedImage{}, err
	}
	d, err := c.ResolveOrCreate(ctx, name.DirectoryName)
	if err != nil {
		return CreatedImage{}, err
	}
	timeout := c.cfg.Timeouts.Settle
	awaitsHost := d.Error == "" && d.State != overview.Mapped && !d.NoQuorum
	if awaitsHost {
		timeout = untilDeadline
	}
	image, err := api.ImageCreate.Call(ctx, retryFor(timeout).To(c.HostOnce(d)), request)
	return CreatedImage{Image: image, SingleMaster: d.SingleMaster}, err
}

// ResolveOrCreate returns the policy service's record of a directory, and creates the directory if it is missing. A
// replica that has ended, because its primary was removed, counts as missing, and the new directory takes over its
// name.
func (c *Client) ResolveOrCreate(ctx context.Context, name events.DirectoryName) (api.Directory, error) {
	d, err := c.Resolve(ctx, name)
	if fault.CodeOf(err) != fault.NotFound && d.Ended == nil {
		return d, err
	}
	d, err = api.DirectoryCreate.Call(ctx, c, name)
	if fault.CodeOf(err) != fault.Exists {
		return d, err
	}

	// Either another client was faster, or another directory has a name that is too similar.
	existing, resolveErr := c.Resolve(ctx, name)
	if fault.CodeOf(resolveErr) != fault.NotFound && existing.Ended == nil {
		return existing, resolveErr
	}
	return d, err
}

// RemoveImage removes an image at the directory's owner. If the owner has no image of that name, the name may be that
// of a conflict image, which preserves data that a resync replaced or writes that were refused. If another node of the
// cluster keeps such an image, RemoveImage removes it there.
func (c *Client) RemoveImage(ctx context.Context, name events.ImageName) error {
	request := api.ImageRequest{Image: name.Image}
	ownerErr := api.ImageRemove.Do(ctx, c.HostOf(name.DirectoryName), request)
	if fault.CodeOf(ownerErr) != fault.NotFound {
		return ownerErr
	}

	d, err := c.Resolve(ctx, name.DirectoryName)
	if err != nil || d.Cluster == nil {
		return ownerErr
	}
	site, err := api.SiteInfo.Call(ctx, c, api.Nothing{})
	if err != nil {
		return err
	}
	// True leaves the healthy directories out of the reports.
	for _, diverged := range overview.FetchReports(ctx, c.bus.Conn(), site.Instances, true).Diverged {
		if diverged.Name != name.DirectoryName.String() || !slices.Contains(diverged.Images, name.Image) {
			continue
		}
		seat := events.SeatID{Directory: d.ID, Node: diverged.Node}
		err := api.ImageRemove.Do(ctx, c.seat(seat, c.policyError), request)
		if rpc.IsNoResponder(err) {
			return fault.New(fault.NotReady, "node %s keeps %s and has no copy of the directory now: delete the folder %s there",
				diverged.Node, name, diverged.Folder)
		}
		return err
	}
	return ownerErr
}

// Metadata returns the metadata of an image.
func (c *Client) Metadata(ctx context.Context, name events.ImageName) (map[string]string, error) {
	return api.MetadataList.Call(ctx, c.HostOf(name.DirectoryName), api.ImageRequest{Image: name.Image})
}

// IsLocal reports whether an image has the feature local.
func IsLocal(i api.Image) bool { return slices.Contains(i.Features, events.FeatureLocal) }

// LocalImages returns the names of a directory's local images, comma-separated. It returns "" if there are none or the
// request fails.
func (c *Client) LocalImages(ctx context.Context, d api.Directory) string {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Loss)
	defer cancel()
	images, _ := api.ImageList.Call(ctx, c.HostOnce(d), api.Nothing{})
	var names []string
	for _, image := range images {
		if IsLocal(image) {
			names = append(names, image.Image)
		}
	}
	return strings.Join(names, ", ")
}

// AbandonLocal makes the nodes stop waiting for the content of a directory's local images. It reports whether a node
// was waiting.
func (c *Client) AbandonLocal(ctx context.Context, id events.DirectoryID) bool {
	b, err := c.Connect()
	if err != nil {
		return false // the next request reports the error
	}
	waited, _ := api.LocalAbandon.Call(ctx, b.Conn(), id)
	return slices.Contains(waited, true)
}

// RemovedImage looks up a removed image in the trash of its directory, and returns the directory too.
func (c *Client) RemovedImage(ctx context.Context, name events.ImageName) (api.Directory, api.RemovedImage, error) {
	d, err := c.Resolve(ctx, name.DirectoryName)
	if err != nil {
		return d, api.RemovedImage{}, err
	}
	trash, err := api.TrashList.Call(ctx, c.HostUnlessStalled(d), api.Nothing{})
	if err != nil {
		return d, api.RemovedImage{}, err
	}
	removed, err := trash.Find(name.DirectoryName, name.Image)
	return d, removed, err
}
