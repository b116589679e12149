package policy

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// farewellTime is how long a former peer is tried to be told that it is none any more.
const farewellTime = 30 * 24 * time.Hour

func (p *Pool) added(f *events.PeerAdded) {
	p.Peers[f.Peer] = *f
	if f.FollowsOwnSite() {
		p.CopyOf = f.RemotePool
	}
	delete(p.Departed, f.Peer)
	if t, ok := p.Tokens[f.Token]; ok && t.Bearer == "" {
		t.Bearer = f.Peer
		p.Tokens[f.Token] = t
	}
}

// removed keeps a former peer in mind, with the time at which it was removed, until both sites know that.
func (p *Pool) removed(f *events.PeerRemoved) {
	if was, known := p.Peers[f.Peer]; known && !was.SameSite {
		was.At = f.At
		if f.ByPeer {
			was.Direction = endedIt
		}
		p.Departed[f.Peer] = was
	}
	delete(p.Peers, f.Peer)
	for id, t := range p.Tokens {
		if t.Bearer == f.Peer {
			t.Void = true
			p.Tokens[id] = t
		}
	}
}

// poolCreated makes a pool. The peers of a former one of its name are told of the end of that all the same.
func (s *State) poolCreated(name string) {
	p := &Pool{Tokens: map[string]Token{}, Peers: map[string]events.PeerAdded{}, Departed: map[string]events.PeerAdded{}}
	if former := s.Removed[name]; former != nil {
		p.Departed = former.Departed
	}
	delete(s.Removed, name)
	s.Pools[name] = p
}

// poolRemoved removes a pool, and so all of its peers.
func (s *State) poolRemoved(f *events.PoolRemoved) {
	p := s.Pools[f.Pool]
	if p == nil {
		return
	}
	for peer := range p.Peers {
		p.removed(&events.PeerRemoved{Pool: f.Pool, Peer: peer, At: f.At})
	}
	maps.DeleteFunc(p.Departed, func(_ string, was events.PeerAdded) bool { return was.Direction == endedIt })
	delete(s.Pools, f.Pool)
	s.Removed[f.Pool] = &Pool{Departed: p.Departed}
}

// poolOrFormer returns a pool, or what is left of a removed one; nil if there never was one of the name.
func (s *State) poolOrFormer(name string) *Pool { return cmp.Or(s.Pools[name], s.Removed[name]) }

// endedIt is the direction of a former peer that ended it itself: an operator here has to know, not that site.
const endedIt events.Direction = ""

// relation is what this site has to do with another one, in all pools.
type relation struct {
	site   string           // its UUID
	peer   events.PeerAdded // as it joined last: where it is reached, and how
	shared []string         // pools
	about  string           // the one of them that a greeting is about
	// former are the relations of pools that the other site may still believe in.
	former []events.PeerAdded
	there  map[string]string // what the other site calls each shared pool
}

// here returns which of the shared pools has a name at the other site.
func (r relation) here(there string) (pool string, ok bool) {
	for pool, name := range r.there {
		if name == there {
			return pool, true
		}
	}
	return "", false
}

// relation returns what there is to do with a site; one without an address is not reached, it comes here.
func (s *State) relation(site string, now events.Instant) (r relation) {
	r.site, r.there = site, map[string]string{}
	newest := func(f events.PeerAdded) {
		if r.peer.URL == "" || f.URL != "" && f.At > r.peer.At {
			r.peer = f
		}
	}
	for name, p := range s.Pools {
		if f, ok := p.Peers[site]; ok {
			r.shared, r.there[name] = append(r.shared, name), f.PoolThere()
			newest(f)
		}
	}
	for _, p := range s.all() {
		if f, ok := p.Departed[site]; ok && f.Direction != endedIt && now.Sub(f.At) < farewellTime {
			r.former = append(r.former, f)
			if len(r.shared) == 0 {
				newest(f)
			}
		}
	}
	if slices.Sort(r.shared); len(r.shared) > 0 {
		r.about = r.shared[0]
	}
	slices.SortFunc(r.former, func(a, b events.PeerAdded) int { return strings.Compare(a.Pool, b.Pool) })
	return r
}

// all returns the pools, and what is left of removed ones.
func (s *State) all() []*Pool {
	return slices.AppendSeq(slices.Collect(maps.Values(s.Pools)), maps.Values(s.Removed))
}

// followed reports whether the other site may follow this one in a pool that they share, and is told where.
func (s *State) followed(site string) bool {
	for _, p := range s.Pools {
		if p.Peers[site].Direction == events.ReceiveAndSend {
			return true
		}
	}
	return false
}

// sites lists the UUIDs of all other sites that are peers, or were.
func (s *State) sites() []string {
	var all []string
	for _, p := range s.all() {
		for site, peer := range p.Peers {
			if !peer.SameSite {
				all = append(all, site)
			}
		}
		for site := range p.Departed {
			all = append(all, site)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// endedPeers lists who ended it themselves, the last one first.
func (s *State) endedPeers() []api.EndedPeer {
	all := []api.EndedPeer{}
	for name, p := range s.Pools {
		for _, f := range p.Departed {
			if f.Direction == endedIt {
				all = append(all, api.EndedPeer{Pool: name, Peer: f.Peer, Site: f.Site, At: f.At})
			}
		}
	}
	slices.SortFunc(all, func(a, b api.EndedPeer) int {
		return cmp.Or(cmp.Compare(b.At, a.At), strings.Compare(a.Pool, b.Pool), strings.Compare(a.Peer, b.Peer))
	})
	return all
}

// ends reports whether an ending is that of a relation as this site knows it. An old one must not end what a
// new token began; the first release does not keep the token of an import, so it names none.
func ends(e api.Ending, known events.PeerAdded) bool {
	return e.Token == known.Token || e.Token == "" || known.Token == ""
}

// identity is the site as the log has it; the process may know an older name or number.
func (s *State) identity(known site.Site) SiteIdentity {
	if s.Site.UUID == known.UUID {
		return s.Site
	}
	return SiteIdentity{known.UUID, known.Name, known.Number}
}

// follows returns an error if no directory of a peer can be followed in the pool.
func (p *Pool) follows(name string) error {
	switch {
	case !p.Mirroring:
		return fault.New(fault.NotReady, "mirroring of the pool %q is off: %s", name, hints.Command("mirror", "enable", name))
	case !p.followable():
		return fault.New(fault.NotReady,
			"the pool %q has no peer to follow: import a token that the other site created (%s)", name, hints.Command("mirror", "peer", "import-token", name))
	}
	return nil
}

// followable reports whether a pool has a peer that can be reached.
func (p *Pool) followable() bool {
	for _, peer := range p.Peers {
		if peer.URL != "" {
			return true
		}
	}
	return false
}

// noteAddress keeps where other sites reach a node of a cluster.
func (s *State) noteAddress(f *events.InstanceAdded) {
	if f.URL == "" {
		delete(s.Addresses, f.Node)
		return
	}
	s.Addresses[f.Node] = f.URL
}
