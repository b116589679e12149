package peering

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

const (
	// joinTries limits how many site numbers a join tries. Each attempt avoids all numbers that the other site has
	// reported.
	joinTries  = 4
	numbersMax = events.MaxSiteNumber
	// tokenRetryDelay is the delay before a refused token is tried again.
	tokenRetryDelay = 250 * time.Millisecond
)

// peerImport joins the site that created a token, as a peer of a pool. No lock is held during requests to that site.
func (c *Pairing) peerImport(ctx context.Context, r api.PeerImportRequest) (api.Peer, error) {
	if r.Direction == "" {
		r.Direction = events.ReceiveAndSend
	}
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
		r.Direction = events.ReceiveAndSend // it already follows this site, which is about to follow it
	}
	join := api.JoinRequest{
		Pool: token.Pool, Token: token.Token, Secret: string(token.Secret), UUID: c.node.Site.UUID, Direction: r.Direction,
		Key: c.dialer.Public(), RemotePool: otherName(r.Pool, token.Pool),
	}
	if r.Direction == events.ReceiveAndSend {
		if err := state.CheckURL(c.node.URL); err != nil {
			return api.Peer{}, fault.New(fault.NotReady, "this site cannot be reached by a peer (--direction %s needs no address): %w", events.ReceiveOnly, err)
		}
		join.URL, join.Auth = c.stateLog.SiteAddress(c.node.URL), c.node.Auth
	}
	reply, err := c.join(ctx, token, join)
	if err != nil {
		return api.Peer{}, err
	}
	// The peer is added last, so that an interrupted import can be repeated with the same token.
	if _, err := c.pools.EnableMirroring(ctx, r.Pool); err != nil {
		return api.Peer{}, err
	}
	var added *events.PeerAdded
	err = c.stateLog.ChangePool(ctx, "add a peer of", r.Pool, func(st *state.State, p *state.Pool) (events.Fact, error) {
		if err := c.checkNewPeer(st, r.Pool, p, token, reply.Site); err != nil {
			return nil, err
		}
		added = &events.PeerAdded{
			Pool: r.Pool, Peer: token.UUID, Site: reply.Site, URL: token.URL, Direction: r.Direction, Number: reply.Number, At: statelog.Now(),
			Token: token.Token, Key: reply.Key, Auth: token.Seed != "", RemotePool: otherName(token.Pool, r.Pool),
		}
		return added, nil
	})
	if err != nil {
		return api.Peer{}, err
	}
	return state.APIPeer(*added), nil
}

// checkImport makes the checks that need no contact with the other site.
func (c *Pairing) checkImport(st *state.State, r api.PeerImportRequest) (bootstrap, error) {
	p := st.Pools[r.Pool]
	if p == nil {
		return bootstrap{}, fault.New(fault.NotFound, "there is no pool %q: create it first (%s)", r.Pool, hints.Command("pool", "create", r.Pool))
	}
	token, err := decodeToken(r.Token)
	if err != nil {
		return token, err
	}
	switch {
	case token.Pool != cmp.Or(r.RemotePool, r.Pool):
		return token, fault.New(fault.Usage, "the token is for the pool %q, not for %q; add --remote-pool with that name if the pool here is to follow it",
			token.Pool, cmp.Or(r.RemotePool, r.Pool))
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

// checkNewPeer returns an error if a pool cannot follow a site, because it already does or the site is
// indistinguishable from another.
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
	const hint = "a site keeps the name that it was founded with, so found one of them anew under another"
	if self := st.Identity(c.node.Site); self.UUID != uuid && self.Name == name {
		return fault.New(fault.Exists, "two sites are both called %q, and sites that share a pool are told apart by name: %s", name, hint)
	}
	for _, known := range p.Peers {
		if known.Peer != uuid && known.Site == name {
			return fault.New(fault.Exists, "the pool %q has another peer that is called %q already (%s), and peers are told apart by name: %s",
				pool, name, known.Peer, hint)
		}
	}
	return nil
}

// join requests admission from the token's site, and renumbers this site if its number is taken there.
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
		r.Site, r.Number = self.Name, self.Number
		reply, err := requestJoin(ctx, nc, r)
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
	options := append(c.dialer.With(key), nats.Name("tidemark join"), nats.Timeout(c.timeouts.Dial), nats.NoReconnect(), nats.RetryOnFailedConnect(false))
	nc, err := peers.Reach(token.URL, options...)
	for began := time.Now(); errors.Is(err, nats.ErrAuthorization) && time.Since(began) < c.timeouts.NewToken; {
		if !wait.Sleep(ctx, tokenRetryDelay) {
			return nil, ctx.Err()
		}
		nc, err = peers.Reach(token.URL, options...)
	}
	if err != nil {
		return nil, peers.Refused(err, "the token: it was used, has expired or is void, or that site has another NATS now")
	}
	return nc, nil
}

func checkReply(token bootstrap, r api.JoinReply) error {
	switch {
	case r.UUID != token.UUID:
		return fmt.Errorf("another site (%.64q) answers at this address", r.Site)
	case events.CheckName(r.Site) != nil, len(r.Numbers) > numbersMax, r.Number > events.MaxSiteNumber, !isKey(r.Key):
		return errors.New("its answer makes no sense")
	}
	return nil
}

// renumber gives the site a number that no site known here or at the peer uses.
func (c *Pairing) renumber(ctx context.Context, taken []uint16) error {
	_, err := c.stateLog.Change(ctx, "number the site", events.StreamPools, func(st *state.State) (events.Fact, error) {
		self := st.Identity(c.node.Site)
		number, err := site.RandomNumber(append(c.takenNumbers(st, ""), taken...))
		if err != nil {
			return nil, err
		}
		c.log.Info("site number changed: a peer has the same", "former", self.Number, "number", number)
		return &events.SiteNumbered{Site: self.UUID, Name: self.Name, Number: number, At: statelog.Now()}, nil
	})
	return err
}

// joinLocalPool makes a pool follow another pool of this site, for which the token was created. As in every import, the
// following pool records its peer last.
func (c *Pairing) joinLocalPool(ctx context.Context, pool string, token bootstrap) (api.Peer, error) {
	self := c.node.Site
	uuid, name := events.CopyPeer(self.UUID, self.Name, pool)
	err := c.stateLog.ChangePool(ctx, "add a peer of", token.Pool, func(st *state.State, p *state.Pool) (events.Fact, error) {
		bearer := api.JoinRequest{Pool: token.Pool, Token: token.Token, Secret: string(token.Secret), UUID: uuid}
		if err := cmp.Or(c.checkToken(st, bearer), p.CheckShareable(token.Pool), c.checkPeerName(st, token.Pool, p, uuid, name)); err != nil {
			return nil, err
		}
		return &events.PeerAdded{
			Pool: token.Pool, Peer: uuid, Site: name, Direction: events.SendOnly, Token: token.Token, At: statelog.Now(), RemotePool: pool, SameSite: true,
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
	return state.APIPeer(added), c.stateLog.ChangePool(ctx, "add a peer of", pool, func(st *state.State, _ *state.Pool) (events.Fact, error) {
		if err := st.CheckLocalCopy(pool, token.Pool); err != nil {
			return nil, err
		}
		return &added, nil
	})
}
