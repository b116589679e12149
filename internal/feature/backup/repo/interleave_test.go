package repo

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// actor is work on a repository that the test advances request by request.
type actor struct {
	gate  chan struct{}
	ended bool
	err   error
}

// startActor starts work whose requests wait for [actor.step], if stalls matches them.
func startActor(n node, stalls func(verb, name string) bool, work func() error) *actor {
	a := &actor{gate: make(chan struct{})}
	n.around = func(verb, name string, request func() error) error {
		if stalls(verb, name) {
			<-a.gate
		}
		return request()
	}
	go func() { a.err, a.ended = work(), true }()
	synctest.Wait()
	return a
}

// step lets up to n requests pass, or all if n is negative. It reports whether the work has more.
func (a *actor) step(n int) bool {
	for ; n != 0 && !a.ended; n-- {
		a.gate <- struct{}{}
		synctest.Wait()
	}
	return !a.ended
}

// meets matches the requests whose order matters, if only one chunk is contested.
func meets(contested chunkName) func(verb, name string) bool {
	return func(verb, name string) bool {
		folder, _, _ := strings.Cut(name, "/")
		switch folder + "/" {
		case pendingFolder, backupsFolder, pruningFolder:
			return true
		case chunksFolder:
			return verb != "put" && strings.HasPrefix(string(contested), name)
		}
		return false
	}
}

// TestPruneAndBackupStalledAtEveryStep lets a backup use a chunk that a prune is about to delete. The prune runs i
// steps, the backup j, and the prune k more. Then the backup ends, and last the prune.
func TestPruneAndBackupStalledAtEveryStep(t *testing.T) {
	tier.Medium(t)
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		writer, pruner := openNode(n.memory), openNode(n.memory)
		n.must(n.Remove(t.Context(), n.backUp(newSnapshot("a")).ID))
		n.must(pruning{Repository: n.Repository}.pruneLists(t.Context(), nil))
		contested := chunkName(n.under(chunksFolder)[0])
		stalls, reset, s := meets(contested), n.save(), newSnapshot("a")
		orders, reused := 0, 0
		run := func(i, j, k int) (moreI, moreJ, moreK bool) {
			reset()
			var b Backup
			var begun atomic.Bool // requests run in parallel
			backup := startActor(writer, func(verb, name string) bool {
				begun.CompareAndSwap(false, verb == "put") // before that it only looks for a base
				return begun.Load() && stalls(verb, name)
			}, func() (err error) {
				b, err = writer.try(s)
				return err
			})
			prune := startActor(pruner, stalls, func() error {
				_, err := pruning{Repository: pruner.Repository}.prunePass(t.Context(), pass{contested.shard(), shards}, nil)
				return err
			})
			moreI, moreJ, moreK = prune.step(i), backup.step(j), prune.step(k)
			backup.step(-1)
			prune.step(-1)
			// Another object with that content would hide the loss of the one that the list names.
			v := &creation{Repository: n.Repository, head: b}
			lacking, err := v.lacking(t.Context(), pass{0, 1})
			if backup.err != nil || prune.err != nil || err != nil || len(lacking) > 0 {
				t.Fatalf("after %d, %d and %d steps: the backup: %v; the prune: %v; %d chunks are missing: %v", i, j, k, backup.err, prune.err, len(lacking), err)
			}
			if orders++; b.StoredBytes == 0 {
				reused++
			}
			return moreI, moreJ, moreK
		}
		for i, moreI := 0, true; moreI; i++ {
			for j, moreJ := 1, true; moreJ; j++ {
				for k, moreK := 1, true; moreK; k++ {
					moreI, moreJ, moreK = run(i, j, k)
				}
			}
		}
		if reused == 0 || reused == orders {
			t.Errorf("the chunk was reused in %d of %d orders", reused, orders)
		}
		t.Logf("%d orders", orders)
	})
}

// TestRandomOrders runs two backups and two prunes at once, while backups are removed, also those that are being made.
func TestRandomOrders(t *testing.T) {
	random := seeded.Rand(t)
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		nodes := []node{openNode(n.memory), openNode(n.memory), openNode(n.memory), openNode(n.memory), openNode(n.memory)}
		stalls := func(verb, name string) bool {
			return verb != "list" || len(n.under(name)) > 0 || !strings.HasPrefix(name, chunksFolder)
		}
		for round := range 40 {
			base := newSnapshot("abcd")
			ids, sources := []string{n.backUp(base).ID}, []*snapshot{base}
			var actors []*actor
			for i, content := range []string{"abxy", "xcda"} {
				s := newSnapshot(content, base)
				b, contents := headFor("vms/db", s)
				ids, sources = append(ids, b.ID), append(sources, s)
				actors = append(actors, startActor(nodes[i], stalls, func() error {
					_, err := nodes[i].Create(t.Context(), b, contents, &counter{})
					return err
				}))
			}
			for _, pruner := range nodes[2:4] {
				actors = append(actors, startActor(pruner, stalls, func() error {
					_, err := pruner.Prune(t.Context())
					return err
				}))
			}
			discards := round%2 == 1
			actors = append(actors, startActor(nodes[4], stalls, func() error {
				err := nodes[4].Remove(t.Context(), ids[0])
				if discards {
					_ = nodes[4].Remove(t.Context(), ids[1]) // it may not have begun
				}
				return err
			}))
			for running := len(actors); running > 0; {
				if a := actors[random.IntN(len(actors))]; !a.ended && !a.step(1+random.IntN(12)) {
					running--
				}
			}
			for i, a := range actors {
				if a.err != nil && !(discards && i == 0) {
					t.Fatalf("round %d, actor %d: %v", round, i, a.err)
				}
			}
			for i := 1; i < len(ids); i++ {
				if err := n.differs(ids[i], sources[i]); err != nil && !(discards && i == 1 && fault.CodeOf(err) == fault.NotFound) {
					t.Fatalf("round %d, backup %d: %v", round, i, err)
				}
			}
			n.removeAll()
		}
	})
}

// TestTryWithdrawsAtEveryStepOfAPrune lets a schedule's try fail after it has stored its list, while a prune reads that.
func TestTryWithdrawsAtEveryStepOfAPrune(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		pruner, s := openNode(n.memory), newSnapshot("a")
		kept := n.backUp(s)
		n.must(n.Remove(t.Context(), n.backUp(newSnapshot("b")).ID))
		b, contents := headFor("vms/db", s)
		try := &creation{Repository: n.Repository, head: b, contents: contents, meter: &counter{}}
		n.must(try.storeAll(t.Context()))
		reset := n.save()
		for steps, more := 0, true; more; steps++ {
			reset()
			prune := startActor(pruner, func(_, name string) bool { return !strings.HasPrefix(name, chunksFolder) }, func() error {
				_, err := pruner.Prune(t.Context())
				return err
			})
			more = prune.step(steps)
			n.must(try.withdraw(t.Context()))
			prune.step(-1)
			if err := n.differs(kept.ID, s); err != nil || prune.err != nil {
				t.Fatalf("after %d steps: %v; the prune: %v", steps, err, prune.err)
			}
		}
	})
}

// TestDiscardedBackupNeverCounts removes a backup at each of its steps, and prunes, before it goes on to commit.
func TestDiscardedBackupNeverCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		writer := openNode(n.memory)
		for steps, more := 1, true; more; steps++ {
			b, contents := headFor("vms/db", newSnapshot("ab"))
			backup := startActor(writer, func(verb, _ string) bool { return verb == "put" }, func() error {
				_, err := writer.Create(t.Context(), b, contents, &counter{})
				return err
			})
			more = backup.step(steps)
			n.must(n.Remove(t.Context(), b.ID))
			n.prune()
			backup.step(-1)
			if all, err := n.Repository.List(t.Context(), ""); len(all) > 0 || err != nil || more && fault.CodeOf(backup.err) != fault.NotFound {
				t.Fatalf("after %d steps: %v, %v; the backup: %v", steps, all, err, backup.err)
			}
			n.removeAll()
		}
	})
}
