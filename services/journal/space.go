package journal

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/store/applier"
)

const (
	// spaceCheckInterval is how often the size of a journal is queried while it is written to.
	spaceCheckInterval = 5 * time.Second
	// spaceGrace is how long there must be space before the end of a shortage is published. A small journal fills up, is
	// trimmed and fills up again within seconds.
	spaceGrace = 20 * time.Second
)

// shortage tracks whether a lack of space has been published.
type shortage struct {
	reported bool
	since    time.Time // when space returned; zero while there is none
}

// update records whether the journal is full now. It returns true if the caller should publish that the journal is
// full, which it should once for each shortage of space.
func (s *shortage) update(full bool, now time.Time) (report bool) {
	switch {
	case full:
		report = !s.reported
		s.reported = true
		s.since = time.Time{}
	case s.since.IsZero():
		s.since = now
	}
	return report
}

// takeEnded reports whether a published shortage has been over for at least grace, and if so clears it.
func (s *shortage) takeEnded(grace time.Duration, now time.Time) bool {
	if !s.reported || s.since.IsZero() || now.Sub(s.since) < grace {
		return false
	}
	s.reported = false
	return true
}

// spaceMonitor publishes events when a journal becomes nearly full, and when it no longer is.
type spaceMonitor struct {
	*host.Copy
	copies   copies
	shortage shortageTracker
	grace    time.Duration // see spaceGrace
	filling  bool
	// seen and bound are the head and the journal's size limit at the last query.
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
	d.shortage.reported = true
}

func (d *directory) shortageReported() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.shortage.reported
}

// run checks the journal's size until ctx ends. It begins with what an earlier owner has published.
func (m *spaceMonitor) run(ctx context.Context) error {
	// With several masters, this opening may be a take-over, perhaps of many directories at once. That loads NATS enough,
	// so the first queries are delayed.
	if m.copies.severalMasters() && !wait.Sleep(ctx, spaceCheckInterval) {
		return nil
	}
	m.filling = m.Dir.Ongoing(ctx, "", events.JournalFilling)
	if m.Dir.Ongoing(ctx, "", events.JournalFull) { // published by an earlier owner
		m.shortage.inheritShortage()
	}

	poller := m.Dir.Wakeup.Poller()
	for {
		err := m.check(ctx)
		if err != nil && ctx.Err() == nil {
			m.Dir.Log.Debug("the journal's size could not be queried", "error", err)
		}
		settled := err == nil && !m.filling && !m.shortage.shortageReported()
		if !poller.Next(ctx, spaceCheckInterval, settled) {
			return nil
		}
	}
}

// check ends a shortage that is over, and publishes an event if the journal starts or stops being nearly full.
func (m *spaceMonitor) check(ctx context.Context) error {
	m.shortage.endShortage(m.grace)
	head := m.Applier.Marks().Logged.Position
	if _, bound := m.Journal.Size(); head == m.seen && bound == m.bound && !m.filling {
		return nil // neither its size nor its limit has changed
	}
	if _, err := m.Journal.State(ctx); err != nil {
		return err
	}

	m.seen = head
	wasFilling := m.filling
	held, bound := m.Journal.Size()
	m.bound = bound
	m.filling = nearlyFull(held, bound, wasFilling)
	switch {
	case m.filling && !wasFilling:
		m.Dir.Log.Warn("journal is nearly full", "bytes", held, "bound", bound)
		m.Dir.EmitAt("", events.JournalFilling, m.Applier.Marks().Logged, mebibytes(held)+" of "+mebibytes(bound))
	case wasFilling && !m.filling:
		m.Dir.EmitAt("", events.JournalDrained, m.Applier.Marks().Logged, mebibytes(held)+" of "+mebibytes(bound))
	}
	return nil
}

// endShortage publishes that writers no longer wait, once there has been space for at least grace.
func (d *directory) endShortage(grace time.Duration) {
	d.mu.Lock()
	over := d.shortage.takeEnded(grace, time.Now())
	d.mu.Unlock()
	if over {
		d.dir.Log.Info("journal has room again")
		d.dir.Emit(events.JournalRoom, "")
	}
}

// commitRequestInterval is how often heads request a commit from the followers of a journal that is filling up.
const commitRequestInterval = time.Second

// commitRequest records when a head asked followers to commit, and how many bytes the history had then.
type commitRequest struct {
	at     time.Time
	logged uint64
}

// isDue reports whether the owner should ask its followers again to commit, so that the journal can be trimmed. r has
// the current time and count of logged bytes, and last has those of the previous request. held is the journal's size,
// and limit is its size limit, or zero for none.
//
// Followers do not know the limit, so they are asked after as many bytes as the owner writes between two checkpoints
// under that limit. Once the journal is half full, they are also asked every commitRequestInterval.
func (r commitRequest) isDue(last commitRequest, held, limit uint64) bool {
	if limit == 0 {
		return false
	}
	written := min(held, r.logged-last.logged)
	if written >= applier.CheckpointBytesWithin(limit) {
		return true
	}
	return held >= limit/2 && r.at.Sub(last.at) >= commitRequestInterval
}

// takeCommitRequest reports whether the head that is about to be published should ask the followers to commit, so that
// the journal can be trimmed. If so, it records that head as the latest request. Only amendHead calls it.
func (od *openDirectory) takeCommitRequest(head *events.HeadAdvanced, now time.Time) bool {
	request := commitRequest{at: now, logged: head.Logged.Bytes}
	held, limit := od.Journal.Size()
	if !request.isDue(od.lastCommitRequest, held, limit) {
		return false
	}
	od.lastCommitRequest = request
	return true
}

// nearlyFull reports whether a journal of the given size in bytes is nearly full. That begins at 80 % of its size
// limit, bound, and ends below 70 %. The parameter was is the previous result. A journal without a limit (bound is
// zero) is never nearly full.
func nearlyFull(bytes, bound uint64, was bool) bool {
	const begins, ends = 80, 70 // percent
	percent := uint64(begins)
	if was {
		percent = ends
	}
	return bound > 0 && bytes >= bound/100*percent
}
