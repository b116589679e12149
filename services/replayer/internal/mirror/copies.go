package mirror

import (
	"cmp"
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/services/replayer/internal/config"
	"tidemark/services/replayer/internal/follow"
)

var errResynced = errors.New("it is being resynced")

// health returns the health of the follower's copy, or the zero value while the copy is being opened. It calls Complete
// only on a copy that is being filled, because that call blocks on a hung write.
func (f *Follower) health() follow.Health {
	own, failure := f.Status.Copy(), f.Status.Err()
	switch stuck := f.DiskProbe.Err(own); {
	case stuck != nil:
		return follow.Health{Condition: events.CopyFaulty, Cause: stuck}
	case own != nil && own.Filling.Load() && !own.Replica.Complete(), own == nil && f.noCopyYet.Load():
		return follow.Health{Condition: events.CopyAbsent}
	case own != nil:
		return follow.HealthOf(own.Replica, f.Status.Shortage())
	case f.Status.IsIn(follow.Errored) && failure != nil:
		return follow.Health{Condition: events.CopyFaulty, Cause: failure}
	case f.Status.IsIn(follow.Resyncing) || failure != nil && follow.IsBroken(failure):
		return follow.Health{Condition: events.CopyFaulty, Cause: errResynced}
	}
	return follow.Health{}
}

// ReportCondition publishes the condition of the follower's copy, if the directory has copies.
func (f *Follower) ReportCondition(ctx context.Context) error {
	v := f.health()
	if v.Condition == "" || !f.Dir.Config.Clustered(f.Dir.ID) {
		return nil
	}
	return f.Dir.Report(ctx, v.Condition, v.Cause)
}

// monitorCopies performs the owner's duties for a directory with copies until ctx ends: it reports its own condition,
// and disconnects a copy that would fill up the journal.
func (f *Follower) monitorCopies(ctx context.Context) {
	clustered, stop := f.Dir.Until(ctx, func(config.Settings) bool { return f.Dir.Config.Clustered(f.Dir.ID) })
	<-clustered.Done()
	stop()
	for ok := ctx.Err() == nil; ok; ok = wait.Sleep(ctx, wait.Until(follow.ConditionInterval)) {
		f.DiskProbe.Sample(f.Status.Copy())
		if err := errors.Join(f.ReportCondition(ctx), f.disconnectCopies(ctx)); err != nil && ctx.Err() == nil && !f.Dir.Tenure.Over() {
			f.Dir.Log.Warn("monitoring the directory's copies failed", "error", err)
		}
	}
}

func (f *Follower) disconnectCopies(ctx context.Context) (err error) {
	own, s := f.Status.Copy(), f.Dir.Service
	if own == nil || f.Dir.Tenure.Over() {
		return nil
	}
	_, limit := own.Journal.Size()
	committed := own.Tail.Marks().Committed.Bytes // not the head: a delay holds back all copies alike
	for _, c := range s.Clients.Copies(f.Dir.ID) {
		if c.State == events.ClientConnected && committed > c.Mark.Bytes+cmp.Or(limit, follow.UnlimitedBytes)/2 {
			_, failed := s.Clients.Disconnect(ctx, s.Bus, f.Dir.ID, c.Client)
			err = errors.Join(err, failed)
		}
	}
	return err
}
