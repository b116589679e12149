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
	// pastAge is how often a history is looked after while its directory is written, pastCalm otherwise.
	pastAge  = time.Second
	pastCalm = 8 * time.Second
)

// Record logs a fact about a directory's past, and returns when it is applied.
type Record func(ctx context.Context, fact events.Event) error

// Past keeps the history of a copy within its age and its room, and finds and shows its moments (moment.go).
type Past struct {
	copy  *Copy
	known atomic.Pointer[api.Past] // as of the last look; nil: nothing is kept
	ends  atomic.Pointer[ends]
	// copied is the position at which a follower last ended copying the layers. It stands in for the start of one
	// that reports none.
	copied  atomic.Uint64
	started wait.Signal // rung when the starts of followers have changed

	looking  sync.Mutex // over what follows
	alarmed  bool
	recalled bool // what listeners were told before this opening
}

// ends says where a journal began when it reached to head, and its first message was stored at since.
type ends struct {
	begins, head events.Position
	since        events.Instant
}

// Handlers answer what can be asked about the past without changing it. c describes the same copy.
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
		rpc.OnLong(api.HostSubject(c.ID, api.PastAround), p.around),
		rpc.OnLong(api.HostSubject(c.ID, api.PastClone), p.clone),
	}
}

// Info describes the history as it is now.
func (p *Past) Info(ctx context.Context) (api.Past, error) {
	r, err := p.retention(ctx)
	return p.describe(r), err
}

func (p *Past) retention(ctx context.Context) (r retention, err error) {
	c := p.copy
	copying := !c.Replica.Complete() // first: a sync may end meanwhile
	keep, points, _ := c.Replica.Past().Points()
	r = retention{
		copying: copying, keep: keep, points: unnamed(points), head: c.Tail.Marks().Logged, now: events.InstantOf(time.Now()),
		layers: c.Replica.Past().Bytes(), spare: c.Dir.Service.Bus.Spare(), followers: p.followerStarts(""),
	}
	r.outlived = len(r.points) > 0 && c.Replica.Past().Outlived(r.points[len(r.points)-1])
	// The log is asked only when it has changed at either end: there may be thousands of idle ones.
	now := ends{head: r.head.Position, since: c.Journal.Since()}
	if known := p.ends.Load(); known != nil && known.head == now.head && known.since == now.since {
		r.begins = known.begins
		return r, nil
	}
	if r.begins, err = c.Tail.Begins(ctx); err == nil {
		now.begins = r.begins
		p.ends.Store(&now)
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
	// The rate is that of the last day, or of all there is.
	from := r.points[max(0, slices.IndexFunc(r.points, func(p *store.RestorePoint) bool { return r.now.Sub(p.Time) < 24*time.Hour }))]
	if age := r.now.Sub(from.Time).Seconds(); age > 0 && r.since(from) > bookkeepingBytes {
		out.Rate = float64(r.bytes()) / float64(max(r.since(oldest), 1)) * float64(r.since(from)) / age
		out.RoomSeconds = float64(r.room()) / max(out.Rate, 1)
	}
	return out
}

// MarkOf describes a restore point that has a name.
func MarkOf(point *store.RestorePoint) api.NamedMoment {
	return api.NamedMoment{Name: point.Name, Reached: api.Reached{Time: point.Time, Position: point.Position}}
}

// Run looks after the history until ctx ends. The owner records which restore points come and go. Without record
// the copy follows that, and gives some up earlier only when its own disk has no room.
func (p *Past) Run(ctx context.Context, record Record) error {
	c := p.copy
	for ctx.Err() == nil {
		keep, points, changed := c.Replica.Past().Points()
		started := p.started.Watch()
		var written <-chan struct{}
		var calm <-chan time.Time
		if keep.Keep > 0 || len(unnamed(points)) > 0 || p.known.Load() != nil {
			written, calm = c.Tail.Changed(), wait.After(pastCalm)
			if err := p.Look(ctx, record); err != nil && ctx.Err() == nil {
				c.Dir.Log.Warn("the history was not looked after", "error", err)
			}
		}
		select {
		case <-written:
			select {
			case <-time.After(pastAge):
			case <-started:
			case <-ctx.Done():
			}
		case <-started:
		case <-changed:
		case <-calm:
		case <-ctx.Done():
		}
	}
	return nil
}

// followerCopied notes that a follower has ended its first sync.
func (p *Past) followerCopied() {
	p.copied.Store(uint64(p.copy.Tail.Marks().Logged.Position))
	p.started.Notify()
}

// StartedOr returns what is closed when the starts of followers change or other is closed, until stop is called.
func (p *Past) StartedOr(other <-chan struct{}) (either <-chan struct{}, stop func()) {
	return first(p.started.Watch(), other)
}

// followerStarts returns those of the copy's followers, except at one site.
func (p *Past) followerStarts(except string) []events.Position {
	all := p.copy.Dir.Service.Clients.positions.Starts(p.copy.Dir.ID, except)
	if copied := p.copied.Load(); copied != 0 {
		all = append(all, events.Position(copied))
	}
	return all
}

// Starts returns what a replica reports to the site that it follows, for the primary to set and keep the restore
// points that it and its own followers begin with. Without a history there is nothing to report.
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

// Look gives an alarm, and sets and drops restore points, as is due.
func (p *Past) Look(ctx context.Context, record Record) error {
	p.looking.Lock()
	defer p.looking.Unlock()
	c := p.copy
	if !p.recalled {
		p.alarmed, p.recalled = c.Dir.Lasts(ctx, "", events.HistoryFilling), true
	}
	r, err := p.retention(ctx)
	if err != nil {
		return err
	}
	known := p.describe(r)
	if p.known.Store(&known); len(r.points) == 0 && r.keep.Keep == 0 {
		p.known.Store(nil)
	}
	p.alarm(r)
	if _, restoring := c.Replica.Jobs().Find(store.Job.Restores); restoring || !c.Replica.Consistent() {
		return nil
	}
	if record == nil {
		if r.keep.KeepBytes = 0; r.forRoom() == 0 {
			return nil
		}
		defer c.Dir.Stir.Notify() // compaction gives their layers back
		return c.Replica.Past().Drop(r.spent()[:r.forRoom()])
	}
	if going := r.spent(); len(going) > 0 {
		if err := record(ctx, events.RestorePointsDropped{Points: going[:min(len(going), events.ObjectsPerEntryMax)]}); err != nil {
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
	detail := fmt.Sprintf("the history takes %s of %s", overview.Size(r.bytes()), overview.Size(r.room()))
	switch {
	case p.alarmed && !was:
		d.Log.Warn("the oldest moments of the history will go for room", "bytes", r.bytes(), "room", r.room())
		d.NoteAt("", events.HistoryFilling, r.head, detail+": its oldest moments will go before their time")
	case was && !p.alarmed:
		d.NoteAt("", events.HistoryRoom, r.head, detail)
	}
}
