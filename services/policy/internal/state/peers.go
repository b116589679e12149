package state

import (
	"cmp"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/site"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// departedRetention is how long a site keeps trying to notify a former peer of its removal.
const departedRetention = 30 * 24 * time.Hour

// addPeer adds a peer to the pool, or updates its record. If the peer is the first to join with its token, the token is
// bound to that peer and admits no other site afterwards.
func (p *Pool) addPeer(f *events.PeerAdded) {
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

// removePeer removes a peer from the pool, and voids the token that the peer joined with, so that it cannot rejoin with
// that token. A peer at another site moves to Departed, with the time of its removal. It stays there until both sites
// have recorded the removal.
func (p *Pool) removePeer(f *events.PeerRemoved) {
	if was, known := p.Peers[f.Peer]; known && !was.SameSite {
		was.At = f.At
		if f.ByPeer {
			was.Direction = EndedByPeer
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

// addPool adds a pool. It inherits the departed peers of a removed pool of the same name, which must still be
// notified.
func (s *State) addPool(f *events.PoolCreated) {
	p := &Pool{
		Settings: PoolSettings{Pool: f.Pool, Masters: f.Masters},
		Tokens:   map[string]Token{}, Peers: map[string]events.PeerAdded{}, Departed: map[string]events.PeerAdded{},
	}
	if former := s.Removed[f.Pool]; former != nil {
		p.Departed = former.Departed
	}
	delete(s.Removed, f.Pool)
	s.Pools[f.Pool] = p
}

// removePool removes a pool and all its peers. The former peers that have yet to be told of their removal are
// remembered in s.Removed.
func (s *State) removePool(f *events.PoolRemoved) {
	p := s.Pools[f.Pool]
	if p == nil {
		return
	}
	for peer := range p.Peers {
		p.removePeer(&events.PeerRemoved{Pool: f.Pool, Peer: peer, At: f.At})
	}
	maps.DeleteFunc(p.Departed, func(_ string, was events.PeerAdded) bool { return was.Direction == EndedByPeer })
	delete(s.Pools, f.Pool)
	s.Removed[f.Pool] = &Pool{Departed: p.Departed}
}

// PoolOrFormer returns a pool or the remains of a removed one, or nil if the name was never used.
func (s *State) PoolOrFormer(name string) *Pool { return cmp.Or(s.Pools[name], s.Removed[name]) }

// EndedByPeer is the direction of a former peer that ended the peering itself. The record exists to inform the local
// operator; that site needs no leave request.
const EndedByPeer events.Direction = ""

// Relation describes the peerings with one other site, across all pools.
type Relation struct {
	Site      string           // its UUID
	Peer      events.PeerAdded // its latest record, with address and authentication
	Shared    []string         // the pools that it shares
	HelloPool string           // the shared pool that a hello is addressed to
	// Former are the removed peerings that the other site may still consider valid.
	Former      []events.PeerAdded
	RemoteNames map[string]string // the other site's name for each shared pool
	Level       events.Level      // [State.Level], which a hello announces
}

// LocalPool returns the shared pool that has the given name at the other site.
func (r Relation) LocalPool(there string) (pool string, ok bool) {
	for pool, name := range r.RemoteNames {
		if name == there {
			return pool, true
		}
	}
	return "", false
}

// Relation collects this site's peerings with the site of the given UUID, across all pools: the current peerings, and
// the recently removed peerings that the other site has yet to be told about. If the result's Peer has no address, this
// site never contacts the other site, which connects to this one instead.
func (s *State) Relation(site string, now events.Instant) (r Relation) {
	r.Site = site
	r.RemoteNames = map[string]string{}
	r.Level = s.Level()
	// A record with an address wins over one without, and among those with an address the latest wins.
	keepIfNewest := func(f events.PeerAdded) {
		if r.Peer.URL == "" || (f.URL != "" && f.At > r.Peer.At) {
			r.Peer = f
		}
	}
	for name, p := range s.Pools {
		if f, ok := p.Peers[site]; ok {
			r.Shared = append(r.Shared, name)
			r.RemoteNames[name] = f.PoolThere()
			keepIfNewest(f)
		}
	}
	for _, p := range s.allPools() {
		if f, ok := p.Departed[site]; ok && f.Direction != EndedByPeer && now.Sub(f.At) < departedRetention {
			r.Former = append(r.Former, f)
			if len(r.Shared) == 0 {
				keepIfNewest(f)
			}
		}
	}

	slices.Sort(r.Shared)
	if len(r.Shared) > 0 {
		r.HelloPool = r.Shared[0]
	}
	slices.SortFunc(r.Former, func(a, b events.PeerAdded) int { return strings.Compare(a.Pool, b.Pool) })
	return r
}

// allPools returns the pools and the remains of removed ones.
func (s *State) allPools() []*Pool {
	return slices.AppendSeq(slices.Collect(maps.Values(s.Pools)), maps.Values(s.Removed))
}

// IsFollowedBy reports whether a site is a two-way peer in any pool, and so needs this site's address.
func (s *State) IsFollowedBy(site string) bool {
	for _, p := range s.Pools {
		if p.Peers[site].Direction == events.ReceiveAndSend {
			return true
		}
	}
	return false
}

// PeerSites returns the UUIDs of all other sites that are current or departed peers.
func (s *State) PeerSites() []string {
	var all []string
	for _, p := range s.allPools() {
		for site, peer := range p.Peers {
			if !peer.SameSite {
				all = append(all, site)
			}
		}
		all = slices.AppendSeq(all, maps.Keys(p.Departed))
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// RecordsOf returns a site's record in each pool that it shares, sorted by pool.
func (s *State) RecordsOf(site string) (all []events.PeerAdded) {
	for _, name := range slices.Sorted(maps.Keys(s.Pools)) {
		if peer, ok := s.Pools[name].Peers[site]; ok {
			all = append(all, peer)
		}
	}
	return all
}

// bandwidthMin is the lowest cap of a peer, 256 kbit/s. The timeouts of mirroring are made for no slower link.
const bandwidthMin = 32000

// CheckBandwidth returns an error if this site cannot keep to a cap for a peer.
func (s *State) CheckBandwidth(peer events.PeerAdded, rate uint64) error {
	switch {
	case rate == 0: // no cap
	case rate < bandwidthMin:
		return fault.New(fault.Usage, "%d bytes per second are less than the lowest cap, 256kbit: write it like 10MiB or 50Mbit", rate)
	case peer.SameSite:
		return fault.New(fault.Usage, "that peer is a pool of this site, and has no link: `mirror set --bandwidth` slows its replicas")
	case peer.Direction == events.SendOnly:
		return fault.New(fault.Usage, "this site only sends to site %s: set the cap there, for the peer %s", peer.Site, s.Site.Name)
	}
	return nil
}

// EndedPeers lists the peers that ended the peering themselves, latest first.
func (s *State) EndedPeers() []api.EndedPeer {
	all := []api.EndedPeer{}
	for name, p := range s.Pools {
		for _, f := range p.Departed {
			if f.Direction == EndedByPeer {
				all = append(all, api.EndedPeer{Pool: name, Peer: f.Peer, Site: f.Site, At: f.At})
			}
		}
	}
	slices.SortFunc(all, func(a, b api.EndedPeer) int {
		return cmp.Or(cmp.Compare(b.At, a.At), strings.Compare(a.Pool, b.Pool), strings.Compare(a.Peer, b.Peer))
	})
	return all
}

// Identity returns the site's UUID, name and number as the control streams record them. known is the identity that this
// process has, whose name or number may be outdated. It is returned only if the streams have no identity with that
// UUID.
func (s *State) Identity(known site.Site) SiteIdentity {
	if s.Site.UUID == known.UUID {
		return s.Site
	}
	return SiteIdentity{known.UUID, known.Name, known.Number}
}

// CheckCanFollow returns an error if the pool cannot follow any peer's directory.
func (p *Pool) CheckCanFollow(name string) error {
	switch {
	case !p.Mirroring:
		return fault.New(fault.NotReady, "mirroring of the pool %q is off: %s", name, hints.Command("mirror", "enable", name))
	case !p.HasAddressablePeer():
		return fault.New(fault.NotReady,
			"the pool %q has no peer to follow: import a token that the other site created (%s)", name, hints.Command("mirror", "peer", "import-token", name))
	}
	return nil
}

// HasAddressablePeer reports whether any peer of the pool has an address. Only such a peer can be followed.
func (p *Pool) HasAddressablePeer() bool {
	for _, peer := range p.Peers {
		if peer.URL != "" {
			return true
		}
	}
	return false
}

// peerNamed returns the peer with the given site name.
func (p *Pool) peerNamed(pool, site string) (events.PeerAdded, error) {
	var names []string
	for _, uuid := range slices.Sorted(maps.Keys(p.Peers)) {
		peer := p.Peers[uuid]
		if peer.Site == site {
			return peer, nil
		}
		names = append(names, peer.Site)
	}
	if names == nil {
		return events.PeerAdded{}, fault.New(fault.NotFound, "the pool %q has no peer %q, nor any other", pool, site)
	}
	slices.Sort(names)
	return events.PeerAdded{}, fault.New(fault.NotFound, "the pool %q has no peer %q: it has %s", pool, site, strings.Join(names, ", "))
}

// SourcePeer returns the UUID of the peer with a site name, or an error unless that peer has an address and so can be
// followed. For an empty name it returns "", which means any peer. pool is the pool's name, for the error.
func (p *Pool) SourcePeer(pool, site string) (peer string, err error) {
	if site == "" {
		return "", nil
	}
	for uuid, peer := range p.Peers {
		if peer.Site == site && peer.URL != "" {
			return uuid, nil
		}
	}
	return "", fault.New(fault.NotFound, "the pool %q has no peer %q that can be followed", pool, site)
}

// Matches reports whether a secret is the token's, in constant time.
func (t Token) Matches(text string) bool {
	return len(t.SecretHash) == sha256.Size && subtle.ConstantTimeCompare(t.SecretHash, HashSecret(text)) == 1
}

// HashSecret returns the stored form of a token's secret.
func HashSecret(text string) []byte {
	sum := sha256.Sum256([]byte(text))
	return sum[:]
}

// CheckPairable returns an error if a local pool cannot be paired with a pool of another site. site is the other site's
// UUID, and there is the name of its pool. Two sites pair their pools one to one. The reason is that a journal
// identifies a follower only by site and node, and so could not tell two pools of one site apart.
func (s *State) CheckPairable(pool, site, there string) error {
	for _, name := range slices.Sorted(maps.Keys(s.Pools)) {
		peer, ok := s.Pools[name].Peers[site]
		if !ok {
			continue
		}
		// The record of a peer that only receives lacks the pool's name there if release 0.1.0 has stored it. The check is
		// then left to the peer, which makes it too.
		nameOmitted := peer.Direction == events.SendOnly && peer.RemotePool == ""
		samePoolHere := name == pool
		samePoolThere := peer.PoolThere() == there
		if !nameOmitted && samePoolHere != samePoolThere {
			return fault.New(fault.Exists,
				"the pool %q of site %s is shared with the pool %q of site %s already, and two sites pair their pools one to one: remove that peer first",
				name, s.Site.Name, peer.PoolThere(), peer.Site)
		}
	}
	return s.Pools[pool].CheckShareable(pool)
}

// addressRetention is how long peers still receive the address of a node that is gone. Otherwise each restart would
// change the list, and every peer would record it again.
const addressRetention = 24 * time.Hour

// SiteAddress returns the address at which other sites reach this one, given this node's own. In a cluster it lists all
// nodes, and is the same on each of them.
func (s *State) SiteAddress(own string, at events.Instant) string {
	if len(s.Addresses) == 0 || CheckURL(own) != nil {
		return own
	}
	all := peers.Addresses(own)
	for node, list := range s.Addresses {
		recent := func(service string) bool {
			_, alive := s.Instances[Key{node, service}]
			gone, known := s.Gone[Key{node, service}]
			return alive || (known && at.Sub(gone) < addressRetention)
		}
		if CheckURL(list) == nil && slices.ContainsFunc([]string{events.ServiceJournal, events.ServiceReplayer}, recent) {
			all = append(all, peers.Addresses(list)...)
		}
	}
	return peers.List(all, urlBytesMax)
}

// recordAddress records the address at which other sites reach a node of a cluster.
func (s *State) recordAddress(f *events.InstanceAdded) {
	if f.URL == "" {
		delete(s.Addresses, f.Node)
		return
	}
	s.Addresses[f.Node] = f.URL
}

// CheckURL validates a site's NATS address, or list of addresses. It rejects credentials, because the address is stored
// in the log and displayed.
func CheckURL(text string) error {
	if text == "" || len(text) > urlBytesMax {
		return errors.New("its address is missing or too long")
	}
	for _, one := range peers.Addresses(text) {
		if err := checkOneURL(one); err != nil {
			return err
		}
	}
	return nil
}

func checkOneURL(text string) error {
	u, err := url.Parse(text)
	switch {
	case err != nil || u.Host == "":
		return errors.New("its address is not a URL")
	case u.User != nil:
		return errors.New("its address carries credentials")
	}
	switch u.Scheme {
	case "nats", "tls", "ws", "wss":
		return nil
	}
	return errors.New("its address is not a NATS URL")
}

// urlBytesMax limits the length of a site's list of addresses.
const urlBytesMax = 1024

// A pool may follow another pool of its own site. The two are ordinary peers, with one fact each, so that limits, lists
// and removals need no special case. They exchange no hellos, and data flows one way.

// Counterpart applies to a peering between two pools of this site, in which each pool has a record of the other. Given
// one of the two records, it returns the other. It returns false if the peer is another site, or the other record is
// missing.
func (s *State) Counterpart(peer events.PeerAdded) (events.PeerAdded, bool) {
	if other := s.Pools[peer.RemotePool]; peer.SameSite && other != nil {
		for _, back := range other.Peers {
			if back.SameSite && back.RemotePool == peer.Pool {
				return back, true
			}
		}
	}
	return events.PeerAdded{}, false
}

// CheckLocalCopy returns an error if the first pool cannot become a mirror of the second, another pool of this site.
// The first pool must have no peers, and no directories except replicas of the second pool's. A mirroring pool is never
// used for anything else, so its field CopyOf is enough to mark all its replicas as not promotable.
func (s *State) CheckLocalCopy(pool, of string) error {
	switch p := s.Pools[pool]; {
	case p.CopyOf != "" && len(p.Peers) > 0:
		return fault.New(fault.Exists, "the pool %q follows the pool %q of this site already", pool, p.CopyOf)
	case len(p.Peers) > 0, p.CopyOf != of && !s.hasOnlyCopies(pool, of):
		return fault.New(fault.Busy, "the pool %q has peers or directories: only a new pool can follow another of its own site", pool)
	}
	return nil
}

// hasOnlyCopies reports whether every directory of the first pool is a replica of the directory with the same path in
// the second pool, and has never been a primary here. That is true of a new, empty pool. It is also true of a pool that
// mirrored the second pool before the site lost its records of pools.
func (s *State) hasOnlyCopies(pool, of string) bool {
	for path := range s.PathsIn(pool) {
		id := s.Names[events.DirectoryName{Pool: pool, Path: path}]
		original := s.Names[events.DirectoryName{Pool: of, Path: path}]
		history := s.HistoryOf(id)
		if s.Directories[id].Owned || history == "" || history != s.HistoryOf(original) {
			return false
		}
	}
	return true
}

// CheckShareable refuses further peers for a pool that follows another pool of this site.
func (p *Pool) CheckShareable(name string) error {
	if p == nil || p.CopyOf == "" { // an import may be about to create the pool
		return nil
	}
	return fault.New(fault.Busy, "the pool %q is a copy of the pool %q at the same site, and has no other peers: share that one", name, p.CopyOf)
}

// original returns the name of the local directory that a same-site replica copies.
func (v *view) original() (name events.DirectoryName, ok bool) {
	p := v.s.Pools[v.d.Name.Pool]
	if p == nil || p.CopyOf == "" {
		return name, false
	}
	return events.DirectoryName{Pool: p.CopyOf, Path: v.d.Name.Path}, true
}

// originalNode is for a replica of a directory in another pool of this site. It returns the node that owns that
// directory, or "" if there is none.
func (v *view) originalNode() string {
	if name, ok := v.original(); ok {
		if d := v.s.Directories[v.s.Names[name]]; d != nil {
			return d.Mapping.Owner.Node
		}
	}
	return ""
}

// sharesNodeWithOriginal reports whether a replica is on the same node as its original, where it protects least.
func (v *view) sharesNodeWithOriginal() bool {
	return v.d.Mapping.Owner.Node != "" && v.d.Mapping.Owner.Node == v.originalNode()
}

// checkPromotable returns an error if the directory is a second copy of a directory in another pool of this site, even
// if the copy arrived through other sites. Such a copy must not be promoted. A tag carries the site's number but not
// the pool, so the two directories could claim the same tag for different writes.
func (v *view) checkPromotable() error {
	other, isSecondCopy := v.original()
	history := v.s.HistoryOf(v.d.ID)
	for pool := range v.s.Pools {
		d := v.s.Directories[v.s.Names[events.DirectoryName{Pool: pool, Path: v.d.Name.Path}]]
		if d == nil || d == v.d {
			continue
		}
		mayIssueTags := d.Owned || d.Intent.Role == events.Master
		if mayIssueTags && history != "" && v.s.HistoryOf(d.ID) == history {
			other = d.Name
			isSecondCopy = true
		}
	}
	if !isSecondCopy {
		return nil
	}
	return fault.New(fault.Busy,
		"%s is a second copy of %s at this site, and cannot be promoted: the two would give out the same tags. Its images can be read, and copied into new ones with nbdcopy",
		v.d.Name, other)
}

// forgottenTag returns a tag that a promotion of this directory must exceed, so that it reuses no tag of a removed copy
// of the same directory. In doubt the result is too high: it covers every removed directory with the same path, and
// also the floor, which is the highest tag of the removed directories that the state no longer lists.
func (v *view) forgottenTag() events.Tag {
	tag := v.s.Floor.Tag
	for id, d := range v.s.Forgotten {
		if a := v.s.Assignments[id]; a != nil && d.Name.Path == v.d.Name.Path {
			tag = max(tag, a.Tag)
		}
	}
	return tag
}
