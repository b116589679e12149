package journal

import (
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

const (
	// A directory that degrades within relapseTime of its recovery stays so for a time, which doubles from
	// awayAfter up to penaltyMax: each try costs its clients a pause.
	relapseTime = time.Minute
	penaltyMax  = 2 * time.Minute
)

// phase is where a directory stands with the other sites.
//
//	asynchronous ──set──> starting ──confirmed──> level <──────────┬───────────────┐
//	                         │                      │              │ keeps up      │ has all that was answered
//	                         └───── awayAfter ──────┴──wait──> waiting             │
//	                                                └─degrade─> degraded <──────> rejoining
//
// Flushes are held in all but asynchronous and degraded.
type phase uint8

const (
	asynchronous phase = iota
	starting           // what was flushed before is not known to be at another site yet
	level
	waiting
	degraded
	rejoining // flushes are held again, so that the follower can catch up with the last one that was not
)

// shown returns the state that people see.
func (p phase) shown() api.SynchronyState {
	return [...]api.SynchronyState{starting: api.Waiting, level: api.Synchronous, waiting: api.Waiting, degraded: api.Degraded, rejoining: api.Degraded}[p]
}

// alarm returns the turn that lasts during a phase; empty: none.
func (p phase) alarm() events.Lifecycle {
	return [...]events.Lifecycle{waiting: events.SynchronousWaiting, degraded: events.SynchronousDegraded, rejoining: events.SynchronousDegraded}[p]
}

// debt is a position that another site has still to confirm.
type debt struct {
	position events.Position
	at       time.Time
	done     func(error) // nil: it only measures how long that takes
}

// debts decides when flushes are answered. It has no lock and no clock; methods return the debts to be answered.
type debts struct {
	awayAfter time.Duration // Timeouts.SiteAway
	whenAway  events.WhenAway
	phase     phase
	since     time.Time // of what is shown
	open      []debt    // oldest first
	// answered is the last position that may have been flushed without another site, confirmed the last that one has.
	answered, confirmed events.Position
	// penalty is the last one, and until when it lasts. recovered is when the directory last ceased to be degraded.
	penalty          time.Duration
	until, recovered time.Time
}

// keepsUp is how soon the other site must confirm to count as back. The gap to awayAfter keeps the state from flapping.
func (d *debts) keepsUp() time.Duration { return d.awayAfter / 2 }

// set follows the setting. logged is the end of the journal.
func (d *debts) set(whenAway events.WhenAway, logged events.Position, now time.Time) (due []debt) {
	d.whenAway = whenAway
	switch {
	case whenAway == "":
		due = d.open
		*d = debts{awayAfter: d.awayAfter, confirmed: d.confirmed}
		return due
	case d.phase == asynchronous:
		d.answered, d.open = logged, []debt{{position: logged, at: now}}
		d.enter(starting, now)
	}
	return d.settle(now)
}

// recall goes on with an alarm that an earlier owner has raised.
func (d *debts) recall(alarmed phase, since, now time.Time) (due []debt) {
	if d.phase == starting {
		d.phase, d.since = alarmed, since
	}
	return d.settle(now)
}

// owe takes a flush that is safe here, and reports whether it is held.
func (d *debts) owe(flush debt) (held bool) {
	switch {
	case d.phase == asynchronous, flush.position <= d.confirmed:
		return false
	case d.phase == degraded:
		d.answered = max(d.answered, flush.position)
		if len(d.open) == 0 {
			d.open = []debt{{position: flush.position, at: flush.at}}
		}
		return false
	}
	d.open = append(d.open, flush)
	return true
}

// confirm takes the word that another site has everything up to a position.
func (d *debts) confirm(position events.Position, now time.Time) (due []debt) {
	d.confirmed = max(d.confirmed, position)
	if d.phase == degraded && len(d.open) > 0 && d.open[0].position <= d.confirmed && now.Sub(d.open[0].at) <= d.keepsUp() && d.forgiven(now) {
		d.phase = rejoining
	}
	return d.settle(now)
}

// settle makes the transitions that are due.
func (d *debts) settle(now time.Time) (due []debt) {
	due = d.take(func(o debt) bool { return o.position <= d.confirmed })
	var oldest time.Duration
	if len(d.open) > 0 {
		oldest = now.Sub(d.open[0].at)
	}
	complete, alarmed := d.confirmed >= d.answered, d.phase.alarm() != ""
	switch away := oldest >= d.awayAfter; {
	case d.phase == asynchronous:
	case d.phase == degraded && d.whenAway == events.AwayDegrade:
		if complete && d.forgiven(now) {
			d.enter(level, now)
		}
	case complete && (!alarmed && !away || oldest <= d.keepsUp()):
		d.enter(level, now)
	case d.whenAway == events.AwayWait && (away || alarmed):
		d.enter(waiting, now)
	case away, d.phase == waiting:
		d.degrade(now)
	}
	if d.phase == degraded {
		for _, o := range d.take(func(o debt) bool { return o.done != nil }) {
			due, d.answered = append(due, o), max(d.answered, o.position)
		}
	}
	return due
}

func (d *debts) degrade(now time.Time) {
	if d.phase == rejoining || now.Sub(d.recovered) < relapseTime {
		d.penalty = min(max(2*d.penalty, d.awayAfter), penaltyMax)
	} else {
		d.penalty = 0
	}
	d.until = now.Add(d.penalty)
	d.enter(degraded, now)
}

func (d *debts) forgiven(now time.Time) bool { return !now.Before(d.until) }

// take removes debts and returns them.
func (d *debts) take(is func(debt) bool) (taken []debt) {
	d.open = slices.DeleteFunc(d.open, func(o debt) bool {
		if !is(o) {
			return false
		}
		taken = append(taken, o)
		return true
	})
	return taken
}

func (d *debts) enter(p phase, now time.Time) {
	if p.shown() != d.phase.shown() {
		if d.since = now; d.phase.shown() == api.Degraded {
			d.recovered = now
		}
	}
	d.phase = p
}

// next returns when time alone changes something; zero: never.
func (d *debts) next() time.Time {
	switch {
	case d.phase == degraded && d.confirmed >= d.answered:
		return d.until
	case d.phase == degraded, d.phase == waiting, len(d.open) == 0:
		return time.Time{}
	}
	return d.open[0].at.Add(d.awayAfter)
}
