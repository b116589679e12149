package mirror

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/store/lineage"
	"tidemark/services/replayer/internal/follow"
)

// A copy that follows a primary asks the other peers for a successor at least and at most so often. The rare search is
// for a peer that may not ask this site.
const (
	successorIntervalMax = time.Minute
	successorIntervalMin = time.Second
)

// onCompared is called when another site has asked for this copy's history. If that site is not the current source, it
// starts a search for a successor. The request is a sign that the site may be primary, because a primary sends it every
// few seconds to each peer that does not follow it.
func (s *Selector) onCompared(site string) {
	if last := s.Last(); last != nil && last.SiteID != site {
		wait.Wake(s.compared)
	}
}

// watchForBetter ends a session when another site is a better source. If the source becomes primary, the session
// continues.
func (s *Selector) watchForBetter(ctx context.Context, own *follow.Copy, src *Remote) error {
	for !src.IsPrimary() {
		if !wait.Sleep(ctx, wait.Until(s.Dir.Timeouts.SourceSearch)) {
			return nil
		}
		current, err := src.currentState(ctx, s.Dir.Name)
		s.Status.RecordAnswer(ctx, src.Peer, current.answer, err)
		switch {
		case err != nil: // the reader of heads detects a source that is down
		case current.primary:
			s.Dir.Log.Info("the site that is followed has become primary", "site", src.Site)
			src.SetPrimary()
		case s.hasBetterPeer(ctx, src, current):
			return follow.ErrReconnect
		case current.inContact:
			// The source is in contact with the primary, so its heads name any successor. The one found here is dropped.
			s.Status.Primary.SetSuccessor(nil)
		}
	}
	return s.watchPrimary(ctx, own, src)
}

// watchPrimary runs while the replica follows a primary, src. It returns [follow.ErrReconnect], so that a source is
// chosen again, once src is no longer an active primary. It checks that only if there are other peers, or if the copy's
// history ends with a demotion.
//
// It also looks for a site that was promoted by force over src, but only records such a successor in the status. An
// operator must decide between two primaries.
func (s *Selector) watchPrimary(ctx context.Context, own *follow.Copy, src *Remote) error {
	for wait.Sleep(ctx, wait.Until(successorIntervalMin)) {
		// A session that begins just after a demotion may have been told that its source is still primary.
		tag := own.Store.Tag()
		demoted := tag != nil && tag.Reason == events.TagDemoted
		if len(s.Dir.Peers()) > 1 || demoted {
			if current, err := src.currentState(ctx, s.Dir.Name); err == nil && !current.primary {
				return follow.ErrReconnect
			}
		}
		s.updateSuccessor(ctx, own, src)
		interval := successorIntervalMax
		if s.Status.Primary.Successor(own) != nil {
			interval = s.Dir.Timeouts.SourceSearch
		}
		select {
		case <-wait.Tick(interval):
		case <-s.compared: // another site has asked for this copy's history, a sign that it may be primary
		case <-ctx.Done():
		}
	}
	return nil
}

// updateSuccessor asks the other peers whether any of them was promoted by force over the source src, and records the
// result in the status. A successor that is already known is not forgotten merely because it does not answer.
func (s *Selector) updateSuccessor(ctx context.Context, own *follow.Copy, src *Remote) {
	known := s.Status.Primary.Successor(own)
	knownIsSilent := false
	for _, peer := range s.Dir.Peers() {
		if peer.Peer == src.SiteID {
			continue
		}
		found, err := s.successorAt(ctx, peer, own, src)
		if found != nil {
			s.Status.Primary.SetSuccessor(found)
			return
		}
		isKnown := known != nil && known.Site == peer.Site
		if isKnown && err != nil && fault.CodeOf(err) != fault.NotFound {
			knownIsSilent = true
		}
	}
	if !knownIsSilent {
		s.Status.Primary.SetSuccessor(nil)
	}
}

// successorAt asks whether peer is a primary that was promoted by force over the source src. It returns that promotion,
// or nil. It compares the peer's history with the history of src and not with that of the local copy, because the copy
// may lag.
func (s *Selector) successorAt(ctx context.Context, peer events.PeerAdded, own *follow.Copy, src *Remote) (*events.Successor, error) {
	other, err := s.dial(ctx, peer)
	if err != nil {
		return nil, err
	}
	defer other.Close()
	if err := other.refreshState(ctx, s.Dir.Name); err != nil || !other.primary {
		return nil, err
	}
	theirs, err := other.fetchHistory(ctx, host.HistoryOf(own.Store))
	if err != nil {
		return nil, err
	}
	followed, err := src.fetchHistory(ctx, theirs)
	if err != nil {
		return nil, err
	}
	relation := lineage.Compare(followed, theirs)
	promotion, forced := lists.Find(relation.Theirs.Tags, func(t events.TagClaimed) bool { return t.Reason == events.TagForced })
	if !forced || (relation.Kind != lineage.Lagging && relation.Kind != lineage.Diverged) {
		return nil, nil
	}
	return &events.Successor{Site: peer.Site, At: promotion.Mark.Time}, nil
}

// hasBetterPeer reports whether another peer would be a better source than src, a replica whose present state is
// current. A primary is always better. Another replica can be better only if src is cut off from the primary. Without
// that switch, sites that follow each other would wait forever for entries that a third site has.
func (s *Selector) hasBetterPeer(ctx context.Context, src *Remote, current candidate) bool {
	others := s.Dir.Peers()
	for _, peer := range others {
		if peer.Peer == src.SiteID {
			continue
		}
		other, err := s.dial(ctx, peer)
		if err != nil {
			s.Status.RecordAnswer(ctx, peer, follow.Answer{}, err)
			continue
		}
		err = other.refreshState(ctx, s.Dir.Name)
		state := other.candidate
		s.Status.RecordAnswer(ctx, peer, state.answer, err)
		outranks := state.primary || (!current.inContact && state.beats(current))
		beats := err == nil && outranks && s.sameDirectory(ctx, other)
		other.Close()
		if beats {
			return true
		}
	}
	return false
}
