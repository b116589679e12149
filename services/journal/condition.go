package journal

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
)

// absent is the error of an opening that finds no complete copy.
type absent struct{ error }

func (a absent) Unwrap() error { return a.error }

// verdict is the condition of the owner's copy; zero while that is not known.
type verdict struct {
	condition events.Condition
	cause     error
}

func faulty(cause error) verdict { return verdict{events.CopyFaulty, cause} }

// blame says what the end of a life tells of its copy: nothing, if it is the log or the request that is wrong.
func blame(err error) verdict {
	var file *fs.PathError
	var errno syscall.Errno
	switch {
	case errors.As(err, new(absent)):
		return verdict{events.CopyAbsent, err}
	case applier.InJournal(err), fault.CodeOf(err) == fault.Corrupt, errors.As(err, &file), errors.As(err, &errno):
		return faulty(err)
	}
	return verdict{}
}

// fullLooks is in how many looks in a row a disk has to be full: a small one is full and trimmed all the time.
const fullLooks = 3

// pulse finds out from one look after another that a copy does not keep up, or has no room.
type pulse struct {
	applier.Pulse
	full int // looks in a row
}

// take returns why the copy is faulty after one more look; nil: it is not. full is why its disk is, if so.
func (p *pulse) take(s applier.Signs, full error) error {
	slow := p.Take(s)
	if p.full++; full == nil {
		p.full = 0
	}
	if p.full >= fullLooks {
		return full
	}
	return slow
}

// health is what is known of the owner's copy. It outlasts the directory's lives.
type health struct {
	res  *dirResources
	open atomic.Pointer[life] // from its opening on, before it is ready too

	// telling is held from judging to the end of the report, so that no older verdict follows a newer one.
	telling sync.Mutex

	mu sync.Mutex
	// ended is what the last life has ended with, until a later one has taken a checkpoint: else a copy whose
	// checkpoints fail would be sound between two of them.
	ended verdict
	ails  error // as the last look has found
	// served is set once a life was about to take requests.
	served bool
}

func (h *health) verdict() verdict {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.ended.condition != "":
		return h.ended
	case h.ails != nil:
		return faulty(h.ails)
	case h.served:
		return verdict{condition: events.CopySound}
	}
	return verdict{}
}

func (h *health) update(change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change()
}

// report tells policy of the copy, if the directory has a cluster and that is news. What cannot be told
// now is told after the next look.
func (h *health) report(ctx context.Context) {
	d := h.res
	if !d.copies.configured() {
		return
	}
	h.telling.Lock()
	defer h.telling.Unlock()
	v := h.verdict()
	if v.condition == "" {
		return
	}
	ctx, cancel := d.briefly(ctx)
	defer cancel()
	if err := d.dir.Report(ctx, v.condition, v.cause); err != nil {
		d.dir.Log.Debug("the condition of the copy here is not reported yet", "error", err)
	}
}

// reportServing reports the copy of a life that is about to take requests.
func (h *health) reportServing(ctx context.Context, l *life) {
	if h.res.copies.configured() {
		damage := damaged(l.Replica)
		h.update(func() { h.ails = damage })
	}
	h.update(func() { h.served = true })
	h.report(ctx)
}

// reportEnded reports the copy of a life that has failed.
func (h *health) reportEnded(ctx context.Context, err error) {
	if v := blame(err); v.condition != "" {
		h.update(func() { h.ended = v })
		h.report(ctx)
	}
}

// watch looks at the copy while the directory has a cluster, until ctx ends. It runs beside the lives,
// which a disk can hold up anywhere, and asks the log nothing.
func (h *health) watch(ctx context.Context) {
	d := h.res
	look := d.deps.Timeouts.DiskCheck
	var watched *life
	var p pulse
	for ctx.Err() == nil {
		c, changed := d.copies.cluster()
		var again <-chan time.Time
		if c.configured {
			if l := h.open.Load(); l != nil {
				if l != watched {
					watched, p = l, pulse{Pulse: applier.Pulse{CheckpointAge: int(d.deps.Settings.CheckpointAge / look)}}
				}
				h.examine(l, &p)
			}
			h.report(ctx)
			again = wait.After(look)
		}
		select {
		case <-again:
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// examine looks at an open copy once.
func (h *health) examine(l *life, p *pulse) {
	use := diskspace.Data
	if p.full >= fullLooks {
		use = diskspace.Again
	}
	s := applier.Monitor{Applier: l.Tail}.Signs()
	ails := p.take(s, l.Dir.Service.Bus.Room(use))
	if ails == nil { // the replica is not asked while it may hang
		ails = damaged(l.Replica)
	}
	claim := l.claim.Load()
	h.update(func() {
		if ails != nil && h.ails == nil {
			l.Dir.Log.Error("the copy here is faulty", "error", ails)
		}
		h.ails = ails
		if claim != nil && s.Committed >= claim.Mark.Position && !l.over() {
			h.ended = verdict{}
		}
	})
}

// damaged returns an error if a copy lacks an image, or a part of one cannot be read.
func damaged(r *store.Store) error {
	if places := r.Reader().Unreadable(); len(places) > 0 {
		return fmt.Errorf("image %s cannot be read: %s", places[0].Image, places[0].Cause)
	}
	return r.Whole()
}

// ailment returns why the copy of a directory that serves is faulty, for status.
func (h *health) ailment() error {
	if !h.res.copies.configured() {
		return nil
	}
	v := h.verdict()
	if v.cause == nil {
		return nil
	}
	return fmt.Errorf("the copy here is %s: %w", v.condition, v.cause)
}
