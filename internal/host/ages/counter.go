// Package ages counts how long a copy has run since it reached each position, so that a wrong wall clock expires nothing
// (docs/internals/adr/0046-ages.md). It also records where the times in the copy's journal go back.
//
// Every failure makes items look younger, and so only keeps them longer. A crash, or a disk that takes no file, loses the
// count since it was last stored. A copy without a readable file counts from zero.
package ages

import (
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
)

const (
	// fileName is the file in a copy's folder that has its record.
	fileName = "ages"
	// The record is stored savesPerRetention times in the shortest retention, at intervals between these two.
	savesPerRetention = 32
	saveIntervalMin   = 4 * time.Second
	saveIntervalMax   = 10 * time.Minute
	// skewMax is how far a stamp may be ahead, and still be taken as it is.
	skewMax = 5 * time.Second
)

// Counter counts for one opening of a copy.
type Counter struct {
	fs   vfs.FS
	file string
	log  *slog.Logger
	from events.Position // at which the copy was opened

	saving sync.Mutex // taken before mu, which is never held during I/O, because the applier needs it
	failed bool       // the last save has; guarded by saving

	mu      sync.Mutex
	record  record
	counted time.Time      // up to when record.Ran counts, on the monotonic clock
	stamp   events.Instant // of the last message
	saved   time.Duration  // record.Ran at the last save
	urgent  bool           // the file lacks more than elapsed time
	timer   *time.Timer    // nil unless started
	resting bool           // the timer waits for the next message
	holds   func() bool    // see [Counter.HoldWhile]; may be nil
	held    bool           // its last result
}

// Open returns a counter that continues the running time saved for the copy in folder. The parameter at is the mark
// that the copy has reached. If the saved record is missing or unreadable, the count starts from zero.
func Open(fsys vfs.FS, folder string, at events.Mark, log *slog.Logger) *Counter {
	c := &Counter{
		fs: fsys, file: filepath.Join(folder, fileName), log: log,
		from: at.Position, counted: time.Now(), stamp: at.Time, urgent: true,
	}
	data, err := vfs.ReadWhole(fsys, c.file)
	if err == nil {
		err = json.Unmarshal(data, &c.record)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("the running time of this copy cannot be read, so what it keeps by age stays longer", "error", err)
		c.record = record{}
	}
	c.record.reach(at.Position)
	return c
}

// HoldWhile keeps every age at zero while holds reports true. Afterwards, each item has its whole retention again. If
// the count only paused, an item could expire seconds after the hold, before an operator can act.
func (c *Counter) HoldWhile(holds func() bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.holds = holds
	c.advance()
}

// advance adds the time since the last call to the copy's running time. During a hold (see [Counter.HoldWhile]), no
// time is added and every age is zero. The caller holds mu.
func (c *Counter) advance() {
	now := time.Now()
	wasHeld := c.held
	c.held = c.holds != nil && c.holds()
	r := &c.record
	switch {
	case wasHeld: // the time of a hold does not count
	case c.held: // a hold begins: every position counts as reached just now
		newest := r.Samples[len(r.Samples)-1].Position
		r.Samples = []sample{{Position: newest, Ran: r.Ran}}
		c.urgent = true
	default:
		r.Ran += now.Sub(c.counted)
	}
	c.counted = now
}

// Applied records that the copy has now applied the message that ends at the mark end. If the message's timestamp is
// clearly earlier than that of the previous message, it also records a [Setback]. It makes sure that the changed record
// will be saved.
func (c *Counter) Applied(end events.Mark) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advance()
	c.record.reach(end.Position)
	setBack := c.stamp.Sub(end.Time) >= setbackMin
	if setBack {
		surplus := max(0, len(c.record.Setbacks)+1-setbacksMax)
		c.record.Setbacks = append(c.record.Setbacks[surplus:], Setback{Position: end.Position, From: c.stamp, To: end.Time})
		c.urgent = true
	}

	switch {
	case c.timer == nil: // not started
	case setBack:
		// Save at once. After the store's next checkpoint, a restart does not replay this message, and so could not
		// find the setback again.
		c.timer.Reset(0)
	case c.resting: // the timer was off, because there was nothing worth saving
		c.timer.Reset(wait.Until(saveIntervalMin))
	}
	c.stamp = end.Time
	c.resting = false
}

// Since returns how long the copy has run since it reached a position, at least. For zero, that is all its running time.
func (c *Counter) Since(at events.Position) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advance()
	return c.record.since(at)
}

// Date returns when the entry at a position was made, by the present clock. Normally that is stamp, the entry's
// timestamp. If the copy already had the entry before that time, the timestamp is wrong, and Date returns when the copy
// reached the position.
//
// known is false if the returned time may be too late. For example, the entry may be from before this opening, and the
// time while the copy was closed is not counted.
func (c *Counter) Date(at events.Position, stamp events.Instant) (made events.Instant, known bool) {
	reached := events.InstantOf(time.Now().Add(-c.Since(at)))
	if stamp.Sub(reached) <= skewMax {
		return stamp, true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	sampled := c.record.find(at) < len(c.record.Samples)
	return reached, at > c.from && !c.held && sampled
}

// Setbacks returns the newest setbacks that the copy has applied, in their order.
func (c *Counter) Setbacks() []Setback {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.record.Setbacks)
}

// Start saves the copy's running time to its file periodically, and once more when stop is called. retentions returns
// the ages at which the copy's items expire. While it returns no age, nothing is saved. Start uses a timer and no
// goroutine, because a node may have thousands of idle copies.
func (c *Counter) Start(retentions func() []time.Duration) (stop func()) {
	maintain := func(final bool) {
		c.saving.Lock()
		defer c.saving.Unlock()
		if r, due := c.takeDue(retentions(), final); due {
			c.save(r)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.timer = time.AfterFunc(wait.Until(saveIntervalMin), func() { maintain(false) })
	return func() { maintain(true) }
}

// takeDue returns a copy of the record of running times, with due set, if the record should be saved now. It also sets
// the timer for the next check. The timer stays off until the next message if there are no retentions, or if the saved
// record already shows every position as older than the longest retention. If final is set, the timer is stopped for
// good.
func (c *Counter) takeDue(retentions []time.Duration, final bool) (r record, due bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timer == nil { // it fired while it was stopped
		return r, false
	}
	c.advance()
	if len(retentions) > 0 {
		saveInterval := min(slices.Min(retentions)/savesPerRetention, saveIntervalMax)
		due = final || c.urgent || c.record.Ran-c.saved >= saveInterval
	}
	if due {
		r = record{Ran: c.record.Ran, Samples: slices.Clone(c.record.Samples), Setbacks: slices.Clone(c.record.Setbacks)}
		c.saved = r.Ran
		c.urgent = false
	}

	newest := c.record.Samples[len(c.record.Samples)-1]
	c.resting = len(retentions) == 0 || c.saved-newest.Ran > slices.Max(retentions)
	if final {
		c.timer.Stop()
		c.timer = nil
	} else if !c.resting {
		c.timer.Reset(wait.Until(saveIntervalMin))
	}
	return r, due
}

// save writes the record of running times to the copy's file. Of several failures in a row, it logs only the first.
func (c *Counter) save(r record) {
	data, err := json.Marshal(r)
	if err == nil {
		err = vfs.WriteWhole(c.fs, c.file, data)
	}
	if err != nil && !c.failed {
		c.log.Warn("the running time of this copy cannot be stored, so what it keeps by age may stay longer", "error", err)
	}
	c.failed = err != nil
}
