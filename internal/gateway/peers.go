package gateway

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/deviceproto"
)

// awaitedPeers answers [deviceproto.Peers]. After its site was down, a primary waits to hear from the peer sites that
// may have taken the directory over meanwhile. awaitedPeers asks the owner of an image's directory which sites it is
// still waiting for.
func (c *Client) awaitedPeers(ctx context.Context, name events.ImageName) (*deviceproto.Awaited, error) {
	d, err := c.Directory(ctx, name.DirectoryName)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	// The image is opened, read-only, just to wait until the link has attached to the owner at one of the sites.
	image, err := d.Open(ctx, name.Image, name.Snapshot, true)
	if err != nil {
		return nil, err
	}
	defer func() { _ = image.Close(ctx) }() // it has not written
	// Ask the site to which the link is attached. An attach request with Probe changes nothing there.
	for site := range d.link.paths {
		if d.link.paths[site].attached.Load() != 0 {
			_, reply, err := d.link.attach(ctx, &route{site: site}, name.DirectoryName, api.AttachRequest{Probe: true})
			return new(deviceproto.Awaited(reply.Awaited)), err
		}
	}
	return nil, fault.New(fault.NotReady, "the connection to the owner of %s has broken", name.DirectoryName)
}
