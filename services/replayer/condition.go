package replayer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/wait"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
)

const (
	// conditionAge is how often the condition of a copy is looked at, which asks nobody.
	conditionAge = 2 * time.Second
	// A copy is too slow when it has been behind by more than farBytes, or a quarter of the journal's limit, for
	// Timeouts.Slow, or is by half of that limit; it is so until it is within a quarter of the first.
	farBytes = 256 << 20
	// unboundBytes stands for the limit of a journal that has none.
	unboundBytes = 4 << 30
)

var (
	errSlow     = errors.New("it does not keep up with what is written")
	errDropped  = errors.New("it has fallen so far behind that the journal does not wait for it")
	errResynced = errors.New("it is being resynced")
)

// verdict is the condition of a copy, and why it is faulty.
type verdict struct {
	condition events.Condition
	cause     error
}

// judgeOpen returns the condition of a complete copy that is open. shortage is why it has no room, if so.
func judgeOpen(r *store.Store, shortage error) verdict {
	if diskspace.FullDisk(shortage) != "" {
		return verdict{events.CopyFaulty, shortage}
	}
	if why := damageOf(r); why != nil {
		return verdict{events.CopyFaulty, why}
	}
	return verdict{condition: events.CopySound}
}

// damageOf returns the first thing that files cannot take or give; nil if there is none.
func damageOf(r *store.Store) error {
	if aside := r.AsideImages(); len(aside) > 0 {
		return fmt.Errorf("image %s was set aside: %s", aside[0].Name, aside[0].Cause)
	}
	if places := r.Reader().Unreadable(); len(places) > 0 {
		return fmt.Errorf("image %s cannot be read: %s", places[0].Image, places[0].Cause)
	}
	return nil
}

// pace says whether a copy keeps up.
type pace struct {
	farSince time.Time // zero: it is not far behind
	slow     bool
}

// next returns the pace of a copy that is behind by so many bytes now, in a journal with a limit.
func (p pace) next(behind, limit uint64, now time.Time, timeout time.Duration) pace {
	far := min(limit/4, farBytes)
	switch {
	case behind <= far/4:
		return pace{}
	case behind <= far:
		return pace{slow: p.slow}
	}
	since := cmp.Or(p.farSince, now)
	return pace{since, p.slow || now.Sub(since) >= timeout || behind > limit/2}
}

// pulse says whether a disk keeps up with what was taken, however little that is.
type pulse struct {
	mu    sync.Mutex
	of    *ownCopy
	looks applier.Pulse
	why   error
}

// feel looks once at a copy, which is nil while none is open.
func (p *pulse) feel(own *ownCopy) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if own != p.of {
		p.of, p.looks, p.why = own, applier.Pulse{}, nil
	}
	if own != nil && !own.filling.Load() { // a first sync applies nothing until it has all objects
		p.why = p.looks.Take(applier.Monitor{Applier: own.Tail}.Signs())
	}
}

// stuck returns why the disk did not keep up with a copy when it was felt last; nil if it did.
func (p *pulse) stuck(own *ownCopy) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if own != p.of {
		return nil
	}
	return p.why
}

// awaited returns whether the journal is to wait for a copy that would have it keep so many bytes. One that is not
// sound lets go at half of the limit, before any writer waits; it is mended by a resync if the journal moves on.
func awaited(was bool, condition events.Condition, keeps, limit uint64) bool {
	if condition == events.CopySound {
		return was || keeps <= limit/4
	}
	return was && keeps <= limit/2
}

// verdict returns the condition of the follower's own copy; none while it is just being opened. Only one that is being
// filled is asked whether it is complete: that waits for a write which hangs.
func (f *follower) verdict() verdict {
	own, failure := f.standing.copy(), f.standing.failure()
	switch stuck := f.pulse.stuck(own); {
	case stuck != nil:
		return verdict{events.CopyFaulty, stuck}
	case own != nil && own.filling.Load() && !own.Replica.Complete(), own == nil && f.noCopyYet.Load():
		return verdict{condition: events.CopyAbsent}
	case own != nil:
		return judgeOpen(own.Replica, f.standing.shortage())
	case f.standing.isIn(Errored) && failure != nil:
		return verdict{events.CopyFaulty, failure}
	case f.standing.isIn(Resyncing) || failure != nil && broken(failure):
		return verdict{events.CopyFaulty, errResynced}
	}
	return verdict{}
}

// reportCondition says in which condition the follower's own copy is, if the directory has copies.
func (f *follower) reportCondition(ctx context.Context) error {
	v := f.verdict()
	if v.condition == "" || !f.dir.configured.clustered(f.dir.ID) {
		return nil
	}
	return f.dir.Report(ctx, v.condition, v.cause)
}

// tendCopies does for a directory with copies what its owner has to, until ctx ends: it reports its own condition,
// and stops waiting for a copy that would let the journal run full.
func (f *follower) tendCopies(ctx context.Context) {
	clustered, stop := f.dir.until(ctx, func(Settings) bool { return f.dir.configured.clustered(f.dir.ID) })
	<-clustered.Done()
	stop()
	for ok := ctx.Err() == nil; ok; ok = wait.Sleep(ctx, wait.Until(conditionAge)) {
		f.pulse.feel(f.standing.copy())
		if err := errors.Join(f.reportCondition(ctx), f.disconnectCopies(ctx)); err != nil && ctx.Err() == nil && !f.dir.Tenure.Over() {
			f.dir.Log.Warn("the copies of the directory were not looked after", "error", err)
		}
	}
}

func (f *follower) disconnectCopies(ctx context.Context) (err error) {
	own, s := f.standing.copy(), f.dir.Service
	if own == nil || f.dir.Tenure.Over() {
		return nil
	}
	_, limit := own.Journal.Size()
	committed := own.Tail.Marks().Committed.Bytes // not the head: a delay holds back all of them alike
	for _, c := range s.Clients.Copies(f.dir.ID) {
		if c.State == events.ClientConnected && committed > c.Mark.Bytes+cmp.Or(limit, unboundBytes)/2 {
			_, failed := s.Clients.Disconnect(ctx, s.Bus, f.dir.ID, c.Client)
			err = errors.Join(err, failed)
		}
	}
	return err
}
