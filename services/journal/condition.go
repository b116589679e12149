package journal

import (
	"cmp"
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
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
)

// absentError marks the error of an opening that finds no complete copy.
type absentError struct{ error }

func (a absentError) Unwrap() error { return a.error }

// diagnose derives the copy's condition from the error that ended an opening. The result is zero if the error does not
// reflect on the copy, as when the log is unreachable or the request is refused.
func diagnose(err error) host.Health {
	var file *fs.PathError
	var errno syscall.Errno
	switch {
	case errors.As(err, new(absentError)):
		return host.Health{Condition: events.CopyAbsent, Cause: err}
	case applier.IsJournalError(err), fault.CodeOf(err) == fault.Corrupt, errors.Is(err, store.ErrForeign):
		return host.Faulty(err)
	case errors.As(err, &file), errors.As(err, &errno): // an error of the operating system
		return host.Faulty(err)
	}
	return host.Health{}
}

// fullChecks is how many checks in a row must find a disk full. A small disk fills up and is trimmed all the time.
const fullChecks = 3

// fullStreak counts the consecutive checks that found the disk full.
type fullStreak int

// check records the result of one check of the disk. The parameter full is the error that says that the disk is full,
// or nil if the disk has space. check returns that error once fullChecks checks in a row have found the disk full, and
// nil before.
func (n *fullStreak) check(full error) error {
	if full == nil {
		*n = 0
		return nil
	}
	*n++
	if *n < fullChecks {
		return nil
	}
	return full
}

// health tracks the condition of the owner's copy across openings.
type health struct {
	res  *dirResources
	open atomic.Pointer[openDirectory] // set as soon as the copy is open, before it is ready

	// reporting is held from the diagnosis to the end of the report, so that reports stay in order.
	reporting sync.Mutex

	mu sync.Mutex
	// ended is the diagnosis from the last failed opening, until a later opening has taken a checkpoint. Otherwise a copy
	// whose checkpoints fail would count as healthy between two failures.
	ended host.Health
	fault error // what the last check found wrong, or nil
	// served is set once an opening has been about to serve requests.
	served bool
}

// diagnosis returns the condition of the owner's copy. A fault that ended an earlier opening takes precedence over a
// fault that the periodic check has found. Without a fault, the result is zero (unknown) until an opening has been
// about to serve requests.
func (h *health) diagnosis() host.Health {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.ended.Condition != "":
		return h.ended
	case h.fault != nil:
		return host.Faulty(h.fault)
	case h.served:
		if od := h.open.Load(); od != nil {
			return od.Health()
		}
		return host.Health{Condition: events.CopySound}
	}
	return host.Health{}
}

func (h *health) update(change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change()
}

// report publishes the copy's condition to policy, if the directory has a cluster and the condition has changed. A
// failed report is retried after the next check.
func (h *health) report(ctx context.Context) {
	res := h.res
	if !res.copies.configured() {
		return
	}
	h.reporting.Lock()
	defer h.reporting.Unlock()
	diagnosis := h.diagnosis()
	ctx, cancel := res.withAnnounceTimeout(ctx)
	defer cancel()
	if err := res.dir.Report(ctx, diagnosis); err != nil {
		res.dir.Log.Debug("failed to report the copy's condition; will retry", "error", err)
	}
}

// reportServing checks and reports the copy's condition when an opening is about to serve requests.
func (h *health) reportServing(ctx context.Context, od *openDirectory) {
	if h.res.copies.configured() {
		damage := od.Store.CheckIntact()
		h.update(func() { h.fault = damage })
	}
	h.update(func() { h.served = true })
	h.report(ctx)
}

// reportEnded reports the copy's condition after an opening has failed with err, if err reflects on the copy.
func (h *health) reportEnded(ctx context.Context, err error) {
	if diagnosis := diagnose(err); diagnosis.Condition != "" {
		h.update(func() { h.ended = diagnosis })
		h.report(ctx)
	}
}

// watch checks the copy periodically while the directory has a cluster, until ctx ends. It runs in its own goroutine,
// because a hung disk can block an opening anywhere, and it never queries the log.
func (h *health) watch(ctx context.Context) {
	d := h.res
	interval := d.deps.Timeouts.DiskCheck
	var watched *openDirectory
	var full fullStreak
	for ctx.Err() == nil {
		c, changed := d.copies.cluster()
		var again <-chan time.Time
		if c.configured {
			if od := h.open.Load(); od != nil {
				if od != watched { // a new opening
					watched = od
					full = 0
				}
				checkpointPolls := int(d.deps.Settings.CheckpointAge / interval)
				h.examine(od, &full, checkpointPolls)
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

// examine checks the owner's copy once, for a full or stalled disk and for quarantined images, and records the result
// in h. full counts the consecutive checks that found the disk full. checkpointPolls is the number of checks that fit
// into the interval between two checkpoints.
func (h *health) examine(od *openDirectory, full *fullStreak, checkpointPolls int) {
	use := diskspace.Data
	if *full >= fullChecks { // a disk that counts as full needs extra space to recover
		use = diskspace.DataAfterRefusal
	}
	sample := od.SampleDisk(checkpointPolls)
	staysFull := full.check(od.Dir.Service.Space.Check(use))
	cause := cmp.Or(staysFull, od.Stalled())
	if cause == nil { // do not touch a store that may hang
		cause = od.Store.CheckIntact()
	}

	claim := od.claim.Load()
	h.update(func() {
		if cause != nil && h.fault == nil {
			od.Dir.Log.Error("the copy here is faulty", "error", cause)
		}
		h.fault = cause
		checkpointed := claim != nil && sample.Committed >= claim.Mark.Position
		if checkpointed && !od.ended() { // the failure of an earlier opening no longer counts
			h.ended = host.Health{}
		}
	})
}

// faultError returns why the copy of a serving directory is faulty, for its status.
func (h *health) faultError() error {
	if !h.res.copies.configured() {
		return nil
	}
	diagnosis := h.diagnosis()
	if diagnosis.Cause == nil {
		return nil
	}
	return fmt.Errorf("the copy here is %s: %w", diagnosis.Condition, diagnosis.Cause)
}
