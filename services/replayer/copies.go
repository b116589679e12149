package replayer

import (
	"cmp"
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

var errResynced = errors.New("it is being resynced")

// verdict returns the condition of the follower's own copy; none while it is just being opened. Only one that is being
// filled is asked whether it is complete: that waits for a write which hangs.
func (f *follower) verdict() verdict {
	own, failure := f.standing.copy(), f.standing.failure()
	switch stuck := f.pulse.stuck(own); {
	case stuck != nil:
		return verdict{condition: events.CopyFaulty, cause: stuck}
	case own != nil && own.filling.Load() && !own.Replica.Complete(), own == nil && f.noCopyYet.Load():
		return verdict{condition: events.CopyAbsent}
	case own != nil:
		return judgeOpen(own.Replica, f.standing.shortage())
	case f.standing.isIn(Errored) && failure != nil:
		return verdict{condition: events.CopyFaulty, cause: failure}
	case f.standing.isIn(Resyncing) || failure != nil && broken(failure):
		return verdict{condition: events.CopyFaulty, cause: errResynced}
	}
	return verdict{}
}

// reportCondition says in which condition the follower's own copy is, if the directory has copies.
func (f *follower) reportCondition(ctx context.Context) error {
	v := f.verdict()
	if v.condition == "" || !f.dir.configured.clustered(f.dir.ID) {
		return nil
	}
	return f.dir.Report(ctx, v.condition, v.cause)
}

// tendCopies does for a directory with copies what its owner has to, until ctx ends: it reports its own condition,
// and stops waiting for a copy that would let the journal run full.
func (f *follower) tendCopies(ctx context.Context) {
	clustered, stop := f.dir.until(ctx, func(Settings) bool { return f.dir.configured.clustered(f.dir.ID) })
	<-clustered.Done()
	stop()
	for ok := ctx.Err() == nil; ok; ok = wait.Sleep(ctx, wait.Until(conditionAge)) {
		f.pulse.feel(f.standing.copy())
		if err := errors.Join(f.reportCondition(ctx), f.disconnectCopies(ctx)); err != nil && ctx.Err() == nil && !f.dir.Tenure.Over() {
			f.dir.Log.Warn("the copies of the directory were not looked after", "error", err)
		}
	}
}

func (f *follower) disconnectCopies(ctx context.Context) (err error) {
	own, s := f.standing.copy(), f.dir.Service
	if own == nil || f.dir.Tenure.Over() {
		return nil
	}
	_, limit := own.Journal.Size()
	committed := own.Tail.Marks().Committed.Bytes // not the head: a delay holds back all of them alike
	for _, c := range s.Clients.Copies(f.dir.ID) {
		if c.State == events.ClientConnected && committed > c.Mark.Bytes+cmp.Or(limit, unboundBytes)/2 {
			_, failed := s.Clients.Disconnect(ctx, s.Bus, f.dir.ID, c.Client)
			err = errors.Join(err, failed)
		}
	}
	return err
}
