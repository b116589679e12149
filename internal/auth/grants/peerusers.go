package grants

import (
	"cmp"
	"maps"
	"slices"
	"time"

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
	keptOut     []api.Principal
}

type poolUsers struct {
	removed  bool // the pool was removed, and has only former peers
	mirrored bool // its mirroring is enabled
	tokens   map[string]tokenUser
	peers    map[string]events.PeerAdded
	former   map[string]formerPeer
}

// newPoolUsers returns the users of a pool without peers or tokens. before is the previous state of a pool of the same
// name, or nil. The result keeps its former peers, which may still log in to find out that they were removed.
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

// loginKeys returns the public keys with which a peer may log in at this site, without empty or malformed ones. A peer
// has a site key (Key), and may have a pairing key, which it uses only at this site. Both are accepted until the peer
// has switched to its pairing key (PairingKeyOnly).
func loginKeys(peer events.PeerAdded) []string {
	all := []string{peer.PairingKey}
	if !peer.PairingKeyOnly {
		all = append(all, peer.Key)
	}
	return slices.DeleteFunc(all, func(key string) bool { return !IsUserKey(key) })
}

// formerKeys returns the public keys with which a site that was removed as a pool's peer may still log in. If the site
// is still a peer of other pools, the result is its current keys in those pools, because its keys may have changed
// since the removal. Otherwise the result is the keys that it had at the removal.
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

// tokenUser is the NATS user of a bootstrap token, with which another site connects in order to become a peer.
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

// Evolve applies one fact of the streams POOLS and DIRECTORIES to the state from which the NATS users of peers, tokens
// and invited keys are computed. A fact that contradicts the state, or that names no valid key, admits no user.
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
		if f.ClonedFrom.DrillPlan() == "" { // no peer may copy a clone that was made to rehearse a recovery plan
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

// restore applies a snapshot of the stream POOLS or DIRECTORIES. It discards the state that came from that stream, and
// rebuilds it from the snapshot's facts. The state from the other stream stays.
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

// evolvePeers applies a fact about a pool's mirroring, bootstrap tokens or peers. It ignores facts about an unknown
// pool. For a removed pool, it applies only the fact that a former peer has been told of its removal.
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

// addPeer adds a peer to the pool, or updates the peer. If the peer has joined with a bootstrap token that was still
// unused, addPeer records that this peer has used the token, and when.
func (p *poolUsers) addPeer(f *events.PeerAdded) {
	p.peers[f.Peer] = *f
	delete(p.former, f.Peer)
	if t, ok := p.tokens[f.Token]; ok && t.bearer == "" {
		t.bearer = f.Peer
		t.used = f.At
		p.tokens[f.Token] = t
	}
}

// removePeer removes a peer from the pool, and invalidates the bootstrap tokens with which the peer has joined.
//
// In two cases the site becomes a former peer, which may still log in, but only to ask about the peering or to end it.
// If the peer itself has ended the peering, it keeps that access briefly, to receive the reply. If the peer only
// received from this site, this site cannot connect to it to report the removal, so it keeps the access for
// formerPeerRetention.
func (p *poolUsers) removePeer(f *events.PeerRemoved) {
	switch was := p.peers[f.Peer]; {
	case !IsUserKey(was.Key): // it could not log in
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

// removalReported handles the fact that a former peer has been told of its removal from the pool. The former peer could
// still log in so that it would find out. Its access now ends after joinGrace, which leaves time to deliver the reply.
func (p *poolUsers) removalReported(f *events.PeerRemovalTold) {
	if former, ok := p.former[f.Peer]; ok {
		former.until = min(former.until, f.At+events.Instant(joinGrace))
		p.former[f.Peer] = former
	}
}

// until returns the time until which a bootstrap token's key may log in. An unused token works until it expires. After
// a site has joined with it, the token works for at most joinGrace more, so that the reply to the join can arrive. The
// result is zero if that site was removed as a peer again (void), or if the token has no valid key.
func (t tokenUser) until() events.Instant {
	switch {
	case t.void || !IsUserKey(t.key):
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

// user joins all grants that were collected for one key into a NATS user. g.hellos allow only the hello request, from
// which a site learns whether it is still a peer, and the request to end the peering. g.grants has everything else. So
// a key without g.grants is that of a former peer, which may subscribe only to the replies to its hello requests. A
// current peer also gets g.parts, the narrower grants for connections that serve one directory.
func (g *keyGrants) user(key string) User {
	all := slices.Concat(g.grants, g.hellos)
	slices.SortFunc(all, func(a, b Grant) int { return cmp.Compare(a.Name, b.Name) })
	joined := Join(all[0].Name, all...)
	if len(g.grants) == 0 {
		joined.Name = "former " + joined.Name
		joined.Publish = joined.User(key).Publish
		joined.Subscribe = []string{HelloInbox(key) + ".>"}
		return User{Grant: joined, Key: key}
	}

	u := joined.User(key)
	u.Parts = g.parts
	if u.Parts != nil {
		// The grant under anyPart applies to a connection for an unlisted directory. It also allows the hello requests.
		other := u.Parts[anyPart]
		u.Parts[anyPart] = Join(other.Name, append(slices.Clone(g.hellos), other)...)
	}
	return u
}

// KeepOut names the users that [PeerUsers.Users] leaves out, although the log admits them.
func (u *PeerUsers) KeepOut(users []api.Principal) { u.keptOut = users }

// keepsOutKey reports whether an invited key or a token is kept out. Neither has a key that anything else has.
func (u *PeerUsers) keepsOutKey(key string) bool {
	return slices.ContainsFunc(u.keptOut, func(p api.Principal) bool { return p.Kind != api.KindPeer && p.Key == key })
}

// keepsOutPeer reports whether a peer is kept out of its pool.
func (u *PeerUsers) keepsOutPeer(peer events.PeerAdded) bool {
	return slices.ContainsFunc(u.keptOut, func(p api.Principal) bool { return p.Pool == peer.Pool && p.ID == peer.Peer && p.Key == peer.Key })
}

// PrincipalOf returns a peer as [PeerUsers.List] does.
func PrincipalOf(peer events.PeerAdded) api.Principal {
	return api.Principal{Kind: api.KindPeer, Pool: peer.Pool, Name: peer.Site, ID: peer.Peer, Key: peer.Key}
}

// Users returns the NATS users that the site admits at the time now besides its built-in users, sorted by key. They are
// the invited keys, the peers that may follow this site, the holders of valid bootstrap tokens, and the former peers
// that may still ask whether they are peers. next is the earliest time at which a token or a former peer's access
// expires, so that the result changes. It is zero if nothing expires.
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
			if peer.Direction == events.ReceiveOnly { // this site follows the peer, which needs no access here
				continue
			}
			if u.keepsOutPeer(peer) {
				continue
			}
			for _, key := range loginKeys(peer) {
				user := of(key)
				user.grants = append(user.grants, u.poolGrant(p, peer))
				user.hellos = append(user.hellos, hello(name))
				user.parts = u.addParts(user.parts, key, p, peer)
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
	maps.DeleteFunc(all, func(key string, _ User) bool { return u.keepsOutKey(key) })
	return slices.SortedFunc(maps.Values(all), func(a, b User) int { return cmp.Compare(a.Key, b.Key) }), next
}

// List returns everything that has been given access to the site, for display: the invited keys, the peers of each
// pool, and the bootstrap tokens that are unused and unexpired at the time now. It also lists the peers and tokens that
// have no key.
func (u *PeerUsers) List(now events.Instant) []api.Principal {
	var all []api.Principal
	for _, k := range u.invited.List() {
		all = append(all, api.Principal{Kind: api.KindInvited, Name: k.Name, Key: k.Key})
	}
	for _, name := range slices.Sorted(maps.Keys(u.pools)) {
		p := u.pools[name]
		for _, id := range slices.Sorted(maps.Keys(p.peers)) {
			all = append(all, PrincipalOf(p.peers[id]))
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

// addParts adds to parts one grant for each directory of a pool, under the directory's name, for the peer that logs in
// with key. Such a grant applies to a connection that the peer opens for that directory alone. addParts also extends
// the fallback grant for unlisted directories (anyPart) by the pool's queries. parts may be nil, so addParts returns
// the map.
func (u *PeerUsers) addParts(parts map[string]Grant, key string, p *poolUsers, peer events.PeerAdded) map[string]Grant {
	if parts == nil {
		parts = map[string]Grant{}
	}
	parts[anyPart] = Join(peer.Pool, parts[anyPart], u.directoriesGrant(p, peer, nil)).User(key).Grant
	for id, name := range u.directories {
		if name.Pool == peer.Pool {
			parts[name.String()] = u.directoriesGrant(p, peer, []Directory{{id, name}}).User(key).Grant
		}
	}
	return parts
}

// poolGrant returns the grant of a peer of the pool p, for all its directories.
func (u *PeerUsers) poolGrant(p *poolUsers, peer events.PeerAdded) Grant {
	var directories []Directory
	for id, name := range u.directories {
		if name.Pool == peer.Pool {
			directories = append(directories, Directory{id, name})
		}
	}
	return u.directoriesGrant(p, peer, directories)
}

// directoriesGrant returns the grant of a peer of the pool p for the given directories. While the pool's mirroring is
// disabled, peers may not copy or follow anything. They may still send queries, so that the replies can tell them that
// mirroring is disabled.
func (u *PeerUsers) directoriesGrant(p *poolUsers, peer events.PeerAdded, directories []Directory) Grant {
	if !p.mirrored {
		return peerQueries(peer.Pool, directories)
	}
	g := Peer(u.site, peer.Pool, directories...)
	if peer.Confined {
		return g
	}
	// Below [events.LevelPasses], a replica reads its source's journal from JetStream for a resync. With these permissions
	// a peer can have a reply stored in a stream, so it loses them for good once it is confined.
	for _, d := range directories {
		g.Publish = append(g.Publish, restrictedRead(events.JournalStream(d.Name, d.ID))...)
	}
	g.Publish = sortedSet(g.Publish)
	return g
}
