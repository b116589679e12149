package compare_test

import (
	"context"
	"path/filepath"
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/feature/scrub/compare"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// refill replaces a copy by a first sync from another, and opens it again.
func (c *twin) refill(source *twin) {
	fresh := c.rig.newTwin(c.name)
	c.rig.must(fresh.FillFrom(c.rig.t.Context(), source.Store, func(uint64) error { return nil }))
	c.Store, c.dir = fresh.Store, fresh.dir
	c.offline(func() {})
	c.rig.t.Cleanup(func() { _ = c.Close() })
}

// copiedRot returns three copies with unproven blocks. Blocks 5 and 20 have rotted in a, from which b was filled then.
func copiedRot(t *testing.T) (r *rig, a, b, c *twin) {
	r, a, b, c = three(t)
	unprove(r.copies...)
	a.rot(5, 9)
	a.rot(20, 9)
	b.refill(a)
	return r, a, b, c
}

func TestCopyAndSourceOutvoteNoThird(t *testing.T) {
	r, a, b, c := copiedRot(t)
	r.write(4, 2) // the object is newer than the refill
	r.level()
	for _, each := range []*twin{b, a, c, b} {
		got := each.compare()
		if want := []string{"disk bytes 20480-24575 (a, b against c)", "disk bytes 81920-86015 (a, b against c)"}; !slices.Equal(got.Where, want) || each.unproven() != 2 {
			t.Errorf("%s has %d unproven blocks after %+v", each.name, each.unproven(), got)
		}
	}
	c.demand(5, 1)
}

func TestTrustedCopySettlesADispute(t *testing.T) {
	r, a, _, c := copiedRot(t)
	scrub := func(trust api.ScrubTrust) {
		for _, each := range r.copies {
			_, err := compare.Run(t.Context(), each.config(), compare.Options{Trust: &trust})
			r.must(err)
		}
	}
	scrub(api.ScrubTrust{Copy: "absent"})
	scrub(api.ScrubTrust{Copy: "a", Image: "other", Last: objectSize})
	scrub(api.ScrubTrust{Copy: "c", Image: "disk", First: 5 * store.BlockSize, Last: 20*store.BlockSize - 1})
	for _, each := range r.copies {
		each.demand(5, 1)
	}
	c.rot(20, 7) // a block that cannot be read wins nothing
	scrub(api.ScrubTrust{Copy: "c"})
	a.demand(20, 9)
}

func TestCopyOfCheckedBlocksVotes(t *testing.T) {
	r, a, b, c := three(t)
	b.refill(a)
	unprove(r.copies...)
	c.rot(5, 9)
	expect(t, c.compare(), compare.Result{Compared: blocks, Proven: blocks - 1, Outvoted: 1})
	c.demand(5, 1)
}

func TestSiteOfOneOriginAsksItsPeer(t *testing.T) {
	_, a, b, peer := copiedRot(t)
	for _, got := range []compare.Result{a.compare(peer), b.compare(peer), peer.compare(a, b)} {
		if got.Disputed != 2 {
			t.Errorf("%+v", got)
		}
	}
	peer.demand(5, 1)
}

// withFurther is a peer that has copies which the caller cannot ask.
type withFurther struct{ *twin }

func (c withFurther) Offers(ctx context.Context, depth store.Depth, wanted ...store.Showing) ([]store.Offer, error) {
	offers, err := c.twin.Offers(ctx, depth, wanted...)
	for _, o := range offers {
		o.Origin.Further = true
	}
	return offers, err
}

func TestReplicaProvesNothingBeforeTheSiteOfItsSource(t *testing.T) {
	_, a, replica, c := copiedRot(t)
	config := replica.config(a, c)
	config.Peers = []compare.Other{{Name: "a", Copy: withFurther{a}}}
	expect(t, replica.run(config), compare.Result{Compared: blocks})
	if got := c.compare(replica); got.Disputed != 2 {
		t.Errorf("%+v", got)
	}
	c.demand(5, 1)
	a.compare(replica)
	expect(t, replica.run(config), compare.Result{Compared: blocks, Proven: blocks - 2})
}

func TestOverruledCopyRepeatsItsSource(t *testing.T) {
	r, a, b, c := three(t)
	unprove(r.copies...)
	a.rot(5, 9)
	offer, err := a.Integrity().Offer(1, 0, store.BlockRange(5, 6), store.OfferOptions{Depth: store.ReadData})
	r.must(err)
	_, err = b.Integrity().Overrule(t.Context(), offer)
	r.must(err)
	b.offline(func() {})
	if got := c.compare(); got.Disputed != 1 || b.Integrity().Corrected() == 0 {
		t.Errorf("%+v; corrected at %v", got, b.Integrity().Corrected())
	}
}

// cloneSnapshot clones the image's snapshot into another directory.
func (c *twin) cloneSnapshot() *twin {
	r, t := c.rig, c.rig.t
	image, _ := c.Image(1)
	clone := &twin{rig: r, name: "clone", dir: filepath.Join(sitetest.Folder(t), "clone")}
	from := events.SourceImage{Name: "disk", ImageUUID: c.Identity().ImageUUID(1), SnapshotUUID: image.Bases()[0].UUID()}
	r.must(c.CloneSnapshot(t.Context(), clone.dir, store.Identity{Directory: "c", History: "c"}, from, 1))
	var err error
	clone.Store, err = store.Open(vfs.OS(), clone.dir)
	r.must(err)
	t.Cleanup(func() { _ = clone.Close() })
	data, _ := events.TagClaimed{Tag: tag + 1, Site: "s", Predecessor: clone.Applied()}.Encode(1)
	claim, err := events.DecodeJournal(data)
	r.must(err)
	r.must(clone.Apply(claim, 1))
	clone.FinishRecovery()
	return clone
}

// Release 0.2.0 has linked only the data of a clone. The folder of its source is unknown if that is its parent's parent.
func TestCloneWithChecksumsOfItsOwnFollowsItsSource(t *testing.T) {
	t.Parallel()
	for _, known := range []bool{true, false} {
		r := newRig(t, "a", "b", "c")
		a, b := r.copies[0], r.copies[1]
		r.log(events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}})
		r.level()
		clone := a.cloneSnapshot()
		unprove(r.copies...)
		if unprove(clone); known {
			clone.Integrity().SetParent(a.dir)
		}
		a.rot(20, 9)
		a.run(compare.Config{Store: a.Store, Site: []compare.Other{{Copy: &twin{err: context.Canceled}}}, Log: a.config().Log}) // provisional checksums are no proof
		if clone.run(compare.Config{Store: clone.Store}); clone.unproven() != blocks {
			t.Fatalf("only %d blocks are unproven", clone.unproven())
		}
		first, _ := clone.Integrity().Next(store.Cursor{})
		ofStandby, err := clone.Integrity().Offer(clone.Integrity().Names(first)[0].Layer, 1, nil, store.OfferOptions{Depth: store.ReadData})
		r.must(err)

		b.compare()
		a.compare()
		clone.demandBad(20)
		_, err = clone.Integrity().Repair(t.Context(), store.Trust{}, ofStandby)
		r.must(err)
		if a.demand(20, 1); !known {
			continue
		}
		clone.demand(20, 1)
		if clone.run(compare.Config{Store: clone.Store}); clone.unproven() != 0 || clone.Integrity().Corrected() == 0 {
			t.Errorf("%d blocks stay unproven; corrected at %v", clone.unproven(), clone.Integrity().Corrected())
		}
	}
}

// A clone shares the checksums of its source, so its proof would let the wrong block win there.
func TestCloneProvesNothingInTheFilesOfItsSource(t *testing.T) {
	r, a, b, _ := three(t)
	r.log(events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}})
	r.level()
	unprove(r.copies...)
	a.rot(5, 9)
	clone := a.cloneSnapshot()

	expect(t, clone.run(compare.Config{Store: clone.Store}), compare.Result{Compared: blocks})
	b.compare()
	b.demand(5, 1)
	a.compare()
	clone.demand(5, 1)
	if clone.run(compare.Config{Store: clone.Store}); clone.unproven() != 0 {
		t.Errorf("%d blocks of the clone stay unproven", clone.unproven())
	}
}

func TestChecksumsOfASnapshotShowARepair(t *testing.T) {
	r, a, b, c := three(t)
	r.log(events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}})
	r.level()
	digest := func(of *twin) string {
		d, err := of.Reader().DigestChecksums(t.Context(), store.View{Image: 1, Snapshot: 1}, of.name)
		r.must(err)
		return d
	}
	right := digest(a)
	r.write(5, 2)
	r.level()
	a.revert(5, 9)
	if digest(a) == right || digest(b) != right {
		t.Errorf("%s and %s, and at first %s", digest(a), digest(b), right)
	}
	if a.compare(); digest(a) != right {
		t.Error("the repair has not restored the digest")
	}
	unprove(b, c)
	before := digest(b)
	if b.offline(func() {}); digest(b) != before || digest(c) == before {
		t.Errorf("without checksums: %s and %s, and at first %s", digest(b), digest(c), before)
	}
}
