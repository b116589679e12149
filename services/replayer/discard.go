package replayer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

// discard deletes the copy of a directory that this node kept when the directory left it, and
// answers with why not where anything of it could be needed. All of this must hold:
//
//   - nobody at this node has the copy open;
//   - nothing is kept beside it that is this node's alone: no side that a resync gave up, and no image that was
//     removed whose time is not over;
//   - a follower at another node of the site holds the directory, follows its primary, has a
//     complete copy, and goes on with all of the history that this copy has.
//
// So there are two others at least that have every byte of it. The site's journal is left alone.
// The first step of deleting takes the metadata, without which a folder is no copy: a crash
// leaves the whole copy, or what is deleted when this is asked again, or the directory comes.
func (s *Service) discard(ctx context.Context, id events.DirectoryID, name events.DirectoryName) error {
	fsys, dir := s.deps.FS, s.deps.Node.ReplicaDir(id)
	if !s.follows(id) {
		if err := s.shared.Replace(id, name); err != nil { // what was decided before comes first
			return err
		}
	}
	ours, err := s.spared(id)
	if errors.Is(err, store.ErrNotFound) {
		return errors.Join(s.erased(id), store.DropAll(fsys, dir)) // an earlier one was cut short
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.deps.Timeouts.Discard)
	defer cancel()
	if err := s.heldWhole(ctx, id, ours); err != nil {
		return err
	}
	if err := errors.Join(store.Destroy(fsys, dir), store.DropAll(fsys, dir)); err != nil {
		return fmt.Errorf("discard the old copy of %s: %w", name, err)
	}
	s.deps.Log.Info("an old copy was deleted: another node has all that was in it", "directory", name.String(), "position", ours.End.Position.String())
	return nil
}

// needed returns why discard would not delete a copy now; nil if it would. Who takes the directory
// over at that moment finds the copy in use, and tries again.
func (s *Service) needed(ctx context.Context, r api.OldCopyRequest) error {
	ours, err := s.spared(r.ID)
	if errors.Is(err, store.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.deps.Timeouts.Discard)
	defer cancel()
	return s.heldWhole(ctx, r.ID, ours)
}

func (s *Service) follows(id events.DirectoryID) bool {
	return s.followers.Get(id) != nil || s.keepers.Get(id) != nil
}

// erased deletes what an interrupted deletion has left of a copy.
func (s *Service) erased(id events.DirectoryID) error {
	dir := s.deps.Node.ReplicaDir(id)
	if there, err := s.deps.FS.Exists(dir); err != nil || !there {
		return err
	}
	return store.Destroy(s.deps.FS, dir)
}

// spared returns the history of a copy that nobody at this node needs; [store.ErrNotFound] if
// there is none.
func (s *Service) spared(id events.DirectoryID) (lineage.History, error) {
	dir := s.deps.Node.ReplicaDir(id)
	if s.follows(id) {
		return lineage.History{}, fault.New(fault.Busy, "it is in use there")
	}
	refused, err := store.RefusedFolders(s.deps.FS, dir)
	if err != nil {
		return lineage.History{}, err
	}
	for _, folder := range refused {
		if err := s.givenUp(folder); err != nil {
			return lineage.History{}, err
		}
	}
	r, err := store.Open(s.deps.FS, dir)
	if err != nil {
		return lineage.History{}, err
	}
	ours := host.HistoryOf(r)
	return ours, errors.Join(trashKept(r), r.Close())
}

// heldWhole returns an error unless a follower at another node of the site has all of a history,
// and its primary can be heard.
func (s *Service) heldWhole(ctx context.Context, id events.DirectoryID, ours lineage.History) error {
	conn := s.deps.Bus.Conn()
	status, err := rpc.Call[api.Status](ctx, conn, api.HostSubject(id, api.DirectoryStatus), api.Nothing{})
	if err != nil {
		return fault.New(fault.NotReady, "whoever holds the directory now does not answer: %w", err)
	}
	if status.Node == s.deps.Node.Name || status.Role != events.Slave || status.State != string(Replaying) {
		return fault.New(fault.NotReady, "node %s, which has the directory as a %s, does not follow its primary now (%s)", status.Node, overview.RoleName(status.Role), status.State)
	}
	if len(status.Aside)+len(status.Unreadable) > 0 {
		return fault.New(fault.Busy, "the copy at node %s lacks something: `tidemark status` tells what", status.Node)
	}
	theirs, err := host.Holding{Conn: conn, Directory: id, Self: s.deps.Node.Site.UUID}.History(ctx, ours)
	if err != nil {
		return fault.New(fault.NotReady, "how far the copy at node %s reaches is not known: %w", status.Node, err)
	}
	if ours.End != (events.Mark{}) && !theirs.Covers(ours) {
		return fault.New(fault.Busy, "it may hold what the copy at node %s does not: it is at %v, that one at %v (%s)",
			status.Node, ours.End.Position, theirs.End.Position, lineage.Compare(ours, theirs).Kind)
	}
	return nil
}

// trashKept returns an error while a copy that nobody holds has an image that was removed and is still to be
// kept. Nobody gives up there what is over.
func trashKept(r *store.Store) error {
	keep, until := r.Trash().KeepsRemoved(), time.Now()
	for _, t := range r.Trash().Images() {
		if end := t.Since.Time().Add(keep); end.After(until) {
			until = end
		}
	}
	if !until.After(time.Now()) {
		return nil
	}
	return fault.New(fault.Busy, "images that were removed at the primary are kept in it until %s", until.Format(time.RFC3339))
}

// givenUp returns an error if something is still to be kept of a copy whose place was taken.
func (s *Service) givenUp(folder string) error {
	r, err := store.Open(s.deps.FS, folder)
	if err == nil && len(r.Images()) == 0 {
		return errors.Join(trashKept(r), r.Close())
	}
	if err == nil {
		_ = r.Close() // it was only read
	}
	return fault.New(fault.Busy, "what a resync gave up is kept beside it, as conflict images")
}
