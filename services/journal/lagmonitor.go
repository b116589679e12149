package journal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/host/followers"
	"tidemark/internal/store/applier"
)

// The lag monitor checks every lagCheckInterval while the journal is written, because a fast writer fills a small
// journal within a second. Otherwise it checks every lagIdleInterval until everything has settled.
const (
	lagCheckInterval = 100 * time.Millisecond
	lagIdleInterval  = 2 * time.Second
)

// lagMonitor monitors the followers of a directory's journal: replicas, and the other copies at this site. It raises an
// alarm for followers that lag, and disconnects those that lag too far, so that the journal can be trimmed. Its maps
// are keyed by follower name.
type lagMonitor struct {
	*host.Copy
	res    *dirResources
	limit  *sizeLimit
	roster *roster
	// needed is [syncmirror.Tracker.Needs].
	needed func(events.PositionCommitted) bool
	// limits and waitsFor come from the journal's configuration, and are refreshed at each check.
	limits   LagLimits
	waitsFor func(site string) bool
	now      func() time.Time
	// alarmed records whether a follower has an active lag alarm. A follower without a key has not been seen yet.
	alarmed map[string]bool
	// disconnected has the followers that the journal does not wait for.
	disconnected map[string]bool
	// overSince is when a follower's lag exceeded the limit in bytes.
	overSince map[string]time.Time
	// idle measures how long a follower has committed nothing.
	idle map[string]*idleClock
	// lastPosition is the position of each copy at this site at the last check.
	lastPosition map[string]events.Position
	// located has the copies at this site whose position the journal is known to reach.
	located map[string]bool
	// duplicated has the names under which two copies have reported.
	duplicated map[string]bool
	// opened is when the directory was opened, and began where its journal ended then.
	opened time.Time
	began  events.Mark
}

func newLagMonitor(od *openDirectory) *lagMonitor {
	config, _ := od.res.journalConfig(od.Dir.ID)
	return &lagMonitor{
		Copy:         od.Copy,
		res:          od.res,
		limit:        od.limit,
		roster:       &od.roster,
		needed:       od.syncMirror.Needs,
		limits:       config.lag,
		waitsFor:     config.waitsFor,
		now:          time.Now,
		alarmed:      map[string]bool{},
		disconnected: map[string]bool{},
		overSince:    map[string]time.Time{},
		idle:         map[string]*idleClock{},
		located:      map[string]bool{},
		duplicated:   map[string]bool{},
		lastPosition: map[string]events.Position{},
		opened:       time.Now(),
		began:        od.Applier.Marks().Logged,
	}
}

// run checks the followers until ctx ends. The next check retries whatever failed.
func (c *lagMonitor) run(ctx context.Context) error {
	for ctx.Err() == nil {
		_, configured := c.res.journalConfig(c.Dir.ID)
		moved := c.Applier.Changed()
		signaled := c.Dir.Wakeup.Watch()
		// Neither a trim nor a reconnect to NATS wakes this loop, and either may happen during the check. So the loop
		// sleeps without a timer only if the monitor is settled both before and after the check.
		settled := c.settled()
		err := c.check(ctx)
		if err != nil && ctx.Err() == nil {
			c.Dir.Log.Warn("the journal's clients could not be checked", "error", err)
		}
		c.updateRoster(ctx)

		var idle <-chan time.Time
		if settled && err == nil && c.settled() { // no timer is needed: wait for the directory's wake-up
			moved = signaled
			clear(c.idle) // time without lag does not count as idle time
		} else {
			idle = wait.After(lagIdleInterval)
		}
		select {
		case <-moved:
			wait.Sleep(ctx, lagCheckInterval)
		case <-configured:
		case <-idle:
		case <-ctx.Done():
		}
	}
	return nil
}

// settled reports whether the monitor may sleep without a timer, because the passing of time alone cannot change the
// result of a check. That is so if NATS is connected, the journal is within its size limit, and the server has not
// refused the configured limit. In addition, no connected follower may lag, and no two copies may report under one
// follower's name.
func (c *lagMonitor) settled() bool {
	head := c.Applier.Marks().Logged.Position
	held, bound := c.Journal.Size()
	withinLimit := bound == 0 || held <= bound
	if !withinLimit || c.limit.state.Load().refused != "" || !c.Dir.Service.Bus.Conn().IsConnected() {
		return false
	}
	for _, f := range c.Dir.Service.Followers.Others(c.Dir.ID) {
		_, isDuplicate := applier.OriginalName(f.Client)
		lags := f.State != events.ClientDisconnected && f.Mark.Position < head
		if isDuplicate || lags {
			return false
		}
	}
	return true
}

// check applies the configured size limit, acts on each follower's lag, and decides whether the journal may stretch
// (exceed that limit) for now.
func (c *lagMonitor) check(ctx context.Context) error {
	d := c.res
	followers, bus := d.followers, d.deps.Bus
	if !bus.Conn().IsConnected() {
		return nil // followers cannot report, which must not count against them
	}
	config, _ := d.journalConfig(d.dir.ID)
	c.limits = config.lag
	c.waitsFor = config.waitsFor
	if err := errors.Join(c.limit.apply(ctx, config.bytesMax), followers.Overrule(ctx, bus, d.dir.ID)); err != nil {
		return err
	}

	var errs error
	held, bound := c.Journal.Size()
	stretch := false
	slow := false // some follower lags beyond its limit
	for _, f := range followers.Others(d.dir.ID) {
		if followers.IsFormerPeer(d.dir.Name.Pool, f) || c.trackDuplicate(ctx, f) {
			errs = errors.Join(errs, followers.Unregister(ctx, bus, d.dir.ID, f.Client))
			delete(c.alarmed, f.Client)
			delete(c.disconnected, f.Client)
			continue
		}
		if d.copies.include(f) { // a copy at this site
			blocks, err := c.checkCopy(ctx, f)
			if blocks {
				stretch = true
				slow = true
			}
			errs = errors.Join(errs, err, c.disconnectIfOutdated(ctx, f))
			continue
		}

		c.loadAlarms(ctx, f.Client)
		c.trackReconnect(f)
		lag, err := c.measureLag(ctx, f)
		if err != nil {
			errs = errors.Join(errs, fmt.Errorf("client %s: %w", f.Client, err))
			continue
		}
		stretch = stretch || c.limits.stretches(lag)
		slow = slow || exceeds(lag.bytes, c.limits.Bytes, 1)
		action, why := c.limits.decide(lag, c.alarmed[f.Client])
		errs = errors.Join(errs, c.act(ctx, f, action, why))
	}

	// The journal exceeds its limit although no follower lags too far, so a trim will shrink it. Until then, leave the
	// stretch as it is.
	if !slow && held > bound && c.limits.Bytes > 0 {
		return errs
	}
	return errors.Join(errs, c.Journal.Stretch(ctx, stretch))
}

// loadAlarms loads the alarms that an earlier owner raised for a follower, when the follower is first seen.
func (c *lagMonitor) loadAlarms(ctx context.Context, follower string) {
	if _, seen := c.alarmed[follower]; seen {
		return
	}
	d := c.res
	c.alarmed[follower] = d.dir.Ongoing(ctx, follower, events.Lagging)
	c.disconnected[follower] = d.dir.Ongoing(ctx, follower, events.Disconnected)
}

// trackReconnect records whether a follower is disconnected, which means that the journal no longer keeps entries for
// it. It publishes the event Reconnected when a disconnected follower is connected again.
func (c *lagMonitor) trackReconnect(f events.PositionCommitted) {
	gone := f.State == events.ClientDisconnected
	if c.disconnected[f.Client] && !gone {
		c.Dir.EmitAt(f.Client, events.Reconnected, f.Mark, "")
	}
	c.disconnected[f.Client] = gone
}

// act carries out the decision about a follower, and publishes it.
func (c *lagMonitor) act(ctx context.Context, f events.PositionCommitted, action lagAction, why string) error {
	d := c.res
	switch action {
	case lagUnchanged:
	case lagClear:
		if !c.disconnected[f.Client] { // a disconnected follower has not caught up
			c.alarmed[f.Client] = false
			d.dir.EmitAt(f.Client, events.CaughtUp, f.Mark, "")
		}
	case lagAlarm:
		c.alarmed[f.Client] = true
		d.dir.Log.Warn("a client of the journal lags", "client", f.Client, "detail", why)
		d.dir.EmitAt(f.Client, events.Lagging, f.Mark, why)
	case lagDisconnect:
		if err := c.disconnect(ctx, f); err != nil {
			return err
		}
		d.dir.Log.Error("the journal does not wait for a client any more", "client", f.Client, "detail", why)
		d.dir.EmitAt(f.Client, events.Disconnected, f.Mark, why)
	}
	return nil
}

// disconnect makes the journal stop waiting for a follower. A former primary that never connected is only unregistered:
// it can still follow when it returns, if the journal still has the entries that it needs.
func (c *lagMonitor) disconnect(ctx context.Context, f events.PositionCommitted) error {
	d := c.res
	if d.followers.Awaited(f) {
		delete(c.alarmed, f.Client) // its alarms are loaded again if it returns
		return d.followers.Unregister(ctx, d.deps.Bus, d.dir.ID, f.Client)
	}
	_, err := d.followers.Disconnect(ctx, d.deps.Bus, d.dir.ID, f.Client)
	return err
}

// measureLag returns how far a replica lags: by how many bytes, for how long those bytes have exceeded the limit, and
// for how long the replica has committed nothing. It updates the monitor's records of these two durations.
func (c *lagMonitor) measureLag(ctx context.Context, f events.PositionCommitted) (followerLag, error) {
	head, now := c.Applier.Marks().Logged, c.now()
	lag := followerLag{PositionCommitted: f, neverDisconnect: c.waitsFor(f.Site) || c.needed(f)}
	if f.State != events.ClientDisconnected && f.Mark.Position < head.Position {
		lag.bytes = head.Bytes - min(head.Bytes, f.Mark.Bytes)
	}
	if !exceeds(lag.bytes, c.limits.Bytes, 1) {
		delete(c.overSince, f.Client)
	} else if since, ok := c.overSince[f.Client]; ok {
		lag.over = now.Sub(since)
	} else {
		c.overSince[f.Client] = now
	}
	lag.inGrace = c.inGrace(now, head)
	return lag, c.measureIdle(ctx, &lag, now)
}

// inGrace reports whether followers still get time to reconnect after the opening.
func (c *lagMonitor) inGrace(now time.Time, head events.Mark) bool {
	held, bound := c.Journal.Size()
	written := head.Bytes - min(head.Bytes, c.began.Bytes)
	return inReconnectGrace(now.Sub(c.opened), written, held, bound)
}

// measureIdle sets lag.idle to the time for which a lagging follower has committed nothing. From time to time, it
// stores that duration in the stream POSITIONS, so that the next opening can continue to count. On those occasions, it
// also sets lag.trimmed, which says that the journal no longer has the entries that the follower needs.
func (c *lagMonitor) measureIdle(ctx context.Context, lag *followerLag, now time.Time) error {
	clock := c.idle[lag.Client]
	if clock == nil {
		clock = &idleClock{}
		c.idle[lag.Client] = clock
	}
	clock.count(lag.PositionCommitted, lag.bytes > 0, now)
	if lag.bytes == 0 {
		return nil
	}
	lag.idle = clock.counted
	if !clock.worthStoring(c.limits.Age) {
		return nil
	}

	_, err := applier.FirstAfter(ctx, c.Journal, lag.Mark)
	lag.trimmed = errors.Is(err, applier.ErrTrimmed)
	if lag.trimmed {
		return nil
	}
	if err != nil && !errors.Is(err, applier.ErrDiverged) {
		return err
	}
	clock.stored = clock.counted
	d := c.res
	return d.followers.RecordIdle(ctx, d.deps.Bus, lag.PositionCommitted, clock.counted)
}

// checkCopy checks whether a standby or another copy at this site lags so far that writers would soon have to wait for
// it. If that has lasted longer than the grace period, checkCopy disconnects the copy, so that the journal can be
// trimmed. During the grace period, the result stretch is true, which means that the journal may exceed its size limit.
func (c *lagMonitor) checkCopy(ctx context.Context, f events.PositionCommitted) (stretch bool, err error) {
	head, now := c.Applier.Marks().Logged, c.now()
	_, bound := c.Journal.Size()
	lag := copyLag{bytes: head.Bytes - min(head.Bytes, f.Mark.Bytes), bound: bound}
	stalled := c.lastPosition[f.Client] == f.Mark.Position
	lag.diskFull = stalled && c.Dir.Service.Space.Check(diskspace.Data) != nil
	c.lastPosition[f.Client] = f.Mark.Position
	if f.State == events.ClientDisconnected || !lag.blocksWriters() {
		delete(c.overSince, f.Client)
		return false, nil
	}

	since := cmp.Or(c.overSince[f.Client], now)
	c.overSince[f.Client] = since
	if now.Sub(since) < c.limits.grace {
		return true, nil
	}
	if err := c.disconnect(ctx, f); err != nil {
		return true, err
	}
	detail := fmt.Sprintf("it lags by %s after %s, and will be synced again", mebibytes(lag.bytes), now.Sub(since).Round(time.Second))
	c.res.dir.Log.Error("the journal does not wait for a copy any more", "client", f.Client, "detail", detail)
	return false, nil
}

// disconnectIfOutdated disconnects a copy at this site that needs entries from before the journal's beginning. That is
// so if the copy's node was away while a resync recreated the journal.
func (c *lagMonitor) disconnectIfOutdated(ctx context.Context, f events.PositionCommitted) error {
	lagged := f.Mark.Position != 0 && f.Mark.Position < c.began.Position
	if f.State != events.ClientConnected || !lagged || c.located[f.Client] {
		return nil
	}
	_, err := applier.Find(ctx, c.Journal, f.Mark)
	switch {
	case errors.Is(err, applier.ErrTrimmed):
		c.res.dir.Log.Warn("the journal does not wait for a copy any more", "client", f.Client, "detail", err.Error())
		return c.disconnect(ctx, f)
	case err == nil, errors.Is(err, applier.ErrDiverged): // a diverged copy repairs itself
		c.located[f.Client] = true
		return nil
	}
	return err
}

// duplicateGrace is how long after an opening the journal is retained for a duplicate copy that an earlier owner saw,
// and that has not reported since.
const duplicateGrace = time.Hour

// trackDuplicate handles the case that two copies report under the same follower name. The second copy then has a
// follower record of its own, under a derived name. trackDuplicate returns true if f is such a record and only one of
// the two copies still reports, so that the caller can remove the record. It publishes an event when the duplication
// begins and when it ends.
func (c *lagMonitor) trackDuplicate(ctx context.Context, f events.PositionCommitted) bool {
	name, isDuplicate := applier.OriginalName(f.Client)
	if !isDuplicate {
		return false
	}
	d := c.res
	switch {
	case d.followers.IsDuplicated(d.dir.ID, name):
		alreadyReported := c.duplicated[name] || d.dir.Ongoing(ctx, name, events.Duplicated)
		if !alreadyReported {
			d.dir.Log.Error("two copies run under one name", "client", name)
			d.dir.EmitAt(name, events.Duplicated, f.Mark, followers.DuplicateError(name).Error())
		}
		c.duplicated[name] = true
		return false
	// Only an earlier owner has seen the duplication. This opening is too young to conclude that it has ended.
	case !c.duplicated[name] && c.now().Sub(c.opened) < duplicateGrace:
		return false
	}
	delete(c.duplicated, name)
	d.dir.EmitAt(name, events.Unique, f.Mark, "")
	return true
}

// duplicateError returns the error for the first follower name that two copies use, or nil.
func duplicateError(all []events.PositionCommitted) error {
	for _, f := range all {
		if name, isDuplicate := applier.OriginalName(f.Client); isDuplicate {
			return followers.DuplicateError(name)
		}
	}
	return nil
}

// LagLimits bounds how far a follower may lag before a directory's journal stops waiting for it. The journal can then
// be trimmed, and the follower needs a resync. Zero selects the default, and a negative value disables the limit.
type LagLimits struct {
	// Bytes bounds the lag in bytes, if it lasts longer than a healthy follower takes to commit. The default is three
	// quarters of the journal's size limit, or none if the journal has no limit.
	Bytes int64
	// Age is how long a lagging follower may commit nothing. The default is 7 days.
	Age time.Duration

	grace time.Duration // Timeouts.LagGrace
}

const (
	idleLimitDefault = 7 * 24 * time.Hour
	// stretchDelay is how long a follower may commit nothing although heads request a commit every second. After that the
	// journal may stretch (exceed its size limit) until the follower catches up or is disconnected, so that no writer
	// waits for an absent follower.
	stretchDelay = 2 * commitRequestInterval
)

// For resolves the defaults for a journal of journalBytes (0 for no limit). In the result, zero means no limit.
func (l LagLimits) For(journalBytes int64) LagLimits {
	l.Bytes = cmp.Or(l.Bytes, journalBytes/4*3)
	l.Age = cmp.Or(l.Age, idleLimitDefault)
	return LagLimits{Bytes: max(l.Bytes, 0), Age: max(l.Age, 0), grace: l.grace}
}

// An alarm is raised at half of a limit, and cleared at a quarter of it.
const (
	alarmDivisor = 2
	clearDivisor = 4
)

// followerLag is a follower of a journal and its lag.
type followerLag struct {
	events.PositionCommitted
	bytes uint64
	// over is how long the lag in bytes has exceeded the limit.
	over time.Duration
	// idle is how long the follower has committed nothing while it lagged.
	idle time.Duration
	// trimmed is set if the journal no longer has the entries that the follower needs.
	trimmed bool
	// inGrace is set if the directory has just been opened, and the follower gets time to reconnect.
	inGrace bool
	// neverDisconnect is set if the journal waits for the follower however far it lags.
	neverDisconnect bool
}

// lagAction is the decision about a follower.
type lagAction uint8

const (
	lagUnchanged lagAction = iota
	lagClear               // clear the alarm
	lagAlarm
	lagDisconnect
)

// decide returns what to do about a follower's lag, and a reason for the operator. An alarm is raised at half of a
// limit, and cleared at a quarter of it. Beyond a limit, the follower is disconnected, so that the journal can be
// trimmed, unless it still has a grace period or must never be disconnected. A follower whose entries are already
// trimmed is disconnected in any case. alarmed is set if the follower already has an active alarm.
func (l LagLimits) decide(c followerLag, alarmed bool) (lagAction, string) {
	bytes, idle := c.bytes, c.idle
	mayDisconnect := !c.inGrace && !c.neverDisconnect
	graceIsOver := max(c.over, idle) >= l.grace
	switch {
	case c.State == events.ClientDisconnected:
		return lagUnchanged, ""
	case c.trimmed:
		return lagDisconnect, fmt.Sprintf("%s stands at %v, and the journal does not reach back that far any more: it has to be synced again",
			c.Client, c.Mark.Position)
	case !alarmed && exceeds(bytes, l.Bytes, alarmDivisor): // an alarm precedes a disconnect for lag in bytes
		return lagAlarm, fmt.Sprintf("%s lags by %s; %s", c.Client, mebibytes(bytes), c.consequence("at "+mebibytes(uint64(l.Bytes))))
	case exceeds(bytes, l.Bytes, 1) && graceIsOver && mayDisconnect:
		return lagDisconnect, fmt.Sprintf("%s lags by %s, and the journal waits for no more than %s: it has to be synced again",
			c.Client, mebibytes(bytes), mebibytes(uint64(l.Bytes)))
	case exceeds(idle, l.Age, 1) && mayDisconnect:
		return lagDisconnect, fmt.Sprintf(
			"%s has committed nothing for %s, and the journal waits no longer than %s: it has to be synced again",
			c.Client, idle.Round(time.Second), l.Age)
	case !alarmed && exceeds(idle, l.Age, alarmDivisor):
		return lagAlarm, fmt.Sprintf("%s has committed nothing for %s; %s",
			c.Client, idle.Round(time.Second), c.consequence("after "+l.Age.String()))
	case alarmed && !exceeds(bytes, l.Bytes, clearDivisor) && !exceeds(idle, l.Age, clearDivisor):
		return lagClear, ""
	}
	return lagUnchanged, ""
}

// consequence describes what happens if the follower's lag reaches the limit.
func (c followerLag) consequence(limit string) string {
	if c.neverDisconnect {
		return "it is never disconnected: once the journal is full, writers wait for it"
	}
	return limit + " the journal stops waiting for it, and it has to be synced again"
}

// stretches reports whether the journal may exceed its size limit for now, because it would otherwise fill up for a
// follower that seems to be away.
func (l LagLimits) stretches(c followerLag) bool {
	if c.State == events.ClientDisconnected || c.neverDisconnect {
		return false
	}
	return exceeds(c.bytes, l.Bytes, 1) && c.idle >= stretchDelay
}

// exceeds reports whether lag is more than limit/part. A limit of zero is none.
func exceeds[Lag uint64 | time.Duration, Limit int64 | time.Duration](lag Lag, limit Limit, part Limit) bool {
	return limit > 0 && uint64(lag) > uint64(limit/part)
}

func mebibytes(n uint64) string { return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20)) }

// copyLagBytes is how far a copy at this site may lag if the journal has no limit.
const copyLagBytes = 4 << 30

// copyLag is the lag of a copy at this site.
type copyLag struct {
	bytes uint64 // up to the head
	bound uint64 // the journal's size limit; zero: none
	// diskFull is set if a disk has no space, and the copy has not advanced since the last check.
	diskFull bool
}

// blocksWriters reports whether writers would soon have to wait if the journal kept its entries for this copy any
// longer. That is so if the lag exceeds half of the journal's size limit (copyLagBytes if there is no limit), or if the
// copy lags and makes no progress while a disk is full. The configured lag limits of replicas do not apply, because no
// write may ever wait for a copy at this site.
func (c copyLag) blocksWriters() bool {
	limit := cmp.Or(c.bound/2, copyLagBytes)
	return c.bytes > limit || (c.diskFull && c.bytes > 0)
}

const (
	// idleGapMax caps the time that counts between two checks. A longer gap means that this process was suspended or the
	// log was unreachable.
	idleGapMax = 10 * time.Second
	// idleStoreInterval is how much idle time accumulates before it is stored in POSITIONS, from where the next opening or
	// the next owner continues to count.
	idleStoreInterval = time.Hour
	// idleStoreDivisor shortens that interval to a fraction of the idle limit, if the limit is short.
	idleStoreDivisor = 16
	// returnGrace is how long after an opening the journal waits for a follower that already lags too far. The follower
	// may be about to reconnect, as after a power cut at both sites.
	returnGrace = 15 * time.Minute
)

// idleClock measures how long a lagging follower has committed nothing. It never compares wall-clock readings, and runs
// only while this node owns the directory and monitors its followers. It cannot distinguish a follower that is switched
// off from one whose link is down.
type idleClock struct {
	mark    events.Mark // with at, the follower's last report
	at      events.Instant
	checked time.Time // time of the last count, with a monotonic reading
	counted time.Duration
	stored  time.Duration // the part of counted that is in POSITIONS
}

// count updates the time for which a follower has committed nothing although it lags. f is the follower's latest
// report, and lags is set if the follower has anything to commit. At the first call, and after each new report, the
// clock restarts from the idle time that is stored with the report, f.Idle.
func (a *idleClock) count(f events.PositionCommitted, lags bool, now time.Time) {
	switch {
	case a.checked.IsZero() || a.mark != f.Mark || a.at != f.At:
		*a = idleClock{mark: f.Mark, at: f.At, counted: f.Idle, stored: f.Idle}
	case !lags:
		a.counted = 0
	default:
		a.counted += min(now.Sub(a.checked), idleGapMax)
	}
	a.checked = now
}

// worthStoring reports whether the idle time has grown enough since it was last stored to be stored again. limit is the
// idle time at which a follower is disconnected, or zero for no limit. A short limit makes the storing more frequent.
func (a *idleClock) worthStoring(limit time.Duration) bool {
	step := idleStoreInterval
	if limit > 0 {
		step = min(step, limit/idleStoreDivisor)
	}
	return a.counted-a.stored >= step
}

// inReconnectGrace reports whether a follower that lags too far still gets time to reconnect after the directory was
// opened. It does if the directory has been open only briefly, and the journal has space for as many bytes again as
// were written since the opening. held is the journal's size, and bound is its size limit, or zero for no limit.
func inReconnectGrace(open time.Duration, written, held, bound uint64) bool {
	free := bound - min(held, bound)
	return open < returnGrace && (bound == 0 || written <= free)
}
