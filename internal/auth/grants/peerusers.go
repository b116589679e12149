package grants

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nkeys"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// joinGrace is how long a token's user outlives the token's use. The reply to the join goes over that user's
// connection, and may be lost and requested again. The user can do nothing else meanwhile, because the token admits no
// other site.
const joinGrace = 10 * time.Second

// formerPeerRetention is how long a former peer may still ask whether it is a peer. It applies to a peer that only
// received from this site, and so cannot be notified. A peer that ended the peering itself keeps its access only for
// joinGrace.
const formerPeerRetention = 30 * 24 * time.Hour

// PeerUsers are the users admitted from outside: peers, the bearers of open tokens, and invited keys. It is a fold of
// the streams POOLS and DIRECTORIES, which may interleave in any way.
type PeerUsers struct {
	site        string
	pools       map[string]*poolUsers
	directories map[events.DirectoryID]events.DirectoryName
	invited     Invited
}

type poolUsers struct {
	removed  bool // the pool was removed, and has only former peers
	mirrored bool // its mirroring is enabled
	tokens   map[string]tokenUser
	peers    map[string]events.PeerAdded
	former   map[string]formerPeer
}

// newPoolUsers returns an empty pool that inherits the former peers of its predecessor, if there was one.
func newPoolUsers(before *poolUsers) *poolUsers {
	p := &poolUsers{tokens: map[string]tokenUser{}, peers: map[string]events.PeerAdded{}, former: map[string]formerPeer{}}
	if before != nil {
		p.former = before.former
	}
	return p
}

// formerPeer is a site that may still connect to find out that it is no longer a peer.
type formerPeer struct {
	was   events.PeerAdded
	until events.Instant
}

// loginKeys returns the valid keys with which a peer may log in: both while it switches to its pairing key.
func loginKeys(peer events.PeerAdded) []string {
	all := []string{peer.PairingKey}
	if !peer.PairingKeyOnly {
		all = append(all, peer.Key)
	}
	return slices.DeleteFunc(all, func(key string) bool { return !nkeys.IsValidPublicUserKey(key) })
}

// formerKeys returns the keys with which a former peer may log in. If it still shares another pool, they are those of
// that pool, which may have changed since the removal.
func (u *PeerUsers) formerKeys(f formerPeer) (all []string) {
	for _, p := range u.pools {
		if peer, ok := p.peers[f.was.Peer]; ok && peer.Key == f.was.Key {
			all = append(all, loginKeys(peer)...)
		}
	}
	if all == nil {
		return loginKeys(f.was)
	}
	return all
}

type tokenUser struct {
	key     string
	expires events.Instant
	bearer  string
	used    events.Instant
	void    bool
}

// NewPeerUsers returns the fold of empty streams.
func NewPeerUsers(site string) *PeerUsers {
	return &PeerUsers{site: site, pools: map[string]*poolUsers{}, directories: map[events.DirectoryID]events.DirectoryName{}}
}

// Evolve applies one fact. A fact that is inconsistent, or names no valid key, changes nothing.
func (u *PeerUsers) Evolve(fact events.Fact) {
	switch f := fact.(type) {
	case *events.PoolCreated:
		was := u.pools[f.Pool]
		if events.CheckName(f.Pool) == nil && (was == nil || was.removed) {
			u.pools[f.Pool] = newPoolUsers(was)
		}
	case *events.PoolRemoved:
		if was := u.pools[f.Pool]; was != nil {
			for peer := range was.peers {
				was.removePeer(&events.PeerRemoved{Pool: f.Pool, Peer: peer, At: f.At})
			}
			u.pools[f.Pool] = newPoolUsers(was)
			u.pools[f.Pool].removed = true
		}
	case *events.DirectoryCreated:
		if f.ClonedFrom.DrillPlan() == "" { // no peer may copy the clone of a plan's drill
			u.directories[f.Directory] = events.DirectoryName{Pool: f.Pool, Path: f.Path}
		}
	case *events.DirectoryTracked:
		u.directories[f.Directory] = events.DirectoryName{Pool: f.Pool, Path: f.Path}
	case *events.DirectoryRenamed:
		if _, shared := u.directories[f.Directory]; shared {
			u.directories[f.Directory] = events.DirectoryName{Pool: f.Pool, Path: f.Path}
		}
	case *events.DirectoryForgotten:
		delete(u.directories, f.Directory)
	case *events.StreamSnapshot:
		u.restore(f)
	default:
		u.evolvePeers(fact)
		u.invited.Evolve(fact)
	}
}

// restore replaces the part of the fold that comes from a snapshot's stream by the snapshot's facts.
func (u *PeerUsers) restore(snapshot *events.StreamSnapshot) {
	empty := NewPeerUsers(u.site)
	if snapshot.Stream == events.StreamPools {
		u.pools = empty.pools
		u.invited = empty.invited
	} else {
		u.directories = empty.directories
	}
	for _, fact := range events.Expand(0, snapshot) {
		u.Evolve(fact)
	}
}

// evolvePeers applies a fact about a pool's mirroring, tokens or peers. In a removed pool only former peers still change.
func (u *PeerUsers) evolvePeers(fact events.Fact) {
	change := func(pool string, f func(*poolUsers)) {
		if p := u.pools[pool]; p != nil && !p.removed {
			f(p)
		}
	}
	switch f := fact.(type) {
	case *events.MirrorEnabled:
		change(f.Pool, func(p *poolUsers) { p.mirrored = true })
	case *events.MirrorDisabled:
		change(f.Pool, func(p *poolUsers) { p.mirrored = false })
	case *events.TokenCreated:
		change(f.Pool, func(p *poolUsers) { p.tokens[f.Token] = tokenUser{key: f.Key, expires: f.Expires} })
	case *events.PeerAdded:
		change(f.Pool, func(p *poolUsers) { p.addPeer(f) })
	case *events.PeerRemoved:
		change(f.Pool, func(p *poolUsers) { p.removePeer(f) })
	case *events.PeerRemovalTold:
		if p := u.pools[f.Pool]; p != nil {
			p.removalReported(f)
		}
	}
}

// addPeer adds a peer, and makes it the bearer of its token unless that has one.
func (p *poolUsers) addPeer(f *events.PeerAdded) {
	p.peers[f.Peer] = *f
	delete(p.former, f.Peer)
	if t, ok := p.tokens[f.Token]; ok && t.bearer == "" {
		t.bearer = f.Peer
		t.used = f.At
		p.tokens[f.Token] = t
	}
}

// removePeer removes a peer and voids the tokens that it has used. If the peer still has to find out about the removal,
// it becomes a former peer.
func (p *poolUsers) removePeer(f *events.PeerRemoved) {
	switch was := p.peers[f.Peer]; {
	case !nkeys.IsValidPublicUserKey(was.Key): // it could not log in
	case f.ByPeer:
		p.former[f.Peer] = formerPeer{was: was, until: f.At + events.Instant(joinGrace)}
	case was.Direction == events.SendOnly:
		p.former[f.Peer] = formerPeer{was: was, until: f.At + events.Instant(formerPeerRetention)}
	}
	delete(p.peers, f.Peer)
	for id, t := range p.tokens {
		if t.bearer == f.Peer {
			t.void = true
			p.tokens[id] = t
		}
	}
}

// removalReported shortens a former peer's access to the time needed to deliver the reply that reports its removal.
func (p *poolUsers) removalReported(f *events.PeerRemovalTold) {
	if former, ok := p.former[f.Peer]; ok {
		former.until = min(former.until, f.At+events.Instant(joinGrace))
		p.former[f.Peer] = former
	}
}

// until returns when the token's user expires, or zero if the token is void or has no valid key.
func (t tokenUser) until() events.Instant {
	switch {
	case t.void || !nkeys.IsValidPublicUserKey(t.key):
		return 0
	case t.bearer != "":
		return min(t.expires, t.used+events.Instant(joinGrace))
	}
	return t.expires
}

// keyGrants collects the grants of one key.
type keyGrants struct {
	grants []Grant // as a peer, or the bearer of a token
	hellos []Grant // as a peer, or a former one
	parts  map[string]Grant
}

// user joins the grants into one user. A former peer may subscribe only to its hello inbox.
func (g *keyGrants) user(key string) User {
	all := slices.Concat(g.grants, g.hellos)
	slices.SortFunc(all, func(a, b Grant) int { return cmp.Compare(a.Name, b.Name) })
	joined := Join(all[0].Name, all...)
	if len(g.grants) == 0 {
		joined.Name = "former " + joined.Name
		joined.Subscribe = []string{HelloInbox(key) + ".>"}
		return User{Grant: joined, Key: key}
	}

	u := joined.User(key)
	u.Parts = g.parts
	if u.Parts != nil {
		// A connection for a directory without a part of its own may also send the hellos.
		other := u.Parts[anyPart]
		u.Parts[anyPart] = Join(other.Name, append(slices.Clone(g.hellos), other)...)
	}
	return u
}

// Users returns the users admitted at a time, sorted by key. next is when that set changes by expiry, or zero.
func (u *PeerUsers) Users(now events.Instant) (users []User, next events.Instant) {
	byKey := map[string]*keyGrants{}
	of := func(key string) *keyGrants {
		if byKey[key] == nil {
			byKey[key] = &keyGrants{}
		}
		return byKey[key]
	}
	// admits reports whether an access has not expired yet, and keeps the earliest such expiry in next.
	admits := func(until events.Instant) bool {
		if until <= now {
			return false
		}
		if next == 0 || until < next {
			next = until
		}
		return true
	}

	for name, p := range u.pools {
		for _, peer := range p.peers {
			if peer.Direction == events.ReceiveOnly {
				continue
			}
			for _, key := range loginKeys(peer) {
				user := of(key)
				user.grants = append(user.grants, u.poolGrant(name, p))
				user.hellos = append(user.hellos, hello(name))
				user.parts = u.addParts(user.parts, key, name, p)
			}
		}
		for _, t := range p.tokens {
			if admits(t.until()) {
				user := of(t.key)
				user.grants = append(user.grants, Joining(u.site, name))
			}
		}
		for _, f := range p.former {
			if !admits(f.until) {
				continue
			}
			for _, key := range u.formerKeys(f) {
				user := of(key)
				user.hellos = append(user.hellos, hello(name))
			}
		}
	}

	all := u.invited.users(u.site)
	for key, g := range byKey {
		if _, invited := all[key]; !invited { // a peer that names an invited key must not change that key's grant
			all[key] = g.user(key)
		}
	}
	return slices.SortedFunc(maps.Values(all), func(a, b User) int { return cmp.Compare(a.Key, b.Key) }), next
}

// List returns the invited keys, and the peers and the tokens that are open at a time, with or without a key.
func (u *PeerUsers) List(now events.Instant) []api.Principal {
	var all []api.Principal
	for _, k := range u.invited.List() {
		all = append(all, api.Principal{Kind: api.KindInvited, Name: k.Name, Key: k.Key})
	}
	for _, name := range slices.Sorted(maps.Keys(u.pools)) {
		p := u.pools[name]
		for _, id := range slices.Sorted(maps.Keys(p.peers)) {
			all = append(all, api.Principal{Kind: api.KindPeer, Pool: name, Name: p.peers[id].Site, ID: id, Key: p.peers[id].Key})
		}
		for _, id := range slices.Sorted(maps.Keys(p.tokens)) {
			t := p.tokens[id]
			if unused := t.bearer == "" && !t.void; unused && t.expires > now {
				all = append(all, api.Principal{Kind: api.KindToken, Pool: name, Name: id, Key: t.key})
			}
		}
	}
	return all
}

// addParts adds a peer's grant for each single directory of a pool to parts, which may be nil, and returns the map.
func (u *PeerUsers) addParts(parts map[string]Grant, key, pool string, p *poolUsers) map[string]Grant {
	if parts == nil {
		parts = map[string]Grant{}
	}
	parts[anyPart] = Join(pool, parts[anyPart], u.directoriesGrant(pool, p, nil)).User(key).Grant
	for id, name := range u.directories {
		if name.Pool == pool {
			parts[name.String()] = u.directoriesGrant(pool, p, []Directory{{id, name}}).User(key).Grant
		}
	}
	return parts
}

// poolGrant returns the grant of a pool's peers, for all its directories.
func (u *PeerUsers) poolGrant(pool string, p *poolUsers) Grant {
	var directories []Directory
	for id, name := range u.directories {
		if name.Pool == pool {
			directories = append(directories, Directory{id, name})
		}
	}
	return u.directoriesGrant(pool, p, directories)
}

// directoriesGrant returns the grant of a pool's peers for the given directories. While the pool is not mirrored, peers
// may only send queries, whose replies report that.
func (u *PeerUsers) directoriesGrant(pool string, p *poolUsers, directories []Directory) Grant {
	if !p.mirrored {
		return peerQueries(pool, directories)
	}
	return Peer(u.site, pool, directories...)
}
