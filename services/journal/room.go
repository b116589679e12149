package journal

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
)

const (
	// roomAge is how often a journal that is written to is asked how full it is.
	roomAge = 5 * time.Second
	// roomKept is how long there has to be room before listeners are told: a small journal is
	// full, cut and full again within seconds.
	roomKept = 20 * time.Second
)

// shortage is what listeners know of a want of room.
type shortage struct {
	told  bool
	since time.Time // when there was room again; zero: there is none
}

// is notes whether there is no room now, and reports whether listeners are to be told.
func (s *shortage) is(full bool, now time.Time) (tell bool) {
	switch {
	case full:
		tell, s.told, s.since = !s.told, true, time.Time{}
	case s.since.IsZero():
		s.since = now
	}
	return tell
}

// over reports, once, that listeners were told and that there has been room for so long since.
func (s *shortage) over(kept time.Duration, now time.Time) bool {
	if !s.told || s.since.IsZero() || now.Sub(s.since) < kept {
		return false
	}
	s.told = false
	return true
}

// roomWatch tells listeners when a journal is nearly full, and when it is not any more.
type roomWatch struct {
	*host.Copy
	copies   copies
	shortage shortageTracker
	kept     time.Duration // see roomKept
	filling  bool
	// seen is the head, and bound the limit, when the journal was asked last.
	seen  events.Position
	bound uint64
}

// shortageTracker records, across openings, whether a full journal has been reported.
type shortageTracker interface {
	inheritShortage()
	shortageReported() bool
	endShortage(grace time.Duration)
}

func (d *directory) inheritShortage() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.shortage.told = true
}

func (d *directory) shortageReported() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.shortage.told
}

// run looks now and then until ctx ends.
func (r *roomWatch) run(ctx context.Context) error {
	if r.copies.severalMasters() && !wait.Sleep(ctx, roomAge) { // a take-over of many has enough to ask the log
		return nil
	}
	r.filling = r.Dir.Lasts(ctx, "", events.JournalFilling)
	if r.Dir.Lasts(ctx, "", events.JournalFull) { // as an earlier owner said
		r.shortage.inheritShortage()
	}
	for looks := r.Dir.Stir.Poller(); ; {
		err := r.look(ctx)
		if err != nil && ctx.Err() == nil {
			r.Dir.Log.Debug("how full the journal is could not be asked", "error", err)
		}
		if !looks.Next(ctx, roomAge, err == nil && !r.filling && !r.shortage.shortageReported()) {
			return nil
		}
	}
}

func (r *roomWatch) look(ctx context.Context) error {
	r.shortage.endShortage(r.kept)
	head := r.Tail.Marks().Logged.Position
	if _, bound := r.Journal.Size(); head == r.seen && bound == r.bound && !r.filling {
		return nil // it has not grown, nor got another limit
	}
	if _, err := r.Journal.State(ctx); err != nil {
		return err
	}
	r.seen = head
	was := r.filling
	held, bound := r.Journal.Size()
	r.bound = bound
	r.filling = nearlyFull(held, bound, was)
	switch {
	case r.filling && !was:
		r.Dir.Log.Warn("journal is nearly full", "bytes", held, "bound", bound)
		r.Dir.NoteAt("", events.JournalFilling, r.Tail.Marks().Logged, mebibytes(held)+" of "+mebibytes(bound))
	case was && !r.filling:
		r.Dir.NoteAt("", events.JournalDrained, r.Tail.Marks().Logged, mebibytes(held)+" of "+mebibytes(bound))
	}
	return nil
}

// endShortage tells listeners that writers wait no more.
func (d *directory) endShortage(grace time.Duration) {
	d.mu.Lock()
	over := d.shortage.over(grace, time.Now())
	d.mu.Unlock()
	if over {
		d.dir.Log.Info("journal has room again")
		d.dir.Note(events.JournalRoom, "")
	}
}

// pressAge is how often the clients of a journal that fills are asked to commit.
const pressAge = time.Second

// pressed reports whether the next head asks clients to commit: while half of the journal is
// in use, now and then.
func (l *life) pressed() bool {
	held, bound := l.Journal.Size()
	if bound == 0 || held < bound/2 || time.Since(l.press) < pressAge {
		return false
	}
	l.press = time.Now()
	return true
}

// nearlyFull reports whether a journal is nearly full: from four fifths of its bound on, and
// until it is below seven tenths again.
func nearlyFull(bytes, bound uint64, was bool) bool {
	const begins, ends = 80, 70 // percent
	percent := uint64(begins)
	if was {
		percent = ends
	}
	return bound > 0 && bytes >= bound/100*percent
}
