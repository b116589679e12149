package standby

import (
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

// LostJournals gives access to this node's NATS replicas of journals from before the site lost some of their messages.
type LostJournals interface {
	Has(stream string) bool
	// Read calls f with the messages from a sequence on. A sequence may occur more than once.
	Read(stream string, from uint64, f func(sequence uint64, data []byte) error) error
}

// salvage applies to a closed copy the messages that continue it in a lost journal. A copy shows only its last
// checkpoint, and the site's journal cannot replay messages that it has lost. If the site's journal lacks any of them,
// the copy is later found diverged and retained with them. After a failure they remain in the lost journal.
func salvage(ctx context.Context, dir *follow.Directory, lost LostJournals) {
	if lost == nil || !lost.Has(dir.Stream(0).Name) {
		return
	}
	var r *store.Store
	err := dir.Service.Replace(dir.ID, dir.Name)
	if err == nil {
		r, err = openOld(dir.Directory)
	}
	if r != nil {
		err = errors.Join(applyLost(ctx, r, dir.Stream(0).Name, lost), r.Close())
	}
	if err != nil {
		dir.Log.Warn("the writes in this node's diverged NATS store could not be applied to its copy", "error", err)
	}
}

func applyLost(ctx context.Context, r *store.Store, stream string, lost LostJournals) error {
	if _, delayed := r.Notes().NotedDue(); delayed || !r.Complete() {
		return nil
	}
	mark, committed := r.Committed()
	var run []events.JournalMessage // the parts of one change
	err := lost.Read(stream, committed+1, func(sequence uint64, data []byte) error {
		m, err := events.DecodeJournal(data)
		if err != nil || !m.Follows(mark) {
			return err
		}
		if err := errors.Join(ctx.Err(), checkNotLost(m)); err != nil {
			return err
		}
		mark, run = m.Ends(), append(run, m)
		if batch, ok := m.(*events.Batch); ok && batch.Open() {
			return nil
		}
		err, run = r.ApplyRun(run, sequence), nil
		return err
	})
	_, saving := r.Checkpoint(context.WithoutCancel(ctx))
	return errors.Join(err, saving)
}
