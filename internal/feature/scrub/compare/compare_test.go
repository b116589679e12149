package compare_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"tidemark/events"
	"tidemark/internal/feature/scrub/compare"
	"tidemark/internal/host/repair"
	"tidemark/internal/store"
)

const day = 24 * time.Hour

// expect compares a result, without its cursor.
func expect(t *testing.T, got, want compare.Result) {
	t.Helper()
	got.Next = store.Cursor{}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("result (-want +got):\n%s", diff)
	}
}

func three(t *testing.T) (r *rig, a, b, c *twin) {
	t.Parallel()
	r = newRig(t, "a", "b", "c")
	return r, r.copies[0], r.copies[1], r.copies[2]
}

func TestCostFollowsWhatIsStored(t *testing.T) {
	r, a, b, _ := three(t)
	for i := range 30 {
		r.log(events.SnapshotsCreated{Name: fmt.Sprint("s", i), First: events.SnapshotID(1 + i), Images: []events.ImageID{1}})
	}
	r.write(3, 2)
	r.level()
	var requests []store.Depth
	b.asked = func(depth store.Depth) { requests = append(requests, depth) }
	expect(t, a.compare(), compare.Result{Compared: blocks + 1})
	if !slices.Equal(requests, []store.Depth{store.ReadNothing}) {
		t.Errorf("requests with the depths %v, want one that reads nothing", requests)
	}
}

func TestCopiesMergeAtDifferentTimes(t *testing.T) {
	r, a, b, _ := three(t)
	r.log(events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}})
	r.write(3, 2)
	r.log(events.SnapshotRemoved{Image: 1, Snapshot: 1})
	r.level()
	for more := true; more; {
		var err error
		more, err = b.Compactor().Compact(t.Context())
		r.must(err)
	}
	if len(a.Layers()) != 2 || len(b.Layers()) != 1 {
		t.Fatalf("%d and %d layers", len(a.Layers()), len(b.Layers()))
	}
	a.revert(3, 9) // nothing shows it
	a.revert(4, 9)
	expect(t, b.compare(), compare.Result{Compared: blocks})
	expect(t, a.compare(), compare.Result{Compared: blocks, Outvoted: 1})
	a.demand(3, 2)
	a.demand(4, 1)
}

func TestRevertedBlockIsOutvoted(t *testing.T) {
	_, a, b, _ := three(t)
	a.revert(17, 9)
	a.demand(17, 9)
	expect(t, b.compare(), compare.Result{Compared: blocks})
	expect(t, a.compare(), compare.Result{Compared: blocks, Outvoted: 1})
	a.demand(17, 1)
}

func TestOutvotedBlockIsNotServed(t *testing.T) {
	_, a, _, _ := three(t)
	a.revert(17, 9)
	config := a.config()
	config.Repair = func(context.Context) error { return nil }
	a.run(config)
	a.offline(func() {})
	image, _ := a.Image(1)
	if _, err := image.ReadAt(make([]byte, 1), 17*store.BlockSize); err == nil || len(a.Integrity().Damaged()) != 1 {
		t.Errorf("read: %v; damage: %v", err, a.Integrity().Damaged())
	}
}

func TestDamagedChecksumIsNoDifference(t *testing.T) {
	_, a, b, c := three(t)
	for _, other := range []*twin{b, c} {
		other.offline(func() { other.overwrite(".sum", 4*5, []byte{1, 2, 3, 4}) })
	}
	expect(t, a.compare(), compare.Result{Compared: blocks})
	a.demand(5, 1)
}

func TestRotBeforeTheUpgrade(t *testing.T) {
	for _, order := range [][]int{{0, 1, 2}, {1, 0, 2}, {1, 2, 0}} {
		t.Run(fmt.Sprint(order), func(t *testing.T) {
			r, a, _, _ := three(t)
			unprove(r.copies...)
			a.rot(5, 9)
			for _, i := range order {
				want := compare.Result{Compared: blocks, Proven: blocks}
				if r.copies[i] == a {
					want.Proven, want.Outvoted = blocks-1, 1
				}
				expect(t, r.copies[i].compare(), want)
			}
			for _, c := range r.copies {
				c.offline(func() {})
				if c.demand(5, 1); c.unproven() != 0 {
					t.Errorf("%s has %d unproven blocks", c.name, c.unproven())
				}
			}
		})
	}
}

func TestGoodBlockWins(t *testing.T) {
	_, a, b, _ := three(t)
	unprove(a, b)
	a.rot(5, 9)
	b.rot(5, 9)
	expect(t, a.compare(), compare.Result{Compared: blocks, Proven: blocks - 1, Outvoted: 1})
	a.demand(5, 1)
}

func TestNoMajorityChangesNothing(t *testing.T) {
	r, a, b, _ := three(t)
	unprove(r.copies...)
	a.rot(17, 8)
	b.rot(17, 9)
	for _, c := range r.copies {
		expect(t, c.compare(), compare.Result{Compared: blocks, Proven: blocks - 1, Disputed: 1, Where: []string{"disk bytes 69632-73727"}})
		if c.unproven() != 1 {
			t.Errorf("%s has %d unproven blocks", c.name, c.unproven())
		}
	}
	a.demand(17, 8)
	b.demand(17, 9)
	a.rot(17, 7) // it has a checksum all the same, and no other copy has its bytes
	a.demandBad(17)
}

func TestAbsentCopyCountsForTheMajority(t *testing.T) {
	_, a, _, c := three(t)
	a.revert(0, 9)
	c.err = repair.ErrNoAnswer
	expect(t, a.compare(), compare.Result{Skipped: blocks, Disputed: 1, Where: []string{"disk bytes 0-4095"}, Missed: []string{"c"}})
	a.demand(0, 9)
}

func TestPeerBreaksATie(t *testing.T) {
	r, a, b, peer := three(t)
	unprove(r.copies...)
	asked := 0
	peer.asked = func(store.Depth) { asked++ }
	expect(t, b.compare(peer), compare.Result{Compared: blocks, Proven: blocks})
	if asked > 0 {
		t.Error("a peer was asked although the site agrees")
	}
	unprove(b)
	a.rot(5, 9)
	expect(t, a.compare(peer), compare.Result{Compared: blocks, Proven: blocks - 1, Outvoted: 1})
	a.demand(5, 1)
}

func TestOnlyCopyOfItsSiteAsksPeers(t *testing.T) {
	r, a, b, c := three(t)
	unprove(r.copies...)
	a.rot(5, 9)
	c.err = repair.ErrNoCopy
	expect(t, a.compare(b, c), compare.Result{Compared: blocks, Proven: blocks - 1, Disputed: 1, Where: []string{"disk bytes 20480-24575"}})
	c.err = nil
	expect(t, a.compare(b, c), compare.Result{Compared: blocks, Outvoted: 1})
	a.demand(5, 1)
}

func TestOnlyCopyIsProvenAsItIs(t *testing.T) {
	t.Parallel()
	a := newRig(t, "a").copies[0]
	unprove(a)
	expect(t, a.compare(), compare.Result{Compared: blocks, Proven: blocks})
	if a.unproven() != 0 {
		t.Errorf("%d unproven blocks", a.unproven())
	}
}

func TestFirstScrubProtectsBlocksThatItCannotCompare(t *testing.T) {
	r, a, delayed, receiver := three(t)
	r.write(0, 2)
	a.catchUp()
	unprove(a, delayed)
	receiver.err = repair.ErrReceiveOnly
	scrub := func() compare.Result {
		config := a.config(delayed, receiver)
		config.Timeouts.Lag = 0
		return a.run(config)
	}
	expect(t, scrub(), compare.Result{Skipped: blocks, Missed: []string{"b", "c"}})
	a.offline(func() { a.rot(0, 9); a.rot(5, 9) })
	a.demandBad(0)
	a.demandBad(5)
	r.must(a.repair(t.Context()))
	a.demand(5, 1)
	a.demandBad(0) // the delayed copy has other bytes
	expect(t, scrub(), compare.Result{Skipped: blocks, Missed: []string{"b", "c"}})
	if got := a.Integrity().Totals(); got.UnprovenBytes != got.StoredBytes || got.ProvisionalBytes != got.StoredBytes {
		t.Errorf("totals %+v", got)
	}
}

func TestRotAtACopyThatScrubsAloneIsOutvotedLater(t *testing.T) {
	for _, first := range []int{0, 1} {
		t.Run(fmt.Sprint(first), func(t *testing.T) {
			r, a, b, c := three(t)
			unprove(r.copies...)
			a.rot(5, 9)
			b.err, c.err = repair.ErrNoAnswer, repair.ErrNoAnswer
			expect(t, a.compare(), compare.Result{Skipped: blocks, Missed: []string{"b", "c"}})
			b.err, c.err = nil, nil
			r.copies[first].compare()
			for _, c := range r.copies {
				c.compare()
				if c.demand(5, 1); c.unproven() != 0 {
					t.Errorf("%s has %d unproven blocks", c.name, c.unproven())
				}
			}
		})
	}
}

func TestRotAtACopyThatScrubsAloneOverwritesNothing(t *testing.T) {
	t.Parallel()
	r := newRig(t, "a", "b")
	a, b := r.copies[0], r.copies[1]
	unprove(a, b)
	a.rot(5, 9)
	b.err = repair.ErrNoAnswer
	expect(t, a.compare(b), compare.Result{Skipped: blocks, Missed: []string{"b"}})
	b.err = nil
	want := compare.Result{Compared: blocks, Proven: blocks - 1, Disputed: 1, Where: []string{"disk bytes 20480-24575"}}
	expect(t, b.compare(a), want)
	expect(t, a.compare(b), want)
	a.demand(5, 9)
	b.demand(5, 1)
}

func TestBadBlockVotesWithItsProvisionalChecksum(t *testing.T) {
	t.Parallel()
	r := newRig(t, "a", "b")
	a, b := r.copies[0], r.copies[1]
	unprove(a, b)
	b.err = repair.ErrNoAnswer
	a.compare()
	a.rot(5, 9)
	expect(t, b.compare(), compare.Result{Compared: blocks, Proven: blocks})
}

func TestBusyUnprovenBlockGetsAChecksum(t *testing.T) {
	r, a, b, _ := three(t)
	unprove(r.copies...)
	b.asked = func(store.Depth) { r.log(events.Written{Image: 1, Data: []byte{2}}); r.level() }
	config := a.config()
	config.Site = config.Site[:1]
	expect(t, a.run(config), compare.Result{Compared: blocks - 1, Proven: blocks - 1, Skipped: 1})
	a.rot(0, 9)
	a.demandBad(0)
}

func TestLaggingCopiesAreAwaited(t *testing.T) {
	r, a, b, _ := three(t)
	r.write(0, 2)
	a.catchUp()
	r.copies[2].catchUp()
	asked := 0
	b.asked = func(store.Depth) {
		if asked++; asked == 3 {
			b.catchUp()
		}
	}
	expect(t, a.compare(), compare.Result{Compared: blocks})
}

func TestCopiesThatLeadAreNoDifference(t *testing.T) {
	r, a, b, c := three(t)
	r.write(0, 2)
	b.catchUp()
	c.catchUp()
	config := a.config()
	config.Timeouts.Lag = 0
	expect(t, a.run(config), compare.Result{Compared: blocksPerObject, Skipped: blocksPerObject, Missed: []string{"b", "c"}})
}

// TestBusyObject changes a block during every request, and changes it back: the copies never have the same version of
// its object, and two of them agree on other bytes than ours, before and after.
func TestBusyObject(t *testing.T) {
	r, a, b, c := three(t)
	a.revert(5, 9)
	config := a.config()
	busy := func(other *twin) compare.Copy {
		return afterOffers{other, func() { r.write(0, 1); r.log(events.Flushed{}); a.catchUp() }}
	}
	config.Site = []compare.Other{{Name: "b", Copy: busy(b)}, {Name: "c", Copy: busy(c)}}
	b.asked = func(store.Depth) { r.write(0, 2); b.catchUp() }
	c.asked = func(store.Depth) { r.write(0, 2); c.catchUp() }
	expect(t, a.run(config), compare.Result{Compared: blocks - 1, Skipped: 1, Outvoted: 1})
	a.demand(5, 1)
}

// afterOffers is a copy that calls a function after each request for offers.
type afterOffers struct {
	*twin
	then func()
}

func (c afterOffers) Offers(ctx context.Context, depth store.Depth, wanted ...store.Showing) ([]store.Offer, error) {
	defer c.then()
	return c.twin.Offers(ctx, depth, wanted...)
}

func TestResizeIsNoDifference(t *testing.T) {
	r, a, b, _ := three(t)
	config := a.config()
	config.Site = config.Site[:1]
	b.asked = func(store.Depth) {
		b.asked = nil
		r.log(events.ImageResized{Image: 1, Size: objectSize + 100})
		r.log(events.ImageResized{Image: 1, Size: 2 * objectSize})
		r.level()
	}
	expect(t, a.run(config), compare.Result{Compared: blocksPerObject + 1, Skipped: blocksPerObject - 1})
}

func TestComparisonResumes(t *testing.T) {
	r, a, _, _ := three(t)
	const objects = repair.ObjectsMax + 10
	for index := uint64(2); index < objects; index++ {
		r.write(index*blocksPerObject, 1)
	}
	r.level()
	unprove(a)
	const stored = blocks + objects - 2
	var saved compare.Result
	var read uint64
	stopped := errors.New("stopped")
	_, err := compare.Run(t.Context(), a.config(), compare.Options{Progress: func(_ context.Context, sofar compare.Result, bytes uint64) error {
		saved, read = sofar, bytes
		return stopped
	}})
	if !errors.Is(err, stopped) || saved.Proven != stored-10 || read != saved.Proven*store.BlockSize {
		t.Fatalf("%+v after %d bytes: %v", saved, read, err)
	}
	result, err := compare.Run(t.Context(), a.config(), compare.Options{From: saved})
	r.must(err)
	expect(t, result, compare.Result{Compared: stored, Proven: stored})
}
