package repair

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

const (
	// checkInterval is how often a copy with damage is checked for blocks that were overwritten.
	checkInterval = 2 * time.Second
	// rereadsMax bounds how often one read has the same block repaired, because a disk may lose the repairs.
	rereadsMax = 3
	// describeTimeout is how long a status waits for the store.
	describeTimeout = time.Second
)

// Repairer repairs one opening of a copy. Its methods may be called concurrently.
type Repairer struct {
	shared
	found      chan struct{}         // has a token after the store has found damage
	unrepaired atomic.Pointer[error] // why the known damage is not repaired; nil until that has been tried
	failed     atomic.Uint64         // reads

	describing  sync.Mutex    // protects described
	described   chan struct{} // closed when the last call of Describe has set description; nil before the first
	description atomic.Pointer[api.BadBlocks]

	ctx     context.Context //nolint:containedctx // of the attempts, which outlive the callers that share them
	stop    context.CancelFunc
	running sync.WaitGroup

	mu       sync.Mutex
	attempts []*attempt // that are under way
}

// New returns the repairer of an open store. The caller closes it before the store.
func New(cfg Config) *Repairer {
	cfg.Timeouts = cmp.Or(cfg.Timeouts, DefaultTimeouts())
	r := &Repairer{found: make(chan struct{}, 1)}
	r.Config = cfg
	r.in = cfg.Store.Integrity()
	r.events = &announcer{log: cfg.Log, emit: cfg.Emit}
	r.ctx, r.stop = context.WithCancel(context.Background())
	r.description.Store(&api.BadBlocks{})
	r.in.OnDamage(func(cause string, ioError bool) {
		if ioError {
			r.Tally.readFailed(cause, time.Now())
		}
		wait.Wake(r.found)
	})
	return r
}

// Stop ends the attempts, and releases the callers that wait for them.
func (r *Repairer) Stop() {
	r.mu.Lock() // no attempt starts after this
	defer r.mu.Unlock()
	r.stop()
}

// Close is Stop, and also waits for the attempts and announces their repairs.
func (r *Repairer) Close() {
	r.Stop()
	r.running.Wait()
	r.events.flush()
}

// Result is the outcome of a repair, in blocks.
type Result struct {
	Repaired uint64 // no longer damaged, also if another caller was faster or the blocks were overwritten
	Left     uint64
	Why      error // why some are left
}

// Repair tries to repair some known damage now. It fails only if ctx ends or the repairer is stopped.
func (r *Repairer) Repair(ctx context.Context, damage ...store.Damage) (Result, error) {
	return r.repair(ctx, damage, false)
}

// repair repairs some known damage from the other copies, one batch at a time. It fails only if ctx ends or the
// repairer is stopped. If unproven is set, an unreadable block without a checksum may be replaced by a block that no
// checksum confirms.
func (r *Repairer) repair(ctx context.Context, damage []store.Damage, unproven bool) (result Result, err error) {
	for batch := range batches(damage, DataBlocksMax) {
		for _, a := range r.attemptsFor(r.in.Remaining(batch), unproven) {
			if wait.Receive(ctx, a.done) {
				result.Why = cmp.Or(a.why, result.Why)
			}
		}
		err = ctx.Err()
		if err == nil && r.ctx.Err() != nil {
			err = fault.New(fault.NotReady, "the copy is being closed")
		}
		if err != nil {
			break
		}
	}

	result.Left = count(r.in.Remaining(damage))
	result.Repaired = count(damage) - result.Left
	if result.Left == 0 {
		result.Why = nil
	} else {
		result.Why = cmp.Or(err, result.Why, errors.New("the repair did not hold"))
	}
	return result, err
}

// attemptsFor returns the running repair attempts that cover a batch of damaged blocks. It starts a new attempt for the
// blocks that no attempt is working on. If unproven is set, the caller also accepts blocks that no checksum confirms,
// so it shares only attempts that accept them too.
func (r *Repairer) attemptsFor(batch []store.Damage, unproven bool) (attempts []*attempt) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, a := range r.attempts {
		rest := without(batch, a.damage)
		overlaps := count(rest) < count(batch)
		triesAsHard := a.unproven || !unproven
		if overlaps && triesAsHard {
			attempts = append(attempts, a)
			batch = rest
		}
	}
	if len(batch) == 0 || r.ctx.Err() != nil {
		return attempts
	}

	a := &attempt{shared: &r.shared, damage: batch, unproven: unproven, done: make(chan struct{})}
	r.attempts = append(r.attempts, a)
	r.running.Go(func() {
		defer close(a.done)
		a.run(r.ctx)
		if a.why != nil {
			r.unrepaired.Store(&a.why)
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.attempts = slices.DeleteFunc(r.attempts, func(other *attempt) bool { return other == a })
	})
	return append(attempts, a)
}

// Read calls the function read. While read fails on damaged blocks, Read has the blocks repaired and calls read again,
// for at most [Timeouts].Read. The function must hold no lock when it returns. r is nil for a copy that is not
// repaired.
func (r *Repairer) Read(ctx context.Context, read func() error) error {
	err := read()
	if err == nil || r == nil {
		return err
	}
	bounded, cancel := context.WithTimeout(ctx, r.Timeouts.Read)
	defer cancel()

	// met has the damage that this call has tried to repair. rereads counts the reads that failed on nothing new, so that
	// a repair which does not hold cannot cause an endless loop.
	var met []store.Damage
	for rereads := 0; err != nil; err = read() {
		damage := r.in.DamageOf(err)
		if len(damage) == 0 { // the error has another cause
			return err
		}
		if len(without(damage, met)) == 0 { // all of it has been repaired before
			rereads++
		}
		if rereads == rereadsMax {
			r.failed.Add(1)
			return err
		}
		met = append(met, damage...)
		// The error can be ignored, because result.Why includes it if any block stays damaged.
		result, _ := r.Repair(bounded, damage...)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case result.Left > 0 && len(r.in.Unreadable(damage)) > 0:
			r.failed.Add(1)
			// Include only the text of the repair's error. Its code could be a timeout, which would make a gateway repeat the
			// read forever.
			return prose.Errorf("%w; not repaired: %s", err, result.Why)
		}
	}
	return nil
}

// FailedReads returns how many calls of [Repairer.Read] have failed because damage was not repaired.
func (r *Repairer) FailedReads() uint64 { return r.failed.Load() }

// Run repairs new damage as soon as it is found, retries what is left with a backoff, and reports the images that stay
// unreadable, until ctx ends.
func (r *Repairer) Run(ctx context.Context) error {
	backoff := wait.Backoff{First: retryIntervalMin, Max: retryIntervalMax}
	var left []store.Damage
	var unreadable map[string]bool
	var due time.Time // of the next retry
	for ctx.Err() == nil {
		var again <-chan time.Time
		if !r.Store.Consistent() || r.Store.Recovering() { // a block that looks bad may only be half written, so wait
			again = wait.After(checkInterval)
		} else {
			damage := r.in.Damaged()
			began := time.Now()
			retry := len(left) == 0 || !began.Before(due)
			tried := damage
			if !retry { // new damage does not wait for the backoff
				tried = without(damage, left)
			}
			if _, err := r.Repair(ctx, tried...); err != nil {
				return nil //nolint:nilerr // the copy is being closed
			}
			changed := count(damage) != count(left) || len(without(damage, left)) > 0
			if changed {
				// A checkpoint makes the record of the damage survive a restart, and an idle store takes none by itself. If the
				// checkpoint fails, the applier reports the error.
				_, _ = r.Store.Checkpoint(ctx)
			}

			left = r.in.Remaining(damage)
			unreadable = r.events.reportUnreadable(unreadable, describe(r.in, left))
			if retry {
				// A slow attempt earns a longer pause, so that failing repairs do not keep the copy busy.
				rest := min(restFactor*time.Since(began), retryIntervalMax)
				due = time.Now().Add(max(backoff.Next(), rest))
			}
			if len(left) > 0 {
				again = time.After(min(checkInterval, time.Until(due)))
			} else {
				backoff.Reset()
				r.unrepaired.Store(nil)
			}
		}
		select {
		case <-r.found:
		case <-again:
		case <-ctx.Done():
		}
	}
	return nil
}

// Damaged reports whether the copy has damage that a repair has failed on.
func (r *Repairer) Damaged() bool { return r.unrepaired.Load() != nil }

// Describe returns the copy's known damage, for its status. It leaves out the count of repairs and the state of the
// disk, which a [Tally] has. While a hung disk blocks the store, it returns the previous description.
func (r *Repairer) Describe() api.BadBlocks {
	if !r.in.MayBeDamaged() {
		r.description.Store(&api.BadBlocks{})
		return api.BadBlocks{}
	}
	r.describing.Lock()
	defer r.describing.Unlock()
	if r.described == nil || wait.Fired(r.described) { // otherwise an earlier call is still blocked
		done := make(chan struct{})
		r.described = done
		go func() {
			defer close(done)
			r.description.Store(r.describeNow())
		}()
		select {
		case <-done:
		case <-time.After(describeTimeout):
		}
	}
	return *r.description.Load()
}

func (r *Repairer) describeNow() *api.BadBlocks {
	damage := r.in.Damaged()
	b := &api.BadBlocks{Unreadable: describe(r.in, damage), DamagedBlocks: count(damage)}
	if why := r.unrepaired.Load(); why != nil && len(damage) > 0 {
		b.Unrepaired = (*why).Error()
	}
	return b
}
