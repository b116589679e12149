package followers

import (
	"context"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// NATS proves only that some peer of the pool has sent a request, which states its own site. Another site proves that
// statement with its pass, and a follower at this site by the subject that it uses ([api.Inside]). If NATS requires no
// keys, any client can write to POSITIONS itself, so nothing needs a proof.

type insideKey struct{}

// HandleBoth returns the handlers of a request that [Tracker.CheckReporter] guards: one for other sites, and one at
// [api.Inside].
func HandleBoth[Body, Reply any](
	r api.HostRequest[Body, Reply], id events.DirectoryID, f func(context.Context, Body) (Reply, error),
) []rpc.Handler {
	inside := r.Handle(api.Inside(id), func(ctx context.Context, body Body) (Reply, error) {
		return f(context.WithValue(ctx, insideKey{}, true), body)
	})
	inside.Wildcard = api.HostSubject(api.Inside(id), api.Pattern(">")) // each subscription costs every idle directory
	return []rpc.Handler{r.Handle(id, f), inside}
}

// CheckSender returns an error if the request that is being handled states a peer's site, and lacks that peer's pass.
// A peer of release 0.6.0 has none.
func (t *Tracker) CheckSender(ctx context.Context, pool, site string) error {
	peer, _ := t.Peers.Find(pool, site)
	if !t.node.Auth || peer.PassHash == "" || peer.PassHash == peers.HashPass(rpc.Pass(ctx)) {
		return nil
	}
	return fault.New(fault.Denied, "nothing proves that the request is from site %s: "+
		"all its nodes need the same site key, and a release after 0.6.0", peer.Site)
}

// CheckFollower is [Tracker.CheckSender] for a request that also names a follower of the directory id, which must not
// be another site's.
func (t *Tracker) CheckFollower(ctx context.Context, pool string, id events.DirectoryID, site, follower string) error {
	names := map[string]string{t.node.Site.UUID: t.node.Site.Name}
	for _, f := range t.Peers.Of(pool) {
		names[f.Peer] = f.Site
	}
	last, _ := t.Positions.Last(id, follower)
	if belongsToAnother(follower, site, last.Site, names) {
		return fault.New(fault.Denied, "client %.64q is not of the site that reports for it", follower)
	}
	return t.CheckSender(ctx, pool, site)
}

// CheckReporter is [Tracker.CheckFollower] for a request that changes the follower's record. If it states this site,
// it must have come from inside.
func (t *Tracker) CheckReporter(ctx context.Context, pool string, id events.DirectoryID, site, follower string) error {
	peer, _ := t.Peers.Find(pool, site)
	statesThisSite := site == t.node.Site.UUID || peer.SameSite
	unproven := t.node.Auth && statesThisSite && ctx.Value(insideKey{}) == nil
	// A peer is confined only after all nodes of this site were upgraded, so they then know the subjects inside.
	isConfined := func(f events.PeerAdded) bool { return f.Confined }
	if unproven && slices.ContainsFunc(t.Peers.Of(pool), isConfined) {
		// An upgraded node gets here too, if the host has started just after its attempt inside. So it may try again.
		return fault.New(fault.NotReady,
			"nothing proves that client %.64q is of this site: upgrade its node, if that runs release 0.6.0", follower)
	}
	return t.CheckFollower(ctx, pool, id, site, follower)
}

// belongsToAnother reports whether a follower's name is that of another site than site. recorded is the site in the
// follower's last record, if it has one. names has the names of this site and its peers, by UUID. A name may contain
// dots, so that several fit a follower. Its record then decides.
func belongsToAnother(follower, site, recorded string, names map[string]string) bool {
	if _, current := names[recorded]; current {
		return recorded != site
	}
	fits := func(uuid string) bool { return strings.HasPrefix(follower, Name(names[uuid], "")) }
	for uuid := range names {
		if fits(uuid) && !fits(site) {
			return true
		}
	}
	return false
}

// CheckRepairer returns an error unless the request that is being handled may supply the content of bad blocks. A
// checksum can be forged, so the sender must be a site that could become the source, or one that an operator has named.
func (t *Tracker) CheckRepairer(ctx context.Context, pool, site string) error {
	if err := t.CheckSender(ctx, pool, site); err != nil {
		return err
	}
	peer, _ := t.Peers.Find(pool, site)
	trusted := peer.SameSite || peer.Direction != events.SendOnly
	proven := !t.node.Auth || peer.PassHash != ""
	if peer.AcceptRepairs || (trusted && proven) {
		return nil
	}
	return fault.New(fault.Denied, "site %s takes no blocks from site %s, unless you run `%s` there",
		t.node.Site.Name, peer.Site, prose.Words("mirror", "peer", "set", pool, peer.Site, "--accept-repairs"))
}
