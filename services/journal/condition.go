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

// absentError marks the error of an opening that finds no complete copy.
type absentError struct{ error }

func (a absentError) Unwrap() error { return a.error }

// diagnosis is the condition of the owner's copy. The zero value means unknown.
type diagnosis struct {
	condition events.Condition
	cause     error
}

func faulty(cause error) diagnosis { return diagnosis{events.CopyFaulty, cause} }

// diagnose derives the copy's condition from the error that ended an opening. The result is zero if the error is the
// fault of the log or of the request.
func diagnose(err error) diagnosis {
	var file *fs.PathError
	var errno syscall.Errno
	switch {
	case errors.As(err, new(absentError)):
		return diagnosis{events.CopyAbsent, err}
	case applier.IsJournalError(err), fault.CodeOf(err) == fault.Corrupt, errors.As(err, &file), errors.As(err, &errno):
		return faulty(err)
	}
	return diagnosis{}
}

// fullChecks is how many checks in a row must find a disk full. A small disk fills up and is trimmed all the time.
const fullChecks = 3

// diskProbe detects, over successive checks, that a copy does not keep up or has no space.
type diskProbe struct {
	applier.StallDetector
	full int // consecutive checks that found the disk full
}

// check takes one sample, and returns why the copy is faulty, or nil. full is non-nil if the disk is full.
func (p *diskProbe) check(s applier.Progress, full error) error {
	slow := p.Check(s)
	if p.full++; full == nil {
		p.full = 0
	}
	if p.full >= fullChecks {
		return full
	}
	return slow
}

// health tracks the condition of the owner's copy across openings.
type health struct {
	res  *dirResources
	open atomic.Pointer[openDirectory] // set as soon as the copy is open, before it is ready

	// reporting is held from the diagnosis to the end of the report, so that reports stay in order.
	reporting sync.Mutex

	mu sync.Mutex
	// ended is the diagnosis from the last failed opening, until a later opening has taken a checkpoint. Otherwise a copy
	// whose checkpoints fail would count as healthy between two of them.
	ended diagnosis
	fault error // result of the last check
	// served is set once an opening has been about to serve requests.
	served bool
}

func (h *health) diagnosis() diagnosis {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.ended.condition != "":
		return h.ended
	case h.fault != nil:
		return faulty(h.fault)
	case h.served:
		return diagnosis{condition: events.CopySound}
	}
	return diagnosis{}
}

func (h *health) update(change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change()
}

// report publishes the copy's condition to policy, if the directory has a cluster and the condition has changed. A
// failed report is retried after the next check.
func (h *health) report(ctx context.Context) {
	d := h.res
	if !d.copies.configured() {
		return
	}
	h.reporting.Lock()
	defer h.reporting.Unlock()
	v := h.diagnosis()
	if v.condition == "" {
		return
	}
	ctx, cancel := d.withAnnounceTimeout(ctx)
	defer cancel()
	if err := d.dir.Report(ctx, v.condition, v.cause); err != nil {
		d.dir.Log.Debug("the condition of the copy here is not reported yet", "error", err)
	}
}

// reportServing reports the copy of an opening that is about to serve requests.
func (h *health) reportServing(ctx context.Context, od *openDirectory) {
	if h.res.copies.configured() {
		damage := damaged(od.Store)
		h.update(func() { h.fault = damage })
	}
	h.update(func() { h.served = true })
	h.report(ctx)
}

// reportEnded reports the copy of an opening that has failed.
func (h *health) reportEnded(ctx context.Context, err error) {
	if v := diagnose(err); v.condition != "" {
		h.update(func() { h.ended = v })
		h.report(ctx)
	}
}

// watch checks the copy periodically while the directory has a cluster, until ctx ends. It runs in its own goroutine,
// because a hung disk can block an opening anywhere, and it never queries the log.
func (h *health) watch(ctx context.Context) {
	d := h.res
	interval := d.deps.Timeouts.DiskCheck
	var watched *openDirectory
	var p diskProbe
	for ctx.Err() == nil {
		c, changed := d.copies.cluster()
		var again <-chan time.Time
		if c.configured {
			if od := h.open.Load(); od != nil {
				if od != watched {
					watched, p = od, diskProbe{StallDetector: applier.StallDetector{CheckpointPolls: int(d.deps.Settings.CheckpointAge / interval)}}
				}
				h.examine(od, &p)
			}
			h.report(ctx)
			again = wait.After(interval)
		}
		select {
		case <-again:
		case <-changed:
		case <-ctx.Done():
		}
	}
}

func (h *health) examine(od *openDirectory, p *diskProbe) {
	use := diskspace.Data
	if p.full >= fullChecks {
		use = diskspace.DataAfterRefusal
	}
	s := od.Applier.Progress()
	cause := p.check(s, od.Dir.Service.Bus.CheckSpace(use))
	if cause == nil { // do not touch a store that may hang
		cause = damaged(od.Store)
	}
	claim := od.claim.Load()
	h.update(func() {
		if cause != nil && h.fault == nil {
			od.Dir.Log.Error("the copy here is faulty", "error", cause)
		}
		h.fault = cause
		if claim != nil && s.Committed >= claim.Mark.Position && !od.ended() {
			h.ended = diagnosis{}
		}
	})
}

// damaged returns an error if a copy lacks an image, or part of an image is unreadable.
func damaged(r *store.Store) error {
	if places := r.Reader().Unreadable(); len(places) > 0 {
		return fmt.Errorf("image %s cannot be read: %s", places[0].Image, places[0].Cause)
	}
	return r.CheckIntact()
}

// faultError returns why the copy of a serving directory is faulty, for its status.
func (h *health) faultError() error {
	if !h.res.copies.configured() {
		return nil
	}
	v := h.diagnosis()
	if v.cause == nil {
		return nil
	}
	return fmt.Errorf("the copy here is %s: %w", v.condition, v.cause)
}
