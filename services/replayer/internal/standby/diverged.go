package standby

import (
	"context"
	"errors"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
	"tidemark/services/replayer/internal/follow"
)

// histories holds the inputs for deciding whether a standby has writes that its owner lacks.
type histories struct {
	standby, owner lineage.History
	// applied is how far the files may have been written after their last checkpoint; zero if no further.
	applied events.Mark
	// logged is the end of the owner's journal, which the owner may not have applied yet.
	logged events.Position
	// resynced is set if the owner has carried out a resync that the copy has not recorded.
	resynced bool
	site     string // this site's UUID
}

// surplus describes the writes that a standby has and its owner lacks. There are none unless exists is set.
type surplus struct {
	exists bool
	// ahead is set if the owner's history is a prefix of the copy's, so the owner may still get the rest.
	ahead           bool
	common, applied events.Position
}

// surplus determines whether the standby has writes that its owner lacks, so that its files must not be deleted.
// Histories that cannot be compared count as diverged, because files may be deleted only with proof that the owner has
// all their writes. Writes that a resync of the owner has discarded on purpose do not count.
func (c histories) surplus() surplus {
	relation := lineage.Compare(c.standby, c.owner)
	ahead := relation.Kind == lineage.Ahead
	lost := !relation.Ours.ClaimsOnly()
	if ahead && c.logged >= c.standby.End.Position { // the owner has the rest in its journal
		lost = false
	}
	s := surplus{exists: lost, ahead: lost && ahead, common: relation.Common.Position}

	if c.applied != (events.Mark{}) { // the files may also have writes from after their last checkpoint
		uncommitted := lineage.History{ID: c.standby.ID, Tags: c.standby.Tags, End: c.applied}
		if lineage.Compare(uncommitted, c.owner).Kind == lineage.Diverged {
			s.exists = true
			s.applied = c.applied.Position
		}
	}

	// A resync discards writes in favor of another site's history, never of one that this site continued.
	ownerTags := relation.Theirs.Tags
	continuedHere := relation.Kind != lineage.OtherDirectory && len(ownerTags) > 0 && ownerTags[0].Site == c.site
	if c.resynced && !continuedHere {
		return surplus{}
	}
	return s
}

// openOld opens the files that are to be replaced or deleted. It returns nil if there are none, or they are damaged.
func openOld(dir *host.Directory) (*store.Store, error) {
	r, err := store.OpenCopy(dir.Service.FS, dir.Folder(), dir.ID)
	if store.Unavailable(err) {
		return nil, fmt.Errorf("%w; the copy may be intact, so it is not replaced: remove the cause, or move its folder away", err)
	}
	return r, nil
}

// surplusOf asks the directory's owner for its history, and describes the writes that old, a standby's store, has and
// the owner lacks. old may be nil. An error means that the files of old must be left alone for now: the owner does not
// answer, has not caught up with old yet, or shares no history with it.
func surplusOf(ctx context.Context, dir *follow.Directory, old *store.Store) (surplus, error) {
	if old == nil || !old.Complete() || old.Applied() == (events.Mark{}) {
		return surplus{}, nil
	}
	owner, err := newOwnerHeads(dir).queryOwner(ctx)
	if err != nil {
		return surplus{}, err
	}
	resynced, err := ownerResyncNumber(ctx, dir)
	if err != nil {
		return surplus{}, err
	}

	c := histories{
		standby:  host.HistoryOf(old),
		logged:   owner.Position.Position,
		resynced: resynced > old.Resynced(),
		site:     dir.Service.Node.Site.UUID,
	}
	ctx, cancel := context.WithTimeout(ctx, dir.Timeouts.Request)
	defer cancel()
	if c.owner, err = ownerOf(dir).History(ctx, c.standby); err != nil {
		return surplus{}, noOwner(err)
	}
	c.applied, _ = safeAfterCheckpoint(old)
	s := c.surplus()

	// An owner that had neither files nor a journal has restarted the history. This copy may be all that is left.
	relation := lineage.Compare(c.standby, c.owner)
	nothingInCommon := relation.Kind == lineage.Diverged && relation.Common.Position == 0
	if owner.Role == events.Master && nothingInCommon && c.standby.End.Entries > 0 {
		return s, fault.New(fault.Busy,
			"the owner at node %s has none of this copy's history, so the copy is left as it is; move %s away to give it up",
			owner.Node, dir.Folder())
	}
	if s.ahead {
		return s, fmt.Errorf("%w for the owner at node %s, which has not reached the copy's position %v",
			errUnavailable, owner.Node, c.standby.End.Position)
	}
	return s, nil
}

// keepSurplus is called before old, a standby's store, is replaced or deleted. If old has writes that the owner lacks,
// it marks the affected images as conflict images, and returns the name under which old is to be retained. Otherwise
// the name is empty.
func keepSurplus(ctx context.Context, dir *follow.Directory, old *store.Store) (string, error) {
	s, err := surplusOf(ctx, dir, old)
	if err != nil || !s.exists {
		return "", err
	}
	return dir.MarkDiverged(old, s.common, s.applied)
}

// Remove deletes the files of a standby that has lost its seat. Writes that exist only in those files or in a lost
// journal are retained as conflict images.
func Remove(ctx context.Context, dir *follow.Directory, lost LostJournals) error {
	salvage(ctx, dir, lost)
	if err := dir.Service.Replace(dir.ID, dir.Name); err != nil {
		return err
	}
	old, err := openOld(dir.Directory)
	if err != nil {
		return err
	}
	keep, err := keepSurplus(ctx, dir, old)
	if old != nil {
		err = errors.Join(err, old.Close())
	}
	if err != nil {
		return fault.New(fault.NotReady, "the copy of %s here is not deleted yet: %s", dir.Name, err)
	}
	return dir.RemoveSpare(keep)
}

// ownerOf returns a client for the directory at its owner.
func ownerOf(dir *follow.Directory) host.RemoteCopy {
	s := dir.Service
	return host.RemoteCopy{Conn: s.Bus.Conn(), Directory: dir.ID, Peer: events.PeerAdded{Site: s.Node.Site.Name}, Self: s.Node.Site.UUID}
}

// ownerResyncNumber returns the number of the last resync that the owner has carried out.
func ownerResyncNumber(ctx context.Context, dir *follow.Directory) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, dir.Timeouts.OwnerRequest)
	defer cancel()
	s := dir.Service
	owner, err := api.SyncCheck.Call(ctx, api.ToHost(s.Bus.Conn(), dir.ID),
		api.SyncCheckRequest{Follower: s.Followers.Self(), Site: s.Node.Site.UUID})
	if err != nil {
		return 0, noOwner(err)
	}
	return owner.Resynced, nil
}

// LostJournals gives access to this node's NATS replicas of journals from before the site lost some of their messages.
type LostJournals interface {
	Has(stream string) bool
	// Read calls f with the messages from a sequence on. A sequence may occur more than once.
	Read(stream string, from uint64, f func(sequence uint64, data []byte) error) error
}

// salvage rescues writes after the site's journal has lost messages. This node's own NATS server may still have its old
// replica of the journal, and the parameter lost gives access to it. A closed standby shows only its last checkpoint,
// so salvage applies the later messages from that old replica to the standby.
//
// If the site's journal lacks any of these messages, the standby is later found to have diverged, and is retained with
// them. A failure is only logged, because the messages remain in the old replica.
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

// applyLost brings the store r up to date from this node's old replica of a journal that the site has partly lost. The
// parameter lost gives access to that replica. applyLost applies the messages that follow the store's checkpoint, and
// then takes a new checkpoint. A write of several messages is applied only if all its parts are there. applyLost does
// nothing for a copy that is incomplete or applies with a delay.
func applyLost(ctx context.Context, r *store.Store, stream string, lost LostJournals) error {
	if _, delayed := r.Markers().RecordedDue(); delayed || !r.Complete() {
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
		mark = m.Ends()
		run = append(run, m)
		if batch, ok := m.(*events.Batch); ok && batch.Open() {
			return nil
		}
		err = r.ApplyRun(run, sequence)
		run = nil
		return err
	})
	_, checkpointErr := r.Checkpoint(context.WithoutCancel(ctx))
	return errors.Join(err, checkpointErr)
}
