package journal

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/journal/internal/ops"
)

// repairImage reads an image, and fetches from other sites what cannot be read here.
func (l *openDirectory) repairImage(ctx context.Context, r api.ImageRequest, progress func(rpc.Progress)) (api.Repaired, error) {
	image, err := ops.FindImage(l.Replica, r.Image)
	if err != nil {
		return api.Repaired{}, err
	}
	if err := l.operations.Settled(ctx); err != nil {
		return api.Repaired{}, err
	}
	if image.Local() && len(image.Snapshots()) == 0 {
		return api.Repaired{}, fault.New(fault.Busy, "image %q is local: no other site has its blocks", r.Image)
	}
	if a := image.Aside(); a != nil {
		return api.Repaired{}, fault.New(fault.Busy, "image %q was set aside, which no repair of blocks helps: %s", r.Image, a.Cause)
	}
	others, closeAll, unreached := l.res.connectPeers(ctx)
	defer closeAll()
	return host.Repair{Replica: l.Replica, Others: others, Unreached: unreached}.Image(ctx, image, progress)
}

// connectPeers connects to the sites that may have copies of the directory. It also returns why any were unreachable.
func (d *dirResources) connectPeers(ctx context.Context) (others []host.Holding, closeAll func(), unreached error) {
	for _, peer := range d.clients.Peers.Receivable(d.dir.Name.Pool) {
		at, err := d.connectPeer(ctx, peer)
		if err != nil {
			unreached = errors.Join(unreached, fmt.Errorf("site %s: %w", peer.Site, err))
			continue
		}
		others = append(others, at)
	}
	return others, func() {
		for _, at := range others {
			at.Conn.Close()
		}
	}, unreached
}

// connectPeer connects to a peer and finds the directory there.
func (d *dirResources) connectPeer(ctx context.Context, peer events.PeerAdded) (host.Holding, error) {
	at := host.Holding{Peer: peer, Self: d.deps.Node.Site.UUID}
	options, err := d.deps.Dialer.Options(peer)
	if err != nil {
		return at, err
	}
	at.Conn, err = peers.Reach(peer.URL, append(options, nats.Name("tidemark repair of "+d.dir.Name.String()), nats.Timeout(d.deps.Timeouts.RepairDial))...)
	if err != nil {
		return at, peers.Refused(err, "the key of this site")
	}
	ctx, cancel := context.WithTimeout(ctx, d.deps.Timeouts.RepairDial)
	defer cancel()
	there, err := api.ResolveAt(ctx, at.Conn, peer, d.dir.Name)
	if err != nil {
		at.Conn.Close()
	}
	at.Directory = there.ID
	return at, err
}
