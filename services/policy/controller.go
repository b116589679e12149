package policy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/eventlog"
	"tidemark/internal/cluster/site"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// balanceInterval is the minimum time between two checks of the balance between nodes.
const balanceInterval = time.Second

// publishRetryDelay is the delay before a new decision after the log has rejected a fact.
const publishRetryDelay = time.Second

// controller drives each directory to the state that the log prescribes, by publishing the decisions of [state.Decide]
// step by step.
type controller struct {
	stateLog *statelog.Log
	bus      *bus.Bus
	log      *slog.Logger
	timeouts Timeouts
	outbox   *eventlog.Outbox
	// work signals that a directory needs a decision.
	work chan struct{}

	// The state log's lock protects the fields below, so that a fact changes the state and marks its directory stale
	// atomically. See round.

	// stale contains the directories whose decision may have changed. wakes contains those that need a new decision at a
	// given time.
	stale map[events.DirectoryID]bool
	wakes map[events.DirectoryID]events.Instant
	// uneven is set when directories may have to move for balance. nextBalance is the time of the next balance check (zero
	// means never), and lastBalance that of the last one.
	uneven                   bool
	nextBalance, lastBalance events.Instant
	lastPoll                 events.Instant // the time of the last call to takeDue
	// unassigned contains the directories for which an Unassigned event has been emitted.
	unassigned map[events.DirectoryID]bool
	// faulty contains the copies that were reported faulty and have not recovered since.
	faulty     map[events.SeatID]bool
	contention contention
}

func newController(l *statelog.Log, b *bus.Bus, log *slog.Logger, outbox *eventlog.Outbox, node string, t Timeouts) *controller {
	return &controller{
		stateLog: l, bus: b, log: log, outbox: outbox, timeouts: t,
		work:       make(chan struct{}, 1),
		stale:      map[events.DirectoryID]bool{},
		wakes:      map[events.DirectoryID]events.Instant{},
		unassigned: map[events.DirectoryID]bool{},
		faulty:     map[events.SeatID]bool{},
		contention: contention{node: node},
	}
}

// run publishes the next step of each directory whenever one is due, until ctx ends. Every node may run a controller.
// To avoid duplicate work, this one pauses while it sees another node's controller at work; see [contention].
func (c *controller) run(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		if delay := c.yieldDelay(); delay > 0 {
			if !wait.Sleep(ctx, min(delay, yieldPollInterval)) {
				return
			}
			continue
		}
		due, next := c.takeDue(statelog.Now())
		if len(due) > 0 {
			c.round(ctx, due)
			continue
		}
		if next > 0 {
			timer.Reset(time.Until(next.Time()))
		}
		select {
		case <-c.work:
		case <-timer.C:
		case <-ctx.Done():
			return
		}
	}
}

// round takes the next step for the directories that are due.
//
// Each control stream has its own reader, so the state may contain an effect without its cause. For example, it may
// have a release request, but not yet the demotion for which another node's policy service made that request. Therefore
// round first catches up with the streams. A directory that gets a new fact meanwhile is left to the next round. For
// the other directories, the state contains every fact that was stored when they became due.
func (c *controller) round(ctx context.Context, due []events.DirectoryID) {
	catchUpCtx, cancel := context.WithTimeout(ctx, c.timeouts.CatchUp)
	defer cancel()
	err := c.stateLog.Fold.CatchUp(catchUpCtx, events.StreamInstances, events.StreamDirectories, events.StreamNotifications)
	if err != nil {
		if ctx.Err() == nil {
			c.retry(due, fmt.Errorf("read the state of the site: %w", err))
		}
		return
	}

	var later []events.DirectoryID
	c.stateLog.View(func(st *state.State) { due, later = ownersFirst(st, due) })
	for batch := range slices.Chunk(due, batchMax) {
		if c.yieldDelay() > 0 {
			later = append(later, batch...)
			continue
		}
		c.step(ctx, batch)
	}
	c.requeue(later)
}

// yieldDelay returns how much longer this policy leaves the work to another one.
func (c *controller) yieldDelay() time.Duration {
	return statelog.Get(c.stateLog, func(st *state.State) time.Duration { return c.contention.delay(st, time.Now()) })
}

// step takes one step for each of the directories: it stores any fence that the step needs, decides, and publishes the
// resulting facts. When such a fact is folded, its directory becomes due again, which triggers the next step. After an
// error, the directories are retried later.
func (c *controller) step(ctx context.Context, ids []events.DirectoryID) {
	ids, fenced := c.fenceAll(ctx, ids)
	err := c.stateLog.CommitAll(ctx, func(st *state.State) ([]bus.Batch, error) { return c.plan(st, ids, fenced) })
	if err != nil && ctx.Err() == nil {
		c.retry(ids, err)
	}
}

// plan decides the next step of each directory, and returns the facts to publish, batched by stream. It also schedules
// the directories that need another decision, at once (c.stale) or at a later time (c.wakes). Each decision sees the
// load that the earlier decisions put on the nodes.
//
// fenced has, for each seat, the epoch whose fence is already stored in the stream POSITIONS. A fact that records a
// fence is returned only if that fence is stored. The caller must hold the state log's lock.
func (c *controller) plan(st *state.State, ids []events.DirectoryID, fenced map[events.SeatID]uint64) ([]bus.Batch, error) {
	var batches []bus.Batch
	dirsByStream := map[string][]events.DirectoryID{} // the directory of each fact, by stream
	planned := st.Plan()
	at := statelog.Now()
	c.contention.lastDecidedAt = at
	for _, id := range ids {
		if c.stale[id] {
			continue // changed since the catch-up; see round
		}
		operation, err := site.NewID()
		if err != nil {
			return nil, err
		}
		d := state.Decide(planned, id, at, operation)
		if f := state.FenceOf(d.Fact); f != nil && f.Epoch > fenced[f.Seat()] {
			c.stale[id] = true // another host has gone since, and needs its own fence
			continue
		}

		c.emitStalled(st, id, d.Stalled)
		delete(c.wakes, id)
		if d.Wake > 0 {
			c.wakes[id] = d.Wake
		}
		if d.Fact == nil {
			continue
		}

		if err := planned.CheckDecided(d.Fact); err != nil {
			c.log.Error("a decision is not published", "directory", id, "rule", d.Rule, "error", err)
			continue
		}
		planned.Anticipate(d.Fact)
		c.log.Debug("decided", "directory", id, "rule", d.Rule, "fact", d.Fact.Kind())

		i := slices.IndexFunc(batches, func(b bus.Batch) bool { return b.Stream == d.Stream })
		if i < 0 {
			i = len(batches)
			stream := d.Stream
			done := func(stored int, err error) { c.requeueUnpublished(dirsByStream[stream][stored:], err) }
			batches = append(batches, bus.Batch{Stream: stream, Done: done})
		}
		dirsByStream[d.Stream] = append(dirsByStream[d.Stream], id)
		batches[i].Facts = append(batches[i].Facts, d.Fact)
	}
	return batches, nil
}

// requeueUnpublished schedules a new decision for the directories whose facts were not stored because of err. If
// another writer was first ([bus.ErrOvertaken]), the decision is due at once. After any other error it is delayed.
func (c *controller) requeueUnpublished(ids []events.DirectoryID, err error) {
	switch {
	case errors.Is(err, bus.ErrOvertaken):
		c.requeue(ids)
	case err != nil:
		c.retry(ids, err)
	}
}

// requeue schedules directories for an immediate new decision.
func (c *controller) requeue(ids []events.DirectoryID) {
	c.stateLog.View(func(*state.State) {
		for _, id := range ids {
			c.stale[id] = true
		}
	})
}

// retry schedules directories for a new decision after a delay. The log rejected their facts, or stored them and the
// reply was lost; the next decision uses whatever the log then contains.
func (c *controller) retry(ids []events.DirectoryID, err error) {
	c.log.Warn("decisions not published", "directories", len(ids), "error", err)
	c.stateLog.View(func(*state.State) {
		for _, id := range ids {
			c.wakes[id] = statelog.Now() + events.Instant(publishRetryDelay)
		}
	})
}

// emitStalled emits the event Unassigned when a directory becomes stalled, which means that no live node can host it.
// It emits the event only once for each stall. The notifier emits Assigned when a node acquires the directory again.
// The caller must hold the state log's lock.
func (c *controller) emitStalled(st *state.State, id events.DirectoryID, stalled bool) {
	if c.unassigned[id] == stalled {
		return
	}
	if !stalled {
		delete(c.unassigned, id)
		return
	}
	d := st.Directories[id]
	if d == nil {
		return
	}
	c.unassigned[id] = true
	c.outbox.EmitWhile(events.LifecycleNoted{
		Directory: id, Pool: d.Name.Pool, Path: d.Name.Path, What: events.Unassigned, At: statelog.Now(),
		Detail: st.StallReason(id, statelog.Now()),
	}, func() bool {
		return statelog.Get(c.stateLog, func(*state.State) bool { return c.unassigned[id] })
	})
}

// emitCondition emits an event when a copy becomes faulty or recovers. The caller must hold the lock.
func (c *controller) emitCondition(st *state.State, f *events.CopyReported) {
	seat := events.SeatID{Directory: f.Directory, Node: f.Node}
	faulty := f.Condition == events.CopyFaulty || f.Failing != ""
	if f.Condition == events.CopyAbsent || c.faulty[seat] == faulty {
		return
	}
	what := events.CopyFailed
	if faulty {
		c.faulty[seat] = true
	} else {
		what = events.CopyMended
		delete(c.faulty, seat)
	}
	if d := st.Directories[f.Directory]; d != nil {
		c.outbox.EmitOnce(events.LifecycleNoted{
			Directory: d.ID, Pool: d.Name.Pool, Path: d.Name.Path, Node: f.Node,
			What: what, With: f.Node, Detail: cmp.Or(f.Error, f.Failing), At: f.At,
		})
	}
}

// batchMax is how many directories are decided in one batch. A batch's facts are published together, and a command
// waits for at most one batch.
const batchMax = 128

// markStale marks the directories whose decision a fact may have changed, and wakes the controller. The caller must
// hold the lock.
func (c *controller) markStale(st *state.State, fact events.Fact) {
	id, concernsOne := state.DirectoryOf(fact)
	switch fact.(type) {
	case *events.InstanceAdded, *events.InstanceRemoved, *events.DirectoryMapped, *events.DirectoryForgotten,
		*events.CopyMapped, *events.CopyUnmapped,
		*events.AcquireAcknowledged, *events.DirectoryMeasured, *events.PlacementConfigured, *events.StreamSnapshot:
		c.uneven = true
	}
	switch fact.(type) {
	case *events.InstanceAdded, *events.InstanceRemoved, *events.NodeRetired, *events.PlacementConfigured, *events.StreamSnapshot:
		for d := range st.Directories {
			c.stale[d] = true
		}
		for d := range st.Forgotten {
			c.stale[d] = true
		}
	default:
		if concernsOne {
			c.stale[id] = true
		}
	}
	c.wake()
}

func (c *controller) wake() {
	wait.Wake(c.work)
}

// takeDue removes and returns the directories that need a decision, in a fixed order, and the time at which the next
// one does (zero means never). It checks the balance only when nothing else is due.
func (c *controller) takeDue(at events.Instant) (due []events.DirectoryID, next events.Instant) {
	c.stateLog.View(func(st *state.State) { due, next = c.takeDueLocked(st, at) })
	return due, next
}

// takeDueLocked returns the directories that need a decision at the given time, and removes them from the schedule.
// They are those with a new fact (c.stale), and those whose timer has expired (c.wakes). If there are none, it returns
// any replicas that should move to balance the nodes' loads. next is when to call again, and zero means only after a
// new fact. The caller must hold the state log's lock.
func (c *controller) takeDueLocked(st *state.State, at events.Instant) (due []events.DirectoryID, next events.Instant) {
	due = slices.Collect(maps.Keys(c.stale))
	clear(c.stale)
	setBack := c.detectClockSetBack(at)
	c.uneven = c.uneven || setBack
	for id, wake := range c.wakes {
		switch {
		case wake <= at || setBack:
			due = append(due, id)
			delete(c.wakes, id)
		default:
			next = state.Earlier(next, wake)
		}
	}
	if len(due) > 0 {
		slices.Sort(due)
		return slices.Compact(due), next
	}

	if c.uneven {
		c.uneven = false
		// At most one check per interval. The min guards against a clock that was set back.
		earliest := min(at, c.lastBalance) + events.Instant(balanceInterval)
		c.nextBalance = state.Earlier(c.nextBalance, max(at, earliest))
	}
	if c.nextBalance > 0 && c.nextBalance <= at {
		c.lastBalance = at
		due, c.nextBalance = st.Rebalance(at)
	}
	return due, state.Earlier(next, c.nextBalance)
}

// detectClockSetBack records the time, and reports whether it is earlier than at the last call. The caller must then
// make all scheduled decisions at once, or they would be late by the amount that the clock was set back. The caller
// must hold the state log's lock.
func (c *controller) detectClockSetBack(at events.Instant) bool {
	before := c.lastPoll
	c.lastPoll = at
	return at < before
}

// fencesMax limits how many fences are stored concurrently.
const fencesMax = 64

// fenceAll stores the fences that the directories need before their next steps. It returns the directories that can
// proceed, and for each fenced seat the epoch of its fence. A directory whose fence could not be stored is scheduled
// for a retry.
//
// It first catches up with the streams, to learn whether a host has released its seat meanwhile. Such a host must not
// be fenced, because the fence would also hit the seat's next host if that has the same epoch.
func (c *controller) fenceAll(ctx context.Context, ids []events.DirectoryID) ([]events.DirectoryID, map[events.SeatID]uint64) {
	due := statelog.Get(c.stateLog, func(st *state.State) []*events.PositionsFenced { return st.DueFences(ids, statelog.Now()) })
	if len(due) == 0 {
		return ids, nil
	}
	catchUpErr := c.stateLog.Fold.CatchUp(ctx, events.StreamInstances, events.StreamNotifications)

	var mu sync.Mutex // protects fenced and failed
	fenced := map[events.SeatID]uint64{}
	failed := map[events.DirectoryID]error{}
	var g errgroup.Group
	g.SetLimit(fencesMax)
	for _, f := range due {
		g.Go(func() error {
			stored, err := false, catchUpErr
			if err == nil {
				stored, err = c.fence(ctx, f)
			}
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed[f.Directory] = fmt.Errorf("fence epoch %d of %s: %w", f.Epoch, f.Directory, err)
			} else if stored {
				fenced[f.Seat()] = f.Epoch
			}
			return nil
		})
	}
	_ = g.Wait() // failures are retried below

	if again := slices.Sorted(maps.Keys(failed)); len(again) > 0 && ctx.Err() == nil {
		c.retry(again, failed[again[0]])
	}
	ready := slices.DeleteFunc(slices.Clone(ids), func(id events.DirectoryID) bool { return failed[id] != nil })
	return ready, fenced
}

// fence stores f in the stream POSITIONS, which then rejects further updates from a host that is gone. The caller must
// do this before it publishes the fact that records the fence. fence stores nothing and returns false if the host no
// longer needs the fence, for example because it has released the seat meanwhile.
func (c *controller) fence(ctx context.Context, f *events.PositionsFenced) (stored bool, err error) {
	if !statelog.Get(c.stateLog, func(st *state.State) bool { return st.NeedsFence(f) }) {
		return false, nil
	}
	for {
		if err := fenceOnce(ctx, c.bus, f); !errors.Is(err, bus.ErrOvertaken) {
			return err == nil, err
		}
	}
}

// fenceOnce makes one attempt to store f as its seat's latest fence. It does nothing if the stored fence already covers
// f's epoch. It returns [bus.ErrOvertaken] if another node's policy service stored a fence meanwhile.
func fenceOnce(ctx context.Context, b *bus.Bus, f *events.PositionsFenced) error {
	newest, err := b.Last(ctx, events.StreamPositions, f.Subject())
	if err != nil && !errors.Is(err, bus.ErrNotFound) {
		return err
	}
	if err == nil {
		if fact, err := events.Unmarshal(newest.Data); err == nil {
			if before, ok := fact.(*events.PositionsFenced); ok && before.Epoch >= f.Epoch {
				return nil
			}
		}
	}
	_, err = b.PublishOver(ctx, events.StreamPositions, newest.Sequence, f)
	return err
}

const (
	// yieldPerNode is how long a policy stays idle after another policy's last step, for each live node whose name sorts
	// before its own.
	yieldPerNode = 500 * time.Millisecond
	// yieldPollInterval is how often an idle policy checks whether those nodes are still alive.
	yieldPollInterval = 50 * time.Millisecond
)

// contention keeps the policies of several nodes from doing the same work at once. They would all decide the same, and
// all but one would lose the conditional append. It is only an optimisation, and there is no election: a policy works
// unless it sees another one working.
type contention struct {
	node          string
	lastDecidedAt events.Instant // the timestamp of this policy's latest decisions
	otherSeenAt   time.Time      // when another policy's step was last folded
}

// observe records the time at which a fact was seen, if another node's policy service decided that fact. A decided fact
// carries the time of its decision. So the fact is another node's if that time differs from lastDecidedAt, the time of
// this node's latest decisions.
func (r *contention) observe(fact events.Fact, at time.Time) {
	decided := r.lastDecidedAt
	switch f := fact.(type) {
	case *events.DirectoryMapped:
		decided = f.At
	case *events.CopyMapped:
		decided = f.At
	case *events.DirectoryFenced:
		decided = f.At
	case *events.CopyFenced:
		decided = f.At
	case *events.QuorumChanged:
		decided = f.At
	case *events.AcquireRequested:
		decided = f.At
	case *events.ReleaseRequested:
		decided = f.At
	}
	if decided != r.lastDecidedAt {
		r.otherSeenAt = at
	}
}

// delay returns how much longer this node should leave the decisions to another node's policy service. Zero or less
// means that it should work now. After it has seen another service at work, a node waits yieldPerNode for each live
// node whose name sorts before its own. So the first node never waits, and the others resume one after another.
func (r *contention) delay(st *state.State, at time.Time) time.Duration {
	nodesAhead := lists.Count(st.Spreads[events.ServiceReplayer], func(h state.Share) bool { return h.Alive && h.Node < r.node })
	if nodesAhead == 0 || r.otherSeenAt.IsZero() {
		return 0
	}
	return time.Duration(nodesAhead)*yieldPerNode - at.Sub(r.otherSeenAt)
}

// ownersFirst splits the due directories into those to decide in this round and those to defer. A directory with
// standbys whose owner has already acquired it is serving its clients, so its remaining work is less urgent. A round
// takes at most one batch of such directories, and only an eighth of a batch if more urgent directories are due.
func ownersFirst(st *state.State, due []events.DirectoryID) (now, later []events.DirectoryID) {
	for _, id := range due {
		if d := st.Directories[id]; d != nil && len(d.Mapping.Copies) > 0 && st.OwnerIsSettled(id) {
			later = append(later, id)
		} else {
			now = append(now, id)
		}
	}
	admitted := min(len(later), batchMax)
	if len(now) > 0 {
		admitted = min(admitted, batchMax/8)
	}
	return append(now, later[:admitted]...), later[admitted:]
}
