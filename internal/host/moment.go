package host

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/hints"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// clockSkewMax is how far in the future a time may be and still mean the present. The caller has its own clock.
const clockSkewMax = 5 * time.Second

// Find resolves a point in time to a position, if the copy can reach it. c describes the same copy.
func (p *Past) Find(ctx context.Context, c Catalog, m api.Moment) (api.Reached, error) {
	if m == (api.Moment{}) && c.CallIn != nil {
		release, err := c.CallIn(ctx)
		if err != nil {
			return api.Reached{}, err
		}
		defer release()
	}
	if err := c.settle(ctx); err != nil {
		return api.Reached{}, err
	}
	if !c.Replica.Complete() {
		return api.Reached{}, fault.New(fault.NotReady, "the copy of %s here is not complete yet", c.Name)
	}
	position, err := p.positionOf(ctx, c, m)
	if err != nil {
		return api.Reached{}, err
	}
	path, err := p.pathTo(ctx, position)
	return api.Reached{Time: path.time, Position: position}, err
}

func (p *Past) positionOf(ctx context.Context, c Catalog, m api.Moment) (events.Position, error) {
	switch {
	case m.Mark != "":
		if mark := c.Replica.Past().Mark(m.Mark); mark != nil {
			return mark.Position, nil
		}
		return 0, fault.New(fault.NotFound, "%s has no mark %.100q", c.Name, m.Mark)
	case m.Position != 0:
		return m.Position, nil
	case time.Until(m.Time.Time()) > clockSkewMax:
		return 0, fault.New(fault.Usage, "%s lies in the future", m.Time.Time().UTC().Format(time.RFC3339))
	case m.Time == 0 && c.ReadOnly: // a delayed replica has logged more than it shows
		return c.Replica.Applied().Position, nil
	case m.Time == 0:
		return p.copy.Tail.Marks().Logged.Position, nil
	}
	if err := p.copy.Tail.Sync(ctx); err != nil { // writes acknowledged from a front log may not be in the stream yet
		return 0, err
	}
	sequence, err := applier.LocateTime(ctx, p.copy.Journal, m.Time)
	if err != nil {
		return 0, p.unreachable(ctx, err)
	}
	message, err := p.message(ctx, sequence)
	if err != nil {
		return 0, err
	}
	return message.Ends().Position, nil
}

func (p *Past) message(ctx context.Context, sequence uint64) (events.JournalMessage, error) {
	m, err := p.copy.Journal.Get(ctx, sequence)
	if err != nil {
		return nil, err
	}
	return events.DecodeJournal(m.Data)
}

// replayPath leads to a position. It is a restore point, and the messages from the one that contains the restore point
// to the one that contains the position. There are no messages if the two positions are equal.
type replayPath struct {
	point       *store.RestorePoint
	first, last uint64
	time        events.Instant // of the position
	bytes       uint64         // approximate size of the messages
}

func (p *Past) pathTo(ctx context.Context, position events.Position) (w replayPath, err error) {
	c := p.copy
	if w.point = pointBefore(c.Replica, position); w.point == nil {
		return w, p.unreachable(ctx, applier.ErrTrimmed)
	}
	if w.time = w.point.Time; w.point.Position == position {
		return w, nil
	}
	if job, ok := c.Replica.Jobs().Find(func(j store.Job) bool {
		return j.Intent.Type == events.JobRestore && j.ID() < position && (j.Open() || w.point.Position < j.Concluded.Position)
	}); ok {
		if !job.Open() && job.Concluded.Position <= position { // the restore point at its end is gone
			return w, p.unreachable(ctx, applier.ErrTrimmed)
		}
		return w, fault.New(fault.NotFound, "at %v %s was being restored; %v is the last moment before that", position, c.Dir.Name, job.ID())
	}
	if err := c.Tail.Sync(ctx); err != nil { // a position that may still be lost must not be offered
		return w, err
	}
	if position > c.Tail.Marks().Safe.Position {
		return w, p.unreachable(ctx, applier.ErrAhead)
	}
	if w.first, err = applier.Locate(ctx, c.Journal, w.point.Position); err == nil {
		w.last, err = applier.Locate(ctx, c.Journal, position)
	}
	if errors.Is(err, applier.ErrAhead) { // the copy has reached the position, but its journal is empty
		err = applier.ErrTrimmed
	}
	if err != nil {
		return w, p.unreachable(ctx, err)
	}
	last, err := p.message(ctx, w.last)
	if err == nil {
		w.time, w.bytes = last.Ends().Time, last.Ends().Bytes-w.point.Bytes
	}
	return w, err
}

// unreachable returns an error that explains why a point in time is not in the journal, and which ones are.
func (p *Past) unreachable(ctx context.Context, why error) error {
	name := p.copy.Dir.Name
	switch {
	case errors.Is(why, applier.ErrAhead):
		return fault.New(fault.NotFound, "%s has not come so far here: it is at %v", name, p.copy.Tail.Marks().Logged.Position)
	case errors.Is(why, applier.ErrDiverged):
		return fault.New(fault.NotFound, "the history of %s has no such position", name)
	case !errors.Is(why, applier.ErrTrimmed):
		return why
	}
	past, err := p.Info(ctx)
	switch {
	case err != nil:
		return err
	case past.Reaches != nil:
		return fault.New(fault.NotFound, "the history of %s reaches back to %s (%v) here; before that there are only marks",
			name, past.Reaches.Time.Time().UTC().Format(time.RFC3339Nano), past.Reaches.Position)
	case past.KeepSeconds > 0:
		return fault.New(fault.NotFound, "the history of %s begins with the next restore point here; until then there are only marks, which `%s` sets at its primary",
			name, hints.Command("mark", name.String(), "NAME"))
	}
	return fault.New(fault.NotFound, "%s keeps no history, so there are only marks; `%s` at its primary begins one",
		name, hints.Command("history", "set", name.String(), "--keep", "48h"))
}

// Fork returns the directory as it was at a position, for a new store in folder. The caller must discard the fork.
func (p *Past) Fork(ctx context.Context, position events.Position, folder string, id store.Identity, onProgress func(rpc.Progress)) (*store.Fork, events.Instant, error) {
	w, err := p.pathTo(ctx, position)
	if err != nil {
		return nil, 0, err
	}
	fork, err := p.copy.Replica.Fork(folder, id, w.point.Position, position)
	if err != nil {
		return nil, 0, err
	}
	fork.Admit = p.admitFork
	if w.last != 0 {
		var reached events.Position
		err = p.read(ctx, w.first, w.last, func(m events.JournalMessage) error {
			reached = m.Ends().Position
			onProgress(rpc.Progress{Bytes: m.Ends().Bytes - w.point.Bytes, BytesTotal: w.bytes})
			return fork.Replay(m)
		})
		if err == nil && reached < position {
			err = fmt.Errorf("the journal ends at %v: %w", reached, applier.ErrTrimmed)
		}
	}
	if err == nil {
		err = fork.Arrive()
	}
	if err != nil {
		return nil, 0, errors.Join(err, fork.Discard())
	}
	return fork, w.time, nil
}

// admitFork prevents the replay of a fork from using the disk's reserve. A fork that is refused is discarded.
func (p *Past) admitFork(bytes uint64) error {
	disks := p.copy.Dir.Service.Bus
	if err := disks.FitsBackground(bytes); err != nil {
		return fault.New(fault.NoSpace, "there is no room to replay the history of %s: %w", p.copy.Dir.Name, err)
	}
	disks.Wrote(int(bytes))
	return nil
}

// read calls each for the journal's messages from first to last, and checks that each continues the previous one.
func (p *Past) read(ctx context.Context, first, last uint64, each func(events.JournalMessage) error) error {
	var previous events.Mark
	next := first
	return p.copy.Journal.ReadTo(ctx, first, last, func(stored bus.Message) error {
		m, err := events.DecodeJournal(stored.Data)
		switch {
		case err != nil:
			return fmt.Errorf("message %d: %w", stored.Sequence, err)
		case stored.Sequence != next:
			return fault.New(fault.NotFound, "the journal was cut meanwhile: %w", applier.ErrTrimmed)
		case next > first && !m.Follows(previous):
			return fault.New(fault.Corrupt, "message %d of the journal does not continue %v", stored.Sequence, previous.Position)
		}
		previous, next = m.Ends(), next+1
		return each(m)
	})
}

// clone serves [api.PastClone]. An existing clone is left as it is, because the reply may have been lost.
func (p *Past) clone(ctx context.Context, r api.PastCloneRequest, onProgress func(rpc.Progress)) (api.Nothing, error) {
	d := p.copy.Dir
	if ok, _ := regexp.MatchString(`^[0-9a-f]{16}$`, string(r.Into)); !ok { // it names a folder
		return api.Nothing{}, fault.New(fault.Usage, "%.40q is no id of a directory", r.Into)
	}
	if r.Node != d.Service.Node.Name {
		return api.Nothing{}, fault.New(fault.NotReady, "the files of %s are at node %s, not at %.100s", d.Name, d.Service.Node.Name, r.Node)
	}
	folder := d.Service.Node.ReplicaDir(r.Into)
	if there, err := d.Service.FS.Exists(folder); there || err != nil {
		return api.Nothing{}, err
	}
	if err := d.Service.Bus.Room(diskspace.Data); err != nil { // a clone needs files even if nothing is replayed
		return api.Nothing{}, fault.New(fault.NoSpace, "there is no room for a clone of %s: %w", d.Name, err)
	}
	fork, at, err := p.Fork(ctx, r.Position, folder, store.Identity{Directory: r.Into, Name: r.Name, History: string(r.Into)}, onProgress)
	if err != nil {
		return api.Nothing{}, err
	}
	return api.Nothing{}, errors.Join(fork.Settle(ctx, at), fork.Discard())
}
