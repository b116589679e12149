package volume

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/volumeimage"
	"tidemark/internal/status/overview"
)

// The keys of an image's metadata.
const (
	keyRecord      = volumeimage.KeyRecord
	keySource      = volumeimage.KeySource
	keySourceUUID  = "volume.source-uuid" // by it and keySource the site recognises a repeated request for a clone
	keyAwaited     = "volume.awaited"     // when a call last began to wait for a draft's copies
	keyFormatBegun = "volume.format-begun"
	keyFormatEnded = "volume.format-ended"
)

// concurrentCallsMax bounds the directories that a list queries at a time.
const concurrentCallsMax = 32

// Site manages the volumes of a site. Its methods may be called concurrently, and their errors carry fault codes.
type Site struct{ nc *nats.Conn }

// NewSite returns the site at the other end of a connection. A key in the role driver has the rights that it needs.
func NewSite(nc *nats.Conn) *Site { return &Site{nc: nc} }

// Volume describes a volume.
type Volume struct {
	ID     ID
	Size   uint64 // bytes
	Shared bool
	Record
}

// Record is what a volume was created with. Its image's metadata have it as JSON.
type Record struct {
	Name         string    `json:"name"`
	From         string    `json:"from,omitempty"`
	FileSystem   string    `json:"fs,omitempty"`
	MountOptions []string  `json:"mount_options,omitempty"`
	Created      time.Time `json:"created"`
}

// found is a volume as the site has just shown it.
type found struct {
	Volume
	dir      directory
	image    api.Image
	metadata map[string]string
}

// halfFormatted reports whether a format has begun and not ended.
func (v found) halfFormatted() bool {
	return v.metadata[keyFormatBegun] != "" && v.metadata[keyFormatEnded] == ""
}

// errForeign is the cause of the not_found for an image that has a volume's name, but not its record.
var errForeign = errors.New("was not made as a volume")

// describe reads the metadata of an image, and returns the volume that the image is, or was before its deletion. It
// fails with not_found if the image was not created as a volume.
func (d directory) describe(ctx context.Context, image api.Image) (found, error) {
	base, _ := stateOf(image.Image)
	v := found{dir: d, image: image}
	v.ID = ID(d.name.Join(base))
	v.Size = image.Size
	v.Shared = slices.Contains(image.Features, events.FeatureShared)
	var err error
	if v.metadata, err = d.metadata(ctx, handle(image)); err != nil {
		return found{}, err
	}
	if json.Unmarshal([]byte(v.metadata[keyRecord]), &v.Record) != nil {
		return found{}, fault.New(fault.NotFound, "image %s %w", image.Name, errForeign)
	}

	// An image in a restored backup or a cloned directory carries the metadata of its original, including the original's
	// name. So the recorded name is used only if shortening it gives the name in this volume's id.
	short := v.ID.Name()
	space := max(len(short), len("x~")+digestDigits)
	if shorten(v.Name, space) != short {
		v.Name = short
	}
	return v, nil
}

// find returns the volume whose image has the given name.
func (d directory) find(ctx context.Context, name string) (found, error) {
	image, err := api.ImageInfo.Call(ctx, d, api.ImageRequest{Image: name})
	if err == nil && image.Image != name { // the site has read name as the UUID of another image
		err = errNoVolume(ID(d.name.Join(name)))
	}
	if err != nil {
		return found{}, err
	}
	return d.describe(ctx, image)
}

// inDirectory calls f with the directory of a volume and the name of its image.
func (s *Site) inDirectory(ctx context.Context, id ID, f func(d directory, image string) error) error {
	name, err := id.parse()
	if err != nil {
		return err
	}
	d, err := resolve(ctx, s.nc, name.DirectoryName)
	if err != nil {
		return err
	}
	return f(d, name.Image)
}

// find returns the volume with an id. Its error is not_found only if the site knows that there is none.
func (s *Site) find(ctx context.Context, id ID) (v found, _ error) {
	look := func(d directory, image string) (err error) {
		v, err = d.find(ctx, image)
		if fault.CodeOf(err) == fault.NotFound {
			if incomplete := d.requireComplete(ctx); incomplete != nil {
				return incomplete
			}
		}
		return err
	}

	err := s.inDirectory(ctx, id, look)
	for errors.Is(err, errRemoved) { // another directory may have the name by now
		err = s.inDirectory(ctx, id, look)
	}
	if fault.CodeOf(err) == fault.NotFound && !errors.Is(err, errForeign) {
		err = errNoVolume(id)
	}
	return v, err
}

// requireComplete returns an error if the absence of an image from the directory does not prove that the image does not
// exist. That is so while the site has no quorum, and while the directory is a replica that is not complete yet.
func (d directory) requireComplete(ctx context.Context) error {
	if d.stale {
		return fault.New(fault.NoQuorum, "what directory %s has is unknown while the site has no quorum", d.name)
	}
	if d.primary {
		return nil
	}
	status, err := d.status(ctx)
	// A complete second copy at its primary's site is Unpromotable too, so the state must also be checked.
	if err == nil && status.Unpromotable && status.State != overview.Replaying {
		err = fault.New(fault.NotReady, "the replica of %s is not complete yet: see `%s`", d.name, hints.Command("mirror", "status"))
	}
	return err
}

// Get describes a volume, and changes nothing. Its error is not_found only if the site knows that there is none.
func (s *Site) Get(ctx context.Context, id ID) (Volume, error) {
	v, err := s.find(ctx, id)
	return v.Volume, err
}

// List returns the volumes of a pool, or of all if pool is empty, sorted by id. If some directories do not answer, it
// returns the volumes of the others together with the error.
func (s *Site) List(ctx context.Context, pool string) ([]Volume, error) {
	all, err := gather(ctx, s.nc, pool, func(d directory) (some []Volume, _ error) {
		images, err := d.images(ctx)
		for _, image := range images {
			if nameIn(d.name, image.Image) == "" {
				continue
			}
			if v, err := d.describe(ctx, image); err == nil {
				some = append(some, v.Volume)
			} else if fault.CodeOf(err) != fault.NotFound {
				return some, err
			}
		}
		return some, err
	})
	slices.SortFunc(all, func(a, b Volume) int { return cmp.Compare(a.ID, b.ID) })
	return all, err
}

// gather calls list concurrently for each directory that may have volumes, in one pool or, if pool is empty, in all
// pools. It returns the concatenated results, together with the first error other than not_found.
func gather[T any](ctx context.Context, nc *nats.Conn, pool string, list func(directory) ([]T, error)) ([]T, error) {
	dirs, err := api.DirectoryList.Call(ctx, policy(nc), api.PoolFilter{Pool: pool})
	if err != nil {
		return nil, fault.Ignore(fault.NotFound, err)
	}
	parts := make([][]T, len(dirs))
	var calls errgroup.Group
	calls.SetLimit(concurrentCallsMax)
	for i, d := range dirs {
		if folder, _ := splitPath(d.Path); folder != "" {
			calls.Go(func() (err error) {
				parts[i], err = list(newDirectory(nc, d))
				return fault.Ignore(fault.NotFound, err)
			})
		}
	}
	err = calls.Wait()
	return slices.Concat(parts...), err
}

// Expand makes a volume at least as large as size. [Host.Grow] then grows its file system.
func (s *Site) Expand(ctx context.Context, id ID, size uint64) (Volume, error) {
	size, err := roundSize(size)
	if err != nil {
		return Volume{}, err
	}
	v, err := s.find(ctx, id)
	if err != nil || v.Size >= size {
		return v.Volume, err
	}
	v.Size = size
	return v.Volume, api.ImageResize.Do(ctx, v.dir, api.ImageResizeRequest{Image: handle(v.image), Size: size})
}

// Capacity returns how many bytes can still be written on the site's fullest node, since a volume may have a copy on any.
// Volumes take space only as they are written, so their sizes may add up to more.
func (s *Site) Capacity(ctx context.Context) (uint64, error) {
	site, err := api.SiteInfo.Call(ctx, policy(s.nc), api.Nothing{})
	if err != nil {
		return 0, err
	}
	hosts := slices.DeleteFunc(site.Instances, func(i api.Instance) bool { return i.Service != events.ServiceJournal })
	var free []uint64
	// True leaves the healthy directories out of the reports. Only the disks matter here.
	for _, disk := range overview.FetchReports(ctx, s.nc, hosts, true).Disks {
		free = append(free, disk.FreeBytes-min(disk.FreeBytes, disk.ReserveBytes))
	}
	if len(free) == 0 {
		return 0, fault.New(fault.NotReady, "no node reports its free space")
	}
	return slices.Min(free), nil
}

// Holder is a gateway or a program that has a volume open.
type Holder struct {
	Client string // its id
	Name   string // of a gateway: its --name
	// Connected is false for a holder that is away. It may be dead, or return.
	Connected bool
	Writes    bool
}

func (h Holder) is(nameOrID string) bool { return h.Name == nameOrID || h.Client == nameOrID }

// Holders lists the holders of a volume.
func (s *Site) Holders(ctx context.Context, id ID) ([]Holder, error) {
	v, err := s.find(ctx, id)
	if err != nil {
		return nil, err
	}
	return v.holders(ctx)
}

// holders lists the gateways and programs that have the volume open.
func (v found) holders(ctx context.Context) (all []Holder, _ error) {
	clients, err := api.ClientList.Call(ctx, v.dir, api.Nothing{})
	for _, c := range clients {
		for _, open := range c.Open {
			if slices.Contains(v.image.Names, open.Image) {
				connected := c.State == api.ClientConnected || c.State == api.ClientRecovering
				writes := open.Mode == "write" || open.Mode == "lease"
				all = append(all, Holder{Client: c.ID.String(), Name: c.Name, Connected: connected, Writes: writes})
			}
		}
	}
	return all, err
}

// HandOver takes the right to write to a volume from a connected client, so that another host can attach the volume.
// holder is the client's name or id. The client's block device for this volume fails from then on, but its other
// volumes are not affected. HandOver does nothing if that client is disconnected or does not write to the volume.
func (s *Site) HandOver(ctx context.Context, id ID, holder string) error {
	v, err := s.find(ctx, id)
	if err != nil {
		return err
	}
	holders, err := v.holders(ctx)
	isConnectedWriter := func(h Holder) bool { return h.is(holder) && h.Connected && h.Writes }
	if !slices.ContainsFunc(holders, isConnectedWriter) {
		return err // a disconnected client needs no hand-over, because the next attach evicts it
	}
	return api.ClientHandOver.Do(ctx, v.dir, api.ImageRequest{Image: handle(v.image)})
}

// Evict evicts the clients that have a volume open and whose name or id is holder. Their block devices fail from then
// on. An eviction applies to the whole directory, so the clients also lose the other volumes of the volume's group.
func (s *Site) Evict(ctx context.Context, id ID, holder string) error {
	v, err := s.find(ctx, id)
	if err != nil {
		return err
	}
	holders, err := v.holders(ctx)
	for _, h := range holders {
		if h.is(holder) {
			evictErr := api.ClientEvict.Do(ctx, v.dir, api.ClientRequest{Client: h.Client})
			err = errors.Join(err, fault.Ignore(fault.NotFound, evictErr))
		}
	}
	return err
}
