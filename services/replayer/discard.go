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
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
	"tidemark/services/replayer/internal/follow"
)

// discard deletes the old copy that this node retained when the directory moved away. If any of its data could still be
// needed, it returns the reason instead. All of this must be true:
//
//   - The copy is not open at this node.
//   - It has no data that exists only here: no conflict images from a resync, and no removed image within its
//     retention.
//   - A follower at another node of the site hosts the directory, follows its primary, has a complete copy, and its
//     history includes all of this copy's.
//
// So at least two other copies have every byte. The site's journal is not touched. The metadata are deleted first, and
// without them a folder is not a copy. So a crash leaves either the whole copy, or remnants that the next discard or
// acquire deletes.
func (s *Service) discard(ctx context.Context, id events.DirectoryID, name events.DirectoryName) error {
	fsys := s.deps.FS
	dir := s.deps.Node.ReplicaDir(id)
	if !s.isHosting(id) {
		if err := s.shared.Replace(id, name); err != nil { // finish a pending swap first
			return err
		}
	}
	localHistory, err := s.historyIfDiscardable(id)
	if errors.Is(err, store.ErrNotFound) {
		return errors.Join(s.removeRemnants(id), store.DropAll(fsys, dir)) // an earlier discard was interrupted
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.deps.Timeouts.Discard)
	defer cancel()
	if err := s.checkHostCovers(ctx, id, localHistory); err != nil {
		return err
	}
	if err := errors.Join(store.Destroy(fsys, dir), store.DropAll(fsys, dir)); err != nil {
		return fmt.Errorf("discard the old copy of %s: %w", name, err)
	}
	s.deps.Log.Info("an old copy was deleted: another node has all of its data",
		"directory", name.String(), "position", localHistory.End.Position.String())
	return nil
}

// checkDiscard returns why discard would refuse to delete a copy now, or nil. It opens the copy for a moment. If the
// node tries to host the directory just then, that attempt finds the copy in use and is retried.
func (s *Service) checkDiscard(ctx context.Context, r api.OldCopyRequest) error {
	localHistory, err := s.historyIfDiscardable(r.ID)
	if errors.Is(err, store.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.deps.Timeouts.Discard)
	defer cancel()
	return s.checkHostCovers(ctx, r.ID, localHistory)
}

func (s *Service) isHosting(id events.DirectoryID) bool {
	return s.followers.Get(id) != nil || s.standbys.Get(id) != nil
}

// removeRemnants deletes what an interrupted deletion has left of the node's copy of a directory.
func (s *Service) removeRemnants(id events.DirectoryID) error {
	dir := s.deps.Node.ReplicaDir(id)
	if exists, err := s.deps.FS.Exists(dir); err != nil || !exists {
		return err
	}
	return store.Destroy(s.deps.FS, dir)
}

// historyIfDiscardable opens the node's copy and returns its history. It returns an error if the copy is in use or has
// data to retain, and [store.ErrNotFound] if there is no copy.
func (s *Service) historyIfDiscardable(id events.DirectoryID) (lineage.History, error) {
	dir := s.deps.Node.ReplicaDir(id)
	if s.isHosting(id) {
		return lineage.History{}, fault.New(fault.Busy, "it is in use there")
	}
	refused, err := store.RefusedFolders(s.deps.FS, dir)
	if err != nil {
		return lineage.History{}, err
	}
	for _, folder := range refused {
		if err := s.checkReplacedCopy(folder); err != nil {
			return lineage.History{}, err
		}
	}
	r, err := store.OpenCopy(s.deps.FS, dir, id)
	if err != nil {
		return lineage.History{}, err
	}
	localHistory := host.HistoryOf(r)
	return localHistory, errors.Join(checkTrashExpired(r), r.Close())
}

// checkHostCovers checks that the directory's current host makes this node's old copy, whose history is localHistory,
// redundant. The host must be a replica at another node of the site that follows its primary now. Its copy must be
// undamaged and must contain all of localHistory. The error says which condition is not met.
func (s *Service) checkHostCovers(ctx context.Context, id events.DirectoryID, localHistory lineage.History) error {
	conn := s.deps.Bus.Conn()
	status, err := api.DirectoryStatus.Call(ctx, api.ToHost(conn, id), api.Nothing{})
	if err != nil {
		return fault.New(fault.NotReady, "the directory's current host does not answer: %w", err)
	}
	follows := status.Role == events.Slave && status.State == string(follow.Replaying)
	if status.Node == s.deps.Node.Name || !follows {
		return fault.New(fault.NotReady, "node %s, which has the directory as a %s, does not follow its primary now (%s)",
			status.Node, overview.RoleName(status.Role), status.State)
	}
	if len(status.Quarantined)+len(status.Unreadable) > 0 {
		return fault.New(fault.Busy, "the copy at node %s has quarantined or unreadable images: see `%s`", status.Node, hints.Command("status"))
	}
	hostHistory, err := host.RemoteCopy{Conn: conn, Directory: id, Self: s.deps.Node.Site.UUID}.History(ctx, localHistory)
	if err != nil {
		return fault.New(fault.NotReady, "the position of the copy at node %s is unknown: %w", status.Node, err)
	}
	if localHistory.End != (events.Mark{}) && !hostHistory.Covers(localHistory) {
		return fault.New(fault.Busy, "it may have writes that the copy at node %s lacks: it is at %v, that one at %v (%s)",
			status.Node, localHistory.End.Position, hostHistory.End.Position, lineage.Compare(localHistory, hostHistory).Kind)
	}
	return nil
}

// checkTrashExpired returns an error if the trash of an old copy still has an image whose retention has not ended. It
// looks at each image's time of removal, because nothing purges expired images from a copy that is no longer hosted.
func checkTrashExpired(r *store.Store) error {
	retention := r.Trash().Retention()
	until := time.Now()
	for _, t := range r.Trash().Images() {
		if end := t.Since.Time().Add(retention); end.After(until) {
			until = end
		}
	}
	if !until.After(time.Now()) {
		return nil
	}
	return fault.New(fault.Busy, "images that were removed at the primary are kept in it until %s", until.Format(time.RFC3339))
}

// checkReplacedCopy returns nil if the copy in folder, which a resync has replaced, may be deleted. The images that are
// left in such a copy are conflict images: they hold writes that the resync discarded. It returns an error if the copy
// has such images or unexpired trash, or cannot be opened.
func (s *Service) checkReplacedCopy(folder string) error {
	r, err := store.Open(s.deps.FS, folder)
	if err == nil {
		if len(r.Images()) == 0 {
			return errors.Join(checkTrashExpired(r), r.Close())
		}
		_ = r.Close() // it was only read
	}
	return fault.New(fault.Busy, "it has writes that a resync discarded, which are kept as conflict images")
}
