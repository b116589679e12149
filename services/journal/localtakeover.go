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

// The content of local images is at the node that served the directory last. Another one claims the directory only
// once it has that content, or has given it up: so old files that a node has are never taken for it.

// dropStale deletes what local images held when this site was primary last, if another one has been since. A guest
// that went on there must not find its old swap again: it might resume from it. This comes before the claim, after
// which nothing tells that the content is old.
func (s *localImages) dropStale(ctx context.Context) error {
	if tag := s.Replica.Tag(); tag == nil || tag.Site == s.res.deps.Node.Site.UUID {
		return nil
	}
	return s.Dir.Local().GiveUp(ctx, host.AnotherPrimary)
}

// keeper returns the last tag under which a directory was served; a demotion may be claimed at any node.
func keeper(tags []events.TagClaimed) (last events.TagClaimed) {
	for _, tag := range slices.Backward(tags) {
		if tag.Reason != events.TagDemoted {
			return tag
		}
	}
	return last
}

// takeOver gets the content from the local journal, if another node of the site has served it until now. If that
// fails so does the opening, and policy gives the directory back when that node returns. A promotion by force
// or a rescue waits for nobody, and a directory with several masters goes on without its local images.
func (s *localImages) takeOver(ctx context.Context, reason events.TagReason, rescued bool) error {
	d, last := s.res, keeper(s.Replica.Tags())
	if node := d.deps.Node; last.Site != node.Site.UUID || last.Node == node.Name || !s.Replica.HasLocal() {
		return nil
	}
	log, err := d.deps.Bus.State(ctx, d.dir.Local().Stream)
	if err == nil && log.Last == 0 { // every opening leaves a tag: it is not to be taken for one of empty images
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
		// The other images do not wait for a node that may be dead. The local log, which is left as it is, keeps
		// any files but the right ones from being served.
		d.dir.Log.Error("local images are not served: their content is at another node", "node", last.Node, "error", err)
		return nil
	}
	d.dir.Log.Warn("the content of local images cannot be had here", "error", err)
	return fault.New(fault.NotReady, "the content of its local images is at node %s, which has to open it; only if that is gone for good, %s gives the content up",
		last.Node, hints.ResetLocal(d.dir.Name))
}

// stranded are the directories that this node could not take over for want of their local images. What an operator
// says of one counts only until somebody serves it again, and deletes nothing before the next try fails, too.
type stranded struct {
	mu sync.Mutex
	of map[events.DirectoryID]*strandedContent
}

type strandedContent struct {
	kept      events.Tag // see keeper
	abandoned bool
}

// abandoned notes that the content which was served under a tag cannot be had, and reports whether it was given up.
func (s *stranded) abandoned(id events.DirectoryID, kept events.Tag) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.of == nil {
		s.of = map[events.DirectoryID]*strandedContent{}
	}
	if s.of[id] == nil || s.of[id].kept != kept {
		s.of[id] = &strandedContent{kept: kept}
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
