package frontlog

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/frontlog/ring"
)

// state is where a front log stands. The ring's goroutine runs from making to the end of giving back or closing.
type state string

const (
	closed     state = "closed"      // everything goes past, and no ring will be made
	resting    state = "resting"     // the same, until messages want one
	making     state = "making"      // the ring is being written and named
	open       state = "open"        // it takes frames
	givingBack state = "giving back" // it was idle: it is being closed, and another may follow
	closing    state = "closing"     // it is being closed for good
)

var transitions = map[state][]state{
	closed:     {resting},
	resting:    {making, closed},
	making:     {open, givingBack, closing},
	open:       {givingBack, closing},
	givingBack: {resting, closing, closed},
	closing:    {closed},
}

const (
	// idleTime is how long a ring stays that gets fewer frames than it was made for.
	idleTime = time.Minute
	// settleRetryTime is the pause before a ring is closed again that a disk has kept from it.
	settleRetryTime = time.Second
)

// enter changes the state if the table allows it. It is called under the lock.
func (l *Log) enter(to state) bool {
	if !slices.Contains(transitions[l.state], to) {
		return false
	}
	if l.state = to; to == closed && l.unsettled == nil {
		l.cfg.Site.rings.Release(l.cfg.Journal.Name(), l)
	}
	l.announce()
	signal(l.wake)
	return true
}

func (l *Log) change(to state) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.enter(to)
}

// Begin lets the front log have a ring. It comes before each attempt at the writer's first claim: whoever has it
// closed from then on either finds that claim in the journal, or is there first and refuses it.
func (l *Log) Begin() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cfg.Site != nil && l.state == closed && l.cfg.Site.rings.Use(l.cfg.Journal.Name(), l) {
		l.enter(resting)
	}
}

// Close implements [ring.User]. It goes on when ctx ends.
func (l *Log) Close(ctx context.Context) error {
	l.mu.Lock()
	if l.state == resting {
		l.enter(closed)
	}
	l.enter(closing)
	l.mu.Unlock()
	return l.await(ctx, func() (bool, error) { return l.state == closed, l.unsettled })
}

// broke gives the ring up for this life.
func (l *Log) broke(err error) {
	l.cfg.Logger.Error("the front log has failed; flushes wait for the journal until the directory is opened again", "error", err)
	l.change(closing)
}

// live is the whole life of one ring.
func (l *Log) live() {
	site := l.cfg.Site
	defer site.release()
	var unsettled error
	if r := l.makeRing(); r != nil {
		unsettled = l.settle(site.ctx, r, l.serve(site.ctx, r))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ring, l.demand.framed = nil, 0
	if unsettled != nil || !l.enter(resting) {
		l.enter(closed)
	}
}

// makeRing returns nil, in a state that ends, if there is to be none.
func (l *Log) makeRing() *ring.Ring {
	site, journal := l.cfg.Site, l.cfg.Journal
	if !site.hasRoom() {
		l.change(givingBack)
		return nil
	}
	created, _ := journal.Opened()
	r, err := site.rings.Make(journal.Name(), created)
	if err == nil {
		err = l.cfg.Name(r.Number())
	}
	if err != nil {
		l.broke(err)
	}
	return r
}

// serve takes frames until the state says otherwise, and returns when the journal has them all, or why not.
func (l *Log) serve(ctx context.Context, r *ring.Ring) (err error) {
	l.mu.Lock()
	l.ring, l.demand.framed = r, 0
	l.cover = cover{safe: l.cover.safe, flushed: l.cover.flushed}
	serving := l.enter(open)
	l.mu.Unlock()
	idle := time.NewTicker(idleTime)
	defer idle.Stop()
	for serving {
		due := false
		select {
		case <-l.wake:
			err = l.carry(ctx)
		case <-idle.C:
			due = true
		case <-ctx.Done():
		}
		l.mu.Lock()
		switch {
		case err != nil || ctx.Err() != nil:
			l.enter(closing)
		case due && !l.demand.wantsRing():
			l.enter(givingBack)
		case due:
			l.demand.framed = 0
		}
		serving = l.state == open
		l.mu.Unlock()
	}
	l.awaitFrame()
	if err != nil {
		return err
	}
	return l.carry(ctx)
}

// awaitFrame returns when a frame that was begun is in line.
func (l *Log) awaitFrame() {
	l.framing.Lock()
	defer l.framing.Unlock()
}

// settle closes a ring whose line has ended with an error or nil. It tries until ctx ends, and then returns why the
// ring is left to the next start.
func (l *Log) settle(ctx context.Context, r *ring.Ring, failure error) error {
	l.flushing.Wait()
	if failure != nil {
		_ = r.Sync() // it may be all that is left of them, and nothing else could be done
	}
	_ = r.Close() // all that counts was synced
	for {
		err := l.dispose(ctx, r, failure)
		l.mu.Lock()
		l.failure, l.unsettled = failure, err
		l.announce()
		l.mu.Unlock()
		if err == nil || !wait.Sleep(ctx, settleRetryTime) {
			return err
		}
	}
}

// dispose is one attempt of settle.
func (l *Log) dispose(ctx context.Context, r *ring.Ring, err error) error {
	if err == nil {
		err = l.cfg.Journal.Sync(ctx)
	}
	switch why := refusalOf(err); {
	case why != "":
		err = r.Refuse(why)
	case err != nil:
		return err
	case l.cfg.Name(0) != nil: // the copy is closed by now, or has failed: it asks for the receipt when it is opened
		l.change(closing) // no other ring is to take its place
		err = r.LeaveReceipt()
	default:
		if err := r.Remove(); err != nil {
			l.cfg.Logger.Warn("a front log that is not needed any more stays until the next start", "error", err)
		}
	}
	if errors.Is(err, fs.ErrNotExist) { // somebody has removed it: who opens the copy is told
		return nil
	}
	return err
}

// refusalOf returns what it means for a ring that its journal has failed so; nothing if that may pass.
func refusalOf(err error) ring.Refusal {
	switch {
	case errors.Is(err, bus.ErrUnverified):
		return ""
	case errors.Is(err, bus.ErrOvertaken):
		return ring.Overtaken
	case errors.Is(err, bus.ErrRolledBack):
		return ring.Gap
	case errors.Is(err, bus.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		return ring.Foreign
	}
	return ""
}
