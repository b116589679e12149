package replayer

import (
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/bus"
	"tidemark/internal/replica"
)

// errNoCopyYet says that this node has no copy, and that the site's journal is of one that has
// been: another node's, or one that lies on a volume which is not mounted. That copy may be the
// only complete one of the site, and goes on from this journal, until there is one here.
var errNoCopyYet = errors.New("there is no copy here yet")

// openJournal opens this site's journal of the directory. A copy that is empty has no use for a
// journal that begins behind the beginning, but another copy may, and for one that holds nothing
// since the copy of another node was filled: errNoCopyYet.
func (f *follower) openJournal(ctx context.Context, r *replica.Replica) (*bus.Log, error) {
	log, err := f.dir.Tenure.OpenJournal(ctx, r, f.dir.Stream(f.service.deps.JournalBytesMax))
	if err != nil || r.Syncing() || r.Applied() != (events.Mark{}) {
		return log, err
	}
	empty, begins, err := beginning(ctx, log)
	if begins || empty && !f.asked.elsewhere || err != nil {
		return log, err
	}
	return nil, errNoCopyYet
}

// beginning reports whether a log is empty, or begins with the claim that begins a history.
func beginning(ctx context.Context, log *bus.Log) (empty, begins bool, err error) {
	state, err := log.State(ctx)
	if err != nil || state.Last < state.First {
		return err == nil, false, err
	}
	m, err := log.Get(ctx, state.First)
	if err != nil {
		return false, false, err
	}
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return false, false, err
	}
	position, _ := message.Continues()
	return false, position == 0, nil
}
