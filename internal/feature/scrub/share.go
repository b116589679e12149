package scrub

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/scrub/compare"
	"tidemark/internal/host/repair"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

const (
	// shareInterval is how often the owner repeats what it knows while a difference is open, or a copy has not heard of its
	// end. A copy that is rebuilt meanwhile learns it again.
	shareInterval = 5 * time.Second
	// whereBytesMax bounds the text that a peer gives for a difference.
	whereBytesMax = 512
)

// shareDifferences goes from an owner to its standbys and to the owners at other sites. Release 0.6.0 does not answer.
var shareDifferences = api.OfHost[shared, knowledge]("verify.differences", rpc.Plain)

// shared is the body of shareDifferences. The reply is what the receiver knows afterwards. Between two sites, both have
// only the difference of those two, under the empty name.
type shared struct {
	Site  string    `json:"site"` // UUID of the calling site
	Known knowledge `json:"known"`
}

// between returns the form in which two sites exchange their difference.
func between(d difference) knowledge { return knowledge{}.with("", d) }

// hearing returns the knowledge after a peer has told its own.
func (k knowledge) hearing(peer string, theirs knowledge) knowledge {
	d := theirs.Peers[""]
	d.Where = d.Where[:min(len(d.Where), whereBytesMax)]
	return k.with(peer, k.Peers[peer].merged(d))
}

// shareHandler returns the handler of shareDifferences.
func (c hosted) shareHandler() rpc.Handler {
	s, pool, known := c.Dir.Service, c.Dir.Name.Pool, c.scrubs.Known
	return shareDifferences.Handle(c.Dir.ID, func(ctx context.Context, r shared) (knowledge, error) {
		if c.Dir.IsStandby() && r.Site == s.Node.Site.UUID {
			return known.change(r.Known.merged), nil
		}
		peer, found := lists.Find(c.Repairs.Others.Peers(), func(p *repair.Source) bool { return p.Peer.Peer == r.Site && !p.Peer.SameSite })
		if !found {
			return knowledge{}, fault.New(fault.Denied, "site %.64q is no peer of pool %s", r.Site, pool)
		}
		if err := s.Followers.CheckSender(ctx, pool, r.Site); err != nil {
			return knowledge{}, err
		}
		after := known.change(func(k knowledge) knowledge { return k.hearing(peer.Short(), r.Known) })
		return between(after.Peers[peer.Short()]), nil
	})
}

// share keeps the standbys and the peers informed of the differences that this site knows, and learns theirs, until ctx
// ends. So a difference is known wherever the directory may be promoted.
func (c hosted) share(ctx context.Context) {
	known := c.scrubs.Known
	for ctx.Err() == nil {
		changed := known.changed.Watch()
		heard := c.shareOnce(ctx)
		k := known.get()
		var again <-chan time.Time
		untold := !heard && !k.equal(knowledge{})
		if !known.save() || untold || k.Mismatches > 0 || len(k.differences()) > 0 {
			again = wait.After(shareInterval)
		}
		select {
		case <-changed:
		case <-again:
		case <-ctx.Done():
		}
	}
}

// shareOnce exchanges the knowledge with each standby, and each difference with its peer. It reports whether all that
// can be asked have answered.
func (c hosted) shareOnce(ctx context.Context) (heard bool) {
	known, others := c.scrubs.Known, c.Repairs.Others
	heard = true
	exchange := func(with *repair.Source, timeout time.Duration, ours knowledge) knowledge {
		defer with.Close()
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		theirs, err := shareDifferences.Call(ctx, with.Proven(), shared{Site: others.Self, Known: ours})
		heard = heard && (err == nil || errors.Is(err, repair.ErrNoCopy) || errors.Is(err, repair.ErrReceiveOnly))
		return theirs
	}
	for _, standby := range others.Site() {
		known.change(exchange(standby, orderTimeout, known.get()).merged)
	}
	for _, peer := range others.Peers() {
		if d, ok := known.get().Peers[peer.Short()]; ok && !peer.Peer.SameSite {
			theirs := exchange(peer, c.Repairs.Timeouts.Peer, between(d))
			known.change(func(k knowledge) knowledge { return k.hearing(peer.Short(), theirs) })
		}
	}
	return heard
}

// scrubbed returns the knowledge after the owner's scrub has compared its copy with the peers. Nothing is left of a
// difference with a site that is no peer any more, or that has no copy. A primary cannot be verified, so there a scrub
// that finds all copies equal also ends the mismatches that it had as a replica.
func (k knowledge) scrubbed(r compare.Result, peers []compare.Other, primary bool, at time.Time) knowledge {
	missed := func(p compare.Other) bool { return slices.Contains(r.Missed, p.Name) }
	names := slices.Concat(slices.Collect(maps.Keys(k.Peers)), slices.Collect(maps.Keys(r.Peers)))
	for _, name := range names {
		complete := !slices.ContainsFunc(peers, func(p compare.Other) bool { return p.Short == name && missed(p) })
		k = k.with(name, k.Peers[name].after(r.Peers[name], complete, events.InstantOf(at)))
	}
	if primary && k.Mismatches > 0 && len(k.differences()) == 0 && !slices.ContainsFunc(peers, missed) {
		k = k.verified(0, 0, at)
	}
	return k
}
