package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// clockSkewMax is how far in the future a time may be and still mean the present. The caller has its own clock.
const clockSkewMax = 5 * time.Second

// Find resolves a point in time to a position, if the copy can reach it. The zero m means the present, for which an
// owner first recalls its clients' cached writes. c describes the same copy.
func (hm *HistoryManager) Find(ctx context.Context, c Catalog, m api.PointInTime) (api.ResolvedPoint, error) {
	if m == (api.PointInTime{}) && c.RecallLeases != nil {
		release, err := c.RecallLeases(ctx)
		if err != nil {
			return api.ResolvedPoint{}, err
		}
		defer release()
	}
	if err := c.awaitSettled(ctx); err != nil {
		return api.ResolvedPoint{}, err
	}
	if !c.Store.Complete() {
		return api.ResolvedPoint{}, fault.New(fault.NotReady, "the copy of %s here is not complete yet", c.Name)
	}
	position, err := hm.positionOf(ctx, c, m)
	if err != nil {
		return api.ResolvedPoint{}, err
	}
	path, err := hm.pathTo(ctx, position)
	return api.ResolvedPoint{Time: path.time, Position: position}, err
}

// positionOf resolves a mark's name, a position, a time or the present. It does not check that the result is reachable.
func (hm *HistoryManager) positionOf(ctx context.Context, c Catalog, m api.PointInTime) (events.Position, error) {
	switch {
	case m.Mark != "":
		if mark := c.Store.RestorePoints().Mark(m.Mark); mark != nil {
			return mark.Position, nil
		}
		return 0, fault.New(fault.NotFound, "%s has no mark %.100q", c.Name, m.Mark)
	case m.Position != 0:
		return m.Position, nil
	case time.Until(m.Time.Time()) > clockSkewMax:
		return 0, fault.New(fault.Usage, "%s lies in the future", m.Time.Time().UTC().Format(time.RFC3339))
	case m.Time == 0 && c.ReadOnly: // a delayed replica has logged more than it shows
		return c.Store.Applied().Position, nil
	case m.Time == 0:
		return hm.copy.Applier.Marks().Logged.Position, nil
	}
	if err := hm.copy.Applier.Sync(ctx); err != nil { // writes acknowledged from a front log may not be in the stream yet
		return 0, err
	}
	sequence, err := applier.LocateTime(ctx, hm.copy.Journal, m.Time)
	if err != nil {
		return 0, hm.explainUnreachable(ctx, err)
	}
	message, err := hm.message(ctx, sequence)
	if err != nil {
		return 0, err
	}
	return message.Ends().Position, nil
}

func (hm *HistoryManager) message(ctx context.Context, sequence uint64) (events.JournalMessage, error) {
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

// pathTo plans the replay to a position, and may sync the journal. It refuses a position in the middle of a restore.
func (hm *HistoryManager) pathTo(ctx context.Context, position events.Position) (path replayPath, err error) {
	c := hm.copy
	if path.point = pointBefore(c.Store, position); path.point == nil {
		return path, hm.explainUnreachable(ctx, applier.ErrTrimmed)
	}
	if path.time = path.point.Time; path.point.Position == position {
		return path, nil
	}
	if job, ok := c.Store.Jobs().Find(func(j store.Job) bool {
		return j.Intent.Type == events.JobRestore && j.ID() < position && (j.Open() || path.point.Position < j.Concluded.Position)
	}); ok {
		if !job.Open() && job.Concluded.Position <= position { // the restore point at its end is gone
			return path, hm.explainUnreachable(ctx, applier.ErrTrimmed)
		}
		return path, fault.New(fault.NotFound, "at %v %s was being restored; %v is the last moment before that", position, c.Dir.Name, job.ID())
	}
	if err := c.Applier.Sync(ctx); err != nil { // a position that may still be lost must not be offered
		return path, err
	}
	if position > c.Applier.Marks().Safe.Position {
		return path, hm.explainUnreachable(ctx, applier.ErrAhead)
	}
	if path.first, err = applier.Locate(ctx, c.Journal, path.point.Position); err == nil {
		path.last, err = applier.Locate(ctx, c.Journal, position)
	}
	if errors.Is(err, applier.ErrAhead) { // the copy has reached the position, but its journal is empty
		err = applier.ErrTrimmed
	}
	if err != nil {
		return path, hm.explainUnreachable(ctx, err)
	}
	last, err := hm.message(ctx, path.last)
	if err == nil {
		path.time, path.bytes = last.Ends().Time, last.Ends().Bytes-path.point.Bytes
	}
	return path, err
}

// explainUnreachable turns the applier's error about a point in time into one for the user, which states what can be
// reached instead. Other errors are returned unchanged.
func (hm *HistoryManager) explainUnreachable(ctx context.Context, why error) error {
	name := hm.copy.Dir.Name
	switch {
	case errors.Is(why, applier.ErrAhead):
		return fault.New(fault.NotFound, "%s has not come so far here: it is at %v", name, hm.copy.Applier.Marks().Logged.Position)
	case errors.Is(why, applier.ErrDiverged):
		return fault.New(fault.NotFound, "the history of %s has no such position", name)
	case !errors.Is(why, applier.ErrTrimmed):
		return why
	}
	past, err := hm.Info(ctx)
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
func (hm *HistoryManager) Fork(ctx context.Context, position events.Position, folder string, id store.Identity, onProgress func(rpc.Progress)) (*store.Fork, events.Instant, error) {
	path, err := hm.pathTo(ctx, position)
	if err != nil {
		return nil, 0, err
	}
	fork, err := hm.copy.Store.Fork(folder, id, path.point.Position, position)
	if err != nil {
		return nil, 0, err
	}
	fork.Admit = hm.admitFork
	if path.last != 0 {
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
		return nil, 0, errors.Join(err, fork.Discard())
	}
	return fork, path.time, nil
}

// admitFork accounts for bytes that the replay of a fork is about to write, and refuses them if they would use the
// disk's reserve. A fork that is refused is discarded.
func (hm *HistoryManager) admitFork(bytes uint64) error {
	disks := hm.copy.Dir.Service.Bus
	if err := disks.FitsBackground(bytes); err != nil {
		return fault.New(fault.NoSpace, "there is no room to replay the history of %s: %w", hm.copy.Dir.Name, err)
	}
	disks.Wrote(int(bytes))
	return nil
}

// read calls each for the journal's messages from first to last, and checks that each continues the previous one.
func (hm *HistoryManager) read(ctx context.Context, first, last uint64, each func(events.JournalMessage) error) error {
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
		previous, next = m.Ends(), next+1
		return each(m)
	})
}

// clone serves [api.PastClone]. An existing clone counts as success, because the reply to an earlier request may have
// been lost.
func (hm *HistoryManager) clone(ctx context.Context, r api.PastCloneRequest, onProgress func(rpc.Progress)) (api.Nothing, error) {
	d := hm.copy.Dir
	if ok, _ := regexp.MatchString(`^[0-9a-f]{16}$`, string(r.Into)); !ok { // it names a folder
		return api.Nothing{}, fault.New(fault.Usage, "%.40q is no id of a directory", r.Into)
	}
	if r.Node != d.Service.Node.Name {
		return api.Nothing{}, fault.New(fault.NotReady, "the files of %s are at node %s, not at %.100s", d.Name, d.Service.Node.Name, r.Node)
	}
	folder := d.Service.Node.ReplicaDir(r.Into)
	if exists, err := d.Service.FS.Exists(folder); exists || err != nil {
		return api.Nothing{}, err
	}
	if err := d.Service.Bus.CheckSpace(diskspace.Data); err != nil { // a clone needs files even if nothing is replayed
		return api.Nothing{}, fault.New(fault.NoSpace, "there is no room for a clone of %s: %w", d.Name, err)
	}
	fork, at, err := hm.Fork(ctx, r.Position, folder, store.Identity{Directory: r.Into, Name: r.Name, History: string(r.Into)}, onProgress)
	if err != nil {
		return api.Nothing{}, err
	}
	return api.Nothing{}, errors.Join(fork.Install(ctx, at), fork.Discard())
}

const (
	// activitySpanMax bounds how far before and after a time the journal is read.
	activitySpanMax = 24 * time.Hour
	// operationsMax bounds the operations in one reply.
	operationsMax = 10_000
)

// activity serves [api.PastAround].
func (hm *HistoryManager) activity(ctx context.Context, r api.ActivityRequest, onProgress func(rpc.Progress)) (api.Activity, error) {
	if r.Span <= 0 || r.Span > activitySpanMax {
		return api.Activity{}, fault.New(fault.Usage, "the journal is read up to %v before and after a time, not %v", activitySpanMax, r.Span)
	}
	from, log := r.Time-events.Instant(r.Span), hm.copy.Journal
	last, err := applier.LocateTime(ctx, log, r.Time+events.Instant(r.Span))
	if err != nil {
		return api.Activity{}, hm.explainUnreachable(ctx, err)
	}
	first, err := applier.LocateTime(ctx, log, from)
	if errors.Is(err, applier.ErrTrimmed) {
		state, stateErr := log.State(ctx)
		first, err = state.First, stateErr
	}
	if err != nil {
		return api.Activity{}, err
	}
	summary := newActivitySummary(hm.copy.Store)
	err = hm.read(ctx, first, last, func(m events.JournalMessage) error {
		onProgress(rpc.Progress{})
		if b, ok := m.(*events.Batch); ok {
			summary.add(b, b.End.Time >= from)
		}
		if len(summary.Operations) > operationsMax {
			return fault.New(fault.Usage, "more than %d operations happened then: ask for a shorter span", operationsMax)
		}
		return nil
	})
	return summary.Activity, err
}

// activitySummary summarizes journal messages for an operator.
type activitySummary struct {
	api.Activity
	images    map[events.ImageID]string
	snapshots map[events.SnapshotID]string
	jobs      map[events.Position]string
	started   map[events.Position]events.Event
}

// newActivitySummary collects names from the store's jobs, restore points and current state. The newest name wins.
func newActivitySummary(st *store.Store) *activitySummary {
	summary := &activitySummary{
		Activity: api.Activity{Minutes: []api.Minute{}, Operations: []api.Operation{}},
		images:   map[events.ImageID]string{}, snapshots: map[events.SnapshotID]string{},
		jobs: map[events.Position]string{}, started: map[events.Position]events.Event{},
	}
	collect := func(images []store.ImageRecord, snapshots []store.SnapshotRecord) {
		for _, image := range images {
			summary.images[image.ID] = image.Name
		}
		for _, s := range snapshots {
			summary.snapshots[s.ID] = s.Name
		}
	}
	jobs, _ := st.Jobs().All()
	for _, job := range jobs {
		summary.jobs[job.ID()] = strings.TrimSpace(string(job.Intent.Type) + " " + job.Name)
		summary.images[job.Intent.Image] = job.Name
		if job.Parent != 0 {
			summary.images[job.Parent] = job.Base
		}
	}
	_, points, _ := st.RestorePoints().Points()
	for _, point := range points {
		collect(point.Images, point.Snapshots)
	}
	if now, err := st.Outline(); err == nil {
		collect(now.Images, now.Snapshots)
	}
	return summary
}

// add processes the next batch. counts is false for a batch before the span, which may only supply names and start
// operations.
func (a *activitySummary) add(b *events.Batch, counts bool) {
	for i, entry := range b.Entries {
		switch e := entry.Event.(type) {
		case events.OperationStarted:
			a.started[b.Position(i)] = e.Intent
		case events.OperationFinished:
			intent := a.started[e.Started]
			delete(a.started, e.Started)
			if what := a.describe(intent, b.Position(i)); what != "" && e.Failure == "" && counts {
				at := api.ResolvedPoint{Time: b.End.Time, Position: b.Position(i)}
				a.Operations = append(a.Operations, api.Operation{ResolvedPoint: at, Before: at.Position - 1, What: what})
			}
		default:
			if counts {
				a.count(e, b.Position(i), b.End.Time)
			}
		}
	}
}

// count adds a change of data to the totals of its minute, and ignores other events.
func (a *activitySummary) count(e events.Event, position events.Position, at events.Instant) {
	_, _, length, changes := events.Range(e)
	if !changes {
		return
	}
	begins := at - at%events.Instant(time.Minute)
	if n := len(a.Minutes); n == 0 || a.Minutes[n-1].Time != begins {
		a.Minutes = append(a.Minutes, api.Minute{Time: begins, Before: position - 1})
	}
	minute := &a.Minutes[len(a.Minutes)-1]
	minute.Writes++
	switch e.(type) {
	case events.Discarded, events.Zeroed:
		minute.Discarded += length
	default:
		minute.Bytes += length
	}
}

// describe returns a description of an operation and records the names that it assigned. It returns "" for bookkeeping
// operations.
func (a *activitySummary) describe(intent events.Event, position events.Position) string {
	image := ""
	if ids := store.ImagesOf(intent); len(ids) > 0 {
		image = cmp.Or(a.images[ids[0]], fmt.Sprint("#", ids[0]))
	}
	switch e := intent.(type) {
	case events.ImageCreated:
		a.images[e.Image] = e.Name
		return "image " + e.Name + " created"
	case events.ImageCloned:
		a.images[e.Image] = e.Name
		return "image " + e.Name + " cloned from " + a.images[e.Parent] + "@" + a.snapshots[e.Snapshot]
	case events.ImageRenamed:
		a.images[e.Image] = e.To
		return "image " + e.From + " renamed to " + e.To
	case events.ImageResized:
		return "image " + image + " resized to " + overview.Size(e.Size)
	case events.ImageRemoved:
		return "image " + image + " removed"
	case events.SnapshotsCreated:
		for i := range e.Images {
			a.snapshots[e.First+events.SnapshotID(i)] = e.Name
		}
		if e.Group {
			return "snapshot " + e.Name + " taken of all images"
		}
		return "snapshot " + image + "@" + e.Name + " taken"
	case events.SnapshotRemoved:
		return "snapshot " + image + "@" + a.snapshots[e.Snapshot] + " removed"
	case events.SnapshotRolledBack:
		return "image " + image + " rolled back to " + a.snapshots[e.Snapshot]
	case events.RestorePointSet:
		if e.Name != "" {
			return "mark " + e.Name + " set"
		}
	case events.JobCreated:
		a.jobs[position] = cmp.Or(a.jobs[position], strings.TrimSpace(string(e.Type)+" "+a.images[e.Image]))
		return "job " + a.jobs[position] + " created"
	case events.JobBecameReady:
		return "job " + a.jobs[e.Job] + " ready"
	case events.JobDecided:
		return fmt.Sprintf("job %s %s", a.jobs[e.Job], e.Ending)
	}
	if image != "" {
		return "names or settings of image " + image + " changed"
	}
	return ""
}
