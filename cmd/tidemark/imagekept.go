package main

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// RemoveImage removes an image at the owner. If the owner has none of that name, it removes the conflict image that a
// node keeps next to its copy.
func (s *Client) RemoveImage(ctx context.Context, name events.ImageName) error {
	request := api.ImageRequest{Image: name.Image}
	_, refused := CallByName[api.Nothing](ctx, s, name.DirectoryName, api.ImageRemove, request)
	if fault.CodeOf(refused) != fault.NotFound {
		return refused
	}
	d, err := s.Resolve(ctx, name.DirectoryName)
	if err != nil || d.Cluster == nil {
		return refused
	}
	site, err := Call[api.Site](ctx, s, api.SiteInfo, api.Nothing{})
	if err != nil {
		return err
	}
	for _, c := range overview.AskHolders(ctx, s.bus.Conn(), site.Instances, true).Diverged {
		if c.Name != name.DirectoryName.String() || !slices.Contains(c.Images, name.Image) {
			continue
		}
		_, err := Call[api.Nothing](ctx, s, api.SeatSubject(events.SeatID{Directory: d.ID, Node: c.Node}, api.ImageRemove), request)
		if IsNoResponder(err) {
			return fault.New(fault.NotReady, "node %s keeps %s and has no copy of the directory now: delete the folder %s there", c.Node, name, c.Folder)
		}
		return err
	}
	return refused
}
