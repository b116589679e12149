package replayer

import (
	"cmp"
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/store/applier"
)

const (
	// measureAge is how often a copy is measured, and unfinishedAge how often one is looked at
	// that is to become complete: until that is told, nobody relies on it.
	measureAge    = 5 * time.Second
	unfinishedAge = time.Second
	// objectBytes is what an object of a copy counts for: most have this size.
	objectBytes = 4 << 20
)

// measure tells until ctx ends what the copy amounts to, for whoever spreads directories over
// nodes: seldom, and only what has changed by much. What it was at the end is told too, because
// the copy may stay here when the directory leaves.
func (st *standing) measure(ctx context.Context) {
	looks, age, settled := st.dir.Stir.Poller(), unfinishedAge, false
	var told, last *events.DirectoryMeasured
	var counted, written uint64 // bytes of the history, now and when that was told
	var since time.Time         // when it was
	for ended := false; !ended; {
		ended = !looks.Next(ctx, age, settled)
		age, settled = unfinishedAge, st.settled()
		if now, at := st.measured(); now != nil {
			last, counted = now, at
		} else {
			settled = false
		}
		if last == nil {
			continue
		}
		if last.Complete {
			age = measureAge
		}
		before := told
		if ended && told != nil { // however short ago that was
			undated := *told
			undated.At, before = 0, &undated
		}
		if told != nil && counted > written {
			last.Rate = uint64(float64(counted-written) / time.Since(since).Seconds())
		}
		if (last.Worth(before) || ended && last.Applied != told.Applied) && st.dir.tell(ctx, last) {
			told, written, since = last, counted, time.Now()
		}
		settled = settled && staysUntold(*last, told)
	}
}

// staysUntold reports whether a whole copy's measure will not be worth telling however long nothing is written.
func staysUntold(m events.DirectoryMeasured, told *events.DirectoryMeasured) bool {
	m.At += events.Instant(events.MeasureEvery)
	faded := m
	faded.Rate = 0
	return m.Complete && m.Aside == 0 && !m.Worth(told) && !faded.Worth(told)
}

// measured returns what the copy amounts to, and how many bytes its history has. A copy that is
// not open is not measured, but for one whose successor is being prepared: that is not complete.
// Nor is a complete one before it is known whether its primary is heard: what was told of that
// before is still to be believed. At the end it is what the copy was when it was closed.
func (st *standing) measured() (m *events.DirectoryMeasured, written uint64) {
	now := time.Now()
	unheard, known := st.unheard(now)
	st.mu.Lock()
	own, preparing, copied, closed := st.own, st.state == Resyncing, st.progress.progress(now), st.closedAs
	written = st.left.Applied.Bytes
	st.mu.Unlock()
	m = &events.DirectoryMeasured{
		Directory: st.dir.ID, Client: st.dir.Service.Clients.Self(), Node: st.dir.Service.Node.Name, At: events.InstantOf(now),
		Unheard: unheard && known, History: st.dir.asked.history,
	}
	switch {
	case own != nil && own.Replica.Complete() && !known:
	case own != nil:
		applied := own.Tail.Marks().Applied
		m.Bytes, m.Complete, m.Applied = own.Replica.ChangedSince(0)*objectBytes, own.Replica.Complete(), applied.Position
		m.Aside = len(own.Replica.AsideImages())
		m.History = cmp.Or(own.Replica.Identity().History, m.History)
		return m, applied.Bytes
	case preparing:
		if copied != nil {
			m.Bytes = copied.Objects * objectBytes
		}
		return m, 0
	}
	return closed, written
}

// tellUnfinished says that this node has no complete copy, before anybody hears that it holds the
// directory: what was told of an earlier copy here is not to be believed of this one.
func (d *directory) tellUnfinished(ctx context.Context) {
	d.tell(ctx, &events.DirectoryMeasured{
		Directory: d.ID, Client: d.Service.Clients.Self(), Node: d.Service.Node.Name, At: events.InstantOf(time.Now()),
		History: d.asked.history,
	})
}

// tell publishes a measure, also when the following has just ended.
func (d *directory) tell(ctx context.Context, m *events.DirectoryMeasured) bool {
	within, cancel := context.WithTimeout(context.WithoutCancel(ctx), d.timeouts.Request)
	defer cancel()
	err := d.Tenure.Publish(within, m)
	if err != nil && ctx.Err() == nil && !errors.Is(err, applier.ErrFenced) {
		d.Log.Warn("what the copy amounts to is not told", "error", err)
	}
	return err == nil
}

// unheard reports whether the primary has fallen silent, and whether that is known: who has just
// begun to follow may not have heard it yet.
func (st *standing) unheard(now time.Time) (silent, known bool) {
	silent = st.behind(now).Unheard > st.dir.timeouts.Stall.Seconds()
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.halted() { // while it is paused no other node could get a copy; one that waits for its turn gets one
		return st.paused, st.paused
	}
	h := st.hearing.snapshot()
	heard := h.atAll() || h.lastSite != ""
	return silent || !heard, heard || now.Sub(h.began) > st.dir.timeouts.Stall
}
