package replayer

import (
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// open opens this node's copy, an empty one if there is none, and its journal.
func (f *follower) open(ctx context.Context) (_ *ownCopy, err error) {
	if err := f.dir.Tenure.Check(ctx); err != nil {
		return nil, err
	}
	if err := f.standing.jobs.recall(ctx); err != nil {
		return nil, err
	}
	own := &ownCopy{}
	own.Copy, err = host.Open(ctx, f.dir.Directory, host.Opening{
		Replica: f.openReplica,
		Journal: f.openJournal,
		Tail: applier.Config{
			Gathered: true, Delay: f.dir.delay, Clock: f.standing.hearing.primaryTime,
			OnCommit: func(ctx context.Context, mark events.Mark) error {
				if f.dir.Left() {
					return nil
				}
				return errors.Join(f.reporter.committed(ctx, mark), f.dir.dropLocal(ctx, own.Replica))
			},
		},
		Primary:     f.standing.hearing.primaryID,
		Compactable: own.complete,
	})
	if err != nil {
		return nil, err
	}
	own.OpenConflicts()
	return own, nil
}

// openReplica opens this node's copy. An empty one has nothing to give up.
func (f *follower) openReplica(ctx context.Context) (*store.Store, error) {
	if err := f.dir.Service.Clients.AwaitNobody(ctx, f.dir.Service.Bus, f.dir.ID); err != nil {
		return nil, err
	}
	f.standing.hearing.recallHead(ctx) // also for who is told what mends a copy that cannot be opened
	fsys, dir := f.dir.Service.FS, f.dir.Folder()
	r, err := store.Open(fsys, dir)
	if errors.Is(err, store.ErrNotFound) {
		r, err = store.Create(fsys, dir, store.Identity{Directory: f.dir.ID, Name: f.dir.Name})
		if err == nil {
			err = r.SetResynced(f.dir.asked.number)
		}
	}
	if err == nil {
		err = store.NameFrontLog(r, 0) // another has owned the directory since
	}
	if err != nil && r != nil {
		err = errors.Join(err, r.Close())
	}
	return r, err
}

// errNoCopyYet says that this node has no copy, and that the site's journal is of one that has
// been: another node's, or one that lies on a volume which is not mounted. That copy may be the
// only complete one of the site, and goes on from this journal, until there is one here.
var errNoCopyYet = errors.New("there is no copy here yet")

// openJournal opens this site's journal of the directory. A copy that is empty has no use for a
// journal that begins behind the beginning, but another copy may, and for one that holds nothing
// since the copy of another node was filled: errNoCopyYet.
func (f *follower) openJournal(ctx context.Context, r *store.Store) (*bus.Log, error) {
	log, err := f.dir.Tenure.OpenJournal(ctx, r, f.dir.Stream(f.journalBytesMax))
	if err != nil || r.Syncing() || r.Applied() != (events.Mark{}) {
		return log, err
	}
	empty, begins, err := beginning(ctx, log)
	if begins || empty && !f.dir.asked.elsewhere || err != nil {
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

// becameOpen says that there is a copy here: policy need not ask again. Only one goroutine at a time calls it.
func (f *follower) becameOpen() {
	if !f.everOpened() {
		close(f.opened)
	}
}

// everOpened reports whether this node's copy was opened once: then it is opened again
// for as long as it takes, because policy, which was told so, does not ask again.
func (f *follower) everOpened() bool { return wait.Fired(f.opened) }

// awaitOpen waits for a copy that is being opened for the first time, and for its replay. It does
// not wait for a first sync, which can take days.
func (f *follower) awaitOpen(ctx context.Context) {
	select {
	case <-f.opened:
	case <-f.dir.Ended():
	case <-ctx.Done():
	}
	if own := f.standing.copy(); own != nil && own.Replica.Complete() && !own.replayed.Load() {
		_ = own.replay(ctx) // a failure ends the copy, which reports it
	}
}
