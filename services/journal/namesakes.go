package journal

import (
	"context"
	"errors"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
)

// namesake is another site's unrelated directory of the same name.
type namesake struct {
	site  string
	order api.Order
}

// orderOfNamesake asks both sites whether they have removed the other's directory. ours is the history of the one here.
func (d *directory) orderOfNamesake(ctx context.Context, at host.RemoteCopy, ours string) api.Order {
	here, hereErr := api.SharedResolve.At(d.dir.Name.Pool).Call(ctx, api.ToSite(d.deps.Bus.Conn()), d.dir.Name)
	there, thereErr := api.ResolveAt(ctx, at.Conn, at.Peer, d.dir.Name)
	theirs, err := at.Identity(ctx)
	if errors.Join(hereErr, thereErr, err) != nil {
		return ""
	}
	order := api.OrderOf(api.SharedDirectory{Directory: here, History: ours}, api.SharedDirectory{Directory: there, History: theirs})
	if order == api.Newer && (there.Role != events.Master || there.DrillSince != 0) { // it cannot be followed there
		return ""
	}
	return order
}

func (p *peerCopies) setNamesake(peer events.PeerAdded, order api.Order) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.namesakes[peer.Peer].order != order {
		p.dir.Wakeup.Notify() // heads name a newer namesake
	}
	delete(p.copies, peer.Peer)
	p.noCopy[peer.Peer], p.namesakes[peer.Peer] = time.Now(), namesake{peer.Site, order}
}

// withNamesakes adds the sites that have an unrelated directory of this name.
func (p *peerCopies) withNamesakes(r api.Replication) api.Replication {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.namesakes) > 0 {
		r.NamesakeOrder = map[string]api.Order{}
	}
	for _, n := range p.namesakes {
		r.Namesakes = append(r.Namesakes, n.site)
		if n.order != "" {
			r.NamesakeOrder[n.site] = n.order
		}
	}
	slices.Sort(r.Namesakes)
	return r
}
