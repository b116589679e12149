package peering

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/site"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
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
	// EnableMirroring enables mirroring of a pool, and reports whether it was off.
	EnableMirroring(ctx context.Context, pool string) (enabled bool, err error)
	// UnpairLocalPools removes a pool from the peers of the selected other pools of this site.
	UnpairLocalPools(ctx context.Context, pool string, selected func(*state.State, events.PeerAdded) bool) error
}

// NewPairing returns a Pairing that counts denied joins in refused.
func NewPairing(c Config, pools Pools, refused prometheus.Counter) *Pairing {
	return &Pairing{c.StateLog, pools, c.Node, c.Dialer, c.Log, c.Timeouts, refused}
}

// Handlers returns the handlers for tokens, joins and removals.
func (c *Pairing) Handlers() []rpc.Handler {
	return []rpc.Handler{
		rpc.On(api.PeerToken, c.peerToken),
		rpc.On(api.PeerImport, c.peerImport),
		rpc.On(api.PeerJoin, c.peerJoin),
		rpc.On(api.PeerRemove, c.peerRemove),
	}
}

// peerToken issues a token, and enables mirroring of the pool if it is off.
func (c *Pairing) peerToken(ctx context.Context, r api.PeerTokenRequest) (api.PeerTokenReply, error) {
	ttl := r.Expires
	if ttl == 0 {
		ttl = tokenTTLDefault
	}
	if ttl < 0 || ttl > tokenTTLMax {
		return api.PeerTokenReply{}, fault.New(fault.Usage, "a token lives more than 0 and at most %s, not %s", tokenTTLMax, ttl)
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
	public, seed, err := c.newTokenKey()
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
		Version: tokenVersion, Pool: r.Pool, Site: self.Name, UUID: self.UUID, URL: c.stateLog.SiteAddress(c.node.URL),
		Token: id, Secret: text, Expires: expires, Seed: seed,
	}.encode()
	return api.PeerTokenReply{Token: token, Expires: expires, Enabled: enabled}, err
}

// peerJoin admits a site that presents a token of this site.
func (c *Pairing) peerJoin(ctx context.Context, r api.JoinRequest) (api.JoinReply, error) {
	if err := checkJoin(r); err != nil {
		return api.JoinReply{}, err
	}
	var reply api.JoinReply
	_, err := c.stateLog.Change(ctx, "let site "+r.Site+" in", events.StreamPools, func(st *state.State) (events.Fact, error) {
		if err := c.checkToken(st, r); err != nil {
			return nil, err
		}
		if r.Key == "" && c.node.Auth {
			return nil, fault.New(fault.Denied, "this site's NATS lets only users in, and the joining site has no key: start it with --site-key")
		}
		self := st.Identity(c.node.Site)
		if r.UUID == self.UUID {
			return nil, fault.New(fault.Busy, "a site cannot be its own peer")
		}
		if err := cmp.Or(c.checkPeerName(st, r.Pool, st.Pools[r.Pool], r.UUID, r.Site), st.CheckPairable(r.Pool, r.UUID, cmp.Or(r.RemotePool, r.Pool))); err != nil {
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
		added := &events.PeerAdded{
			Pool: r.Pool, Peer: r.UUID, Site: r.Site, URL: r.URL, Direction: opposite(r.Direction),
			Number: r.Number, Token: r.Token, At: statelog.Now(), Key: r.Key, Auth: r.Auth, RemotePool: otherName(r.RemotePool, r.Pool),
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
	if events.CheckName(r.Site) != nil || !state.IsID(r.UUID) || r.Number > events.MaxSiteNumber || r.RemotePool != "" && events.CheckName(r.RemotePool) != nil {
		return fault.New(fault.Usage, "the joining site does not say who it is")
	}
	if !isKey(r.Key) {
		return fault.New(fault.Usage, "the joining site shows a key that is none")
	}
	switch r.Direction {
	case events.ReceiveOnly:
		if r.URL != "" {
			return fault.New(fault.Usage, "a peer that only receives has no address")
		}
	case events.ReceiveAndSend:
		if err := state.CheckURL(r.URL); err != nil {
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

// peerRemove removes a peer at once, because it may be gone for good, and the [Monitor] notifies it when it is
// reachable. For a peer that has ended the peering itself, peerRemove drops the remaining record.
func (c *Pairing) peerRemove(ctx context.Context, r api.PeerRemoveRequest) (api.Nothing, error) {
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

// findPeer returns the UUID of the single site that a request names, or "" if there is none.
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

// otherName returns a pool's name in the form of [events.PeerAdded.RemotePool]: empty if it equals the known name.
//
// A pool may have another name at a peer. A request always uses the names of the site that receives it, so grants and
// replies need no translation.
func otherName(name, known string) string {
	if name == known {
		return ""
	}
	return name
}
