package bus_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

func oneBatch(done func(int, error)) func() ([]bus.Batch, error) {
	return func() ([]bus.Batch, error) {
		return []bus.Batch{{Stream: poolStream, Facts: []events.Fact{poolFact("x"), poolFact("y")}, Done: done}}, nil
	}
}

func TestCommitDecidesAgain(t *testing.T) {
	t.Parallel()
	b, ctx := foldSite(t, "a"), within(t)
	var told []string
	n := newNames(t, b, bus.FoldConfig{
		OnOvertaken: func() { told = append(told, "overtaken") },
		OnPublished: func(seq uint64, _ events.Fact) { told = append(told, fmt.Sprint("published ", seq)) },
	})
	n.follow(bus.Source{Stream: poolStream})
	n.holds(n.Known(ctx), "a")
	seq, err := n.Commit(ctx, poolStream, func() (events.Fact, error) {
		if told = append(told, "on "+n.state()); len(told) == 1 {
			addPools(t, b, "faster")
		}
		return poolFact("b"), nil
	})
	n.holds(err, "a faster b")
	if want := []string{"on a", "overtaken", "on a faster", "published 3"}; seq != 3 || !slices.Equal(told, want) {
		t.Errorf("sequence %d after %q", seq, told)
	}

	if seq, err := n.Commit(ctx, poolStream, func() (events.Fact, error) { return nil, nil }); seq != 0 || err != nil {
		t.Errorf("no fact: %d, %v", seq, err)
	}
	if seq, err := n.Commit(ctx, poolStream, func() (events.Fact, error) { return poolFact("c"), errEnough }); seq != 0 || !errors.Is(err, errEnough) {
		t.Errorf("an error of decide: %d, %v", seq, err)
	}
	if err := n.Reconcile(ctx, poolStream, func() events.Fact { return directoryFact("c") }); err == nil || ctx.Err() != nil {
		t.Errorf("a fact that the stream refuses: %v", err)
	}
	n.holds(n.CatchUp(ctx, poolStream), "a faster b")
}

// TestCommitsOfTwoFolds count together: a decision on an old state would repeat a number.
func TestCommitsOfTwoFolds(t *testing.T) {
	t.Parallel()
	const writers, each = 4, 10
	b, ctx := foldSite(t, ""), within(t)
	folds := []*names{newNames(t, b, bus.FoldConfig{}), newNames(t, b, bus.FoldConfig{Recovery: bus.Abort})}
	for _, n := range folds {
		n.follow(bus.Source{Stream: poolStream})
		n.holds(n.Known(ctx), "")
	}
	var want []string
	var writing sync.WaitGroup
	for i := range writers * each {
		want = append(want, strconv.Itoa(i+1))
	}
	for i := range writers {
		n := folds[i%len(folds)]
		writing.Go(func() {
			for range each {
				var next int
				seq, err := n.Commit(ctx, poolStream, func() (events.Fact, error) {
					next = len(n.all) + 1
					return poolFact(strconv.Itoa(next)), nil
				})
				if err != nil || seq != uint64(next) {
					t.Errorf("number %d has sequence %d: %v", next, seq, err)
				}
			}
		})
	}
	writing.Wait()
	for _, n := range folds {
		n.holds(n.CatchUp(ctx, poolStream), strings.Join(want, " "))
	}
}

func TestReconcileExcludesOtherCommits(t *testing.T) {
	t.Parallel()
	b, ctx := foldSite(t, ""), within(t)
	var n *names
	n = newNames(t, b, bus.FoldConfig{OnPublished: func(uint64, events.Fact) {
		_, one := n.Commit(briefly(t), poolStream, func() (events.Fact, error) { return nil, nil })
		all := n.CommitAll(briefly(t), func() ([]bus.Batch, error) { return nil, nil })
		if one == nil || all == nil {
			t.Errorf("commits in between: %v, %v", one, all)
		}
	}})
	n.follow(bus.Source{Stream: poolStream})
	n.holds(n.Reconcile(ctx, poolStream, func() events.Fact {
		if len(n.all) == 3 {
			return nil
		}
		return poolFact(strconv.Itoa(len(n.all)))
	}), "0 1 2")
}

func TestCommitAllIsOvertaken(t *testing.T) {
	t.Parallel()
	b, ctx := foldSite(t, ""), within(t)
	var told []string
	n := newNames(t, b, bus.FoldConfig{
		OnOvertaken: func() { told = append(told, "overtaken") },
		OnPublished: func(seq uint64, _ events.Fact) { told = append(told, fmt.Sprint("published ", seq)) },
	})
	n.follow(bus.Source{Stream: poolStream}, bus.Source{Stream: events.StreamDirectories})
	n.holds(n.Known(ctx), "")
	done := func(stored int, err error) { told = append(told, fmt.Sprint(stored, errors.Is(err, bus.ErrOvertaken))) }
	n.holds(n.CommitAll(ctx, func() ([]bus.Batch, error) {
		addPools(t, b, "faster")
		return []bus.Batch{
			{Stream: poolStream, Facts: []events.Fact{poolFact("x"), poolFact("y")}, Done: done},
			{Stream: events.StreamDirectories, Facts: []events.Fact{directoryFact("d"), directoryFact("e")}, Done: done},
		}, nil
	}), "faster d e")
	n.holds(n.CommitAll(ctx, oneBatch(done)), "faster d e x y")
	if want := "overtaken, 0 true, published 1, published 2, 2 false, published 2, published 3, 2 false"; strings.Join(told, ", ") != want {
		t.Errorf("told %q", told)
	}
	if err := n.CommitAll(ctx, func() ([]bus.Batch, error) { return nil, errEnough }); !errors.Is(err, errEnough) {
		t.Errorf("an error of decide: %v", err)
	}
}

// TestCommitsWaitForTheFold: the fold has no reader, so only the end of its context ends a commit.
func TestCommitsWaitForTheFold(t *testing.T) {
	t.Parallel()
	for name, held := range map[string]string{"stored": "", "overtaken": "faster"} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(within(t))
			defer cancel()
			n := newNames(t, foldSite(t, held), bus.FoldConfig{OnOvertaken: cancel, OnPublished: func(uint64, events.Fact) { cancel() }})
			if _, err := n.Commit(ctx, poolStream, func() (events.Fact, error) { return poolFact("a"), nil }); !errors.Is(err, context.Canceled) {
				t.Errorf("Commit: %v", err)
			}
			ctx, cancel = context.WithCancel(within(t))
			defer cancel()
			n = newNames(t, foldSite(t, held), bus.FoldConfig{})
			if err := n.CommitAll(ctx, oneBatch(func(int, error) { cancel() })); !errors.Is(err, context.Canceled) {
				t.Errorf("CommitAll: %v", err)
			}
		})
	}
}

func TestCommitAllEndsWithItsContext(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(within(t))
	defer cancel()
	n := newNames(t, foldSite(t, ""), bus.FoldConfig{OnPublished: func(uint64, events.Fact) { cancel() }})
	if err := n.CommitAll(ctx, oneBatch(func(int, error) { t.Error("Done is called") })); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}
