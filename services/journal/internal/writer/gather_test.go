package writer

import (
	"testing"
	"time"
)

const appendDuration = 2 * time.Millisecond

// gatherRound answers outstanding changes, and then places one change every gap until the batch leaves, or until there
// are arriving of them. It returns how long the batch has waited since its last change.
func gatherRound(g *gatherer, outstanding, arriving int, gap time.Duration) (changes int, inVain time.Duration) {
	now := time.Unix(0, 0)
	g.appended(outstanding, appendDuration, now)
	for {
		changes, now = changes+1, now.Add(gap)
		delay := g.delay(changes, changes*block, now)
		if delay == 0 {
			return changes, 0
		}
		if changes == arriving || delay < gap {
			g.delay(changes, changes*block, now.Add(delay))
			return changes, delay
		}
	}
}

func TestBatchWaitsForTheRequestsThatFollowAnswers(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		outstanding, arriving, want int
		gap, inVain                 time.Duration
	}{
		"depth 1":                    {1, 1, 1, time.Microsecond, 0},
		"depth 32":                   {32, 32, 32, time.Microsecond, 0},
		"a client that slows down":   {32, 4, 4, appendDuration / 8, appendDuration / 2},
		"a client after a pause":     {32, 32, 1, appendDuration, 0},
		"more than is worth waiting": {256, 256, gatherBytesMax / block, time.Microsecond, 0},
	} {
		if changes, inVain := gatherRound(&gatherer{}, c.outstanding, c.arriving, c.gap); changes != c.want || inVain != c.inVain {
			t.Errorf("%s: %d changes leave after waiting in vain for %v, want %d and %v", name, changes, inVain, c.want, c.inVain)
		}
	}
}

func TestSlowAppendDoesNotDelayTheNextBatch(t *testing.T) {
	t.Parallel()
	g, now := gatherer{}, time.Unix(0, 0)
	if g.appended(2, time.Minute, now); g.delay(1, block, now) != gatherDelayMax {
		t.Errorf("the batch waits for %v", g.delay(1, block, now))
	}
}

// A client that does not send a request for each answer hardly ever waits, and gathering resumes when it does again.
func TestWaitingInVainBecomesRare(t *testing.T) {
	t.Parallel()
	const rounds = 1000
	var g gatherer
	waits := 0
	for range rounds {
		if _, inVain := gatherRound(&g, 8, 4, time.Microsecond); inVain > 0 {
			waits++
		}
	}
	if waits > rounds/50 {
		t.Errorf("%d of %d batches wait in vain", waits, rounds)
	}
	for range gatherSkipsMax {
		gatherRound(&g, 8, 8, time.Microsecond)
	}
	for range rounds {
		if changes, _ := gatherRound(&g, 8, 8, time.Microsecond); changes != 8 {
			t.Fatalf("a batch leaves with %d of 8 changes", changes)
		}
	}
	if g.penalty != 0 {
		t.Errorf("the next wait in vain still costs %d messages", g.penalty)
	}
}

// holdFirstOf submits a write that waits, without a deadline that matters, for a batch of n.
func (r *rig) holdFirstOf(n int) <-chan error {
	r.t.Helper()
	r.mu.Lock()
	r.gather = gatherer{expected: n, until: time.Now().Add(time.Hour)}
	r.mu.Unlock()
	done := r.write(0, 1, block)
	r.mu.Lock()
	defer r.mu.Unlock()
	for !r.gather.waited {
		r.changed.Wait()
	}
	return done
}

func TestGatheredBatchLeaves(t *testing.T) {
	t.Parallel()
	for name, release := range map[string]func(r *rig) error{
		"when it is complete": func(r *rig) error { r.write(0, 2, block); return <-r.write(0, 3, block) },
		"when it is large":    func(r *rig) error { return <-r.write(0, 2, gatherBytesMax) },
		"at a flush":          func(r *rig) error { return r.RecordFlush() },
		"at a pause":          func(r *rig) error { return r.Drain(r.t.Context()) },
		"with a FUA write": func(r *rig) error {
			r.Write(r.t.Context(), r.image, 0, make([]byte, block), true, func(error) {})
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			before := r.applier.LastSequence()
			held := r.holdFirstOf(3)
			check(t, release(r))
			check(t, <-held)
			if m, err := r.log.Get(t.Context(), before+1); err != nil || name == "when it is complete" && len(m.Data) < 3*block {
				t.Errorf("the message has %d bytes: %v", len(m.Data), err)
			}
			check(t, <-r.write(0, 4, block))
		})
	}
}

func TestOnlyReplicatedLogGathers(t *testing.T) {
	r := newRig(t)
	for want, replicated := range []bool{false, true} {
		r.mu.Lock()
		r.gate.replicated, r.gate.timeouts = replicated, Timeouts{Append: time.Hour, Election: time.Hour, Quorum: time.Hour}
		r.mu.Unlock()
		check(t, <-r.write(0, 1, block))
		r.mu.Lock()
		if r.gather.expected != want {
			t.Errorf("replicated %t: the writer expects %d changes, want %d", replicated, r.gather.expected, want)
		}
		r.mu.Unlock()
	}
}
