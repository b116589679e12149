package journal

import (
	"context"
	"sync"
	"time"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

const (
	// toldLifetime is how long a hindrance stays valid after a replica has reported it. Replicas report every 3 s.
	toldLifetime = 12 * time.Second
	// foundLifetime is how long a hindrance stays valid after [splitBrainWatch] has found it. The next finding may come
	// only after two rounds of requests that time out.
	foundLifetime = 18 * time.Second
	// answerMargin is by how much a site's answer must be later than its replica's last contact, to show that the site
	// has not fallen silent together with the replica.
	answerMargin = 4 * time.Second
)

// datedHindrance is a hindrance, and when this node has learned it.
type datedHindrance struct {
	api.Hindrance
	at time.Time
}

// siteHindrance is what a primary knows of the replica at one site. It is not stored, because it is learned again
// within seconds.
type siteHindrance struct {
	told  datedHindrance // by the replica
	found datedHindrance // by [splitBrainWatch]
	// crowded was told with it; see [api.Explanation].
	crowded bool
}

// current returns the hindrance that now applies to a replica whose last contact was at lastSeen, and false if none is
// known. A hindrance that the replica itself has recently reported (s.told) takes precedence over one that this primary
// has inferred by polling the replica's site (s.found).
func (s siteHindrance) current(lastSeen, now time.Time) (datedHindrance, bool) {
	if s.told.Kind != "" && now.Sub(s.told.at) <= toldLifetime {
		return s.told, true
	}
	// s.found counts only if the site has answered clearly later than its replica was last heard. Otherwise the whole
	// site may have fallen silent together with the replica.
	answeredSince := s.found.at.Sub(lastSeen) > answerMargin && s.found.at.Sub(s.told.at) > answerMargin
	recent := now.Sub(s.found.at) <= foundLifetime
	return s.found, s.found.Kind != "" && answeredSince && recent
}

// amend returns the status r of a replica, completed with the replica's own last report (s.told). During a resync, the
// journal knows only how far the new copy has come, but a promotion would use the replica's old copy. amend then raises
// the lag in r to the reported lag of that old copy.
func (s siteHindrance) amend(r api.Replica, now time.Time) api.Replica {
	if s.told.at.IsZero() {
		return r
	}
	age := now.Sub(s.told.at)
	// A report does not count as contact with the replica, so it can be newer than the last contact.
	if r.SilentFor > age.Seconds() {
		r.ToldAgo = max(age, time.Millisecond).Seconds()
	}
	// An expired report still counts while the replica is silent, because nothing newer is known.
	isLastWord := age <= toldLifetime || r.SilentFor > 0
	if old := s.told.Promotable; old != nil && r.Copying && isLastWord {
		r.OldCopy = true
		r.Entries = max(r.Entries, old.Entries)
		r.Bytes = max(r.Bytes, old.Bytes)
		r.Seconds = max(r.Seconds, old.Seconds+age.Seconds())
	}
	return r
}

// hindrances has a directory's [siteHindrance] for each peer, by UUID.
type hindrances struct {
	mu sync.Mutex
	at map[string]siteHindrance
}

func (h *hindrances) of(site string) siteHindrance {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.at[site]
}

func (h *hindrances) update(site string, change func(*siteHindrance)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.at == nil {
		h.at = map[string]siteHindrance{}
	}
	s := h.at[site]
	change(&s)
	h.at[site] = s
}

func (h *hindrances) setFound(site string, found datedHindrance) {
	h.update(site, func(s *siteHindrance) { s.found = found })
}

// recordAnswer records what a request to the replica at a peer site has shown. err is the result of that request. The
// site's policy service has answered just before, so the site is reachable. If the replica has answered too, it runs,
// and nothing explains why it might not follow the journal. If there was no responder, no node hosts the replica.
func (h *hindrances) recordAnswer(site string, err error) {
	var kind api.HindranceKind // after any other error, the site may have fallen silent
	switch {
	case err == nil:
		kind = api.HindranceUnexplained
	case rpc.IsNoResponder(err):
		kind = api.HindranceUnhosted
	}
	h.setFound(site, datedHindrance{Kind: kind, at: time.Now()})
}

// explain answers [api.SyncExplain], with which a replica reports its hindrance, and records the report. The request
// does not count as contact with the replica, because the replica receives no entries through it.
func (od *openDirectory) explain(ctx context.Context, e api.Explanation) (api.Nothing, error) {
	if err := od.res.followers.CheckSender(ctx, od.Dir.Name.Pool, e.Site); err != nil {
		return api.Nothing{}, err
	}
	if err := od.res.followers.Admit(od.Dir.Name.Pool, e.Site); err != nil {
		return api.Nothing{}, err
	}
	told := datedHindrance{at: time.Now()}
	isNamesake := e.History != "" && e.History != od.Store.Identity().History
	if e.Hindrance != nil && !isNamesake {
		told.Hindrance = *e.Hindrance
	}
	od.res.peerCopies.hindrances.update(e.Site, func(s *siteHindrance) { s.told, s.crowded = told, e.Crowded && !isNamesake })
	return api.Nothing{}, nil
}

// crowdedSite names a site whose replica has just said that its disk is short of space, or returns "".
func (od *openDirectory) crowdedSite() string {
	for _, peer := range od.res.followers.Peers.Mirroring(od.Dir.Name.Pool) {
		if h := od.res.peerCopies.hindrances.of(peer.Peer); h.crowded && time.Since(h.told.at) <= toldLifetime {
			return peer.Site
		}
	}
	return ""
}

// siteIsCapped reports whether a site is following the journal now, and has said that only its cap holds it back.
func (od *openDirectory) siteIsCapped(site string) bool {
	told := od.res.peerCopies.hindrances.of(site).told
	return told.Kind == api.HindranceCapped && time.Since(told.at) <= toldLifetime && od.Heads.Journal().FeedsSite(site)
}

// knownHindrances returns the current hindrances of the directory's replicas at the pool's peer sites. lastSeen maps
// the UUID of each site that follows the journal to the time of its last contact. For a site that is not in lastSeen,
// only a hindrance that its replica has reported itself is returned.
func (od *openDirectory) knownHindrances(lastSeen map[string]time.Time, now time.Time) (all []api.KnownHindrance) {
	for _, peer := range od.res.followers.Peers.Mirroring(od.Dir.Name.Pool) {
		seen, follows := lastSeen[peer.Peer]
		if !follows {
			seen = now
		}
		ofPeer := od.res.peerCopies.hindrances.of(peer.Peer)
		if h, known := ofPeer.current(seen, now); known {
			all = append(all, api.KnownHindrance{Site: peer.Site, Hindrance: h.Hindrance, Age: now.Sub(h.at).Seconds()})
		}
	}
	return all
}
