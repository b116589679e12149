package journal

import (
	"context"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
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
	life    *life
	kept    time.Duration // see roomKept
	filling bool
	// seen is the head, and bound the limit, when the journal was asked last.
	seen  events.Position
	bound uint64
}

// run looks now and then until ctx ends.
func (r *roomWatch) run(ctx context.Context) error {
	d := r.life.directory
	if d.copies.severalMasters() && !wait.Sleep(ctx, roomAge) { // a take-over of many has enough to ask the log
		return nil
	}
	r.filling = d.dir.Lasts(ctx, "", events.JournalFilling)
	if d.dir.Lasts(ctx, "", events.JournalFull) { // as an earlier owner said
		d.mu.Lock()
		d.shortage.told = true
		d.mu.Unlock()
	}
	for looks := d.dir.Stir.Poller(); ; {
		err := r.look(ctx)
		if err != nil && ctx.Err() == nil {
			d.dir.Log.Debug("how full the journal is could not be asked", "error", err)
		}
		d.mu.Lock()
		short := d.shortage.told
		d.mu.Unlock()
		if !looks.Next(ctx, roomAge, err == nil && !r.filling && !short) {
			return nil
		}
	}
}

func (r *roomWatch) look(ctx context.Context) error {
	r.endShortage()
	head := r.life.Tail.Marks().Logged.Position
	if _, bound := r.life.Journal.Size(); head == r.seen && bound == r.bound && !r.filling {
		return nil // it has not grown, nor got another limit
	}
	if _, err := r.life.Journal.State(ctx); err != nil {
		return err
	}
	r.seen = head
	was := r.filling
	held, bound := r.life.Journal.Size()
	r.bound = bound
	r.filling = nearlyFull(held, bound, was)
	switch d := r.life.directory; {
	case r.filling && !was:
		d.dir.Log.Warn("journal is nearly full", "bytes", held, "bound", bound)
		d.dir.NoteAt("", events.JournalFilling, r.life.Tail.Marks().Logged, mebibytes(held)+" of "+mebibytes(bound))
	case was && !r.filling:
		d.dir.NoteAt("", events.JournalDrained, r.life.Tail.Marks().Logged, mebibytes(held)+" of "+mebibytes(bound))
	}
	return nil
}

// endShortage tells listeners that writers wait no more.
func (r *roomWatch) endShortage() {
	d := r.life.directory
	d.mu.Lock()
	over := d.shortage.over(r.kept, time.Now())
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

// whyFull says for a person what writers wait for, and who can help: a disk is never the fault
// of a client.
func whyFull(why error, clients []api.Client) string {
	if disk := diskspace.FullDisk(why); disk != "" {
		return disk + "; writers wait"
	}
	last, behind := "", uint64(0)
	for _, c := range clients[1:] { // the first is the copy here
		if c.State == events.ClientConnected && c.Bytes > behind {
			last, behind = c.ID, c.Bytes
		}
	}
	if last == "" {
		return "the journal is full: writers wait until it is trimmed"
	}
	return fmt.Sprintf("the journal is full: writers wait until %s, which is %s behind, has caught up or is removed", last, mebibytes(behind))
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
