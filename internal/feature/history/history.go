// Package history lets a copy reach its past. It keeps restore points within age and space limits (history.go), resolves
// and forks points in time (pointintime.go, bytime.go), and summarizes what happened around a time (activity.go).
package history

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/host/ages"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

const (
	// historyCheckInterval is how often a history is maintained while its directory is written, and historyIdleInterval
	// how often otherwise.
	historyCheckInterval = time.Second
	historyIdleInterval  = 8 * time.Second
)

// Record appends an entry about the directory's restore points to the journal, and returns when it is applied.
type Record func(ctx context.Context, intent events.Event) error

// Manager manages the history of one opening of an owner's copy.
type Manager struct {
	// Frozen, if set, reports whether no restore point may be dropped now, even for space.
	Frozen func() bool

	copy   *host.Copy
	latest atomic.Pointer[api.RetainedHistory] // as of the last check; nil if no history is retained
	bounds atomic.Pointer[journalBounds]
	// copied is the position at which a follower last finished copying the layers. It serves as the start (see
	// [retention.start]) of a follower that reports none.
	copied  atomic.Uint64
	started wait.Signal // notified when the followers' starts change

	checkMu     sync.Mutex // guards the fields below
	alarmed     bool
	alarmLoaded bool // alarmed was loaded from the events emitted before this opening
}

// NewManager returns the manager of a copy's history.
func NewManager(c *host.Copy) *Manager { return &Manager{copy: c} }

// Feature returns the host feature that maintains the copy's history and answers requests about it. c describes the
// same copy. At a primary, record journals the setting and dropping of restore points, and the parameter changes has
// the handlers of the requests that change the history. At a replica, record is nil: the replica follows the primary's
// entries, and drops restore points early only when its own disk is full.
func (hm *Manager) Feature(stage host.Stage, c host.Catalog, record Record, changes ...rpc.Handler) host.Feature {
	return host.Feature{
		Stage:    stage,
		Run:      host.Task(func(ctx context.Context) { hm.run(ctx, record) }),
		Handlers: append(hm.handlers(c), changes...),
		Describe: func(s *api.Status) { s.Retained = hm.latest.Load() },
	}
}

// Gauges returns the metrics of [api.RetainedHistory].
func Gauges(role events.Role) host.Gauges {
	bytes := host.Desc("tidemark_history_bytes", "About how many bytes the kept history of the directory takes at this node.", role)
	reach := host.Desc("tidemark_history_reach_seconds",
		"How far back any point in time of the directory can be reached at this node.", role)
	capacity := host.Desc("tidemark_history_room_seconds",
		"How much history fits into its space at the present rate; 0: nothing is written.", role)
	return host.Gauges{Descs: []*prometheus.Desc{bytes, reach, capacity}, Collect: func(s *api.Status, gauge host.SetGauge) {
		past := cmp.Or(s.Retained, &api.RetainedHistory{})
		seconds := 0.0
		if past.Reaches != nil {
			seconds = max(0, time.Since(past.Reaches.Time.Time()).Seconds())
		}
		gauge(bytes, float64(past.Bytes))
		gauge(reach, seconds)
		gauge(capacity, past.CapacitySeconds)
	}}
}

// journalBounds caches where the journal begins. It is valid while head and since, the time of its first message, are
// unchanged.
type journalBounds struct {
	begins, head events.Position
	since        events.Instant
}

// handlers returns the handlers of the read-only requests about the history.
func (hm *Manager) handlers(c host.Catalog) []rpc.Handler {
	return []rpc.Handler{
		api.PastInfo.Handle(c.ID, func(ctx context.Context, _ api.Nothing) (api.RetainedHistory, error) {
			if err := c.AwaitSettled(ctx); err != nil {
				return api.RetainedHistory{}, err
			}
			return hm.Info(ctx)
		}),
		api.PastFind.Handle(c.ID, func(ctx context.Context, m api.PointInTime) (api.ResolvedPoint, error) {
			return hm.Find(ctx, c, m)
		}),
		api.PastAround.HandleLong(c.ID, hm.activity),
		api.PastClone.HandleLong(c.ID, hm.clone),
	}
}

// Info describes the copy's retained history. Unlike the periodic status, it includes the space that named restore
// points (marks) hold. That space does not count towards the history's limits.
func (hm *Manager) Info(ctx context.Context) (api.RetainedHistory, error) {
	r, err := hm.retention(ctx)
	out := hm.describe(r)
	if err != nil || len(out.Marks) == 0 {
		return out, err
	}
	usage, err := hm.copy.Store.Usage(ctx)
	out.MarkBytes = usage.Bytes(store.ForMark)
	// The estimate for the other restore points may include blocks that a mark holds too.
	measured := out.MarkBytes + usage.Bytes(store.ForRestorePoint)
	if measured > r.layers {
		out.Bytes += measured - r.layers
	}
	return out, err
}

// retention gathers what is needed to decide which restore points to set and drop: the copy's unnamed restore points,
// the history's limits, the free space, and the range of the journal.
func (hm *Manager) retention(ctx context.Context) (r retention, err error) {
	c := hm.copy
	// Read this first. If a sync ends during this call, the values that were read before its end must not count as those of
	// a complete copy.
	copying := !c.Store.Complete()
	keep, points, _ := c.Store.RestorePoints().Points()
	r = retention{
		copying:   copying,
		keep:      keep,
		points:    unnamed(points),
		head:      c.Applier.Marks().Logged,
		now:       events.InstantOf(time.Now()),
		layers:    c.Store.RestorePoints().Bytes(),
		spare:     c.Dir.Service.Space.Spare(),
		followers: hm.followerStarts(""),
		ranSince:  c.Ages.Since,
	}
	r.retainsGarbage = len(r.points) > 0 && c.Store.RestorePoints().RetainsGarbage(r.points[len(r.points)-1])

	// Query the log only if either end has changed, because there may be thousands of idle logs.
	now := journalBounds{head: r.head.Position, since: c.Journal.Since()}
	if known := hm.bounds.Load(); known != nil && known.head == now.head && known.since == now.since {
		r.begins = known.begins
		return r, nil
	}
	if r.begins, err = c.Applier.LogStart(ctx); err == nil {
		now.begins = r.begins
		hm.bounds.Store(&now)
	}
	return r, err
}

// describe returns the status of a history: its size, its marks, how far back it reaches, and how fast it grows.
func (hm *Manager) describe(r retention) api.RetainedHistory {
	_, points, _ := hm.copy.Store.RestorePoints().Points()
	out := api.RetainedHistory{
		Name:        hm.copy.Dir.Name.String(),
		KeepSeconds: r.keep.Keep.Seconds(),
		KeepBytes:   r.keep.KeepBytes,
		Bytes:       r.bytes(),
		Points:      len(points),
		Marks:       []api.NamedPoint{},
	}
	for _, point := range points {
		if point.Name != "" {
			out.Marks = append(out.Marks, MarkOf(point))
		}
	}
	oldest := r.oldestUsable()
	if oldest == nil {
		return out
	}
	out.Reaches = &api.ResolvedPoint{Time: oldest.Time, Position: oldest.Position}

	// The rate is measured over the last day, or over the whole history if that is shorter.
	inLastDay := func(p *store.RestorePoint) bool { return r.now.Sub(p.Time) < 24*time.Hour }
	from := r.points[max(0, slices.IndexFunc(r.points, inLastDay))]
	age := r.now.Sub(from.Time).Seconds()
	if age > 0 && r.bytesSince(from) > bookkeepingBytes {
		spacePerJournalByte := float64(r.bytes()) / float64(max(r.bytesSince(oldest), 1)) // the layers take space too
		out.Rate = spacePerJournalByte * float64(r.bytesSince(from)) / age
		out.CapacitySeconds = float64(r.capacity()) / max(out.Rate, 1)
	}
	return out
}

// MarkOf describes a restore point that has a name.
func MarkOf(point *store.RestorePoint) api.NamedPoint {
	return api.NamedPoint{Name: point.Name, Time: point.Time, Position: point.Position}
}

// run maintains the history until ctx ends.
func (hm *Manager) run(ctx context.Context, record Record) {
	c := hm.copy
	for ctx.Err() == nil {
		keep, points, changed := c.Store.RestorePoints().Points()
		started := hm.started.Watch()
		var written <-chan struct{}
		var idle <-chan time.Time
		// Without a history to maintain, or a status to clear, neither writes nor time wake the loop.
		if keep.Keep > 0 || len(unnamed(points)) > 0 || hm.latest.Load() != nil {
			written = c.Applier.Changed()
			idle = wait.After(historyIdleInterval)
			if err := hm.Check(ctx, record); err != nil && ctx.Err() == nil {
				c.Dir.Log.Warn("history maintenance failed", "error", err)
			}
		}
		select {
		case <-written: // pause, so that a busy directory is not checked after every write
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
}

// FollowerCopied records that a follower has finished its first sync.
func (hm *Manager) FollowerCopied() {
	hm.copied.Store(uint64(hm.copy.Applier.Marks().Logged.Position))
	hm.started.Notify()
}

// StartsChanged is called when a follower has reported different starts.
func (hm *Manager) StartsChanged() { hm.started.Notify() }

// WatchStarts returns a channel that is closed when the followers' starts change.
func (hm *Manager) WatchStarts() <-chan struct{} { return hm.started.Watch() }

// followerStarts returns the start of each follower of the copy: the position after which the follower needs a restore
// point, because it cannot replay from earlier ones. It leaves out the followers at the site except, which may be
// empty.
func (hm *Manager) followerStarts(except string) []events.Position {
	all := hm.copy.Dir.Service.Followers.Positions.Starts(hm.copy.Dir.ID, except)
	if copied := hm.copied.Load(); copied != 0 {
		all = append(all, events.Position(copied))
	}
	return all
}

// Starts returns the positions that a replica reports to its source, which is at the site followed. There is one
// position for the replica, and one for each of its own followers. Such a copy can replay its journal only from a
// restore point after its position, so the primary sets and retains a restore point there. The result is empty if the
// directory keeps no history.
func (hm *Manager) Starts(ctx context.Context, followed string) (events.HistoryStarts, error) {
	if keep, _, _ := hm.copy.Store.RestorePoints().Points(); keep.Keep == 0 {
		return "", nil
	}
	r, err := hm.retention(ctx)
	if err != nil {
		return "", err
	}
	return events.HistoryStartsOf(append(hm.followerStarts(followed), r.start())), nil
}

// Check does one round of the history's maintenance. It updates the status, raises or clears the space alarm, and sets
// and drops the restore points that are due. record journals those changes at a primary, and is nil at a replica.
func (hm *Manager) Check(ctx context.Context, record Record) error {
	hm.checkMu.Lock()
	defer hm.checkMu.Unlock()
	c := hm.copy
	if !hm.alarmLoaded {
		hm.alarmed = c.Dir.Ongoing(ctx, "", events.HistoryFilling)
		hm.alarmLoaded = true
	}
	r, err := hm.retention(ctx)
	if err != nil {
		return err
	}

	status := hm.describe(r)
	status.NearlyFull = r.alarmOn(hm.alarmed)
	hm.latest.Store(&status)
	if len(r.points) == 0 && r.keep.Keep == 0 { // no history is retained
		hm.latest.Store(nil)
	}
	hm.updateAlarm(r)

	_, restoring := c.Store.Jobs().Find(store.Job.Restores)
	if restoring || !c.Store.Consistent() {
		return nil
	}
	if hm.Frozen != nil && hm.Frozen() {
		return nil
	}

	if record == nil {
		// A replica follows the primary's entries, and drops points by itself only when its own disk is full.
		// So the configured limit is cleared here, and only the disk's space counts.
		r.keep.KeepBytes = 0
		excess := r.excessPoints()
		if excess == 0 {
			return nil
		}
		defer c.Dir.Wakeup.Notify() // compaction reclaims their layers
		return c.Store.RestorePoints().Drop(r.obsolete()[:excess])
	}
	if drop := r.obsolete(); len(drop) > 0 {
		if err := record(ctx, events.RestorePointsDropped{Points: drop[:min(len(drop), events.ObjectsPerEntryMax)]}); err != nil {
			return err
		}
	}
	if r.pointDue() {
		return record(ctx, events.RestorePointSet{})
	}
	return nil
}

// updateAlarm raises or clears the space alarm. The caller holds checkMu.
func (hm *Manager) updateAlarm(r retention) {
	was, d := hm.alarmed, hm.copy.Dir
	hm.alarmed = r.alarmOn(was)
	detail := fmt.Sprintf("the history takes %s of %s", quantity.Size(r.bytes()), quantity.Size(r.capacity()))
	switch {
	case hm.alarmed && !was:
		d.Log.Warn("the oldest part of the history will be dropped for lack of space", "bytes", r.bytes(), "room", r.capacity())
		d.EmitAt("", events.HistoryFilling, r.head, detail+": its oldest part will be dropped early")
	case was && !hm.alarmed:
		d.EmitAt("", events.HistoryRoom, r.head, detail)
	}
}

const (
	// pointBytes is the journal size between restore points. That much is replayed in about a second.
	pointBytes = 128 << 20
	// pointIntervalMin is the minimum time between restore points. Each adds a layer that must be merged later.
	pointIntervalMin = 5 * time.Second
	// pointParts is the minimum number of parts into which restore points divide a history's age and space limits. The
	// history loses one part at a time.
	pointParts = 16
	// bookkeepingBytes is the journal growth that does not justify a restore point: dropping points appends entries too.
	bookkeepingBytes = 512
	// thinning controls how older restore points are thinned out: the gap between two may grow to 1/thinning of what was
	// written since. Their number therefore grows with the logarithm of the history's size.
	thinning = 8
)

// retention is the input for deciding which restore points a history has.
type retention struct {
	keep   events.HistoryConfigured
	points []*store.RestorePoint // those without a name, oldest first
	head   events.Mark
	begins events.Position // the journal has every entry after it
	now    events.Instant
	layers uint64 // bytes that the points hold
	spare  uint64 // bytes that the disk can still spare
	// retainsGarbage is set if the newest point retains data that was removed or rolled back since.
	retainsGarbage bool
	// copying is set during a sync. The copy then has its source's points, but no journal to replay from them.
	copying bool
	// followers are the [retention.start] of the copies at other sites, each of which has a journal of its own.
	followers []events.Position
	ranSince  func(events.Position) time.Duration // see [ages.Counter.Since]
}

// age returns the age by which a restore point expires.
func (r retention) age(p *store.RestorePoint) time.Duration {
	return ages.Of(p.Time, r.now, r.ranSince(p.Position))
}

// unnamed returns the restore points that are not marks.
func unnamed(points []*store.RestorePoint) []*store.RestorePoint {
	return slices.DeleteFunc(slices.Clone(points), func(p *store.RestorePoint) bool { return p.Name != "" })
}

// oldestUsable returns the oldest restore point from which the journal can be replayed to the present, or nil.
func (r retention) oldestUsable() *store.RestorePoint {
	if r.copying {
		return nil
	}
	for _, p := range r.points {
		if !p.Partial && p.Position > r.begins {
			return p
		}
	}
	return nil
}

// start returns the position after which this copy's oldest usable restore point lies, or will lie once there is one. A
// restore point is usable if the journal can be replayed from it. The position differs between copies, because a
// replica's journal may begin later than the primary's.
func (r retention) start() events.Position {
	if i := slices.Index(r.points, r.oldestUsable()); i > 0 {
		return max(r.begins, r.points[i-1].Position)
	}
	return r.begins
}

// startsIn reports whether this copy or a follower has its start (see [retention.start]) in [from, to). Such a copy can
// replay the journal from a restore point at to, but not from a restore point at from.
func (r retention) startsIn(from, to events.Position) bool {
	within := func(start events.Position) bool { return from <= start && start < to }
	return within(r.start()) || slices.ContainsFunc(r.followers, within)
}

// bytesSince returns how many bytes were appended to the journal after a restore point.
func (r retention) bytesSince(p *store.RestorePoint) uint64 {
	return r.head.Bytes - min(p.Bytes, r.head.Bytes)
}

// bytes returns the size of the history.
func (r retention) bytes() uint64 {
	if p := r.oldestUsable(); p != nil {
		return r.bytesSince(p) + r.layers
	}
	return r.layers
}

// capacity returns how many bytes the history may take.
func (r retention) capacity() uint64 {
	disk := r.bytes() + min(r.spare, 1<<62) // bounded, so that the sum cannot overflow
	if r.keep.KeepBytes == 0 {
		return disk
	}
	return min(r.keep.KeepBytes, disk)
}

// alarmOn reports whether the history's space alarm should be on. The parameter was says whether it is on now. The
// alarm begins at four fifths of the capacity, and ends only below half, so that dropping restore points for lack of
// space does not clear it.
func (r retention) alarmOn(was bool) bool {
	if was {
		return len(r.points) > 0 && r.bytes() >= r.capacity()/2
	}
	return len(r.points) > 0 && r.bytes() >= r.capacity()/5*4
}

// pointDue reports whether a new restore point should be set now. In general it should if enough time has passed, or
// enough was written, since the newest restore point.
func (r retention) pointDue() bool {
	if r.keep.Keep == 0 {
		return false
	}
	if len(r.points) == 0 {
		return true
	}
	last := r.points[len(r.points)-1]
	age := max(r.now.Sub(last.Time), r.ranSince(last.Position)) // by the wall clock or by the running time, whichever is more
	bytes := r.bytesSince(last)
	aged := age >= r.keep.Keep/pointParts
	spaced := age >= pointIntervalMin
	full := r.bytes() >= r.capacity()
	switch {
	case last.Position <= r.begins, r.startsIn(last.Position, r.head.Position+1):
		return true // this copy or a follower cannot replay from the newest point
	case r.retainsGarbage && (aged || (spaced && full)):
		return true // the newest point holds removed data, and can be dropped only once there is a newer point
	case bytes <= bookkeepingBytes:
		return false
	}
	fillsPart := bytes >= max(r.capacity()/pointParts, 1<<20)
	slowToReplay := bytes >= pointBytes
	return fillsPart || aged || (spaced && slowToReplay)
}

// excessPoints returns how many of the oldest restore points must be dropped for the history to fit its capacity. It
// never counts the newest point. As an estimate, it assumes that the history's whole size, including the layers that
// the points hold, shrinks in proportion to the journal that remains.
func (r retention) excessPoints() (n int) {
	bytes := float64(r.bytes())
	capacity := float64(r.capacity())
	if len(r.points) == 0 || bytes < capacity {
		return 0
	}
	journalBytes := float64(r.bytesSince(r.points[0]) + 1)
	newest := len(r.points) - 1 // is never dropped
	for n = 1; n < newest; n++ {
		left := bytes * float64(r.bytesSince(r.points[n])) / journalBytes // if the first n points are dropped
		if left < capacity {
			break
		}
	}
	return min(n, newest)
}

// obsolete returns the positions of the restore points to drop, oldest first: those that do not fit the space, those
// that are too old, and those that lie needlessly close to their neighbours. For the last reason it never drops a point
// that ends a restore, or that is the first from which some copy can replay the journal.
func (r retention) obsolete() (drop []events.Position) {
	// A point expires only when the next one is old enough, so that the history covers all the time to keep.
	expired := r.excessPoints()
	for expired+1 < len(r.points) && r.age(r.points[expired+1]) >= r.keep.Keep {
		expired++
	}
	if r.keep.Keep == 0 {
		expired = len(r.points)
	}
	for _, p := range r.points[:expired] {
		drop = append(drop, p.Position)
	}

	// Between the oldest remaining point and the newest, drop each point whose neighbours are close enough to each other.
	lastKept := expired
	for i := expired + 1; i+1 < len(r.points); i++ {
		older := r.points[lastKept]
		newer := r.points[i+1]
		gap := newer.Bytes - min(older.Bytes, newer.Bytes)
		needed := r.points[i].Restored || r.startsIn(r.points[i-1].Position, r.points[i].Position)
		gapTooLarge := gap > min(r.bytesSince(newer), r.capacity())/thinning
		gapTooLong := newer.Time.Sub(older.Time).Abs() > r.keep.Keep/thinning
		if needed || gapTooLarge || gapTooLong {
			lastKept = i
			continue
		}
		drop = append(drop, r.points[i].Position)
	}
	return drop
}
