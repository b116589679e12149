package mirror

import (
	"context"
	"errors"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

// errDiscarded closes a copy that an operator has given up, so that it is emptied.
var errDiscarded = errors.New("the copy is discarded")

// discardHandler serves [api.MirrorEmpty], an operator's request to discard the replica's copy and fill it again. The
// request is accepted only if the copy needs a resync and still ends at the position that the operator has seen. The
// handler then calls end, which closes the copy so that it can be emptied.
func (f *Follower) discardHandler(own *follow.Copy, end context.CancelCauseFunc) rpc.Handler {
	return api.MirrorEmpty.Handle(f.Dir.ID, func(ctx context.Context, r api.EmptyRequest) (api.Nothing, error) {
		s := f.Status.Describe()
		needsResync := s.Split != nil || s.State == string(follow.Disconnected) || f.Dir.ResyncDue(own.Store)
		if !needsResync || s.Position.Position != r.End {
			return api.Nothing{}, fault.New(fault.Busy, "the copy of %s is not discarded: it has changed, or needs no resync", f.Dir.Name)
		}
		err := checkJournalReplaceable(ctx, f.Dir)
		if err == nil {
			end(errDiscarded)
		}
		return api.Nothing{}, err
	})
}

// discard empties the closed copy at an operator's request. On success it returns errReplaced, which makes the follower
// reopen the copy and begin a first sync. If the process crashes before [store.Empty] has committed, the copy is as it
// was, and the operator must ask again.
func (f *Follower) discard() error {
	f.Dir.Log.Warn("discarding this node's copy, as an operator has asked; a first sync follows")
	if err := store.DropStaging(f.Dir.Service.FS, f.Dir.Folder()); err != nil {
		return err
	}
	if err := store.Empty(f.Dir.Service.FS, f.Dir.Folder()); err != nil {
		return err
	}
	return errReplaced
}
