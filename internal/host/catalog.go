package host

import (
	"context"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/host/repair"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// Catalog serves queries about the images and snapshots of a copy.
type Catalog struct {
	ID    events.DirectoryID
	Name  events.DirectoryName
	Store *store.Store
	// Repairs repairs the store. It is nil for a copy that a resync has replaced.
	Repairs  *repair.Repairer
	ReadOnly bool // the images cannot be written here
	// Settled blocks until the store shows every change that was acknowledged before. It is nil if the store always does.
	Settled func(ctx context.Context) error
	// RecallLeases makes clients deliver their cached writes to the journal, and grants no lease until release is called.
	// It is set only at an owner.
	RecallLeases func(ctx context.Context) (release func(), err error)
	// Conflicts are listed together with the copy's images. It may be nil.
	Conflicts *Conflicts
	// Journal describes the journal that feeds the copy. If it is nil, journal queries are not served.
	Journal *Journal
	// Local finds the content of a local image. It is nil unless the site is primary; elsewhere local images are empty.
	Local func(events.ImageID) (*store.Image, bool)
}

// Handlers returns the handlers of the read-only requests about a copy.
func (c Catalog) Handlers() []rpc.Handler {
	handlers := []rpc.Handler{
		onSettled(c, api.ImageList, func(api.Nothing) ([]api.Image, error) { return c.Images(), nil }),
		onSettled(c, api.ImageInfo, func(r api.ImageRequest) (api.Image, error) { return c.Image(r.Image) }),
		onSettled(c, api.SnapList, func(r api.ImageRequest) ([]api.Snapshot, error) { return c.Snapshots(r.Image) }),
		onSettled(c, api.MetadataList, func(r api.ImageRequest) (map[string]string, error) {
			image, err := c.lookup(r.Image)
			if err != nil {
				return nil, err
			}
			return image.Metadata(), nil
		}),
	}
	if c.Journal != nil {
		handlers = append(handlers, c.Journal.handlers(c)...)
	}
	return handlers
}

// onSettled returns a handler that waits for [Catalog.Settled] and then calls f.
func onSettled[Request, Reply any](c Catalog, request api.HostRequest[Request, Reply], f func(Request) (Reply, error)) rpc.Handler {
	return request.Handle(c.ID, func(ctx context.Context, r Request) (Reply, error) {
		if err := c.AwaitSettled(ctx); err != nil {
			var none Reply
			return none, err
		}
		return f(r)
	})
}

// AwaitSettled calls [Catalog.Settled], if there is one.
func (c Catalog) AwaitSettled(ctx context.Context) error {
	if c.Settled == nil {
		return nil
	}
	return c.Settled(ctx)
}

func (c Catalog) lookup(name string) (*store.Image, error) {
	image, ok := c.Store.Lookup(name)
	if !ok {
		return nil, fault.New(fault.NotFound, "there is no image %q", c.Name.Join(name))
	}
	return image, nil
}

// NameOf returns the name by which an image was looked up, or its oldest name if it was looked up by UUID.
func NameOf(image *store.Image, requested string) string {
	if slices.Contains(image.Names(), requested) {
		return requested
	}
	return image.Name()
}

// Images describes the copy's images, sorted by name, followed by the conflict images.
func (c Catalog) Images() []api.Image {
	infos := c.Store.Images()
	slices.SortFunc(infos, func(a, b store.ImageInfo) int { return strings.Compare(a.Name, b.Name) })
	images := lists.Map(infos, c.describe)
	return append(images, c.Conflicts.describe(c)...)
}

// Image describes the image or conflict image that has the given name. If the image has several names, the description
// uses the requested name. It returns [fault.NotFound] if there is no such image.
func (c Catalog) Image(name string) (api.Image, error) {
	image, err := c.lookup(name)
	if err != nil {
		for _, conflict := range c.Conflicts.describe(c) {
			if conflict.Image == name {
				return conflict, nil
			}
		}
		return api.Image{}, err
	}
	info := image.Info()
	info.Name = NameOf(image, name)
	return c.describe(info), nil
}

// describe converts the store's description of an image to the form of the API. The content of a local image is in a
// second store, so its usage and quarantine are taken from there.
func (c Catalog) describe(i store.ImageInfo) api.Image {
	if i.Local() && c.Local != nil {
		if content, ok := c.Local(i.ID); ok {
			local := content.Info()
			i.Objects = local.Objects
			i.UsedBytes = local.UsedBytes
			i.Quarantine = local.Quarantine
		}
	}
	limit := i.SnapshotLimit
	if limit == events.SnapshotsMax {
		limit = 0 // the image has no limit of its own
	}

	image := api.Image{
		ID: i.ID, Name: c.Name.Join(i.Name), Image: i.Name, Size: i.Size, ObjectSize: i.ObjectSize,
		Objects: i.Objects, UsedBytes: i.UsedBytes, Version: i.Version, Directory: c.ID,
		ReadOnly: c.ReadOnly || slices.Contains(i.Features, events.FeatureReadOnly),
		Names:    i.Names, Features: i.Features, Snapshots: i.Snapshots, SnapshotLimit: limit,
		Parent: c.parentName(i.Parent, i.Snapshot), UUID: c.Store.Identity().ImageUUID(i.ID),
	}
	if stored, ok := c.Store.Image(i.ID); ok {
		image.Timeline = c.Store.Timeline(stored)
		if strings.Contains(i.Name, conflictInfix) {
			image.ConflictOf = stored.Metadata()[ConflictOfKey]
		}
	}
	if i.Quarantine != nil {
		quarantine := quarantineOf(i.Name, *i.Quarantine)
		image.ReadOnly = true
		image.Quarantine = &quarantine
	}
	return image
}

// parentName returns IMAGE@SNAPSHOT for the snapshot that a clone is based on, or "" if there is none.
func (c Catalog) parentName(id events.ImageID, snapshot events.SnapshotID) string {
	parent, ok := c.Store.Image(id)
	if !ok {
		return ""
	}
	for _, s := range parent.Snapshots() {
		if s.ID == snapshot {
			return parent.Name() + "@" + s.Name
		}
	}
	return ""
}

// Snapshots describes the snapshots of an image, or of all images if name is empty, ordered by image and position.
func (c Catalog) Snapshots(name string) ([]api.Snapshot, error) {
	all := []api.Snapshot{}
	if name != "" {
		image, err := c.lookup(name)
		if err != nil {
			return nil, err
		}
		return c.appendSnapshots(all, image, NameOf(image, name)), nil
	}
	for _, info := range c.Store.Images() {
		if image, ok := c.Store.Image(info.ID); ok {
			all = c.appendSnapshots(all, image, info.Name)
		}
	}
	return all, nil
}

func (c Catalog) appendSnapshots(all []api.Snapshot, image *store.Image, name string) []api.Snapshot {
	for _, info := range image.Snapshots() {
		all = append(all, c.DescribeSnapshot(name, info))
	}
	return all
}

// DescribeSnapshot describes a snapshot of the named image.
func (c Catalog) DescribeSnapshot(image string, s store.SnapshotInfo) api.Snapshot {
	return api.Snapshot{
		ID: s.ID, Name: c.Name.Join(image) + "@" + s.Name, Image: image, Snapshot: s.Name, Size: s.Size,
		Position: s.Position, Created: s.Created, Protected: s.Protected, Group: s.Group, Frozen: s.Frozen,
		Children: s.Children, UsedBytes: s.UsedBytes, UUID: store.SnapshotUUID(s.ID, s.Position, s.Created),
	}
}

// NotPrimaryError refuses a change of a directory that this site only follows.
func NotPrimaryError(name events.DirectoryName) error {
	return fault.New(fault.NotPrimary, "directory %s is not primary at this site; change it at its primary, or promote it first", name)
}

// Refusals returns handlers that reject the requests that only a primary can serve. The exception is the removal of a
// conflict image, an image that is kept from a copy that a resync has replaced. Such an image belongs to this node
// alone, so it can be removed here.
func (c Catalog) Refusals() []rpc.Handler {
	refuse := func() error { return NotPrimaryError(c.Name) }
	handlers := []rpc.Handler{
		api.ImageRemove.Handle(c.ID, func(_ context.Context, r api.ImageRequest) (api.Nothing, error) {
			if c.Conflicts.Has(r.Image) {
				return api.Nothing{}, c.Conflicts.Remove(r.Image)
			}
			if _, err := c.lookup(r.Image); err != nil && strings.Contains(r.Image, conflictInfix) {
				return api.Nothing{}, err // the conflict image is already removed
			}
			return api.Nothing{}, refuse()
		}),
		api.ImageRepair.Handle(c.ID, func(context.Context, api.ImageRequest) (api.Repaired, error) {
			return api.Repaired{}, fault.New(fault.NotPrimary, "directory %s follows another site here: `%s` repairs this copy",
				c.Name, hints.Command("mirror", "verify", "--repair", c.Name.String()))
		}),
	}
	refuseAny := func(context.Context, any) (any, error) { return nil, refuse() }
	for _, request := range api.All() {
		handledAbove := request == api.ImageRemove.Spec || request == api.ImageRepair.Spec
		if request.Has(api.PrimaryOnly) && !handledAbove {
			handlers = append(handlers, api.Retyped[any, any](request).Handle(c.ID, refuseAny))
		}
	}
	return handlers
}
