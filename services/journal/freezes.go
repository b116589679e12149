package journal

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/hints"
	"tidemark/services/journal/internal/freeze"
)

// newFreezes connects a coordinator of freezes to the other parts of the directory, which must exist.
func (od *openDirectory) newFreezes() *freeze.Coordinator {
	return freeze.NewCoordinator(freeze.Config{
		Copy:         od.Copy,
		Writer:       od.writer,
		Ops:          od.operations,
		Checks:       od.checks,
		Snapshots:    od.snapshots,
		Sessions:     od.res.sessions,
		AwaitClients: od.clientServer.AwaitHolders,
		Hosts:        od.freezeHosts,
		Timeouts:     freeze.Timeouts{Freeze: od.timeouts().Freeze, Thaw: od.timeouts().Thaw},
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
	if current, _ := od.res.copies.cluster(); current.softMaster != "" {
		return nil, fmt.Errorf("the soft master at %s takes writes of which the owner does not know", current.softMaster)
	}
	hosts, err := od.clientServer.FreezeHosts(images)
	if err != nil {
		return nil, err
	}
	names, err := od.usedHere(images)
	if err != nil || len(names) == 0 {
		return hosts, err
	}

	deps := &od.res.deps
	if deps.Freezer == nil {
		return nil, fmt.Errorf("node %s has NBD clients of %s, and runs no hooks", deps.Node.Name, names[0])
	}
	freezeHere := func(ctx context.Context, frozen func(), thaw <-chan struct{}) error {
		return deps.Freezer(ctx, names, frozen, thaw)
	}
	return append(hosts, freeze.Host{Name: "node " + deps.Node.Name, Freeze: freezeHere}), nil
}

// usedHere returns the sorted names of those of the given images that an NBD client of this node has open for writing.
// Before a snapshot, this node's freeze hook must freeze the users of these images. usedHere fails if a freeze could
// not guarantee that one of the images is consistent. That is so if the image has several writing NBD clients, if a
// former writer may not have closed it, or if two open images have the same name.
func (od *openDirectory) usedHere(images []events.ImageID) (names []string, _ error) {
	users := map[events.ImageID][]string{} // the NBD clients of this node that may write
	held := map[events.ImageID]bool{}      // a gateway or a program may write
	keys := od.res.sessions.Keys()
	for _, key := range keys {
		if key.Client != "" && !key.ReadOnly && !slices.Contains(users[key.Image], key.User) {
			users[key.Image] = append(users[key.Image], key.User)
		}
	}
	for _, h := range od.Store.Clients().Holds(func(h clienttable.Hold) bool { return h.Mode > events.Reading }) {
		held[h.Image] = true
	}

	for _, id := range images {
		image, ok := od.Store.Image(id)
		if !ok {
			continue
		}
		name := od.Dir.Name.Join(image.Name())
		open := len(users[id]) > 0 || held[id]
		remedy := prose.Sprintf("if it is unused, and may be taken as it was left, run `%s`", hints.Command("client", "clear", name))
		switch {
		case len(users[id]) > 1:
			return nil, fmt.Errorf("%s has several NBD clients, and a hook can vouch for only one: %s", name, strings.Join(users[id], ", "))
		case (!open || image.Shared()) && od.res.unclosed.Has(id):
			return nil, prose.Errorf("a writer has not closed %s, and may be reconnecting: %s", name, remedy)
		case !open && freeze.WrittenElsewhere(od.Store.Tags(), image.ContentVersion, image.Snapshots(), od.Store.Clients().Cleared(id)):
			return nil, prose.Errorf("%s was last written at another node, and its writer may not have closed it: %s", name, remedy)
		case len(users[id]) == 1:
			for _, key := range keys {
				if key.Client != "" && key.Name == name && key.Image != id {
					uuid := od.Store.Identity().ImageUUID
					return nil, fmt.Errorf("two images are known as %s, and a hook cannot tell them apart: %s and %s",
						name, uuid(id), uuid(key.Image))
				}
			}
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names, nil
}
