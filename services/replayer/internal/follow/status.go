package follow

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host/followers"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/internal/syncqueue"
)

// Status is the observable state of a directory's copy: its state, lag, alarms and failure counts. The goroutines that
// do the work update it. Status replies, metrics and lifecycle events are derived from it.
type Status struct {
	dir   *Directory
	queue *syncqueue.Queue
	Jobs  *Jobs // has its own lock, which is never taken under mu
	// Primary has its own lock. A snapshot that is taken under mu is consistent with the fields below.
	Primary    *PrimaryTracker
	duplicated atomic.Bool // another copy follows under this one's name

	mu          sync.Mutex
	openCopy    *Copy                     // nil while it is not open
	closedMarks applier.Marks             // the copy's marks when it was last closed
	closedUsage *events.DirectoryMeasured // its usage at the final close; nil before
	outgoing    *events.Mark              // nil unless a resync has begun since the copy was last opened
	state       State
	err         error
	retry       retry
	paused      bool
	queued      bool
	full        error // why received data cannot be stored; nil while there is space
	blockage    blockage
	progress    *Meter     // of the running object copy; nil if there is none
	journalFeed *feed.Feed // the feed of the journal; nil if there is none
	catchUp     catchUp
	raised      alarms
	counts      failureCounts
	endingSince time.Time          // when the copy heard that its directory is removed, or zero
	absentSince time.Time          // since when no peer has had the directory, or zero
	inquiries   map[string]inquiry // by site
}

// NewStatus returns the status of a stopped directory. queue may be nil if the directory never waits for a slot.
func NewStatus(dir *Directory, queue *syncqueue.Queue) *Status {
	return &Status{
		dir: dir, queue: queue, Jobs: newJobs(dir), Primary: newPrimaryTracker(dir), state: Stopped,
		inquiries: map[string]inquiry{},
	}
}

// Enter changes the state, and records err as the cause. A nil err keeps the previous cause, unless the new state is
// Syncing, Resyncing or Replaying. A transition that is not permitted is logged as an error, but still made.
func (st *Status) Enter(to State, err error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.state != to {
		if _, bad := transition(st.state, to); bad != nil {
			st.dir.Log.Error("impossible transition", "error", bad)
		}
	}

	st.retry = retry{}
	failed := st.state == Errored || st.state == Disconnected
	if failed && to == Stopped && err != nil { // a retry begins, during which the status shows the failed state for a while
		st.retry = retry{after: st.state, began: time.Now()}
	}
	st.state = to
	if to == Replaying {
		st.counts.succeeded()
		st.absentSince = time.Time{}
	}
	working := to == Replaying || to == Syncing || to == Resyncing
	if working || err != nil {
		st.err = err
	}
}

// IsIn reports whether the current state is s.
func (st *Status) IsIn(s State) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.state == s
}

// Err returns the cause that Enter last recorded, or nil.
func (st *Status) Err() error {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.err
}

// CountFailure counts a failed attempt to follow.
func (st *Status) CountFailure(err error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.counts.failed(err)
}

// SetOpened makes own the copy that the status describes.
func (st *Status) SetOpened(own *Copy) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.openCopy = own
	st.outgoing = nil
}

// SetOutgoing records the applied mark of the old copy that a resync replaces. Until the new copy is swapped in, a
// fail-over would get the old copy. So the status shows the old copy's lag, even if that copy has failed and is not
// open.
func (st *Status) SetOutgoing(applied events.Mark) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.outgoing = &applied
}

// SetClosed records that the copy is closed, and keeps its last marks for the status. final means that the copy will
// not be reopened. Its size is then measured once more, for the last report of [Status.ReportUsage].
func (st *Status) SetClosed(final bool) {
	var last *events.DirectoryMeasured
	if final {
		last, _ = st.usage()
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	st.closedUsage = last
	if st.openCopy != nil {
		st.closedMarks = st.openCopy.Applier.Marks()
	}
	st.openCopy = nil
}

// Copy returns the node's copy, or nil while it is not open.
func (st *Status) Copy() *Copy {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.openCopy
}

// Marks returns the copy's marks. While the copy is closed it returns the marks saved at closing, or zero if it was
// never opened.
func (st *Status) Marks() applier.Marks {
	st.mu.Lock()
	open, closed := st.openCopy, st.closedMarks
	st.mu.Unlock()
	if open != nil {
		return open.Applier.Marks()
	}
	return closed
}

// Source returns the source that is being replayed, whose history matches this copy's, or an error if there is none.
func (st *Status) Source() (*Source, error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	src := st.Primary.snapshot().source
	switch {
	case st.state == SplitBrain:
		return nil, fault.New(fault.SplitBrain, "there is nothing to compare with: %w", st.err)
	case st.state == Disconnected:
		return nil, fault.New(fault.Busy, "the copy follows no source: %w", st.err)
	case st.dir.Settings().HasEnded():
		return nil, fault.New(fault.Busy, "there is nothing to compare with: the primary has removed the directory")
	case st.paused:
		return nil, fault.New(fault.Busy, "%w: `%s` first", ErrPaused, st.dir.Here().Command("mirror", "resume", st.dir.Name.String()))
	case st.state != Replaying || src == nil:
		return nil, fault.New(fault.NotReady, "no source is followed at the moment")
	}
	return src, nil
}

// SetPaused records whether the copy is paused.
func (st *Status) SetPaused(paused bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.paused = paused
}

func (st *Status) setQueued(queued bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.queued = queued
}

// IsHalted reports whether the copy is paused, waits in the queue of first syncs and resyncs, or is about to end
// because its primary has removed the directory.
func (st *Status) IsHalted() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.halted()
}

// halted reports whether the copy is paused, waits for a slot, or is ending. The caller holds mu.
func (st *Status) halted() bool { return st.paused || st.queued || st.ending() }

// FinishFirstSync records the job of a first sync as completed, and wakes its waiters, if the copy own was being filled
// and is complete now. Otherwise it does nothing.
func (st *Status) FinishFirstSync(ctx context.Context, own *Copy) {
	if own.Filling.Load() && own.Store.Complete() {
		own.filled.Do(func() { st.Jobs.EndCopying(ctx, events.JobCompleted, nil) })
		own.Filling.Store(false)
		own.Filled.Notify()
	}
}

// ResyncCancelled reports whether a resync was cancelled at the copy's current position.
func (st *Status) ResyncCancelled(own *Copy) bool {
	_, at := st.Jobs.Cancelled()
	return at != 0 && at == own.Store.Applied().Position
}

// SetProgress sets the meter of the running object copy, or nil when that has ended.
func (st *Status) SetProgress(m *Meter) {
	// The job keeps the last meter, because it still reports that progress after the object copy has ended.
	if m != nil {
		st.Jobs.Meter.Store(m)
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	st.progress = m
}

// Progress returns the progress of the object copy that is running, or nil.
func (st *Status) Progress(now time.Time) *rpc.Progress {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.progress.progress(now)
}

func (st *Status) setJournalFeed(journal *feed.Feed) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.journalFeed = journal
}

// receivedBytes returns how many bytes of the history have arrived, applied or not. It counts a partly received
// message, which can take a minute on a slow link.
func (st *Status) receivedBytes() uint64 {
	st.mu.Lock()
	own, journal := st.openCopy, st.journalFeed
	st.mu.Unlock()
	if own == nil {
		return 0
	}
	bytes := own.received().Bytes
	if journal != nil {
		bytes += journal.Waiting()
	}
	return bytes
}

// feedThrottled reports whether the peer's cap holds back the journal.
func (st *Status) feedThrottled() bool {
	journal := st.currentFeed()
	return journal != nil && journal.Throttled()
}

func (st *Status) currentFeed() *feed.Feed {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.journalFeed
}

// setDuplicated records whether the source sees another running copy under this node's name, and publishes each change.
// Both copies continue, and both report it.
func (st *Status) setDuplicated(duplicated bool) {
	if st.duplicated.Swap(duplicated) == duplicated {
		return
	}
	self := st.dir.Service.Followers.Self()
	if !duplicated {
		st.dir.EmitAbout(self, events.Unique, "")
		return
	}
	err := followers.DuplicateError(self)
	st.dir.Log.Error("another copy follows under the same name as this one", "error", err)
	st.dir.EmitAbout(self, events.Duplicated, err.Error())
}

// fullRetryInterval is the pause between attempts to write to a full disk or journal. A checkpoint may trim the journal
// meanwhile.
const fullRetryInterval = 500 * time.Millisecond

// WhileFull calls the function store, and retries it for as long as it fails for lack of space at this site. Meanwhile
// it shows the shortage in the status, requests trims of the journal, and gives up followers that prevent those.
func (st *Status) WhileFull(ctx context.Context, store func() error) error {
	downstream := downstreamWatch{dir: st.dir}
	for waited := false; ; waited = true {
		err := store()
		if !errors.Is(err, bus.ErrFull) || ctx.Err() != nil {
			if waited {
				st.setFull(nil)
			}
			return err
		}
		if !waited {
			st.dir.Log.Warn("there is no space at this site; following waits", "error", err)
		}
		st.setFull(err)
		if own := st.Copy(); own != nil {
			if errors.Is(err, bus.ErrBound) {
				downstream.check(ctx, own.Applier.Marks().Committed.Position)
			}
			own.Applier.RequestTrim()
		}
		wait.Sleep(ctx, fullRetryInterval)
	}
}

func (st *Status) setFull(cause error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.full = cause
}

// WaitsForSpace reports whether a call of [Status.WhileFull] is waiting.
func (st *Status) WaitsForSpace() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.full != nil
}

// Shortage returns an error if a lack of space blocks following, or would block it if a message arrived.
func (st *Status) Shortage() error {
	st.mu.Lock()
	full, own := st.full, st.openCopy
	if full == nil && diskspace.FullDisk(st.err) != "" {
		full = st.err
	}
	st.mu.Unlock()
	if full == nil && own != nil {
		// A single NATS server with a full disk leaves appends unanswered, which Frozen detects.
		full = own.Journal.Frozen()
	}
	// Release is a class of writes that may use more of the disk's reserve than data may.
	return cmp.Or(full, st.dir.Service.Space.Check(diskspace.Release))
}

// FullDisk describes the local disk that has no space for received data. It is empty if there is none.
func (st *Status) FullDisk() string { return diskspace.FullDisk(st.Shortage()) }
