// Package peers tracks which sites share each pool, as a fold of the stream POOLS, and connects and signs requests to
// them.
package peers

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Peers holds the peers and the mirroring state of each pool. Its methods may be called concurrently.
type Peers struct {
	mu      sync.Mutex
	byPool  map[string]map[string]events.PeerAdded // by pool, by the peer's UUID
	enabled map[string]bool                        // pools that may be mirrored
	copyOf  map[string]string                      // see CopyOf
}

// New returns an empty fold.
func New() *Peers {
	return &Peers{byPool: map[string]map[string]events.PeerAdded{}, enabled: map[string]bool{}, copyOf: map[string]string{}}
}

// Evolve updates the peers and the mirroring state of the pools from one fact of the stream POOLS. A snapshot of the
// stream replaces all earlier state.
func (p *Peers) Evolve(_ uint64, fact events.Fact) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, ok := fact.(*events.StreamSnapshot); ok {
		clear(p.byPool)
		clear(p.enabled)
		clear(p.copyOf)
	}
	for _, fact := range events.Expand(0, fact) {
		p.apply(fact)
	}
	return nil
}

func (p *Peers) apply(fact events.Fact) {
	switch f := fact.(type) {
	case *events.PeerAdded:
		if p.byPool[f.Pool] == nil {
			p.byPool[f.Pool] = map[string]events.PeerAdded{}
		}
		p.byPool[f.Pool][f.Peer] = *f
		if f.FollowsOwnSite() {
			p.copyOf[f.Pool] = f.RemotePool
		}
	case *events.PeerRemoved:
		delete(p.byPool[f.Pool], f.Peer)
	case *events.MirrorEnabled:
		p.enabled[f.Pool] = true
	case *events.MirrorDisabled:
		delete(p.enabled, f.Pool)
	case *events.PoolRemoved:
		delete(p.byPool, f.Pool)
		delete(p.copyOf, f.Pool)
		delete(p.enabled, f.Pool)
	}
}

// Receivable returns the peers of a pool that this site may receive from.
func (p *Peers) Receivable(pool string) []events.PeerAdded {
	p.mu.Lock()
	defer p.mu.Unlock()
	var list []events.PeerAdded
	for _, peer := range p.byPool[pool] {
		if peer.Direction != events.SendOnly && peer.URL != "" {
			list = append(list, peer)
		}
	}
	return list
}

// Mirroring returns all peers of a pool, whether they send or receive, sorted by site name. It returns nil while
// mirroring of the pool is disabled.
func (p *Peers) Mirroring(pool string) []events.PeerAdded {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.enabled[pool] {
		return nil
	}
	return slices.SortedFunc(maps.Values(p.byPool[pool]), func(a, b events.PeerAdded) int { return strings.Compare(a.Site, b.Site) })
}

// Check returns an error if the site with the given UUID may not follow the directories of a local pool: either that
// site is not a peer of the pool, or mirroring of the pool is disabled. The errors are worded for the other site, so
// they call this site "there".
func (p *Peers) Check(pool, site string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, ok := p.byPool[pool][site]; !ok {
		return fault.New(fault.Denied, "this site is no peer of pool %s there", pool)
	}
	if !p.enabled[pool] {
		// Release 0.6.0 recognises the refusal by its last three words.
		return fault.New(fault.NotReady, "mirroring of pool %s is disabled there", pool).Because(fault.MirroringOff)
	}
	return nil
}

// Bandwidths returns the bandwidth cap of each peer site that has one, by the site's UUID. A cap is recorded for each
// pool that is shared with the peer. If those records differ, the lowest cap counts.
func (p *Peers) Bandwidths() map[string]uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	caps := map[string]uint64{}
	for _, peers := range p.byPool {
		for site, peer := range peers {
			if peer.Bandwidth == 0 {
				continue
			}
			if lowest, known := caps[site]; !known || peer.Bandwidth < lowest {
				caps[site] = peer.Bandwidth
			}
		}
	}
	return caps
}

// Pools returns the pools that are mirrored.
func (p *Peers) Pools() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Sorted(maps.Keys(p.enabled))
}

// Enabled reports whether mirroring of a pool is on here.
func (p *Peers) Enabled(pool string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.enabled[pool]
}

// Find returns the record of the site of that UUID as a peer of a pool.
func (p *Peers) Find(pool, site string) (peer events.PeerAdded, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	peer, ok = p.byPool[pool][site]
	return peer, ok
}

// Has reports whether the site of that UUID is a peer of a pool.
func (p *Peers) Has(pool, site string) bool {
	_, ok := p.Find(pool, site)
	return ok
}

// Of returns the peers of a pool, whether or not it is mirrored now.
func (p *Peers) Of(pool string) []events.PeerAdded {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Values(p.byPool[pool]))
}

// HasSuccessor reports whether another local pool is now paired with the same remote pool as former, a pairing that has
// been removed. That matters because the remote site knows the followers of both local pools by the same names. It is
// unrelated to a successor in a forced promotion.
func (p *Peers) HasSuccessor(former events.PeerAdded) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for pool, peers := range p.byPool {
		peer, ok := peers[former.Peer]
		if !ok || pool == former.Pool {
			continue
		}
		if !peer.SameSite && peer.PoolThere() == former.PoolThere() {
			return true
		}
	}
	return false
}

// CopyOf returns the pool of this same site that a pool follows, or has followed; empty if there is none.
func (p *Peers) CopyOf(pool string) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.copyOf[pool]
}
