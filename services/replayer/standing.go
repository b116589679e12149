package replayer

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/applier"
)

// standing is what is told of a directory's copy: its state, lag, alarms and tallies. Those who do the work write it;
// status, metrics and listeners are served from it.
type standing struct {
	dir  *directory
	line *line
	jobs *jobs // has its own lock, which is never taken under mu
	// hearing has its own lock. A snapshot that is taken under mu is of one moment with the fields below.
	hearing *hearing
	twice   atomic.Bool // another copy follows in this one's name

	mu       sync.Mutex
	own      *ownCopy                  // nil while it is not open
	left     applier.Marks             // how far the copy had come when it was closed
	closedAs *events.DirectoryMeasured // what it amounted to when it was closed for good; nil before
	state    State
	err      error
	retry    retry
	paused   bool  // it stands still
	waits    bool  // for a slot
	full     error // why there is no room here for what comes; nil while there is
	impasse  impasse
	progress *meter     // of what is being copied, nil while nothing is
	coming   *feed.Feed // what the journal comes by; nil: by no feed
	caught   catchUp
	raised   alarms
	tally    tally
}

func newStanding(dir *directory, line *line) *standing {
	return &standing{dir: dir, line: line, jobs: newJobs(dir), hearing: newHearing(dir), state: Stopped}
}

// enter changes the state.
func (st *standing) enter(to State, err error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.state != to {
		if _, bad := next(st.state, to); bad != nil {
			st.dir.Log.Error("impossible transition", "error", bad)
		}
	}
	st.retry = retry{}
	if (st.state == Errored || st.state == Disconnected) && to == Stopped && err != nil {
		st.retry = retry{after: st.state, began: time.Now()}
	}
	st.state = to
	if to == Replaying {
		st.tally.follows()
	}
	if to == Replaying || to == Syncing || to == Resyncing || err != nil {
		st.err = err
	}
}

func (st *standing) isIn(s State) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.state == s
}

func (st *standing) failure() error {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.err
}

func (st *standing) failed(err error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.tally.failed(err)
}

// became makes a copy the one that is asked about.
func (st *standing) became(own *ownCopy) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.own = own
}

// putDown keeps what is known of the copy that has just been closed; for good: it is measured once more.
func (st *standing) putDown(forGood bool) {
	var last *events.DirectoryMeasured
	if forGood {
		last, _ = st.measured()
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	st.closedAs = last
	if st.own != nil {
		st.left = st.own.Tail.Marks()
	}
	st.own = nil
}

// copy returns this node's copy, nil while it is not open.
func (st *standing) copy() *ownCopy {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.own
}

// marks returns how far this copy has come; zero before it was opened.
func (st *standing) marks() applier.Marks {
	st.mu.Lock()
	own, left := st.own, st.left
	st.mu.Unlock()
	if own != nil {
		return own.Tail.Marks()
	}
	return left
}

// followed returns the source that is followed now: one whose history is this copy's.
func (st *standing) followed() (*source, error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	src := st.hearing.snapshot().source
	switch {
	case st.state == SplitBrain:
		return nil, fault.New(fault.SplitBrain, "there is nothing to compare with: %w", st.err)
	case st.state == Disconnected:
		return nil, fault.New(fault.Busy, "the copy follows nobody: %w", st.err)
	case st.paused:
		return nil, fault.New(fault.Busy, "%w: `%s` first", errPaused, st.dir.here().Says("mirror", "resume", st.dir.Name.String()))
	case st.state != Replaying || src == nil:
		return nil, fault.New(fault.NotReady, "no source is followed at the moment")
	}
	return src, nil
}

func (st *standing) setPaused(paused bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.paused = paused
}

func (st *standing) setWaits(waits bool) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.waits = waits
}

func (st *standing) isHalted() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.halted()
}

// halted reports whether the copy stands still on purpose. It is called under the lock.
func (st *standing) halted() bool { return st.paused || st.waits }

// settleFirstSync ends the job of a copy that was being filled, if that is complete.
func (st *standing) settleFirstSync(ctx context.Context, own *ownCopy) {
	if own.filling.Load() && own.Replica.Complete() {
		own.filled.Do(func() { st.jobs.endCopying(ctx, events.JobCompleted, nil) })
		own.filling.Store(false)
	}
}

// resyncCancelled reports whether a resync of the copy was cancelled where it stands now.
func (st *standing) resyncCancelled(own *ownCopy) bool {
	_, at := st.jobs.cancelled()
	return at != 0 && at == own.Replica.Applied().Position
}

func (st *standing) setProgress(m *meter) {
	if m != nil { // the job goes on after the copying
		st.jobs.progress.Store(m)
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	st.progress = m
}

// Progress returns the progress of the object copy that is running, or nil.
func (st *standing) Progress(now time.Time) *rpc.Progress {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.progress.progress(now)
}

func (st *standing) setComing(journal *feed.Feed) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.coming = journal
}

// came returns how many bytes of the history are here, applied or not. Over a slow link the next
// message can be on its way for a minute.
func (st *standing) came() uint64 {
	st.mu.Lock()
	own, coming := st.own, st.coming
	st.mu.Unlock()
	if own == nil {
		return 0
	}
	bytes := own.received().Bytes
	if coming != nil {
		bytes += coming.Waiting()
	}
	return bytes
}

// hearsTwice takes what the source says: whether another running copy reports to it under this
// node's name. Both go on, and both are told.
func (st *standing) hearsTwice(twice bool) {
	if st.twice.Swap(twice) == twice {
		return
	}
	self := st.dir.Service.Clients.Self()
	if !twice {
		st.dir.NoteWith(self, events.Unique, "")
		return
	}
	err := host.Duplicated(self)
	st.dir.Log.Error("this copy follows under a name that another one has", "error", err)
	st.dir.NoteWith(self, events.Duplicated, err.Error())
}
