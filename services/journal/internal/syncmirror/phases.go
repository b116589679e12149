package syncmirror

import (
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

const (
	// A directory that degrades within relapseWindow of its recovery stays degraded for a penalty time, which doubles from
	// awayTimeout up to penaltyMax. Each attempt to recover costs its clients a pause.
	relapseWindow = time.Minute
	penaltyMax    = 2 * time.Minute
)

// phase is the state of synchronous mirroring.
//
//	asynchronous ──set──> starting ──confirmed──> inSync <─────────┬───────────────┐
//	                         │                      │              │ keeps up      │ has all acknowledged flushes
//	                         └──── awayTimeout ─────┴──wait──> waiting             │
//	                                                └─degrade─> degraded <──────> rejoining
//
// Flushes are held in all phases but asynchronous and degraded.
type phase uint8

const (
	asynchronous phase = iota
	starting           // earlier flushes are not yet known to be at another site
	inSync
	waiting
	degraded
	rejoining // flushes are held again, so that the follower can catch up with the unheld ones
)

// shown returns the state that the status shows.
func (p phase) shown() api.SynchronyState {
	switch p {
	case starting, waiting:
		return api.Waiting
	case inSync:
		return api.Synchronous
	case degraded, rejoining:
		return api.Degraded
	case asynchronous:
	}
	return ""
}

// alarm returns the alarm that is active during a phase, if any.
func (p phase) alarm() events.Lifecycle {
	switch p {
	case waiting:
		return events.SynchronousWaiting
	case degraded, rejoining:
		return events.SynchronousDegraded
	case asynchronous, starting, inSync:
	}
	return ""
}

// pendingFlush is a position that another site has yet to confirm.
type pendingFlush struct {
	position events.Position
	at       time.Time
	done     func(error) // nil for a probe, which only measures the delay
}

// syncState decides when flushes complete. It has no lock and no clock. Its methods return the flushes to complete.
type syncState struct {
	awayTimeout time.Duration // Timeouts.SiteAway
	whenAway    events.WhenAway
	phase       phase
	since       time.Time      // when the shown state last changed
	pending     []pendingFlush // oldest first
	// acknowledged is the last position that may have been flushed without a confirmation. confirmed is the last position
	// that another site has.
	acknowledged, confirmed events.Position
	// relapses counts the penalties in a row; the latest lasts until penaltyEnd. recovered is when the last degradation
	// ended.
	relapses              int
	penaltyEnd, recovered time.Time
	// failedOver makes the directory degrade whatever its setting, from a forced fail-over until it is first synchronous.
	failedOver bool
}

// recoveryThreshold is how fast the other site must confirm to count as back. The gap to awayTimeout prevents flapping.
func (s *syncState) recoveryThreshold() time.Duration { return s.awayTimeout / 2 }

// set applies the directory's setting for synchronous mirroring, and returns the held flushes that may now complete.
// whenAway says whether flushes wait or go on while the other site is away, and an empty value turns synchronous
// mirroring off. logged is the end of the journal. When mirroring is turned on, the other site must confirm that
// position before the directory counts as synchronous.
func (s *syncState) set(whenAway events.WhenAway, logged events.Position, now time.Time) (due []pendingFlush) {
	if whenAway != s.whenAway { // a new setting applies at once, even after a fail-over
		s.failedOver = false
	}
	s.whenAway = whenAway
	switch {
	case whenAway == "":
		due = s.pending
		*s = syncState{awayTimeout: s.awayTimeout, confirmed: s.confirmed}
		return due
	case s.phase == asynchronous:
		s.acknowledged = logged
		s.pending = []pendingFlush{{position: logged, at: now}}
		s.enter(starting, now)
	}
	return s.advance(now)
}

// waits reports whether flushes wait for a site that is away.
func (s *syncState) waits() bool { return s.whenAway == events.AwayWait && !s.failedOver }

// losesNoFlush reports whether another site has every answered flush, and will have whatever happens to the link.
func (s *syncState) losesNoFlush() bool { return s.waits() && s.confirmed >= s.acknowledged }

// failOver puts a directory that has just been opened after a forced fail-over into the phase degraded, in which
// flushes do not wait for another site. That lasts until a replica has caught up, even if the setting says to wait.
// since is the time to show as the start of that phase. It returns the held flushes that may now complete.
func (s *syncState) failOver(since, now time.Time) (due []pendingFlush) {
	if s.phase == starting {
		s.failedOver = true
	}
	return s.restore(degraded, since, now)
}

// restore continues, in a directory that has just been opened, the phase for which an earlier owner raised an alarm at
// the time since. That phase, alarmed, is waiting or degraded. It returns the held flushes that may now complete.
func (s *syncState) restore(alarmed phase, since, now time.Time) (due []pendingFlush) {
	if s.phase == starting {
		s.phase = alarmed
		s.since = since
	}
	return s.advance(now)
}

// add records a flush that is durable at this site, and reports whether its completion is held until another site
// confirms it. In the phase degraded, no flush is held. If nothing else is pending then, the flush is recorded as a
// probe, which has no callback and only measures how fast the other site confirms.
func (s *syncState) add(flush pendingFlush) (held bool) {
	switch {
	case s.phase == asynchronous, flush.position <= s.confirmed:
		return false
	case s.phase == degraded:
		s.acknowledged = max(s.acknowledged, flush.position)
		if len(s.pending) == 0 {
			s.pending = []pendingFlush{{position: flush.position, at: flush.at}}
		}
		return false
	}
	s.pending = append(s.pending, flush)
	return true
}

// confirm records that another site has all entries up to a position, and returns the held flushes that may now
// complete. In the phase degraded, flushes are not held, and the only pending item is a probe that measures the other
// site's delay. If the probe was confirmed promptly and no penalty time is running, the phase rejoining begins, in
// which flushes are held again.
func (s *syncState) confirm(position events.Position, now time.Time) (due []pendingFlush) {
	s.confirmed = max(s.confirmed, position)
	if s.phase == degraded && len(s.pending) > 0 {
		probe := s.pending[0]
		promptlyConfirmed := probe.position <= s.confirmed && now.Sub(probe.at) <= s.recoveryThreshold()
		if promptlyConfirmed && s.penaltyOver(now) {
			s.phase = rejoining
		}
	}
	return s.advance(now)
}

// advance moves synchronous mirroring to the phase that fits the other site's confirmations and the time. It returns
// the held flushes that may now complete: those that are confirmed, and all others if the phase is now degraded, in
// which flushes do not wait for another site.
func (s *syncState) advance(now time.Time) (due []pendingFlush) {
	due = s.take(func(f pendingFlush) bool { return f.position <= s.confirmed })
	var longestWait time.Duration
	if len(s.pending) > 0 {
		longestWait = now.Sub(s.pending[0].at)
	}

	caughtUp := s.confirmed >= s.acknowledged // another site has every answered flush
	alarmed := s.phase.alarm() != ""
	away := longestWait >= s.awayTimeout
	// After an alarm, the other site must meet the stricter recovery threshold.
	keepsUp := (!alarmed && !away) || longestWait <= s.recoveryThreshold()
	switch {
	case s.phase == asynchronous:
	case s.phase == degraded && !s.waits():
		if caughtUp && s.penaltyOver(now) {
			s.enter(inSync, now)
		}
	case caughtUp && keepsUp:
		s.enter(inSync, now)
	case s.waits() && (away || alarmed):
		s.enter(waiting, now)
	case away, s.phase == waiting:
		s.degrade(now)
	}

	// No flush waits while degraded. Only a probe stays pending: it has no callback, and measures the other site's
	// delay.
	if s.phase == degraded {
		for _, f := range s.take(func(f pendingFlush) bool { return f.done != nil }) {
			due = append(due, f)
			s.acknowledged = max(s.acknowledged, f.position)
		}
	}
	return due
}

// degrade enters the phase degraded, in which flushes do not wait for another site. If the directory has only just
// recovered from that phase, or was still rejoining, it must now stay degraded for a penalty time. That time grows with
// each relapse, because each attempt to recover makes clients pause.
func (s *syncState) degrade(now time.Time) {
	if s.phase == rejoining || now.Sub(s.recovered) < relapseWindow {
		s.penaltyEnd = now.Add(wait.Delay(s.awayTimeout, penaltyMax, s.relapses))
		s.relapses++
	} else {
		s.penaltyEnd = now
		s.relapses = 0
	}
	s.enter(degraded, now)
}

func (s *syncState) penaltyOver(now time.Time) bool { return !now.Before(s.penaltyEnd) }

// take removes and returns the pending flushes that match.
func (s *syncState) take(match func(pendingFlush) bool) (taken []pendingFlush) {
	s.pending = slices.DeleteFunc(s.pending, func(f pendingFlush) bool {
		if !match(f) {
			return false
		}
		taken = append(taken, f)
		return true
	})
	return taken
}

// enter changes the phase, and records the time if that changes the shown state.
func (s *syncState) enter(p phase, now time.Time) {
	if p.shown() != s.phase.shown() {
		s.since = now
		if s.phase.shown() == api.Degraded {
			s.recovered = now
		}
	}
	s.phase = p
	if p == inSync {
		s.failedOver = false
	}
}

// nextDeadline returns when the phase of synchronous mirroring may change without any further confirmation, or zero for
// never. That is the end of the penalty time for a degraded directory whose replica has caught up. In the phases that
// hold flushes, other than waiting, it is when the oldest pending flush has waited for awayTimeout.
func (s *syncState) nextDeadline() time.Time {
	switch {
	case s.phase == degraded && s.confirmed >= s.acknowledged:
		return s.penaltyEnd
	case s.phase == degraded, s.phase == waiting, len(s.pending) == 0:
		return time.Time{}
	}
	return s.pending[0].at.Add(s.awayTimeout)
}
