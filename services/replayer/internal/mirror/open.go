package mirror

import (
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/internal/follow"
)

// open opens the node's copy and its journal. It creates an empty copy if there is none.
func (f *Follower) open(ctx context.Context) (_ *follow.Copy, err error) {
	if err := f.Dir.Tenure.Check(ctx); err != nil {
		return nil, err
	}
	if err := f.Status.Jobs.Load(ctx); err != nil {
		return nil, err
	}
	own := &follow.Copy{}
	own.Copy, err = host.Open(ctx, f.Dir.Directory, host.Opening{
		Replica: f.OpenStore,
		Journal: f.OpenJournal,
		Tail: applier.Config{
			Gathered: true, Delay: f.Dir.Delay, Clock: f.Status.Primary.Now,
			OnCommit: func(ctx context.Context, mark events.Mark) error {
				if f.Dir.Left() {
					return nil
				}
				return errors.Join(f.Reporter.Committed(ctx, mark), f.Dir.DropLocal(ctx, own.Replica))
			},
		},
		Primary:     f.Status.Primary.SiteID,
		Compactable: own.Consistent,
	})
	if err != nil {
		return nil, err
	}
	own.OpenConflicts()
	return own, nil
}

// OpenStore opens or creates the node's store. A new one has nothing to discard, so any resync request counts as done.
func (f *Follower) OpenStore(ctx context.Context) (*store.Store, error) {
	if err := f.Dir.Service.Clients.AwaitNobody(ctx, f.Dir.Service.Bus, f.Dir.ID); err != nil {
		return nil, err
	}
	f.Status.Primary.Load(ctx) // first, because the hint for a copy that fails to open names the primary
	fsys, dir := f.Dir.Service.FS, f.Dir.Folder()
	r, err := store.Open(fsys, dir)
	if errors.Is(err, store.ErrNotFound) {
		r, err = store.Create(fsys, dir, store.Identity{Directory: f.Dir.ID, Name: f.Dir.Name})
		if err == nil {
			err = r.SetResynced(f.Dir.Resync.Number)
		}
	}
	if err == nil {
		err = store.NameFrontLog(r, 0) // another node has owned the directory since
	}
	if err != nil && r != nil {
		err = errors.Join(err, r.Close())
	}
	return r, err
}

// errNoCopyYet means that this node has no copy, and that the site's journal belongs to an existing one: another
// node's, or one on a volume that is not mounted. That copy may be the site's only complete one, and needs this journal
// until there is a copy here.
var errNoCopyYet = errors.New("there is no copy here yet")

// OpenJournal opens this site's journal of the directory. For an empty copy it returns errNoCopyYet if the journal may
// belong to another copy: if it starts in the middle of the history, or is empty although another node has hosted the
// directory.
func (f *Follower) OpenJournal(ctx context.Context, r *store.Store) (*bus.Log, error) {
	log, err := f.Dir.Tenure.OpenJournal(ctx, r, f.Dir.Stream(f.journalBytesMax))
	if err != nil || r.Syncing() || r.Applied() != (events.Mark{}) {
		return log, err
	}
	empty, begins, err := inspectStart(ctx, log)
	if begins || empty && !f.Dir.Resync.HostedElsewhere || err != nil {
		return log, err
	}
	return nil, errNoCopyYet
}

// inspectStart reports whether a log is empty, and whether it starts with the first claim of a history.
func inspectStart(ctx context.Context, log *bus.Log) (empty, begins bool, err error) {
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

// markOpened records that the node has a copy, which completes the acquire. It is not safe for concurrent use.
func (f *Follower) markOpened() {
	if !f.everOpened() {
		close(f.opened)
	}
}

// everOpened reports whether the copy has been opened once. From then on the follower reopens it indefinitely, because
// the acquire was acknowledged and policy does not repeat it.
func (f *Follower) everOpened() bool { return wait.Fired(f.opened) }

// AwaitOpen waits until the copy has been opened for the first time and has replayed its journal. It does not wait for
// a first sync, which can take days.
func (f *Follower) AwaitOpen(ctx context.Context) {
	select {
	case <-f.opened:
	case <-f.Dir.Ended():
	case <-ctx.Done():
	}
	if own := f.Status.Copy(); own != nil && own.Replica.Complete() && !own.Replayed.Load() {
		_ = own.AwaitReplay(ctx) // a failure ends the copy, which reports it
	}
}
