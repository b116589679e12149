package replayer

import (
	"context"

	"tidemark/internal/base/wait"
)

// seekBetter ends a following when there is a site that is better followed. It notices a
// source that has become primary, which is followed as before.
func (f *finder) seekBetter(ctx context.Context, src *remote) error {
	for !src.owns() && wait.Sleep(ctx, wait.Until(f.dir.timeouts.SourceSearch)) {
		now, err := src.appraiseAgain(ctx, f.dir.Name)
		if err != nil {
			continue // whether it is there at all is for hear to say
		}
		if now.primary {
			f.dir.Log.Info("the site that is followed has become primary", "site", src.site)
			src.SetPrimary()
			continue
		}
		if f.anyBeats(ctx, src, now) {
			return errLookAgain
		}
	}
	return nil
}

// anyBeats reports whether one of the other peers is better followed than what is. To hold
// more of a history is a reason only where it does not come by itself: sites that follow
// each other wait for what a third one has, for ever.
func (f *finder) anyBeats(ctx context.Context, src *remote, now candidate) bool {
	others := f.dir.peers()
	for _, peer := range others {
		if peer.Peer == src.siteID {
			continue
		}
		other, err := f.reach(ctx, peer)
		if err != nil {
			continue
		}
		err = other.appraise(ctx, f.dir.Name)
		is := other.candidate
		beats := err == nil && (is.primary || !now.hears && is.beats(now)) && f.isOurs(ctx, other)
		other.close()
		if beats {
			return true
		}
	}
	return false
}
