package host

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
)

const (
	// historyCheckInterval is how often a history is maintained while its directory is written, and historyIdleInterval
	// how often otherwise.
	historyCheckInterval = time.Second
	historyIdleInterval  = 8 * time.Second
)

// Record logs a fact about a directory's history, and returns when it is applied.
type Record func(ctx context.Context, fact events.Event) error

// HistoryManager keeps a copy's history within its age and space limits, and resolves and forks points in time
// (pointintime.go).
type Past struct {
	copy   *Copy
	latest atomic.Pointer[api.Past] // as of the last check; nil if no history is retained
	bounds atomic.Pointer[journalBounds]
	// copied is the position at which a follower last finished copying the layers. It serves as the start of a follower
	// that reports none.
	copied  atomic.Uint64
	started wait.Signal // notified when the followers' starts change

	checkMu     sync.Mutex // guards the fields below
	alarmed     bool
	alarmLoaded bool // alarmed was loaded from the events emitted before this opening
}

// journalBounds caches where the journal begins. It is valid while head and since, the time of its first message, are
// unchanged.
type journalBounds struct {
	begins, head events.Position
	since        events.Instant
}

// Handlers returns the handlers of the read-only requests about the history. c describes the same copy.
func (p *Past) Handlers(c Catalog) []rpc.Handler {
	return []rpc.Handler{
		rpc.On(api.HostSubject(c.ID, api.PastInfo), func(ctx context.Context, _ api.Nothing) (api.Past, error) {
			if err := c.settle(ctx); err != nil {
				return api.Past{}, err
			}
			return p.Info(ctx)
		}),
		rpc.On(api.HostSubject(c.ID, api.PastFind), func(ctx context.Context, m api.Moment) (api.Reached, error) {
			return p.Find(ctx, c, m)
		}),
		rpc.OnLong(api.HostSubject(c.ID, api.PastAround), p.activity),
		rpc.OnLong(api.HostSubject(c.ID, api.PastClone), p.clone),
	}
}

// Info describes the current history.
func (p *Past) Info(ctx context.Context) (api.Past, error) {
	r, err := p.retention(ctx)
	return p.describe(r), err
}

func (p *Past) retention(ctx context.Context) (r retention, err error) {
	c := p.copy
	copying := !c.Replica.Complete() // read first, because a sync may end in the meantime
	keep, points, _ := c.Replica.Past().Points()
	r = retention{
		copying: copying, keep: keep, points: unnamed(points), head: c.Tail.Marks().Logged, now: events.InstantOf(time.Now()),
		layers: c.Replica.Past().Bytes(), spare: c.Dir.Service.Bus.Spare(), followers: p.followerStarts(""),
	}
	r.outlived = len(r.points) > 0 && c.Replica.Past().Outlived(r.points[len(r.points)-1])
	// Query the log only if either end has changed, because there may be thousands of idle logs.
	now := journalBounds{head: r.head.Position, since: c.Journal.Since()}
	if known := p.bounds.Load(); known != nil && known.head == now.head && known.since == now.since {
		r.begins = known.begins
		return r, nil
	}
	if r.begins, err = c.Tail.Begins(ctx); err == nil {
		now.begins = r.begins
		p.bounds.Store(&now)
	}
	return r, err
}

func (p *Past) describe(r retention) api.Past {
	_, points, _ := p.copy.Replica.Past().Points()
	out := api.Past{
		Name: p.copy.Dir.Name.String(), KeepSeconds: r.keep.Keep.Seconds(), KeepBytes: r.keep.KeepBytes,
		Bytes: r.bytes(), Points: len(points), Marks: []api.NamedMoment{},
	}
	for _, point := range points {
		if point.Name != "" {
			out.Marks = append(out.Marks, MarkOf(point))
		}
	}
	oldest := r.reach()
	if oldest == nil {
		return out
	}
	out.Reaches = &api.Reached{Time: oldest.Time, Position: oldest.Position}
	// The rate is measured over the last day, or over the whole history if that is shorter.
	from := r.points[max(0, slices.IndexFunc(r.points, func(p *store.RestorePoint) bool { return r.now.Sub(p.Time) < 24*time.Hour }))]
	if age := r.now.Sub(from.Time).Seconds(); age > 0 && r.since(from) > bookkeepingBytes {
		out.Rate = float64(r.bytes()) / float64(max(r.since(oldest), 1)) * float64(r.since(from)) / age
		out.RoomSeconds = float64(r.capacity()) / max(out.Rate, 1)
	}
	return out
}

// MarkOf describes a restore point that has a name.
func MarkOf(point *store.RestorePoint) api.NamedMoment {
	return api.NamedMoment{Name: point.Name, Reached: api.Reached{Time: point.Time, Position: point.Position}}
}

// Run maintains the history until ctx ends. The owner passes record, to log which restore points are set and dropped.
// With a nil record the copy follows the log, and drops restore points early only when its own disk is full.
func (p *Past) Run(ctx context.Context, record Record) error {
	c := p.copy
	for ctx.Err() == nil {
		keep, points, changed := c.Replica.Past().Points()
		started := p.started.Watch()
		var written <-chan struct{}
		var idle <-chan time.Time
		if keep.Keep > 0 || len(unnamed(points)) > 0 || p.latest.Load() != nil {
			written, idle = c.Tail.Changed(), wait.After(historyIdleInterval)
			if err := p.Look(ctx, record); err != nil && ctx.Err() == nil {
				c.Dir.Log.Warn("history maintenance failed", "error", err)
			}
		}
		select {
		case <-written:
			select {
			case <-time.After(historyCheckInterval):
			case <-started:
			case <-ctx.Done():
			}
		case <-started:
		case <-changed:
		case <-idle:
		case <-ctx.Done():
		}
	}
	return nil
}

// followerCopied records that a follower has finished its first sync.
func (p *Past) followerCopied() {
	p.copied.Store(uint64(p.copy.Tail.Marks().Logged.Position))
	p.started.Notify()
}

// StartedOr returns a channel that is closed when the followers' starts change or other is closed, until stop is
// called.
func (p *Past) StartedOr(other <-chan struct{}) (either <-chan struct{}, stop func()) {
	return firstClosed(p.started.Watch(), other)
}

// followerStarts returns the starts of the copy's followers, except those at one site.
func (p *Past) followerStarts(except string) []events.Position {
	all := p.copy.Dir.Service.Clients.positions.Starts(p.copy.Dir.ID, except)
	if copied := p.copied.Load(); copied != 0 {
		all = append(all, events.Position(copied))
	}
	return all
}

// Starts returns the starts that a replica reports to its source. The primary sets and retains a restore point for
// each, so that the replica and its followers have one to begin with. Without a history there are none.
func (p *Past) Starts(ctx context.Context, followed string) (events.HistoryStarts, error) {
	if keep, _, _ := p.copy.Replica.Past().Points(); keep.Keep == 0 {
		return "", nil
	}
	r, err := p.retention(ctx)
	if err != nil {
		return "", err
	}
	return events.HistoryStartsOf(append(p.followerStarts(followed), r.start())), nil
}

// Check raises or clears the space alarm, and sets and drops the restore points that are due.
func (p *Past) Look(ctx context.Context, record Record) error {
	p.checkMu.Lock()
	defer p.checkMu.Unlock()
	c := p.copy
	if !p.alarmLoaded {
		p.alarmed, p.alarmLoaded = c.Dir.Lasts(ctx, "", events.HistoryFilling), true
	}
	r, err := p.retention(ctx)
	if err != nil {
		return err
	}
	known := p.describe(r)
	if p.latest.Store(&known); len(r.points) == 0 && r.keep.Keep == 0 {
		p.latest.Store(nil)
	}
	p.alarm(r)
	if _, restoring := c.Replica.Jobs().Find(store.Job.Restores); restoring || !c.Replica.Consistent() {
		return nil
	}
	if record == nil {
		if r.keep.KeepBytes = 0; r.overCapacity() == 0 {
			return nil
		}
		defer c.Dir.Stir.Notify() // compaction reclaims their layers
		return c.Replica.Past().Drop(r.obsolete()[:r.overCapacity()])
	}
	if drop := r.obsolete(); len(drop) > 0 {
		if err := record(ctx, events.RestorePointsDropped{Points: drop[:min(len(drop), events.ObjectsPerEntryMax)]}); err != nil {
			return err
		}
	}
	if r.due() {
		return record(ctx, events.RestorePointSet{})
	}
	return nil
}

func (p *Past) alarm(r retention) {
	was, d := p.alarmed, p.copy.Dir
	p.alarmed = r.filling(was)
	detail := fmt.Sprintf("the history takes %s of %s", overview.Size(r.bytes()), overview.Size(r.capacity()))
	switch {
	case p.alarmed && !was:
		d.Log.Warn("the oldest part of the history will be dropped for lack of space", "bytes", r.bytes(), "room", r.capacity())
		d.NoteAt("", events.HistoryFilling, r.head, detail+": its oldest part will be dropped early")
	case was && !p.alarmed:
		d.NoteAt("", events.HistoryRoom, r.head, detail)
	}
}
