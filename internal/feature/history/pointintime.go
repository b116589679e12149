package history

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// clockSkewMax is how far in the future a time may be and still mean the present. The caller has its own clock.
const clockSkewMax = 5 * time.Second

// Find resolves a point in time to a journal position, and fails if the copy cannot rebuild the state at that position.
// A zero m means the present. For the present, an owner first recalls its clients' leases, so that their cached writes
// are included. c describes the same copy.
func (hm *Manager) Find(ctx context.Context, c host.Catalog, m api.PointInTime) (api.ResolvedPoint, error) {
	if m == (api.PointInTime{}) && c.RecallLeases != nil {
		release, err := c.RecallLeases(ctx)
		if err != nil {
			return api.ResolvedPoint{}, err
		}
		defer release()
	}
	if err := c.AwaitSettled(ctx); err != nil {
		return api.ResolvedPoint{}, err
	}
	if !c.Store.Complete() {
		return api.ResolvedPoint{}, fault.New(fault.NotReady, "the copy of %s here is not complete yet", c.Name)
	}
	position, note, err := hm.positionOf(ctx, c, m)
	if err != nil {
		return api.ResolvedPoint{}, err
	}
	path, err := hm.pathTo(ctx, position)
	return api.ResolvedPoint{Time: path.time, Position: position, ClockNote: note}, err
}

// timeForms has examples for the error about an unknown mark. A time in an unknown form is taken for a mark's name.
const timeForms = "14:03, 'yesterday 14:03', '2026-12-18 14:03' or '10m ago'"

// positionOf returns the journal position that m means. m has the name of a restore point (a mark), a position or a
// time, or is zero for the present. clockNote warns if a time is ambiguous because clocks disagreed. positionOf does
// not check that the copy can rebuild the state at the position.
func (hm *Manager) positionOf(ctx context.Context, c host.Catalog, m api.PointInTime) (_ events.Position, clockNote string, _ error) {
	switch {
	case m.Mark != "":
		if mark := c.Store.RestorePoints().Mark(m.Mark); mark != nil {
			return mark.Position, "", nil
		}
		return 0, "", fault.New(fault.NotFound, "%s has no mark %.100q (a time is written like %s)", c.Name, m.Mark, timeForms)
	case m.Position != 0:
		return m.Position, "", nil
	case time.Until(m.Time.Time()) > clockSkewMax:
		return 0, "", fault.New(fault.Usage, "%s lies in the future", m.Time.Time().UTC().Format(time.RFC3339))
	case m.Time == 0 && c.ReadOnly: // a delayed replica has logged more than it shows
		return c.Store.Applied().Position, "", nil
	case m.Time == 0:
		return hm.copy.Applier.Marks().Logged.Position, "", nil
	}
	return hm.positionAt(ctx, m.Time)
}

func (hm *Manager) message(ctx context.Context, sequence uint64) (events.JournalMessage, error) {
	m, err := hm.copy.Journal.Get(ctx, sequence)
	if err != nil {
		return nil, err
	}
	return events.DecodeJournal(m.Data)
}

// replayPath describes how to rebuild the state at a position: start from a restore point, and replay the messages with
// the sequences first to last, which contain the restore point and the position. Both are zero if the position is the
// restore point's.
type replayPath struct {
	point       *store.RestorePoint
	first, last uint64
	time        events.Instant // of the position
	bytes       uint64         // approximate size of the messages
}

// pathTo plans how to rebuild the directory's state at a position: from which restore point to start, and which journal
// messages to replay. It may sync the journal. It fails if the history does not reach the position, or if the position
// is in the middle of a restore.
func (hm *Manager) pathTo(ctx context.Context, position events.Position) (path replayPath, err error) {
	c := hm.copy
	path.point = host.PointBefore(c.Store, position)
	if path.point == nil {
		return path, hm.explainUnreachable(ctx, applier.ErrTrimmed)
	}
	path.time = path.point.Time
	if path.point.Position == position {
		return path, nil
	}

	restoresOnPath := func(j store.Job) bool {
		if j.Intent.Type != events.JobRestore || j.ID() >= position {
			return false
		}
		return j.Open() || path.point.Position < j.Concluded.Position
	}
	if job, ok := c.Store.Jobs().Find(restoresOnPath); ok {
		// If the restore ended before the position, the path should start at the restore point at the restore's end. It
		// starts earlier, so that restore point is gone.
		if !job.Open() && job.Concluded.Position <= position {
			return path, hm.explainUnreachable(ctx, applier.ErrTrimmed)
		}
		return path, fault.New(fault.NotFound, "at %v %s was being restored; %v is the last moment before that",
			position, c.Dir.Name, job.ID())
	}

	if err := c.Applier.Sync(ctx); err != nil { // a position that may still be lost must not be offered
		return path, err
	}
	if position > c.Applier.Marks().Safe.Position {
		return path, hm.explainUnreachable(ctx, applier.ErrAhead)
	}

	path.first, err = applier.Locate(ctx, c.Journal, path.point.Position)
	if err == nil {
		path.last, err = applier.Locate(ctx, c.Journal, position)
	}
	if errors.Is(err, applier.ErrAhead) { // the copy has reached the position, but its journal is empty
		err = applier.ErrTrimmed
	}
	if err != nil {
		return path, hm.explainUnreachable(ctx, err)
	}
	last, err := hm.message(ctx, path.last)
	if err != nil {
		return path, err
	}
	path.time = last.Ends().Time
	path.bytes = last.Ends().Bytes - path.point.Bytes
	return path, nil
}

// explainUnreachable turns the applier's error about a point in time into one for the user, which states what can be
// reached instead. Other errors are returned unchanged.
func (hm *Manager) explainUnreachable(ctx context.Context, why error) error {
	name := hm.copy.Dir.Name
	switch {
	case errors.Is(why, applier.ErrAhead):
		return fault.New(fault.NotFound, "%s has not come so far here: it is at %v", name, hm.copy.Applier.Marks().Logged.Position)
	case errors.Is(why, applier.ErrDiverged):
		return fault.New(fault.NotFound, "the history of %s has no such position", name)
	case !errors.Is(why, applier.ErrTrimmed):
		return why
	}
	primary := hm.copy.PrimaryPlace()
	past, err := hm.Info(ctx)
	switch {
	case err != nil:
		return err
	case past.Reaches != nil:
		return fault.New(fault.NotFound, "the history of %s reaches back to %s (%v) here; before that there are only marks",
			name, past.Reaches.Time.Time().UTC().Format(time.RFC3339Nano), past.Reaches.Position)
	case past.KeepSeconds > 0:
		return fault.New(fault.NotFound, "the history of %s begins with the next restore point here; "+
			"until then there are only marks, which `%s` sets at its primary",
			name, primary.Command("mark", primary.NameOf(name), "NAME"))
	}
	return fault.New(fault.NotFound, "%s keeps no history, so there are only marks; `%s` at its primary begins one",
		name, primary.Command("history", "set", primary.NameOf(name), "--keep", "48h"))
}

// Fork rebuilds the directory as it was at a position, as the content of a new store in folder. It also returns the
// time of that position. The caller must discard the fork.
func (hm *Manager) Fork(
	ctx context.Context, position events.Position, folder string, id store.Identity, onProgress func(rpc.Progress),
) (*store.Fork, events.Instant, error) {
	path, err := hm.pathTo(ctx, position)
	if err != nil {
		return nil, 0, err
	}
	fork, err := hm.replay(ctx, path, position, folder, id, onProgress)
	if err != nil {
		return nil, 0, err
	}

	// If damaged blocks have spoiled the fork and can be repaired, make the fork again.
	if repaired, _ := hm.copy.Catalog().TryRepair(ctx, host.RepairWait, fork.Spoilers()...); repaired {
		if err := fork.Discard(); err != nil {
			return fork, path.time, err
		}
		fork, err = hm.replay(ctx, path, position, folder, id, onProgress)
	}
	return fork, path.time, err
}

// replay rebuilds the directory's state at a position as a fork, the content of a new store in folder. It starts from
// the restore point of path, and applies the journal's messages up to the position.
func (hm *Manager) replay(
	ctx context.Context, path replayPath, position events.Position, folder string, id store.Identity, onProgress func(rpc.Progress),
) (*store.Fork, error) {
	fork, err := hm.copy.Store.Fork(folder, id, path.point.Position, position)
	if err != nil {
		return nil, err
	}
	fork.Admit = hm.admitFork
	if path.last != 0 { // zero: the position is that of the restore point
		var reached events.Position
		err = hm.read(ctx, path.first, path.last, func(m events.JournalMessage) error {
			reached = m.Ends().Position
			onProgress(rpc.Progress{Bytes: m.Ends().Bytes - path.point.Bytes, BytesTotal: path.bytes})
			return fork.Replay(m)
		})
		if err == nil && reached < position {
			err = fmt.Errorf("the journal ends at %v: %w", reached, applier.ErrTrimmed)
		}
	}
	if err == nil {
		err = fork.FinishReplay()
	}
	if err != nil {
		return nil, errors.Join(err, fork.Discard())
	}
	return fork, nil
}

// admitFork accounts for bytes that the replay of a fork is about to write, and refuses them if they would use the
// disk's reserve. A fork that is refused is discarded.
func (hm *Manager) admitFork(bytes uint64) error {
	disks := hm.copy.Dir.Service.Space
	if err := disks.FitsBackground(bytes); err != nil {
		return fault.New(fault.NoSpace, "there is no room to replay the history of %s: %w", hm.copy.Dir.Name, err)
	}
	disks.Wrote(int(bytes))
	return nil
}

// read passes the journal's messages with the sequences from first to last to the callback each. It checks that every
// message continues the previous one.
func (hm *Manager) read(ctx context.Context, first, last uint64, each func(events.JournalMessage) error) error {
	var previous events.Mark
	next := first
	return hm.copy.Journal.ReadTo(ctx, first, last, func(stored bus.Message) error {
		m, err := events.DecodeJournal(stored.Data)
		switch {
		case err != nil:
			return fmt.Errorf("message %d: %w", stored.Sequence, err)
		case stored.Sequence != next:
			return fault.New(fault.NotFound, "the journal was cut meanwhile: %w", applier.ErrTrimmed)
		case next > first && !m.Follows(previous):
			return fault.New(fault.Corrupt, "message %d of the journal does not continue %v", stored.Sequence, previous.Position)
		}
		previous = m.Ends()
		next++
		return each(m)
	})
}

// clone serves [api.PastClone]. It builds the store of a new directory, either from one image's snapshot or from the
// whole directory as it was at a position.
func (hm *Manager) clone(ctx context.Context, r api.PastCloneRequest, onProgress func(rpc.Progress)) (api.Nothing, error) {
	d := hm.copy.Dir
	return api.Nothing{}, BuildClone(d.Service, d.Name.String(), r, diskspace.Data, func(folder string, id store.Identity) error {
		if r.Image != nil {
			return hm.copy.Store.CloneSnapshot(ctx, folder, id, *r.Image, events.InstantOf(time.Now()))
		}
		fork, at, err := hm.Fork(ctx, r.Position, folder, id, onProgress)
		if err != nil {
			return err
		}
		return errors.Join(fork.Install(ctx, at), fork.Discard())
	})
}

// BuildClone checks a request to clone the directory called source, and calls build to make the clone's store in a new
// folder. use says which limit of disk space applies. If the folder exists already, BuildClone succeeds without
// building, because the reply to an earlier request may have been lost.
func BuildClone(
	s *host.Service, source string, r api.PastCloneRequest, use diskspace.Use, build func(folder string, id store.Identity) error,
) error {
	// The id becomes the name of a folder, so it must not be an arbitrary path.
	if ok, _ := regexp.MatchString(`^[0-9a-f]{16}$`, string(r.Into)); !ok {
		return fault.New(fault.Usage, "%.40q is no id of a directory", r.Into)
	}
	if r.Node != s.Node.Name {
		return fault.New(fault.NotReady, "the files of %s are at node %s, not at %.100s", source, s.Node.Name, r.Node)
	}
	folder := s.Node.ReplicaDir(r.Into)
	if exists, err := s.FS.Exists(folder); exists || err != nil {
		return err
	}
	if err := s.Space.Check(use); err != nil { // a clone needs files even if nothing is replayed
		return fault.New(fault.NoSpace, "there is no room for a clone of %s: %w", source, err)
	}
	return build(folder, store.Identity{Directory: r.Into, Name: r.Name, History: string(r.Into)})
}
