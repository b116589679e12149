package journal

import (
	"context"
	"sync"
	"time"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

const (
	// toldLifetime is how long a hindrance counts that a replica has told. It repeats that every 3 s.
	toldLifetime = 12 * time.Second
	// foundLifetime is the same for one that the watch has found, which may take two rounds that time out to replace it.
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
}

// current returns the hindrance that holds now for a replica that was last seen at a time, and false if none is known.
func (s siteHindrance) current(lastSeen, now time.Time) (datedHindrance, bool) {
	if s.told.Kind != "" && now.Sub(s.told.at) <= toldLifetime {
		return s.told, true
	}
	// A finding counts only if the site has answered clearly later than its replica was last heard.
	answeredSince := s.found.at.Sub(lastSeen) > answerMargin && s.found.at.Sub(s.told.at) > answerMargin
	recent := now.Sub(s.found.at) <= foundLifetime
	return s.found, s.found.Kind != "" && answeredSince && recent
}

// amend adds to a replica what its site has told. During a resync, the journal knows only how far the new copy has come.
func (s siteHindrance) amend(r api.Replica, now time.Time) api.Replica {
	if s.told.at.IsZero() {
		return r
	}
	age := now.Sub(s.told.at)
	if r.SilentFor > age.Seconds() { // the replica has told this after its last contact
		r.ToldAgo = max(age, time.Millisecond).Seconds()
	}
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

// recordAnswer records the result of a request to the replica at a site whose policy service has just answered.
func (h *hindrances) recordAnswer(site string, err error) {
	var kind api.HindranceKind // after any other error, the site may have fallen silent
	switch {
	case err == nil:
		kind = api.HindranceUnexplained
	case rpc.IsNoResponder(err):
		kind = api.HindranceUnhosted
	}
	h.setFound(site, datedHindrance{Hindrance: api.Hindrance{Kind: kind}, at: time.Now()})
}

// explain answers [api.SyncExplain]. It does not count as contact, because the replica receives nothing by it.
func (od *openDirectory) explain(_ context.Context, e api.Explanation) (api.Nothing, error) {
	if err := od.res.followers.Admit(od.Dir.Name.Pool, e.Site); err != nil {
		return api.Nothing{}, err
	}
	told := datedHindrance{at: time.Now()}
	isNamesake := e.History != "" && e.History != od.Store.Identity().History
	if e.Hindrance != nil && !isNamesake {
		told.Hindrance = *e.Hindrance
	}
	od.res.peerCopies.hindrances.update(e.Site, func(s *siteHindrance) { s.told = told })
	return api.Nothing{}, nil
}

// knownHindrances returns the hindrances of the pool's peers. lastSeen has the last contact of each site that has a
// follower. Any other site has a hindrance only if its replica tells of one.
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
