package replayer

import (
	"context"
	"time"

	"tidemark/internal/tail"
)

// everOpened reports whether this node's copy was opened once: then it is opened again
// for as long as it takes, because policy, which was told so, does not ask again.
func (f *follower) everOpened() bool {
	select {
	case <-f.opened:
		return true
	default:
		return false
	}
}

// awaitOpen waits for a copy that is being opened for the first time, and for its replay. It does
// not wait for a first sync, which can take days.
func (f *follower) awaitOpen(ctx context.Context) {
	select {
	case <-f.opened:
	case <-f.dir.Ended():
	case <-ctx.Done():
	}
	if own := f.copy(); own != nil && own.Replica.Complete() && !own.replayed.Load() {
		_ = own.replay(ctx) // a failure ends the copy, which reports it
	}
}

// became makes a copy the one that is asked about.
func (f *follower) became(own *ownCopy) {
	f.mu.Lock()
	f.own = own
	f.mu.Unlock()
	f.becameOpen()
}

// becameOpen says that there is a copy here: policy need not ask again.
func (f *follower) becameOpen() {
	f.mu.Lock()
	defer f.mu.Unlock()
	select {
	case <-f.opened:
	default:
		close(f.opened)
	}
}

// enter changes the state.
func (f *follower) enter(to State, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.state != to {
		if _, bad := next(f.state, to); bad != nil {
			f.dir.Log.Error("impossible transition", "error", bad)
		}
	}
	f.retry = retry{}
	if (f.state == Errored || f.state == Disconnected) && to == Stopped && err != nil {
		f.retry = retry{after: f.state, began: time.Now()}
	}
	f.state = to
	if to == Replaying {
		f.tally.follows()
	}
	if to == Replaying || to == Syncing || to == Resyncing || err != nil {
		f.err = err
	}
}

func (f *follower) failure() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err
}

func (f *follower) setSource(s *source) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.source = s
	if s != nil {
		f.last = s
	}
}

// copy returns this node's copy, nil while it is not open.
func (f *follower) copy() *ownCopy {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.own
}

func (f *follower) lastSource() *source {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.last
}

// marks returns how far this copy has come; zero before it was opened.
func (f *follower) marks() tail.Marks {
	f.mu.Lock()
	own, left := f.own, f.left
	f.mu.Unlock()
	if own != nil {
		return own.Tail.Marks()
	}
	return left
}
