package repair

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"tidemark/internal/store"
)

const (
	// symptomsWindow is how long a symptom counts.
	symptomsWindow = time.Hour
	// A disk is failing after this many occasions of one symptom. Occasions are at least the interval apart, so that one
	// burst is one occasion.
	failedWritesMax, failedWritesInterval = 3, time.Second
	ioErrorsMax, ioErrorsInterval         = 5, 10 * time.Second
	// repeatsMax is how many repairs of the same block show that they do not hold.
	repeatsMax = 5
	// repeatsRemembered bounds the blocks whose repairs are counted.
	repeatsRemembered = 4096
)

// Tally counts the repairs of a node's copy over all its openings, and the symptoms of a failing disk. The zero value
// is ready to use.
type Tally struct {
	repaired atomic.Uint64

	mu                     sync.Mutex
	failedWrites, ioErrors occasions
	repeats                map[storedBlock]occasions
	cause                  error
	until                  time.Time // when cause expires
}

type storedBlock struct {
	place
	block uint64
}

// occasions are the times of a symptom within symptomsWindow, in order.
type occasions []time.Time

// with adds now to the times at which a symptom of a failing disk has occurred, and returns the new list. now is not
// added if it follows the last time by less than interval, so that a burst counts once. The list keeps only the newest
// limit times, and none that is older than symptomsWindow.
func (o occasions) with(now time.Time, interval time.Duration, limit int) occasions {
	o = slices.DeleteFunc(o, func(t time.Time) bool { return now.Sub(t) > symptomsWindow })
	if len(o) == 0 || now.Sub(o[len(o)-1]) >= interval {
		o = append(o, now)
	}
	return o[max(0, len(o)-limit):]
}

// Repaired returns how many blocks were repaired.
func (t *Tally) Repaired() uint64 { return t.repaired.Load() }

// Restored counts blocks as repaired whose files were written again.
func (t *Tally) Restored(blocks uint64) { t.repaired.Add(blocks) }

// Failing returns why the copy's disk counts as failing, or nil. A disk counts as failing for an hour after one of
// these symptoms has occurred repeatedly: a repair could not be written, a repaired block was damaged again, or further
// blocks gave I/O errors.
//
// Blocks with wrong bytes are no symptom, however many there are. If they are repaired, the disk works, and if no copy
// has good bytes, another node would do no better.
func (t *Tally) Failing(now time.Time) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.After(t.until) {
		return nil
	}
	return t.cause
}

// fail records that the disk is failing. The caller holds mu.
func (t *Tally) fail(now time.Time, format string, args ...any) {
	t.cause = fmt.Errorf("its disk keeps failing: "+format, args...)
	t.until = now.Add(symptomsWindow)
}

// writeFailed records that a repair could not be written, and marks the disk as failing after failedWritesMax such
// errors. An error from a full disk does not count.
func (t *Tally) writeFailed(err error, now time.Time) {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.failedWrites = t.failedWrites.with(now, failedWritesInterval, failedWritesMax)
	if len(t.failedWrites) == failedWritesMax {
		t.fail(now, "repairs cannot be written: %w", err)
	}
}

// readFailed records an I/O error on blocks that were not known to be damaged, and marks the disk as failing after
// ioErrorsMax such errors. The error counts even if no other copy can repair the blocks, because another node may still
// be able to read them. That node may merely be unable to prove its blocks by checksums.
func (t *Tally) readFailed(cause string, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ioErrors = t.ioErrors.with(now, ioErrorsInterval, ioErrorsMax)
	if len(t.ioErrors) == ioErrorsMax {
		t.fail(now, "it had new I/O errors %d times within an hour: %s", ioErrorsMax, cause)
	}
}

// cured records that some damaged blocks were repaired. If one block needs repeatsMax repairs within an hour, the
// repairs do not hold, and the disk is marked as failing.
func (t *Tally) cured(damage []store.Damage, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.repeats == nil || len(t.repeats) >= repeatsRemembered {
		t.repeats = map[storedBlock]occasions{}
	}
	for _, d := range damage {
		for block := range d.Blocks.All() {
			at := storedBlock{place{d.Layer, d.Index}, block}
			t.repeats[at] = t.repeats[at].with(now, 0, repeatsMax)
			if len(t.repeats[at]) == repeatsMax {
				t.fail(now, "the same block was damaged %d times within an hour: %s", repeatsMax, d.Cause)
			}
		}
	}
}
