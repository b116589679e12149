package repo

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
)

func (n node) newBase() Tip {
	b, contents := headFor("vms/db", newSnapshot("abcd"))
	b.Continuous.Base = b.ID
	b, err := n.Create(n.t.Context(), b, contents, &counter{})
	n.must(err)
	return n.TipOf(b)
}

// overwrite appends a segment that fills the image with x. The read of its last chunk fails with failure.
func (n node) overwrite(tip Tip, failure error) (Tip, error) {
	size := tip.Images[0].Size
	return n.Append(n.t.Context(), tip, tip.Backup, []Change{{
		Kept: size, Holes: ranges{}.all, Data: ranges{{0, size}}.all,
		Read: func(_ context.Context, p []byte, offset uint64) error {
			if copy(p, strings.Repeat("x", len(p))); offset+testChunk < size {
				return nil
			}
			return failure
		},
	}}, &counter{})
}

func TestFailedSegmentLeavesNothing(t *testing.T) {
	n := newNode(t)
	if _, err := n.overwrite(n.newBase(), errKilled); !errors.Is(err, errKilled) || len(n.under(blocksFolder))+len(n.under(segmentsFolder)) > 0 {
		t.Errorf("%v; %q", err, n.under(""))
	}
}

func TestNewSegmentsSurviveEveryStepOfAPrune(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		pruner := openNode(n.memory)
		old, err := n.overwrite(n.newBase(), nil)
		n.must(errors.Join(err, n.Remove(t.Context(), old.Base.ID)))
		reset := n.save()
		for steps, more := 0, true; more; steps++ {
			reset()
			prune := startActor(pruner, func(string, string) bool { return true }, func() error { return pruning{Repository: pruner.Repository}.pruneSegments(t.Context(), nil) })
			more = prune.step(steps)
			tip, err := n.overwrite(n.newBase(), nil)
			prune.step(-1)
			if err = errors.Join(err, prune.err, n.differs(tip.ID, newSnapshot("xxxx"))); err != nil || len(n.under(blocksFolder)) != 4 {
				t.Fatalf("after %d steps: %v; %q", steps, err, n.under(blocksFolder))
			}
		}
	})
}
