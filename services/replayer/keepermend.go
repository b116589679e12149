package replayer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/mirror/link"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
)

const (
	// A node fills so many copies at a time. Those of directories to which no more than smallBytes were ever
	// written have a lane of their own, so that they never wait for a large one.
	largeAtOnce = 2
	smallAtOnce = 8
	smallBytes  = 16 << 20
	// damageAge is how often files are looked at for damage, and mendRest how long after they were made anew that
	// is not done again: what is wrong with the disk may last.
	damageAge = 2 * time.Second
	mendRest  = time.Minute
)

// errDamaged says that files lack something which only a resync brings.
var errDamaged = errors.New("the copy is damaged")

// errNoRoomForBoth says why a diverged copy is not replaced.
var errNoRoomForBoth = errors.New("it has writes that the directory has lost, so it stays until the disk has room for a second copy")

// lanes bound the copies that a node fills at a time. They cross no link between sites, so they do not wait in the
// site's line.
type lanes struct{ large, small chan struct{} }

func newLanes() lanes {
	return lanes{large: make(chan struct{}, largeAtOnce), small: make(chan struct{}, smallAtOnce)}
}

// enter waits until a copy may be filled of a directory that stands at a mark.
func (l lanes) enter(ctx context.Context, at events.Mark) (leave func(), err error) {
	lane := l.large
	if at.Bytes <= smallBytes {
		lane = l.small
	}
	select {
	case lane <- struct{}{}:
		return func() { <-lane }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// mender brings from the owner what the journal cannot give a copy. A first sync and a resync are the same: a copy
// is filled beside the node's folder and takes its place when it is complete, so whoever opens that folder never
// finds half of one.
type mender struct {
	dir      *directory
	standing *standing
	heads    *ownerHeads
	links    *link.Links
	lanes    lanes

	filling  atomic.Bool
	bookmark bookmark
	room     fillRoom
	ours     bool      // what lies beside the folder was begun by this mender
	mended   time.Time // when a copy was filled last
}

// mend is one try to make the copy anew. It takes of the old one whatever has the digest of the owner's.
func (m *mender) mend(ctx context.Context) error {
	owner, err := m.heads.ask(ctx)
	if err != nil {
		return err
	}
	if err := m.checkRoom(); err != nil {
		return err
	}
	leave, err := m.lanes.enter(ctx, owner.Position)
	if err != nil {
		return err
	}
	defer leave()
	m.filling.Store(true)
	defer m.filling.Store(false)
	fsys, folder := m.dir.Service.FS, m.dir.Folder()
	m.standing.jobs.progress.Store(nil)
	err = m.prepare(ctx)
	switch {
	case err == nil, errors.Is(err, errPoorer):
		m.mended = time.Now()
	case ctx.Err() != nil:
		return err
	case isFull(err) && m.stored():
		err = errors.Join(m.makeRoom(ctx), err)
	}
	if errors.Is(err, applier.ErrAhead) { // a server may answer with the past
		return err
	}
	if useless(err) || applier.InJournal(err) || errors.Is(err, errPoorer) || errors.Is(err, errGivenUp) || fault.CodeOf(err) == fault.Corrupt {
		err = errors.Join(err, store.Drop(fsys, folder))
	}
	return err
}

// stored reports whether the last filling has stored anything.
func (m *mender) stored() bool {
	done, _ := m.standing.jobs.progress.Load().extent()
	return done > 0
}

// prepare fills the copy beside the folder, and decides that it takes its place.
func (m *mender) prepare(ctx context.Context) (err error) {
	old := &donor{}
	if old.replica, err = openOld(m.dir.Directory); err != nil {
		return err
	}
	if old.replica != nil { // else all of it travels
		defer func() { _ = old.replica.Close() }() // it was only read
	}
	if _, err := surplusOf(ctx, m.dir, old.replica); err != nil {
		return err
	}
	return Rebuild{
		Open:    m.openBeside,
		Connect: m.register,
		CatchUp: func(ctx context.Context, s *following) error { return cmp.Or(m.fill(ctx, s, old), errLevel) },
		Swap:    func(ctx context.Context, s *following) error { return m.swap(ctx, s.own.Replica, old) },
	}.Run(ctx)
}

// swap marks the staging copy as the replacement of old, whose files are kept if they have writes that the owner lacks.
func (m *mender) swap(ctx context.Context, fresh *store.Store, old *donor) error {
	if err := old.CheckReplacement(fresh); err != nil {
		return err
	}
	if err := m.dir.Tenure.Check(ctx); err != nil {
		return err
	}
	if err := m.learnResyncs(ctx, fresh); err != nil {
		return err
	}
	keep, err := keepSurplus(ctx, m.dir, old.replica) // the owner may be another by now
	if err != nil {
		return err
	}
	return fresh.TakePlaceInJournal(keep)
}

// makeRoom deletes the old files of a copy for which the disk has no room twice, if the owner has all that they hold.
func (m *mender) makeRoom(ctx context.Context) error {
	old, err := openOld(m.dir.Directory)
	if err != nil {
		return err
	}
	s, err := surplusOf(ctx, m.dir, old)
	if old != nil {
		err = errors.Join(err, old.Close())
	}
	switch {
	case err != nil:
		return err
	case s.exists: // half a new copy would only keep the disk full
		return errors.Join(errNoRoomForBoth, store.Drop(m.dir.Service.FS, m.dir.Folder()))
	}
	if err := store.Destroy(m.dir.Service.FS, m.dir.Folder()); !errors.Is(err, store.ErrNotFound) {
		return err
	}
	return nil
}

// learnResyncs has a copy count the resyncs as carried out that its owner has. Else it would carry the last one
// out again when it takes over, and give up what nobody has asked it to.
func (m *mender) learnResyncs(ctx context.Context, r *store.Store) error {
	number, err := ownersResyncs(ctx, m.dir)
	if err != nil {
		return err
	}
	return r.SetResynced(number)
}

// openBeside opens the copy that is prepared. One that another has begun to replay is dropped: its files may hold
// parts of what this site's journal never had.
func (m *mender) openBeside() (*store.Store, error) {
	fresh, err := m.dir.openBeside()
	if err == nil && !m.ours && !unsynced(fresh) {
		if err = errors.Join(fresh.Close(), store.Drop(m.dir.Service.FS, m.dir.Folder())); err != nil {
			return nil, err
		}
		fresh, err = m.dir.openBeside()
	}
	m.ours = m.ours || err == nil
	return fresh, err
}

// register has the owner keep its journal, and hold its layers together, for a copy that is filled. Objects come
// over connections of their own, so that they hold up nothing else of this node.
func (m *mender) register(ctx context.Context, fresh *store.Store) (*following, error) {
	s := m.dir.Service
	src, err := joinSource(ctx, m.links, events.PeerAdded{Peer: s.Node.Site.UUID, Site: s.Node.Site.Name, SameSite: true}, nil, m.dir.timeouts)
	if err != nil {
		return nil, err
	}
	src.directory, src.client, src.clientSite = m.dir.ID, s.Clients.Self(), s.Node.Site.UUID
	committed, _ := fresh.Committed()
	if err = src.register(ctx, committed, unsynced(fresh)); err == nil {
		if src.journal, err = m.heads.openJournal(ctx); err == nil {
			return &following{
				Parts: Parts{dir: m.dir, standing: m.standing, slot: &slot{}}, bookmark: &m.bookmark,
				own: &ownCopy{Copy: host.Borrow(m.dir.Directory, fresh, src.journal, nil)}, src: src,
			}, nil
		}
	}
	src.leave()
	if errors.Is(err, errDisconnected) {
		return nil, err
	}
	return nil, noOwner(err)
}

// fill copies the owner's objects, and replays just as far as makes them one disk: the rest may not be due.
func (m *mender) fill(ctx context.Context, s *following, old *donor) error {
	next, fresh := s.own, s.own.Replica
	defer m.standing.setProgress(nil)
	if next.unsynced() {
		m.dir.Log.Info("this node's copy is filled from the owner", "anew", old.replica != nil)
		if _, err := s.fill(ctx, old); err != nil {
			return err
		}
	}
	if _, err := m.heads.locate(ctx, fresh, m.bookmark.Sequence()); err != nil {
		return err
	}
	next.Tail.Rebase()
	if reach := fresh.Reach(); reach != 0 {
		err := next.Tail.While(ctx, func(ctx context.Context) error {
			if err := replayTo(ctx, next, reach); err != nil {
				return err
			}
			return next.Tail.Drain(ctx)
		})
		if err != nil {
			return err
		}
	}
	if delay, _ := m.dir.ownersDelay(); delay > 0 {
		return fresh.Notes().NoteDue(next.Tail.LastSequence())
	}
	return nil
}

// tend repairs what an open copy cannot read, until ctx ends. errDamaged: that does not do, and there is an owner
// to resync from. rejoined: the journal has begun anew under the copy, as it does after a resync of the owner.
func (m *mender) tend(ctx context.Context, own *ownCopy, rejoined bool) error {
	learnt := !rejoined || m.learnResyncs(ctx, own.Replica) == nil
	for wait.Sleep(ctx, wait.Until(damageAge)) {
		learnt = learnt || m.learnResyncs(ctx, own.Replica) == nil
		m.heads.makeUp(ctx, own.Tail.Marks().Logged.Position)
		if damageOf(own.Replica) == nil {
			continue
		}
		if _, err := m.heads.ask(ctx); err != nil {
			own.Replica.Reader().ReadAgain()
			continue
		}
		m.repair(ctx, own.Replica)
		if why := damageOf(own.Replica); why != nil {
			if time.Since(m.mended) > mendRest {
				return fmt.Errorf("%w: %w", errDamaged, why)
			}
			wait.Sleep(ctx, m.dir.timeouts.StuckBackoff)
		}
	}
	return nil
}

// repair overwrites with the owner's what cannot be read.
func (m *mender) repair(ctx context.Context, r *store.Store) {
	tried := map[string]bool{}
	for _, place := range r.Reader().Unreadable() {
		image, ok := r.Lookup(place.Image)
		if !ok || tried[place.Image] {
			continue
		}
		tried[place.Image] = true
		done, err := host.Repair{Replica: r, Others: []host.Holding{ownerOf(m.dir)}}.Image(ctx, image, func(rpc.Progress) {})
		m.dir.Log.Warn("what this node's copy cannot read was asked of the owner", "image", place.Image, "repaired", done.Repaired, "left", len(done.Left), "error", err)
	}
}

// checkRoom is [fillRoom.check] for the copy beside the folder, and drops that if writers need its room.
func (m *mender) checkRoom() error {
	fsys, folder := m.dir.Service.FS, m.dir.Folder()
	err := m.room.check(m.dir.Service.Bus, func() uint64 {
		fresh, err := store.Open(fsys, store.Beside(folder))
		if err != nil {
			return 0
		}
		defer func() { _ = fresh.Close() }() // it was only read
		if fresh.Complete() {                // it may be taking the old one's place
			return 0
		}
		return fresh.Compactor().Used()
	}, m.dir.timeouts.Crowded, time.Now())
	if errors.Is(err, errStartOver) {
		err = errors.Join(err, store.Drop(fsys, folder))
	}
	return err
}
