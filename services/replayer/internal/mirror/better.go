package mirror

import (
	"context"

	"tidemark/internal/base/wait"
	"tidemark/services/replayer/internal/follow"
)

// watchForBetter ends a session when another site is a better source. If the source becomes primary, the session
// continues.
func (s *Selector) watchForBetter(ctx context.Context, src *Remote) error {
	for !src.IsPrimary() && wait.Sleep(ctx, wait.Until(s.Dir.Timeouts.SourceSearch)) {
		now, err := src.currentState(ctx, s.Dir.Name)
		if err != nil {
			continue // the reader of heads detects a source that is down
		}
		if now.primary {
			s.Dir.Log.Info("the site that is followed has become primary", "site", src.Site)
			src.SetPrimary()
			continue
		}
		if s.hasBetterPeer(ctx, src, now) {
			return follow.ErrReconnect
		}
	}
	return nil
}

// hasBetterPeer reports whether another peer is a better source than src. A longer history counts only if src is cut
// off from the primary: sites that follow each other would wait forever for entries that a third site has.
func (s *Selector) hasBetterPeer(ctx context.Context, src *Remote, now candidate) bool {
	others := s.Dir.Peers()
	for _, peer := range others {
		if peer.Peer == src.SiteID {
			continue
		}
		other, err := s.dial(ctx, peer)
		if err != nil {
			continue
		}
		err = other.queryState(ctx, s.Dir.Name)
		is := other.candidate
		beats := err == nil && (is.primary || !now.inContact && is.beats(now)) && s.sameDirectory(ctx, other)
		other.Close()
		if beats {
			return true
		}
	}
	return false
}
