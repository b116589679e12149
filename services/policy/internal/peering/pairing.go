package peering

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/confusable"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
	"tidemark/services/policy/internal/timeouts"
)

// Config is what [Pairing] and [Monitor] depend on.
type Config struct {
	StateLog *statelog.Log
	Node     site.Node
	Dialer   peers.Dialer
	Log      *slog.Logger
	Timeouts timeouts.Timeouts
}

const (
	tokenTTLDefault = 24 * time.Hour
	tokenTTLMax     = 30 * 24 * time.Hour
)

// Pairing adds and removes the peers of a pool. Two sites become peers through a token that one creates and the other
// imports.
type Pairing struct {
	stateLog *statelog.Log
	pools    Pools
	node     site.Node
	dialer   peers.Dialer
	log      *slog.Logger
	timeouts timeouts.Timeouts
	refused  prometheus.Counter // joins that were denied
}

// Pools changes a site's pools on behalf of [Pairing].
type Pools interface {
	// EnsurePool creates a pool unless it exists.
	EnsurePool(ctx context.Context, pool string) error
	// EnableMirroring enables mirroring of a pool, and reports whether it was off.
	EnableMirroring(ctx context.Context, pool string) (enabled bool, err error)
	// UnpairLocalPools removes a pool from the peers of the selected other pools of this site.
	UnpairLocalPools(ctx context.Context, pool string, selected func(*state.State, events.PeerAdded) bool) error
}

// NewPairing returns a Pairing that counts denied joins in refused.
func NewPairing(c Config, pools Pools, refused prometheus.Counter) *Pairing {
	return &Pairing{stateLog: c.StateLog, pools: pools, node: c.Node, dialer: c.Dialer, log: c.Log, timeouts: c.Timeouts, refused: refused}
}

// Handlers returns the handlers for tokens, joins, settings and removals.
func (c *Pairing) Handlers() []rpc.Handler {
	return []rpc.Handler{
		api.PeerToken.Handle(c.peerToken),
		api.PeerImport.Handle(c.peerImport),
		api.PeerJoin.Handle(c.peerJoin),
		api.PeerRemove.Handle(c.peerRemove),
		api.PeerSet.Handle(c.peerSet),
	}
}

// peerToken issues a token with which one other site can become a peer of a pool. It enables mirroring of the pool if
// that is off. Only the hash of the token's secret is stored.
func (c *Pairing) peerToken(ctx context.Context, r api.PeerTokenRequest) (api.PeerTokenReply, error) {
	ttl := cmp.Or(r.Expires, tokenTTLDefault)
	if ttl < 0 || ttl > tokenTTLMax {
		return api.PeerTokenReply{}, fault.New(fault.Usage, "a token is valid for more than 0 and at most %s, not %s", tokenTTLMax, ttl)
	}
	if err := state.CheckURL(c.node.URL); err != nil {
		return api.PeerTokenReply{}, fault.New(fault.NotReady, "this site cannot be reached by a peer: %w", err)
	}

	id, err := site.NewID()
	if err != nil {
		return api.PeerTokenReply{}, err
	}
	text, hash, err := newSecret()
	if err != nil {
		return api.PeerTokenReply{}, err
	}
	endpoint := c.stateLog.Endpoint(c.node)
	if r.OmitAuthority != nil && *r.OmitAuthority {
		endpoint.Authority = ""
	}
	public, seed, err := newTokenKey(endpoint.Auth)
	if err != nil {
		return api.PeerTokenReply{}, err
	}
	expires := events.InstantOf(time.Now().Add(ttl))

	enabled, err := c.pools.EnableMirroring(ctx, r.Pool)
	if err != nil {
		return api.PeerTokenReply{}, err
	}
	var self state.SiteIdentity
	err = c.stateLog.ChangePool(ctx, "create a token for", r.Pool, func(st *state.State, p *state.Pool) (events.Fact, error) {
		if err := p.CheckShareable(r.Pool); err != nil {
			return nil, err
		}
		self = st.Identity(c.node.Site)
		return &events.TokenCreated{Pool: r.Pool, Token: id, SecretHash: hash, Expires: expires, At: statelog.Now(), Key: public}, nil
	})
	if err != nil {
		return api.PeerTokenReply{}, err
	}

	token, err := bootstrap{
		Version: tokenVersion, Pool: r.Pool, Site: self.Name, UUID: self.UUID, URL: endpoint.URL,
		Token: id, Secret: text, Expires: expires, Seed: seed, Authority: endpoint.Authority,
	}.encode()
	return api.PeerTokenReply{Token: token, Expires: expires, Enabled: enabled}, err
}

// peerJoin admits a site as a peer of a pool, if it presents a valid token that this site has issued.
//
// Each site has a number that is part of its tags, and so must be unique. If this site or another of its peers already
// has the joining site's number, peerJoin adds no peer and replies with Taken. The joining site then picks another
// number and tries again.
func (c *Pairing) peerJoin(ctx context.Context, r api.JoinRequest) (api.JoinReply, error) {
	if err := checkJoin(r); err != nil {
		return api.JoinReply{}, err
	}
	var reply api.JoinReply
	own := c.stateLog.Endpoint(c.node)
	_, err := c.stateLog.Change(ctx, "let site "+r.Site+" in", events.StreamPools, func(st *state.State) (events.Fact, error) {
		if err := c.checkToken(st, r); err != nil {
			return nil, err
		}
		if r.Key == "" && c.node.Auth {
			return nil, fault.New(fault.Denied, "this site's NATS admits only known users, and the joining site has no key: start it with --site-key")
		}
		self := st.Identity(c.node.Site)
		if r.UUID == self.UUID {
			return nil, fault.New(fault.Busy, "a site cannot be its own peer")
		}
		if err := c.checkPeerName(st, r.Pool, st.Pools[r.Pool], r.UUID, r.Site); err != nil {
			return nil, err
		}
		if err := st.CheckPairable(r.Pool, r.UUID, cmp.Or(r.RemotePool, r.Pool)); err != nil {
			return nil, err
		}

		joining := events.PeerAdded{
			Pool: r.Pool, Peer: r.UUID, Site: r.Site, URL: r.URL, Direction: opposite(r.Direction),
			Number: r.Number, Token: r.Token, At: statelog.Now(), Key: r.Key, Auth: r.Auth, RemotePool: remotePoolField(r.RemotePool, r.Pool),
			Authority: r.Authority,
		}
		added, err := c.withOffer(st, joining, r.Offer)
		if err != nil {
			return nil, err
		}

		numbers := c.takenNumbers(st, r.UUID)
		reply = api.JoinReply{
			Site: self.Name, UUID: self.UUID, Number: self.Number, Numbers: numbers,
			Taken: r.Number != 0 && slices.Contains(numbers, r.Number), Key: c.dialer.Public(),
		}
		if reply.Taken {
			return nil, nil
		}
		if added.PairingKey != "" {
			if reply.Offer, err = c.offer(r.UUID, r.Token, own); err != nil {
				return nil, err
			}
		}

		if known, ok := st.Pools[r.Pool].Peers[r.UUID]; ok {
			known.At = added.At
			if known == *added {
				return nil, nil // a repeated request, whose reply was lost
			}
		}
		return added, nil
	})
	return reply, err
}

func checkJoin(r api.JoinRequest) error {
	validSite := events.CheckName(r.Site) == nil && state.IsID(r.UUID) && r.Number <= events.MaxSiteNumber
	validPool := r.RemotePool == "" || events.CheckName(r.RemotePool) == nil
	if !validSite || !validPool {
		return fault.New(fault.Usage, "the joining site does not identify itself")
	}
	if !isKey(r.Key) {
		return fault.New(fault.Usage, "the joining site presents an invalid key")
	}
	switch r.Direction {
	case events.ReceiveOnly:
		if r.URL != "" || r.Authority != "" {
			return fault.New(fault.Usage, "a peer that only receives has no address")
		}
	case events.ReceiveAndSend:
		if err := cmp.Or(state.CheckURL(r.URL), checkAuthority(r.Authority)); err != nil {
			return fault.New(fault.Usage, "the joining site cannot be reached: %w", err)
		}
	default:
		return badDirection(r.Direction)
	}
	return nil
}

func badDirection(d events.Direction) error {
	return fault.New(fault.Usage, "direction %.20q is neither %s nor %s", string(d), events.ReceiveAndSend, events.ReceiveOnly)
}

// checkToken validates a token. It returns the same error for an unknown token and a wrong secret, so as not to help
// guessing. Only a caller with the right secret gets to see that the token is expired or used.
func (c *Pairing) checkToken(st *state.State, r api.JoinRequest) error {
	var token state.Token
	if p := st.Pools[r.Pool]; p != nil {
		token = p.Tokens[r.Token]
	}
	if !token.Matches(r.Secret) {
		c.refused.Inc()
		return fault.New(fault.Denied, "the token is not valid for the pool %q", r.Pool)
	}
	var why string
	switch {
	case token.Expires <= statelog.Now():
		why = "the token has expired: create a new one"
	case token.Bearer != "" && token.Bearer != r.UUID:
		why = "the token was used by another site: create one for each site"
	case token.Void:
		why = "the token was used up: its peer was removed; create a new one"
	default:
		return nil
	}
	c.refused.Inc()
	return fault.New(fault.Denied, "%s", why)
}

// takenNumbers returns the site numbers of this site and its peers, except that of one peer.
func (c *Pairing) takenNumbers(st *state.State, except string) []uint16 {
	taken := []uint16{st.Identity(c.node.Site).Number}
	for _, p := range st.Pools {
		for _, peer := range p.Peers {
			if peer.Peer != except && peer.Number != 0 {
				taken = append(taken, peer.Number)
			}
		}
	}
	slices.Sort(taken)
	return slices.Compact(taken)
}

// peerRemove removes a peer from a pool without contacting it, because the peer may be gone for good. The [Monitor]
// notifies the peer once it is reachable. If the peer has already ended the peering itself, peerRemove drops the record
// that was kept to inform the operator.
func (c *Pairing) peerRemove(ctx context.Context, r api.PeerRemoveRequest) (api.Nothing, error) {
	if r.Forget {
		return api.Nothing{}, c.forgetPeer(ctx, r)
	}
	named := func(_ *state.State, f events.PeerAdded) bool { return f.Peer == r.Peer || f.Site == r.Peer }
	if err := c.pools.UnpairLocalPools(ctx, r.Pool, named); err != nil {
		return api.Nothing{}, err
	}
	return api.Nothing{}, c.stateLog.ChangePool(ctx, "remove a peer of", r.Pool, func(_ *state.State, p *state.Pool) (events.Fact, error) {
		found, err := findPeer(r, p.Peers)
		if err != nil {
			return nil, err
		}
		if found != "" {
			return &events.PeerRemoved{Pool: r.Pool, Peer: found, At: statelog.Now()}, nil
		}

		ended := maps.Clone(p.Departed)
		maps.DeleteFunc(ended, func(_ string, f events.PeerAdded) bool { return f.Direction != state.EndedByPeer })
		if found, err = findPeer(r, ended); err != nil {
			return nil, err
		}
		if found == "" {
			return nil, fault.New(fault.NotFound, "the pool %q has no peer %q", r.Pool, r.Peer)
		}
		return &events.PeerRemovalTold{Pool: r.Pool, Peer: found, At: statelog.Now()}, nil
	})
}

// forgetPeer drops the record of a removed peer, which is then never told of its removal. The pool may be gone too.
func (c *Pairing) forgetPeer(ctx context.Context, r api.PeerRemoveRequest) error {
	_, err := c.stateLog.Change(ctx, "forget a peer of "+r.Pool, events.StreamPools, func(st *state.State) (events.Fact, error) {
		p := cmp.Or(st.PoolOrFormer(r.Pool), &state.Pool{})
		found, err := findPeer(r, p.Departed)
		if err != nil {
			return nil, err
		}
		if found == "" {
			return nil, fault.New(fault.NotFound, "the pool %q has no removed peer %q", r.Pool, r.Peer)
		}
		return &events.PeerRemovalTold{Pool: r.Pool, Peer: found, At: statelog.Now()}, nil
	})
	return err
}

// findPeer returns the UUID of the site that a request names by its UUID or its name, or "" if there is none. sites is
// keyed by UUID. It is an error if several sites have the name.
func findPeer(r api.PeerRemoveRequest, sites map[string]events.PeerAdded) (found string, err error) {
	if _, known := sites[r.Peer]; known {
		return r.Peer, nil
	}
	for uuid, peer := range sites {
		if peer.Site != r.Peer {
			continue
		}
		if found != "" {
			return "", fault.New(fault.Usage, "more than one peer of the pool %q is named %q: give its UUID", r.Pool, r.Peer)
		}
		found = uuid
	}
	return found, nil
}

// opposite returns a direction as seen from the other site.
func opposite(d events.Direction) events.Direction {
	if d == events.ReceiveOnly {
		return events.SendOnly
	}
	return d
}

// remotePoolField returns the value for a RemotePool field, as in [events.PeerAdded.RemotePool]. name and known are the
// names of one shared pool at its two sites. The result is name, or "" if both sites use the same name.
//
// A request always uses the pool names of the site that receives it, so permissions and replies need no translation.
func remotePoolField(name, known string) string {
	if name == known {
		return ""
	}
	return name
}

const (
	// joinTries limits how many site numbers a join tries. Each attempt avoids all numbers that the other site has
	// reported.
	joinTries  = 4
	numbersMax = events.MaxSiteNumber
	// tokenRetryDelay is the delay before a refused token is tried again.
	tokenRetryDelay = 250 * time.Millisecond
)

// peerImport imports a token that another site has created, and so makes the two sites peers for a pool. It first asks
// that site to admit this one, and then records the peer here. If the token comes from this site, the pool becomes a
// mirror of the token's pool. No lock is held during requests to the other site.
func (c *Pairing) peerImport(ctx context.Context, r api.PeerImportRequest) (api.Peer, error) {
	r.Direction = cmp.Or(r.Direction, events.ReceiveAndSend)
	if r.Direction != events.ReceiveAndSend && r.Direction != events.ReceiveOnly {
		return api.Peer{}, badDirection(r.Direction)
	}
	token, err := statelog.Query(ctx, c.stateLog, func(st *state.State) (bootstrap, error) { return c.checkImport(st, r) })
	if err != nil {
		return api.Peer{}, err
	}
	if token.UUID == c.node.Site.UUID {
		return c.joinLocalPool(ctx, r.Pool, token)
	}
	if c.isReceiveOnly(r.Pool, token.UUID) {
		r.Direction = events.ReceiveAndSend // the peer already follows this site, so the peering becomes two-way
	}

	join, err := c.joinRequest(r, token)
	if err != nil {
		return api.Peer{}, err
	}
	if err := c.checkIssuer(ctx, r, token, join); err != nil {
		return api.Peer{}, err
	}
	reply, err := c.join(ctx, token, join)
	if err != nil {
		return api.Peer{}, err
	}

	// The peer is added last, so that an interrupted import can be repeated with the same token.
	if token.createsPool(r.Pool) {
		if err := c.pools.EnsurePool(ctx, r.Pool); err != nil {
			return api.Peer{}, err
		}
	}
	if _, err := c.pools.EnableMirroring(ctx, r.Pool); err != nil {
		return api.Peer{}, err
	}
	var added *events.PeerAdded
	err = c.stateLog.ChangePool(ctx, "add a peer of", r.Pool, func(st *state.State, p *state.Pool) (events.Fact, error) {
		if err := c.checkNewPeer(st, r.Pool, p, token, reply.Site); err != nil {
			return nil, err
		}
		added, err = c.withOffer(st, issuerOf(r, token, reply), reply.Offer)
		return added, err
	})
	if err != nil {
		return api.Peer{}, err
	}
	return state.APIPeer(*added), nil
}

// issuerOf returns the record of the site that has issued a token, and has answered the join with reply.
func issuerOf(r api.PeerImportRequest, token bootstrap, reply api.JoinReply) events.PeerAdded {
	return events.PeerAdded{
		Pool: r.Pool, Peer: token.UUID, Site: reply.Site, URL: token.URL, Direction: r.Direction, Number: reply.Number,
		At: statelog.Now(), Token: token.Token, Key: reply.Key, Auth: token.Seed != "",
		RemotePool: remotePoolField(token.Pool, r.Pool), Authority: token.Authority,
	}
}

// checkIssuer returns an error if this site already logs in somewhere under the UUID of a token's issuer, and the issuer
// is another site. That place could relay those logins, so the issuer must not get to admit their key. Only a join shows
// the issuer's own key, so checkIssuer joins with a pairing key that it then drops. The real join then replaces it.
func (c *Pairing) checkIssuer(ctx context.Context, r api.PeerImportRequest, token bootstrap, join api.JoinRequest) error {
	logsIn := statelog.Get(c.stateLog, func(st *state.State) bool {
		known := st.Relation(token.UUID, statelog.Now())
		return slices.ContainsFunc(append(known.Former, known.Peer), func(f events.PeerAdded) bool { return f.Auth && f.URL != "" })
	})
	if !logsIn || join.Offer == nil {
		return nil
	}
	unused, err := keys.New()
	if err != nil {
		return err
	}
	own := api.Endpoint{}
	if join.URL != "" {
		own = c.stateLog.Endpoint(c.node)
	}
	if join.Offer, err = c.offerKey(unused.Public(), token.UUID, token.Token, own); err != nil {
		return err
	}
	reply, err := c.join(ctx, token, join)
	if err != nil {
		return err
	}
	_, err = statelog.Query(ctx, c.stateLog, func(st *state.State) (*events.PeerAdded, error) {
		return c.withOffer(st, issuerOf(r, token, reply), reply.Offer)
	})
	return err
}

// joinRequest builds the request with which this site presents a token to the site that issued it, to become its peer.
// For a two-way peering, the request includes this site's address. The site's name and number are left for
// [Pairing.join] to fill in.
func (c *Pairing) joinRequest(r api.PeerImportRequest, token bootstrap) (join api.JoinRequest, err error) {
	join = api.JoinRequest{
		Pool: token.Pool, Token: token.Token, Secret: string(token.Secret), UUID: c.node.Site.UUID, Direction: r.Direction,
		Key: c.dialer.Public(), RemotePool: remotePoolField(r.Pool, token.Pool),
	}
	var own api.Endpoint
	if r.Direction == events.ReceiveAndSend {
		if err := state.CheckURL(c.node.URL); err != nil {
			return join, fault.New(fault.NotReady, "this site cannot be reached by a peer (--direction %s needs no address): %w", events.ReceiveOnly, err)
		}
		own = c.stateLog.Endpoint(c.node)
		join.URL = own.URL
		join.Auth = own.Auth
		join.Authority = own.Authority
	}
	join.Offer, err = c.offer(token.UUID, token.Token, own)
	return join, err
}

// checkImport decodes the token in a request to import it, and returns the token's content. It makes all the checks of
// the import that need no contact with the site that issued the token.
func (c *Pairing) checkImport(st *state.State, r api.PeerImportRequest) (bootstrap, error) {
	token, err := decodeToken(r.Token)
	p := st.Pools[r.Pool]
	if p == nil && !token.createsPool(r.Pool) {
		missing := fault.New(fault.NotFound, "there is no pool %q: create it first (%s)", r.Pool, hints.Command("pool", "create", r.Pool))
		if err != nil { // report both, because an undamaged token might have created the pool
			missing = fault.New(fault.NotFound, "%w; and %w", err, missing)
		}
		return bootstrap{}, missing
	}
	if p == nil { // it is created once the other site has accepted the token
		p = &state.Pool{}
		err = confusable.Check(r.Pool, maps.Keys(st.Pools))
	}
	if err != nil {
		return token, err
	}

	poolThere := cmp.Or(r.RemotePool, r.Pool)
	switch {
	case token.Pool != poolThere:
		return token, fault.New(fault.Usage, "the token is for the pool %q, not for %q; add --remote-pool with that name if the pool here is to follow it",
			token.Pool, poolThere)
	case token.UUID == c.node.Site.UUID && token.Pool == r.Pool:
		return token, fault.New(fault.Busy, "the token was created by this very site (%s): a site cannot be its own peer", token.Site)
	case token.Expires <= statelog.Now():
		return token, fault.New(fault.Denied, "the token expired at %s: create a new one at site %s",
			token.Expires.Time().Format(time.RFC3339), token.Site)
	case token.UUID == c.node.Site.UUID:
		return token, st.CheckLocalCopy(r.Pool, token.Pool)
	}
	return token, c.checkNewPeer(st, r.Pool, p, token, token.Site)
}

// isReceiveOnly reports whether a site is a peer that only receives from this one.
func (c *Pairing) isReceiveOnly(pool, uuid string) bool {
	return statelog.Get(c.stateLog, func(st *state.State) bool {
		p := st.Pools[pool]
		return p != nil && p.Peers[uuid].Direction == events.SendOnly
	})
}

// checkNewPeer returns an error if a pool already follows the token's site, or cannot be paired with it. It also fails
// if name, the name of the token's site, is that of this site or of another peer of the pool.
func (c *Pairing) checkNewPeer(st *state.State, pool string, p *state.Pool, token bootstrap, name string) error {
	uuid := token.UUID
	// A peer without an address only receives from this site. Importing its token adds the other direction.
	if known, ok := p.Peers[uuid]; ok && known.URL != "" {
		return fault.New(fault.Exists,
			"site %s is a peer of the pool %q already: to change its address or direction, remove it first (%s)",
			known.Site, pool, hints.Command("mirror", "peer", "remove", pool, uuid))
	}
	return cmp.Or(c.checkPeerName(st, pool, p, uuid, name), st.CheckPairable(pool, uuid, token.Pool))
}

// checkPeerName refuses a site with the same name as this site or another peer of the pool. Journals identify remote
// nodes as SITE.NODE, and would confuse the followers of the two sites.
func (c *Pairing) checkPeerName(st *state.State, pool string, p *state.Pool, uuid, name string) error {
	const hint = "a site keeps the name that it was founded with, so recreate one of them under another"
	self := st.Identity(c.node.Site)
	if self.UUID != uuid && self.Name == name {
		return fault.New(fault.Exists, "two sites are both called %q, and sites that share a pool are told apart by name: %s", name, hint)
	}
	for _, known := range p.Peers {
		if known.Peer != uuid && known.Site == name {
			return fault.New(fault.Exists, "the pool %q has another peer that is called %q already (%s), and peers are told apart by name: "+
				"if that one is gone for good, run `%s` at site %s, and import the token again; otherwise, %s",
				pool, name, known.Peer, prose.Words("mirror", "peer", "remove", pool, name), self.Name, hint)
		}
	}
	return nil
}

// join sends r to the site that issued a token, asking to be admitted as a peer. Each site needs a unique number for
// its tags. If the other site reports that this site's number is taken, join picks another number and tries again.
func (c *Pairing) join(ctx context.Context, token bootstrap, r api.JoinRequest) (api.JoinReply, error) {
	nc, err := c.dialWithToken(ctx, token)
	if err != nil {
		return api.JoinReply{}, fault.New(fault.CodeOf(err), "import token: connect to site %s at %s: %w", token.Site, redact.URL(token.URL), err)
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(ctx, c.timeouts.Join)
	defer cancel()
	for range joinTries {
		self := statelog.Get(c.stateLog, func(st *state.State) state.SiteIdentity { return st.Identity(c.node.Site) })
		r.Site = self.Name
		r.Number = self.Number
		reply, err := api.PeerJoin.Call(ctx, api.ToSite(nc), r)
		if err != nil {
			return reply, fault.New(fault.CodeOf(err), "import token: join site %s at %s: %w", token.Site, redact.URL(token.URL), err)
		}
		if err := checkReply(token, reply); err != nil {
			return reply, fault.New(fault.Denied, "import token: join site %s at %s: %w", token.Site, redact.URL(token.URL), err)
		}
		if !reply.Taken {
			return reply, nil
		}
		if err := c.renumber(ctx, reply.Numbers); err != nil {
			return reply, fault.New(statelog.CodeOf(err), "import token: choose another site number: %w", err)
		}
	}
	return api.JoinReply{}, fault.New(fault.Busy, "import token: site %s at %s refused every site number", token.Site, redact.URL(token.URL))
}

// dialWithToken connects to a token's site with the token's credentials.
func (c *Pairing) dialWithToken(ctx context.Context, token bootstrap) (*nats.Conn, error) {
	key, err := token.key()
	if err != nil {
		return nil, fault.New(fault.Usage, "the token's key: %w", err)
	}
	options, err := c.dialer.With(key, token.Authority)
	if err != nil {
		return nil, err
	}
	options = append(options,
		nats.Name("tidemark join"), nats.Timeout(c.timeouts.Dial), nats.NoReconnect(), nats.RetryOnFailedConnect(false))

	// The site's NATS server may learn of a new token a little late, so a refusal is retried.
	pin := c.dialer.Pin(events.PeerAdded{Peer: token.UUID})
	nc, err := peers.Reach(pin, token.URL, options...)
	for began := time.Now(); errors.Is(err, nats.ErrAuthorization) && time.Since(began) < c.timeouts.NewToken; {
		if !wait.Sleep(ctx, tokenRetryDelay) {
			return nil, ctx.Err()
		}
		nc, err = peers.Reach(pin, token.URL, options...)
	}

	if token.Authority != "" && errors.As(err, new(*tls.CertificateVerificationError)) {
		return nil, fault.New(fault.Denied, "TLS: its certificate does not match the token: another site answers at this address, or a clock is wrong: %w", err)
	}
	if err != nil {
		return nil, peers.ClassifyDialError(err, "the token: it was used, has expired or was revoked, or that site's NATS server was replaced")
	}
	return nc, nil
}

// checkReply returns an error if the reply to a join request is malformed, or comes from another site than the one that
// issued the token.
func checkReply(token bootstrap, r api.JoinReply) error {
	switch {
	case r.UUID != token.UUID:
		return fmt.Errorf("another site (%.64q) answers at this address", r.Site)
	case events.CheckName(r.Site) != nil, len(r.Numbers) > numbersMax, r.Number > events.MaxSiteNumber, !isKey(r.Key):
		return errors.New("its reply is invalid")
	}
	return nil
}

// renumber gives this site a new random site number, the number that makes its tags unique. It avoids the numbers of
// this site and its peers, and those in taken, which a new peer has reported.
func (c *Pairing) renumber(ctx context.Context, taken []uint16) error {
	_, err := c.stateLog.Change(ctx, "change the site number", events.StreamPools, func(st *state.State) (events.Fact, error) {
		self := st.Identity(c.node.Site)
		number, err := site.RandomNumber(append(c.takenNumbers(st, ""), taken...))
		if err != nil {
			return nil, err
		}
		c.log.Info("site number changed: it conflicted with a peer's", "former", self.Number, "number", number)
		return &events.SiteNumbered{Site: self.UUID, Name: self.Name, Number: number, At: statelog.Now(), Compacted: st.Compacted}, nil
	})
	return err
}

// joinLocalPool makes a pool mirror another pool of this site, for which the token was created. Each pool records the
// other as a peer. The mirroring pool does so last, so that an interrupted import can be repeated with the same token.
func (c *Pairing) joinLocalPool(ctx context.Context, pool string, token bootstrap) (api.Peer, error) {
	self := c.node.Site
	uuid, name := events.CopyPeer(self.UUID, self.Name, pool)
	err := c.stateLog.ChangePool(ctx, "add a peer of", token.Pool, func(st *state.State, p *state.Pool) (events.Fact, error) {
		bearer := api.JoinRequest{Pool: token.Pool, Token: token.Token, Secret: string(token.Secret), UUID: uuid}
		if err := c.checkToken(st, bearer); err != nil {
			return nil, err
		}
		if err := p.CheckShareable(token.Pool); err != nil {
			return nil, err
		}
		if err := c.checkPeerName(st, token.Pool, p, uuid, name); err != nil {
			return nil, err
		}
		return &events.PeerAdded{
			Pool: token.Pool, Peer: uuid, Site: name, Direction: events.SendOnly, Token: token.Token, At: statelog.Now(),
			RemotePool: pool, SameSite: true,
		}, nil
	})
	if err != nil {
		return api.Peer{}, err
	}

	if _, err := c.pools.EnableMirroring(ctx, pool); err != nil {
		return api.Peer{}, err
	}
	added := events.PeerAdded{
		Pool: pool, Peer: self.UUID, Site: self.Name, URL: token.URL, Direction: events.ReceiveOnly, Token: token.Token, At: statelog.Now(),
		RemotePool: token.Pool, SameSite: true,
	}
	err = c.stateLog.ChangePool(ctx, "add a peer of", pool, func(st *state.State, _ *state.Pool) (events.Fact, error) {
		if err := st.CheckLocalCopy(pool, token.Pool); err != nil {
			return nil, err
		}
		return &added, nil
	})
	return state.APIPeer(added), err
}
