package journal

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/redact"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
)

// namesake is another site's unrelated directory of the same name.
type namesake struct {
	site  string
	order api.Order
	sides *api.Namesake // nil if a host has not answered
	scans [2]sideScan   // of the directory here, and of the one there
}

// rescanInterval is the least time between two scans of a namesake's objects. Its guests' writes wait during a scan.
const rescanInterval = time.Minute

// sideScan is the last result of [api.WholeSide] for a directory.
type sideScan struct {
	directory events.DirectoryID
	side      api.SplitSide
	at        time.Time
}

// read returns the summary that an operator needs of a directory to choose between it and its namesake. A full summary
// needs a scan of the directory's objects, during which guests' writes wait. read therefore reuses the last scan, which
// s stores, unless the directory has changed since and that scan is older than rescanInterval. The summary's list of
// users is always current.
func (s *sideScan) read(ctx context.Context, conn *nats.Conn, id events.DirectoryID, site, caller string) (api.SplitSide, error) {
	if s.directory == id {
		side, err := api.WholeSideAfter(ctx, api.ToHost(conn, id), caller, s.side)
		if err != nil || side.End == s.side.End || time.Since(s.at) < rescanInterval {
			return side, err
		}
	}
	side, err := api.WholeSide(ctx, api.ToHost(conn, id), site, caller)
	if err == nil {
		*s = sideScan{directory: id, side: side, at: time.Now()}
	}
	return side, err
}

// compareWithNamesake records how the directory, whose history is ours, compares with a peer's unrelated one.
func (d *directory) compareWithNamesake(ctx context.Context, at host.RemoteCopy, ours string) {
	n := namesake{site: at.Peer.Site, order: d.orderOfNamesake(ctx, at, ours), scans: d.peerCopies.scansWith(at.Peer.Peer)}
	n.sides = d.sidesOfNamesake(ctx, at, &n.scans)
	d.peerCopies.setNamesake(at.Peer, n)
}

// orderOfNamesake returns whether the peer's namesake is newer or older than the directory here. To find out, it asks
// both sites whether they have removed the other site's directory. ours identifies the history of the directory here.
// The result is empty if the order is unknown, or if the namesake is newer but cannot be followed at that peer.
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

// sidesOfNamesake asks both hosts what an operator needs to choose between their directories. It returns nil if one fails.
func (d *directory) sidesOfNamesake(ctx context.Context, at host.RemoteCopy, scans *[2]sideScan) *api.Namesake {
	ours, oursErr := scans[0].read(ctx, d.deps.Bus.Conn(), d.dir.ID, d.deps.Node.Site.Name, at.Self)
	theirs, theirsErr := scans[1].read(ctx, at.Conn, at.Directory, at.Peer.Site, at.Self)
	if oursErr != nil || theirsErr != nil {
		return nil
	}
	there := api.PeerAddress{Site: at.Peer.Site, URL: redact.URL(at.Peer.URL), Pool: at.Peer.RemotePool}
	return &api.Namesake{PeerAddress: there, Ours: ours, Theirs: theirs}
}

func (p *peerCopies) scansWith(peer string) [2]sideScan {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.namesakes[peer].scans
}

func (p *peerCopies) setNamesake(peer events.PeerAdded, n namesake) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.namesakes[peer.Peer].order != n.order {
		p.dir.Wakeup.Notify() // heads name a newer namesake
	}
	delete(p.copies, peer.Peer)
	p.noCopy[peer.Peer] = time.Now()
	p.namesakes[peer.Peer] = n
}

// withNamesakes returns the replication status r, completed with the sites that have a namesake of the directory. Where
// they are known, it adds which of the two directories is newer, and a summary of each.
func (p *peerCopies) withNamesakes(r api.Replication) api.Replication {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.namesakes) > 0 {
		r.NamesakeOrder = map[string]api.Order{}
	}
	for peer, n := range p.namesakes {
		r.Namesakes = append(r.Namesakes, n.site)
		if n.order != "" {
			r.NamesakeOrder[n.site] = n.order
		}
		// The summaries cannot be refreshed while the peer is silent. They are then left out, because guests may have
		// started at either site since they were made.
		if n.sides != nil && !p.silent[peer] {
			r.NamesakeSides = append(r.NamesakeSides, *n.sides)
		}
	}
	slices.Sort(r.Namesakes)
	slices.SortFunc(r.NamesakeSides, func(a, b api.Namesake) int { return cmp.Compare(a.Site, b.Site) })
	return r
}
