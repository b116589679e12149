package follow

import (
	"cmp"
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/store/applier"
)

const (
	// usageInterval is how often a complete copy is measured. An incomplete copy is measured every usageSyncingInterval,
	// because it cannot be relied on until it is reported complete.
	usageInterval        = 5 * time.Second
	usageSyncingInterval = time.Second
	// objectBytes is the assumed size of an object. Most have this size.
	objectBytes = 4 << 20
)

// ReportUsage publishes the copy's size and write rate until ctx ends, so that directories can be balanced over nodes.
// It publishes rarely, and only significant changes. When ctx ends, it also publishes the final state, because the
// copy's files may stay at this node after the directory has moved.
func (st *Status) ReportUsage(ctx context.Context) {
	poller := st.dir.Wakeup.Poller()
	interval := usageSyncingInterval
	idle := false
	var reported, last *events.DirectoryMeasured
	var counted, written uint64 // bytes of the history, now and at the last report
	var since time.Time         // the time of the last report
	for ended := false; !ended; {
		ended = !poller.Next(ctx, interval, idle)
		interval = usageSyncingInterval
		idle = st.idle()
		if measured, historyBytes := st.usage(); measured != nil {
			last = measured
			counted = historyBytes
		} else {
			idle = false
		}
		if last == nil {
			continue
		}
		if last.Complete {
			interval = usageInterval
		}

		before := reported
		// Worth ignores a change of size or rate soon after a report. The final report must not be held back for that
		// reason, so it is compared with the last report as if that were very old.
		if ended && reported != nil {
			undated := *reported
			undated.At = 0
			before = &undated
		}
		if reported != nil && counted > written {
			last.Rate = uint64(float64(counted-written) / time.Since(since).Seconds())
		}
		due := last.Worth(before) || last.Ending != reported.Ending || (ended && last.Applied != reported.Applied)
		if due && st.dir.publishUsage(ctx, last) {
			reported = last
			written = counted
			since = time.Now()
		}
		idle = idle && usageStable(*last, reported)
	}
}

// usageStable reports whether measuring may pause until something is written. m is the latest measurement, and reported
// is the last one published. The copy must be complete, have no quarantined image, and not be about to end. And m must not
// become worth publishing merely because time passes or the write rate falls to zero.
func usageStable(m events.DirectoryMeasured, reported *events.DirectoryMeasured) bool {
	m.At += events.Instant(events.MeasureEvery) // as it would be measured later
	zeroRate := m
	zeroRate.Rate = 0
	healthy := m.Complete && m.Aside == 0 && !m.Ending
	return healthy && !m.Worth(reported) && !zeroRate.Worth(reported)
}

// usage measures the copy's size and completeness. written is the number of bytes written in the copy's whole history.
// A copy that is not open is measured only during a resync, and then counts as incomplete. A complete copy is not
// measured until it is known whether its primary is reachable, so that the previous report stays valid.
//
// If nothing is measured, m is nil. After the copy's final close, m is the measurement that was taken at that close.
func (st *Status) usage() (m *events.DirectoryMeasured, written uint64) {
	now := time.Now()
	silent, known := st.primarySilent(now)
	st.mu.Lock()
	own := st.openCopy
	resyncing := st.state == Resyncing
	copied := st.progress.progress(now)
	closed := st.closedUsage
	ending := st.ending()
	written = st.closedMarks.Applied.Bytes
	st.mu.Unlock()

	m = &events.DirectoryMeasured{
		Directory: st.dir.ID, Client: st.dir.Service.Followers.Self(), Node: st.dir.Service.Node.Name, At: events.InstantOf(now),
		Unheard: silent && known, History: st.dir.Resync.History, Ending: ending,
	}
	switch {
	case own != nil && own.Store.Complete() && !known: // the previous report stays valid
	case own != nil:
		applied := own.Applier.Marks().Applied
		m.Bytes = own.Store.ChangedSince(0) * objectBytes
		m.Complete = own.Store.Complete()
		m.Applied = applied.Position
		m.Aside = len(own.Store.QuarantinedImages())
		m.History = cmp.Or(own.Store.Identity().History, m.History)
		return m, applied.Bytes
	case resyncing:
		if copied != nil {
			m.Bytes = copied.Objects * objectBytes
		}
		return m, 0
	}
	return closed, written
}

// ReportIncomplete publishes that this node has no complete copy. It is called before the acquire is acknowledged, so
// that the report of an earlier copy at this node is not mistaken for this copy's.
func (d *Directory) ReportIncomplete(ctx context.Context) {
	d.publishUsage(ctx, &events.DirectoryMeasured{
		Directory: d.ID, Client: d.Service.Followers.Self(), Node: d.Service.Node.Name, At: events.InstantOf(time.Now()),
		History: d.Resync.History,
	})
}

// publishUsage publishes a measurement, even if following has just ended. It reports whether that succeeded.
func (d *Directory) publishUsage(ctx context.Context, m *events.DirectoryMeasured) bool {
	within, cancel := context.WithTimeout(context.WithoutCancel(ctx), d.Timeouts.Request)
	defer cancel()
	err := d.Token.Publish(within, m)
	if err != nil && ctx.Err() == nil && !errors.Is(err, applier.ErrFenced) {
		d.Log.Warn("publishing the copy's usage failed", "error", err)
	}
	return err == nil
}

// primarySilent reports whether the primary has not been heard for too long, and whether that answer is known yet. It
// is not known while a follower that has just started may simply not have heard the primary.
func (st *Status) primarySilent(now time.Time) (silent, known bool) {
	silent = st.Lag(now).SilentFor > st.dir.Timeouts.Stall.Seconds()
	st.mu.Lock()
	defer st.mu.Unlock()
	// A halted copy does not listen to its primary. If it is paused or ending, the primary counts as silent, because
	// no other node could get a copy either. If it waits in the queue of syncs, the answer is unknown.
	if st.halted() {
		silent = st.paused || st.ending()
		return silent, silent
	}
	h := st.Primary.snapshot()
	seen := h.seen() || h.lastSite != ""
	silent = silent || !seen
	known = seen || now.Sub(h.began) > st.dir.Timeouts.Stall
	return silent, known
}
