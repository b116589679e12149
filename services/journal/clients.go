package journal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/store/applier"
)

// clientsAge is how often the journal looks after its clients while it is written: a fast writer
// fills a small journal within a second. Otherwise it does so once in clientsCalm until all is settled.
const (
	clientsAge  = 100 * time.Millisecond
	clientsCalm = 2 * time.Second
)

// clientCare looks after the clients of a directory's journal while this node owns it:
// it gives an alarm about those that fall behind, and stops waiting for those that
// fall too far. The owner's own copy is not among them.
type clientCare struct {
	*host.Copy
	res    *dirResources
	limit  *sizeLimit
	roster *roster
	// needed is [syncmirror.Tracker.Needs].
	needed func(events.PositionCommitted) bool
	// limits and waitsFor are as the last look found them.
	limits   LagLimits
	waitsFor func(site string) bool
	now      func() time.Time
	// alarmed are the clients that an alarm was given about, by name; what is not in it was
	// not seen yet.
	alarmed map[string]bool
	// gone are those that the journal does not wait for.
	gone map[string]bool
	// over is since when clients are behind by too many bytes, by name.
	over map[string]time.Time
	// away is for how long clients have committed nothing, by name.
	away map[string]*absence
	// stood is where copies at this site were at the last look, by name.
	stood map[string]events.Position
	// twice are those of which two copies were heard.
	twice map[string]bool
	// opened is when the directory was, and began how far its journal reached then.
	opened time.Time
	began  events.Mark
}

func newClientCare(l *life) *clientCare {
	k, _ := l.res.keeping(l.Dir.ID)
	return &clientCare{
		Copy: l.Copy, res: l.res, limit: l.limit, roster: &l.roster, needed: l.synchrony.needs,
		limits: k.lag, waitsFor: k.waitsFor, now: time.Now,
		alarmed: map[string]bool{}, gone: map[string]bool{}, over: map[string]time.Time{}, away: map[string]*absence{}, twice: map[string]bool{},
		stood: map[string]events.Position{}, opened: time.Now(), began: l.Tail.Marks().Logged,
	}
}

// run looks now and then until ctx ends. What fails is tried again.
func (c *clientCare) run(ctx context.Context) error {
	for ctx.Err() == nil {
		_, configured := c.res.keeping(c.Dir.ID)
		moved, stirred := c.Tail.Changed(), c.Dir.Stir.Watch()
		settled := c.settled() // before and after: a trim or a new connection does not stir
		err := c.look(ctx)
		if err != nil && ctx.Err() == nil {
			c.Dir.Log.Warn("clients of the journal not looked after", "error", err)
		}
		c.observe(ctx)
		var calm <-chan time.Time
		if settled && err == nil && c.settled() {
			moved = stirred
			clear(c.away) // the time until somebody lacks something is nobody's absence
		} else {
			calm = wait.After(clientsCalm)
		}
		select {
		case <-moved:
			wait.Sleep(ctx, clientsAge)
		case <-configured:
		case <-calm:
		case <-ctx.Done():
		}
	}
	return nil
}

// settled reports whether time alone changes nothing of what a look finds: no client that is waited for lacks
// anything or stands for a second copy, and the journal is within the limit that it is to have.
func (c *clientCare) settled() bool {
	head := c.Tail.Marks().Logged.Position
	held, bound := c.Journal.Size()
	return (bound == 0 || held <= bound) && c.limit.state.Load().refused == "" && c.Dir.Service.Bus.Conn().IsConnected() &&
		!slices.ContainsFunc(c.Dir.Service.Clients.Others(c.Dir.ID), func(f events.PositionCommitted) bool {
			_, second := applier.FirstOf(f.Client)
			return second || f.State != events.ClientDisconnected && f.Mark.Position < head
		})
}

// look looks at every client once.
func (c *clientCare) look(ctx context.Context) error {
	d := c.res
	clients, bus := d.clients, d.deps.Bus
	if !bus.Conn().IsConnected() {
		return nil // nobody can say anything, nor is that held against anybody
	}
	k, _ := d.keeping(d.dir.ID)
	c.limits, c.waitsFor = k.lag, k.waitsFor
	if err := errors.Join(c.limit.apply(ctx, k.bytesMax), clients.Overrule(ctx, bus, d.dir.ID)); err != nil {
		return err
	}
	var all error
	held, bound := c.Journal.Size()
	stretch, slow := false, false
	for _, f := range clients.Others(d.dir.ID) {
		if clients.Stranger(d.dir.Name.Pool, f) || c.alone(ctx, f) {
			all = errors.Join(all, clients.Unregister(ctx, bus, d.dir.ID, f.Client))
			delete(c.alarmed, f.Client)
			delete(c.gone, f.Client)
			continue
		}
		if d.copies.include(f) {
			burdens, err := c.lookAtCopy(ctx, f)
			stretch, slow, all = stretch || burdens, slow || burdens, errors.Join(all, err)
			continue
		}
		c.recall(ctx, f.Client)
		c.heard(f)
		lag, err := c.lag(ctx, f)
		if err != nil {
			all = errors.Join(all, fmt.Errorf("client %s: %w", f.Client, err))
			continue
		}
		stretch = stretch || c.limits.stretches(lag)
		slow = slow || over(lag.bytes, c.limits.Bytes, 1)
		action, why := c.limits.decide(lag, c.alarmed[f.Client])
		all = errors.Join(all, c.act(ctx, f, action, why))
	}
	if !slow && held > bound && c.limits.Bytes > 0 { // it is only to be trimmed
		return all
	}
	return errors.Join(all, c.Journal.Stretch(ctx, stretch))
}

// recall learns, of a client that is seen for the first time, what listeners were told of it
// by an earlier owner.
func (c *clientCare) recall(ctx context.Context, client string) {
	if _, seen := c.alarmed[client]; seen {
		return
	}
	d := c.res
	c.alarmed[client] = d.dir.Lasts(ctx, client, events.Lagging)
	c.gone[client] = d.dir.Lasts(ctx, client, events.Disconnected)
}

// heard notes that a client was let in again.
func (c *clientCare) heard(f events.PositionCommitted) {
	gone := f.State == events.ClientDisconnected
	if c.gone[f.Client] && !gone {
		c.Dir.NoteAt(f.Client, events.Reconnected, f.Mark, "")
	}
	c.gone[f.Client] = gone
}

// act does what was decided about a client.
func (c *clientCare) act(ctx context.Context, f events.PositionCommitted, action lagAction, why string) error {
	d := c.res
	switch action {
	case lagUnchanged:
	case lagCalm:
		if !c.gone[f.Client] { // one that is not waited for is not behind either
			c.alarmed[f.Client] = false
			d.dir.NoteAt(f.Client, events.CaughtUp, f.Mark, "")
		}
	case lagAlarm:
		c.alarmed[f.Client] = true
		d.dir.Log.Warn("a client of the journal lags", "client", f.Client, "detail", why)
		d.dir.NoteAt(f.Client, events.Lagging, f.Mark, why)
	case lagDisconnect:
		if err := c.letGo(ctx, f); err != nil {
			return err
		}
		d.dir.Log.Error("the journal does not wait for a client any more", "client", f.Client, "detail", why)
		d.dir.NoteAt(f.Client, events.Disconnected, f.Mark, why)
	}
	return nil
}

// letGo has the journal stop waiting for a client. A former primary that was only awaited can still follow
// when it is back, if the journal has what it needs then.
func (c *clientCare) letGo(ctx context.Context, f events.PositionCommitted) error {
	d := c.res
	if d.clients.Awaited(f) {
		delete(c.alarmed, f.Client) // it is looked up again what was told of it
		return d.clients.Unregister(ctx, d.deps.Bus, d.dir.ID, f.Client)
	}
	_, err := d.clients.Disconnect(ctx, d.deps.Bus, d.dir.ID, f.Client)
	return err
}

// lag measures how far a client is behind.
func (c *clientCare) lag(ctx context.Context, f events.PositionCommitted) (lagged, error) {
	head, now := c.Tail.Marks().Logged, c.now()
	lag := lagged{PositionCommitted: f, kept: c.waitsFor(f.Site) || c.needed(f)}
	if f.State != events.ClientDisconnected && f.Mark.Position < head.Position {
		lag.bytes = head.Bytes - min(head.Bytes, f.Mark.Bytes)
	}
	if !over(lag.bytes, c.limits.Bytes, 1) {
		delete(c.over, f.Client)
	} else if since, ok := c.over[f.Client]; ok {
		lag.over = now.Sub(since)
	} else {
		c.over[f.Client] = now
	}
	lag.spared = c.spares(now, head)
	return lag, c.measureIdle(ctx, &lag, now)
}

// spares reports whether clients are given time to return.
func (c *clientCare) spares(now time.Time, head events.Mark) bool {
	held, bound := c.Journal.Size()
	return mayReturn(now.Sub(c.opened), head.Bytes-min(head.Bytes, c.began.Bytes), held, bound)
}

// measureIdle says how long a client that is behind has committed nothing, and keeps it.
func (c *clientCare) measureIdle(ctx context.Context, lag *lagged, now time.Time) error {
	away := c.away[lag.Client]
	if away == nil {
		away = &absence{}
		c.away[lag.Client] = away
	}
	away.count(lag.PositionCommitted, lag.bytes > 0, now)
	if lag.bytes == 0 {
		return nil
	}
	lag.idle = away.counted
	if !away.worthKeeping(c.limits.Age) {
		return nil
	}
	_, err := applier.FirstAfter(ctx, c.Journal, lag.Mark)
	if lag.cut = errors.Is(err, applier.ErrTrimmed); lag.cut {
		return nil
	}
	if err != nil && !errors.Is(err, applier.ErrDiverged) {
		return err
	}
	away.kept = away.counted
	d := c.res
	return d.clients.KeepIdle(ctx, d.deps.Bus, lag.PositionCommitted, away.counted)
}

// lookAtCopy has the journal stop waiting for a copy that has burdened it for longer than a burst does. Until then
// it reports that the journal is to grow beyond its bound.
func (c *clientCare) lookAtCopy(ctx context.Context, f events.PositionCommitted) (stretch bool, err error) {
	d, head, now := c.res, c.Tail.Marks().Logged, c.now()
	_, bound := c.Journal.Size()
	lag := copyLag{bytes: head.Bytes - min(head.Bytes, f.Mark.Bytes), bound: bound}
	lag.crowded = c.stood[f.Client] == f.Mark.Position && d.deps.Bus.Room(diskspace.Data) != nil
	c.stood[f.Client] = f.Mark.Position
	if f.State == events.ClientDisconnected || !lag.burdens() {
		delete(c.over, f.Client)
		return false, nil
	}
	since := cmp.Or(c.over[f.Client], now)
	c.over[f.Client] = since
	if now.Sub(since) < c.limits.grace {
		return true, nil
	}
	if err := c.letGo(ctx, f); err != nil {
		return true, err
	}
	d.dir.Log.Error("the journal does not wait for a copy any more", "client", f.Client,
		"detail", fmt.Sprintf("it is %s behind after %s, and will be synced again", mebibytes(lag.bytes), now.Sub(since).Round(time.Second)))
	return false, nil
}
