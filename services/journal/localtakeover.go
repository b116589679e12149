package journal

import (
	"context"
	"slices"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/status/hints"
	"tidemark/internal/store/applier"
)

// The content of local images is at the node that served the directory last. Another node claims the directory only
// once it has that content or has given it up, so that its own stale files are never mistaken for the content.

// dropStale deletes the content that local images had when this site was last primary, if another site has been primary
// since. A guest that ran there must not find its old swap again, because it might resume from it. This precedes the
// claim, after which nothing shows that the content is stale.
func (s *localImages) dropStale(ctx context.Context) error {
	if tag := s.Replica.Tag(); tag == nil || tag.Site == s.res.deps.Node.Site.UUID {
		return nil
	}
	return s.Dir.Local().GiveUp(ctx, host.AnotherPrimary)
}

// lastServingTag returns the last tag under which a directory was served. It skips demotions, which any node may claim.
func lastServingTag(tags []events.TagClaimed) (last events.TagClaimed) {
	for _, tag := range slices.Backward(tags) {
		if tag.Reason != events.TagDemoted {
			return tag
		}
	}
	return last
}

// takeOver rebuilds the content from the local journal, if another node of the site served the directory last. If that
// fails, so does the opening, and policy maps the directory back when that node returns. A forced promotion or a rescue
// gives the content up instead, and a directory with several masters continues without its local images.
func (s *localImages) takeOver(ctx context.Context, reason events.TagReason, rescued bool) error {
	d, last := s.res, lastServingTag(s.Replica.Tags())
	if node := d.deps.Node; last.Site != node.Site.UUID || last.Node == node.Name || !s.Replica.HasLocal() {
		return nil
	}
	log, err := d.deps.Bus.State(ctx, d.dir.Local().Stream)
	if err == nil && log.Last == 0 { // every opening logs a claim, so an empty log is a lost one
		err = applier.ErrLostTail
	}
	if err == nil {
		_, err = s.open(ctx)
	}
	switch {
	case err == nil, ctx.Err() != nil, takenOver(err):
		return err
	case (reason == events.TagForced || rescued) && beyondRepair(err), d.stranded.abandoned(d.dir.ID, last.Tag):
		return d.dir.Local().GiveUp(ctx, "it was at node "+last.Node)
	case d.copies.severalMasters() && log.Last > 0 && beyondRepair(err):
		// The other images must not wait for a node that may be dead. The local log is left untouched, and prevents any files
		// but the right ones from being served.
		d.dir.Log.Error("local images are not served: their content is at another node", "node", last.Node, "error", err)
		return nil
	}
	d.dir.Log.Warn("the content of local images cannot be had here", "error", err)
	return fault.New(fault.NotReady, "the content of its local images is at node %s, which has to open it; only if that is gone for good, %s gives the content up",
		last.Node, hints.ResetLocal(d.dir.Name))
}

// stranded has the directories that this node could not take over because it lacks their local images. An operator's
// consent to abandon the content lapses when any node serves the directory again, and deletes nothing until the next
// attempt has failed too.
type stranded struct {
	mu sync.Mutex
	of map[events.DirectoryID]*strandedContent
}

type strandedContent struct {
	tag       events.Tag // see lastServingTag
	abandoned bool
}

// abandoned records that the content served under a tag is unavailable, and reports whether an operator has abandoned
// it.
func (s *stranded) abandoned(id events.DirectoryID, tag events.Tag) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.of == nil {
		s.of = map[events.DirectoryID]*strandedContent{}
	}
	if s.of[id] == nil || s.of[id].tag != tag {
		s.of[id] = &strandedContent{tag: tag}
	}
	return s.of[id].abandoned
}

// abandon answers [api.LocalAbandon].
func (s *stranded) abandon(_ context.Context, id events.DirectoryID) (bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	content, known := s.of[id]
	if known {
		content.abandoned = true
	}
	return known, nil
}
