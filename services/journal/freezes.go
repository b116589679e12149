package journal

import (
	"context"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/services/journal/internal/freeze"
)

// newFreezes connects a coordinator of freezes to the other parts of the directory, which must exist.
func (od *openDirectory) newFreezes() *freeze.Coordinator {
	return freeze.NewCoordinator(freeze.Config{
		Copy: od.Copy, Writer: od.writer, Ops: od.operations, Checks: od.checks, Snapshots: od.snapshots, Sessions: od.res.sessions,
		AwaitClients: od.clientServer.AwaitHolders, Hosts: od.freezeHosts, Timeouts: freeze.Timeouts{Freeze: od.timeouts().Freeze, Thaw: od.timeouts().Thaw},
	})
}

// createSnapshot answers [api.SnapCreate].
func (od *openDirectory) createSnapshot(ctx context.Context, r api.SnapCreateRequest) ([]api.Snapshot, error) {
	if r.Freeze {
		return od.freezes.Create(ctx, r.SnapRequest)
	}
	return od.snapshots.Create(ctx, r.SnapRequest)
}

// freezeHosts implements [freeze.Config].Hosts: the gateways, and this node if it has NBD clients of its own.
func (od *openDirectory) freezeHosts(images []events.ImageID) ([]freeze.Host, error) {
	if now, _ := od.res.copies.cluster(); now.softMaster != "" {
		return nil, fmt.Errorf("the soft master at %s takes writes of which the owner does not know", now.softMaster)
	}
	hosts, err := od.clientServer.FreezeHosts(images)
	var names []string
	for _, key := range od.res.sessions.Keys() {
		if image, ok := od.Store.Image(key.Image); ok && key.Client != "" && !key.ReadOnly && slices.Contains(images, key.Image) {
			names = append(names, od.Dir.Name.Join(image.Name()))
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)
	switch deps := &od.res.deps; {
	case err != nil || len(names) == 0:
		return hosts, err
	case deps.Freezer == nil:
		return nil, fmt.Errorf("node %s has NBD clients of %s, and runs no hooks", deps.Node.Name, names[0])
	default:
		return append(hosts, freeze.Host{Name: "node " + deps.Node.Name, Freeze: func(ctx context.Context, frozen func(), thaw <-chan struct{}) error {
			return deps.Freezer(ctx, names, frozen, thaw)
		}}), nil
	}
}
