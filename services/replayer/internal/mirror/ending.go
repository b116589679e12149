package mirror

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/follow"
)

// Policy decides that a replica has ended. The code here only keeps the replica quiet until then, and lets policy know.

// errRemoved ends an attempt to follow a site that has removed the directory.
var errRemoved = errors.New("it has removed the directory")

// checkRemoval finds out whether the site src has removed the directory, and records that in the status. resolveErr is
// the result of asking src for the directory. checkRemoval returns errRemoved while the replica waits to be ended
// because of such a removal, and otherwise resolveErr.
//
// Only the answer of the site that was followed, or of the last known primary, counts. Otherwise a removal at a former
// primary could hide that the present primary is silent.
func (s *Selector) checkRemoval(ctx context.Context, src *Remote, resolveErr error) error {
	own := s.Status.Copy()
	last := s.Last()
	if own == nil {
		return resolveErr
	}
	wasLastSource := last != nil && last.SiteID == src.SiteID
	if !wasLastSource {
		if lastPrimary := s.Status.Primary.LastSite(); lastPrimary != "" && lastPrimary != src.Site {
			return resolveErr
		}
	}

	history := cmp.Or(s.Dir.Resync.History, own.Store.Identity().History)
	removed := slices.Contains(src.removed, history)
	if history != "" && errors.As(resolveErr, new(follow.AbsentError)) {
		reqCtx, cancel := src.RequestContext(ctx, src.Timeouts.Request)
		defer cancel()
		// The site has no directory of this name, so ask whether it was removed. Without an answer, it does not count as
		// removed.
		all, _ := api.RemovedAt(reqCtx, src.Link.Talk.Conn(), src.Peer, history)
		removed = slices.ContainsFunc(all, func(d api.SharedDirectory) bool { return d.Path == s.Dir.Name.Path })
	}

	isPrimary := resolveErr == nil && src.primary
	if removed || isPrimary {
		s.Status.SetEnding(ctx, removed)
	}
	if removed && wasLastSource {
		// Forget the source, so that the replica does not try to unregister there. That request would get no answer.
		s.last.CompareAndSwap(last, nil)
	}
	if removed && s.Status.IsEnding() {
		return errRemoved
	}
	return resolveErr
}

// untilRemoved runs session, which follows src, and ends it with errRemoved if src removes the directory. The session
// cannot tell a removal from a move of the directory to another node, and would wait until the primary counts as
// silent. So whenever the source interrupts a feed, untilRemoved asks that site whether it has removed the directory.
func (s *Selector) untilRemoved(ctx context.Context, src *Remote, session func(context.Context) error) error {
	var watch sync.WaitGroup
	defer watch.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	src.OnInterrupted = func() {
		watch.Go(func() {
			probe := &Remote{Source: src.OnSameLink(""), Peer: src.Peer}
			probe.Site = src.Site
			probe.SiteID = src.SiteID
			resolveErr := probe.refreshState(ctx, s.Dir.Name)
			if err := s.checkRemoval(ctx, probe, resolveErr); errors.Is(err, errRemoved) {
				cancel(err)
			}
		})
	}
	err := session(ctx)
	if errors.Is(context.Cause(ctx), errRemoved) {
		return errRemoved
	}
	return err
}
