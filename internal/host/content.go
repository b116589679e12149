package host

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

const (
	// mappedBytesMax bounds how far one request searches for data, and mappedRangesMax the ranges in its reply.
	mappedBytesMax  = 64 << 30
	mappedRangesMax = 4096
)

// Contents serves the requests that read a copy's images and snapshots.
type Contents struct {
	Catalog Catalog
	Copy    *Copy
	// Consistent reports whether the copy shows a state that the directory once had. It is nil if it always does.
	Consistent func() bool
}

// Handlers returns the handlers of the requests.
func (c Contents) Handlers() []rpc.Handler {
	id := c.Catalog.ID
	return []rpc.Handler{
		onSettled(c.Catalog, api.ContentInfo, c.describe),
		api.ContentMap.Handle(id, c.mapData),
		api.ContentRead.Handle(id, c.read),
		api.GuestRead.Handle(id, c.readGuest),
	}
}

// open opens an image, a snapshot or a conflict image for reading, for the duration of one request. The caller closes
// the device.
func (c Contents) open(n api.ContentName) (nbd.Device, error) {
	name := events.ImageName{DirectoryName: c.Catalog.Name, Image: n.Image, Snapshot: n.Snapshot}
	if c.Consistent != nil && !c.Consistent() {
		return nil, fault.New(fault.NotReady, "the replica of %s here is not complete yet", c.Catalog.Name)
	}
	if _, ok := c.Copy.Store.Lookup(n.Image); !ok && c.Copy.Conflicts.Has(n.Image) {
		return c.Copy.Conflicts.Export(name)
	}
	return c.Copy.OpenReadOnly(name, func() {})
}

// describe answers [api.ContentInfo]: it describes an image or a snapshot that a client is about to read. The reply
// names the image and snapshot by UUID, so that the client's further requests still work after a rename.
func (c Contents) describe(n api.ContentName) (api.Content, error) {
	device, err := c.open(n)
	if err != nil {
		return api.Content{}, err
	}
	content := api.Content{Name: n, Size: device.Info().Size}
	_ = device.Close(context.Background()) // it has written nothing

	st := c.Copy.Store
	image, ok := st.Lookup(n.Image)
	if !ok { // it is a conflict image or in the trash, so it never changes
		return content, nil
	}
	content.Name.Image = st.Identity().ImageUUID(image.ID())
	content.ObjectSize = image.ObjectSize()
	snapshot, isSnapshot := image.Snapshot(n.Snapshot)
	switch {
	case isSnapshot:
		content.Name.Snapshot = snapshot.UUID()
	case n.Snapshot != "":
		return content, fault.New(fault.NotFound, "the snapshot %q was removed", n.Snapshot)
	case image.Local():
		return content, fault.New(fault.Denied, "image %s has the feature %s: it has no snapshots, and is served only by the NBD server of its primary's node",
			c.Catalog.Name.Join(image.Name()), events.FeatureLocal)
	case image.Quarantine() != nil:
		return content, fault.New(fault.Busy, "image %s is quarantined here, and lacks everything from %v on; what it has can be read over NBD",
			c.Catalog.Name.Join(image.Name()), image.Quarantine().From)
	case c.Catalog.ReadOnly:
		// The text changes whenever the image does, so the client can tell whether it has changed during the reads.
		content.Versions = st.ShownVersions(image)
	// The image is writable here. Its versions would not show every change, because reads also see writes that are
	// not applied yet.
	default:
		content.Writable = true
	}
	return content, nil
}

// mapData answers [api.ContentMap] with the ranges that have data, and the offset at which to continue.
func (c Contents) mapData(ctx context.Context, r api.ContentRequest) (api.DataMap, error) {
	device, err := c.open(r.ContentName)
	if err != nil {
		return api.DataMap{}, err
	}
	defer func() { _ = device.Close(ctx) }() // it has written nothing
	extents, err := device.Extents(ctx, r.Offset, min(r.Length, mappedBytesMax))
	m := api.DataMap{Next: r.Offset}
	for _, e := range extents {
		if len(m.Data) == mappedRangesMax {
			break
		}
		if !e.Zero {
			m.Data = append(m.Data, api.ByteRange{Offset: m.Next, Length: e.Length})
		}
		m.Next += e.Length
	}
	return m, err
}

// read answers [api.ContentRead]: it reads a range of an image or a snapshot, and passes the data to send.
func (c Contents) read(ctx context.Context, r api.ContentRequest, send func([]byte) error) error {
	if r.Length == 0 || r.Length > api.ContentReadMax {
		return fault.New(fault.Usage, "a read takes 1 to %d bytes, not %d", api.ContentReadMax, r.Length)
	}
	device, err := c.open(r.ContentName)
	if err != nil {
		return err
	}
	defer func() { _ = device.Close(ctx) }() // it has written nothing
	data := make([]byte, r.Length)
	err = device.ReadAt(ctx, data, r.Offset)
	switch {
	case err == nil:
		return send(data)
	case len(c.Copy.Store.Integrity().DamageOf(err)) > 0: // the read has failed to repair bad blocks, so a retry is futile
		return fault.New(fault.Corrupt, "%w", err)
	default:
		return err
	}
}

// readGuest answers [api.GuestRead] with a range of the image that holds the record of the directory's guest.
func (c Contents) readGuest(ctx context.Context, r api.ByteRange) (api.GuestData, error) {
	out := api.GuestData{Offset: r.Offset}
	if r.Length > api.GuestBytesMax {
		return out, fault.New(fault.Usage, "a read takes 1 to %d bytes, not %d", api.GuestBytesMax, r.Length)
	}
	request := api.ContentRequest{Image: api.GuestImage, ByteRange: r}
	err := c.read(ctx, request, func(data []byte) error {
		out.Data = data
		return nil
	})
	return out, err
}
