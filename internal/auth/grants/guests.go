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
const joinedTime = 10 * time.Second

// formerPeerRetention is how long a former peer may still ask whether it is a peer. It applies to a peer that only
// received, and so cannot be notified. A peer that ended the peering itself is removed once the reply is sent.
const partingTime = 30 * 24 * time.Hour

// PeerUsers are the users admitted from outside: peers and the bearers of open tokens. It is a fold of the streams
// POOLS and DIRECTORIES, which may interleave in any way.
type Guests struct {
	site        string
	pools       map[string]*guestPool
	directories map[events.DirectoryID]events.DirectoryName
}

type guestPool struct {
	removed bool // it has only former peers
	shared  bool // its mirroring is on
	tokens  map[string]guestToken
	peers   map[string]events.PeerAdded
	former  map[string]formerPeer
}

// newPoolUsers returns an empty pool that inherits the former peers of its predecessor, if there was one.
func newGuestPool(before *guestPool) *guestPool {
	p := &guestPool{tokens: map[string]guestToken{}, peers: map[string]events.PeerAdded{}, former: map[string]formerPeer{}}
	if before != nil {
		p.former = before.former
	}
	return p
}

// formerPeer is a site that may still connect to find out that it is no longer a peer.
type formerPeer struct {
	key   string
	until events.Instant
}

type guestToken struct {
	key     string
	expires events.Instant
	bearer  string
	used    events.Instant
	void    bool
}

// NewPeerUsers returns the fold of empty streams.
func NewGuests(site string) *Guests {
	return &Guests{site: site, pools: map[string]*guestPool{}, directories: map[events.DirectoryID]events.DirectoryName{}}
}

// Evolve applies one fact. A fact that is inconsistent, or names no valid key, changes nothing.
func (g *Guests) Evolve(fact events.Fact) {
	switch f := fact.(type) {
	case *events.PoolCreated:
		if was := g.pools[f.Pool]; events.CheckName(f.Pool) == nil && (was == nil || was.removed) {
			g.pools[f.Pool] = newGuestPool(was)
		}
	case *events.PoolRemoved:
		if was := g.pools[f.Pool]; was != nil {
			for peer := range was.peers {
				was.parted(&events.PeerRemoved{Pool: f.Pool, Peer: peer, At: f.At})
			}
			g.pools[f.Pool] = newGuestPool(was)
			g.pools[f.Pool].removed = true
		}
	case *events.DirectoryCreated:
		g.directories[f.Directory] = events.DirectoryName{Pool: f.Pool, Path: f.Path}
	case *events.DirectoryTracked:
		g.directories[f.Directory] = events.DirectoryName{Pool: f.Pool, Path: f.Path}
	case *events.DirectoryForgotten:
		delete(g.directories, f.Directory)
	default:
		g.evolvePeers(fact)
	}
}

func (g *Guests) evolvePeers(fact events.Fact) {
	change := func(pool string, f func(*guestPool)) {
		if p := g.pools[pool]; p != nil && !p.removed {
			f(p)
		}
	}
	switch f := fact.(type) {
	case *events.MirrorEnabled:
		change(f.Pool, func(p *guestPool) { p.shared = true })
	case *events.MirrorDisabled:
		change(f.Pool, func(p *guestPool) { p.shared = false })
	case *events.TokenCreated:
		change(f.Pool, func(p *guestPool) { p.tokens[f.Token] = guestToken{key: f.Key, expires: f.Expires} })
	case *events.PeerAdded:
		change(f.Pool, func(p *guestPool) { p.added(f) })
	case *events.PeerRemoved:
		change(f.Pool, func(p *guestPool) { p.parted(f) })
	case *events.PeerRemovalTold:
		if p := g.pools[f.Pool]; p != nil {
			p.told(f)
		}
	}
}

func (p *guestPool) added(f *events.PeerAdded) {
	p.peers[f.Peer] = *f
	delete(p.former, f.Peer)
	if t, ok := p.tokens[f.Token]; ok && t.bearer == "" {
		t.bearer, t.used = f.Peer, f.At
		p.tokens[f.Token] = t
	}
}

func (p *guestPool) parted(f *events.PeerRemoved) {
	switch was := p.peers[f.Peer]; {
	case !nkeys.IsValidPublicUserKey(was.Key):
	case f.ByPeer:
		p.former[f.Peer] = formerPeer{was.Key, f.At + events.Instant(joinedTime)}
	case was.Direction == events.SendOnly:
		p.former[f.Peer] = formerPeer{was.Key, f.At + events.Instant(partingTime)}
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
func (p *guestPool) told(f *events.PeerRemovalTold) {
	if was, ok := p.former[f.Peer]; ok {
		p.former[f.Peer] = formerPeer{was.key, min(was.until, f.At+events.Instant(joinedTime))}
	}
}

// until returns when the token's user expires, or zero if it is permanently gone.
func (t guestToken) until() events.Instant {
	switch {
	case t.void || !nkeys.IsValidPublicUserKey(t.key):
		return 0
	case t.bearer != "":
		return min(t.expires, t.used+events.Instant(joinedTime))
	}
	return t.expires
}

// keyGrants collects the grants of one key.
type guest struct {
	grants    []Grant // as a peer, or the bearer of a token
	greetings []Grant // as a peer, or a former one
	parts     map[string]Grant
}

// user joins the grants.
func (g *guest) user(key string) User {
	all := slices.Concat(g.grants, g.greetings)
	slices.SortFunc(all, func(a, b Grant) int { return cmp.Compare(a.Name, b.Name) })
	joined := Join(all[0].Name, all...)
	if len(g.grants) == 0 {
		joined.Name, joined.Subscribe = "former "+joined.Name, []string{GreetingInbox(key) + ".>"}
		return User{Grant: joined, Key: key}
	}
	u := joined.User(key)
	if u.Parts = g.parts; u.Parts != nil {
		u.Parts[anyPart] = Join(u.Parts[anyPart].Name, append(slices.Clone(g.greetings), u.Parts[anyPart])...)
	}
	return u
}

// Users returns the users admitted at a time, sorted by key. next is when that set changes by expiry, or zero.
func (g *Guests) Users(now events.Instant) (users []User, next events.Instant) {
	in := map[string]*guest{}
	of := func(key string) *guest {
		if in[key] == nil {
			in[key] = &guest{}
		}
		return in[key]
	}
	lets := func(until events.Instant) bool {
		if until > now && (next == 0 || until < next) {
			next = until
		}
		return until > now
	}
	for name, p := range g.pools {
		for _, peer := range p.peers {
			if nkeys.IsValidPublicUserKey(peer.Key) && peer.Direction != events.ReceiveOnly {
				who := of(peer.Key)
				who.grants, who.greetings = append(who.grants, g.peer(name, p)), append(who.greetings, greeting(name))
				who.parts = g.parts(who.parts, peer.Key, name, p)
			}
		}
		for _, t := range p.tokens {
			if lets(t.until()) {
				who := of(t.key)
				who.grants = append(who.grants, Joining(g.site, name))
			}
		}
		for _, f := range p.former {
			if lets(f.until) {
				who := of(f.key)
				who.greetings = append(who.greetings, greeting(name))
			}
		}
	}
	for _, key := range slices.Sorted(maps.Keys(in)) {
		users = append(users, in[key].user(key))
	}
	return users, next
}

// List returns the peers and the tokens that are open at a time, with or without a key.
func (g *Guests) List(now events.Instant) []api.Guest {
	var all []api.Guest
	for _, name := range slices.Sorted(maps.Keys(g.pools)) {
		p := g.pools[name]
		for _, id := range slices.Sorted(maps.Keys(p.peers)) {
			all = append(all, api.Guest{Kind: api.KindPeer, Pool: name, Name: p.peers[id].Site, ID: id, Key: p.peers[id].Key})
		}
		for _, id := range slices.Sorted(maps.Keys(p.tokens)) {
			if t := p.tokens[id]; t.bearer == "" && !t.void && t.expires > now {
				all = append(all, api.Guest{Kind: api.KindToken, Pool: name, Name: id, Key: t.key})
			}
		}
	}
	return all
}

// parts adds a peer's grant for each single directory of a pool.
func (g *Guests) parts(parts map[string]Grant, key, pool string, p *guestPool) map[string]Grant {
	if parts == nil {
		parts = map[string]Grant{}
	}
	parts[anyPart] = Join(pool, parts[anyPart], g.share(pool, p, nil)).User(key).Grant
	for id, name := range g.directories {
		if name.Pool == pool {
			parts[name.String()] = g.share(pool, p, []Directory{{id, name}}).User(key).Grant
		}
	}
	return parts
}

// peer returns the grant of a pool's peers.
func (g *Guests) peer(pool string, p *guestPool) Grant {
	var directories []Directory
	for id, name := range g.directories {
		if name.Pool == pool {
			directories = append(directories, Directory{id, name})
		}
	}
	return g.share(pool, p, directories)
}

// share returns the grant of a pool's peers for some directories. While the pool is not mirrored they may send queries,
// whose replies report that, but may copy and read nothing.
func (g *Guests) share(pool string, p *guestPool, directories []Directory) Grant {
	if !p.shared {
		return asking(pool, directories)
	}
	return Peer(g.site, pool, directories...)
}
