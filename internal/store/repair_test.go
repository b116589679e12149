package store

import (
	"context"
	"encoding/json"
	"errors"
	"path/filepath"
	"reflect"
	"slices"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
)

// sameHistory trusts the versions that a store has reached.
func sameHistory(r *Store) Trust {
	return Trust{Exact: func() (after, upTo events.Position) { return 0, r.Applied().Position }}
}

func (w *twins) offerOf(r *Store, id LayerID, depth Depth) Offer {
	w.t.Helper()
	offer, err := r.Integrity().Offer(id, 0, BlockRange(0, testObjectBlocks), OfferOptions{Depth: depth})
	w.must(errors.Join(err, offer.Validate()))
	return offer
}

func (w *twins) wantRepaired(t Trust, offer Offer, want Repaired) {
	w.t.Helper()
	if got, err := w.ours.Integrity().Repair(w.t.Context(), t, offer); err != nil || got != want {
		w.t.Fatalf("repaired %+v, not %+v: %v", got, want, err)
	}
}

// distrust takes the checksums from blocks of the first object of one of our layers, as if an earlier release had
// written them.
func (w *twins) distrust(id LayerID, from, to uint64) {
	l := w.ours.layers.byID[id]
	w.must(l.prove(l.objects.get(0), 0, from, make([]Checksum, to-from)...))
	l.markUnproven(l.objects.get(0), 0, l.objects.bitmapOf(BlockRange(from, to)))
}

func TestDecideRepair(t *testing.T) {
	const ours, other = 7, 8
	type change func(*repairCase, *Trust)
	matching := func(c *repairCase, _ *Trust) { c.sum = ours }
	unproven := func(c *repairCase, _ *Trust) { c.state = BlockUnproven }
	lagging := func(c *repairCase, _ *Trust) { c.version = 9 }
	ahead := func(c *repairCase, _ *Trust) { c.version, c.ahead, c.exact = 30, true, false }
	inexact := func(c *repairCase, _ *Trust) { c.exact = false }
	lastResort := func(_ *repairCase, t *Trust) { t.LastResort = true }
	guarded := func(_ *repairCase, t *Trust) { t.Guarded = true }
	anyState := func(_ *repairCase, t *Trust) { t.Unproven = true }
	for name, test := range map[string]struct {
		want    repairAction
		changes []change
	}{
		"good, in the range":          {takeBlock, nil},
		"at its start":                {takeBlock, []change{func(c *repairCase, _ *Trust) { c.version = 10 }}},
		"at its end":                  {takeBlock, []change{func(c *repairCase, _ *Trust) { c.version = 20 }}},
		"a version that we never had": {refuseBlock, []change{func(c *repairCase, _ *Trust) { c.version = 21 }}},
		"another history":             {refuseBlock, []change{inexact}},
		"another history, matching":   {takeBlock, []change{inexact, matching}},
		"bad":                         {refuseBlock, []change{matching, func(c *repairCase, _ *Trust) { c.state = BlockBad }}},
		"a hole":                      {refuseBlock, []change{func(c *repairCase, _ *Trust) { c.state = BlockHole }}},
		"unproven":                    {refuseBlock, []change{unproven, anyState}},
		"unproven, matching":          {takeBlock, []change{unproven, matching}},
		"both unproven":               {takeUnproven, []change{unproven, anyState, func(c *repairCase, _ *Trust) { c.unproven = true }}},
		"lagging":                     {awaitTheirs, []change{lagging, lastResort}},
		"lagging, matching":           {awaitTheirs, []change{lagging, matching}},
		"the last resort":             {takeBlock, []change{lagging, matching, lastResort}},
		"ahead":                       {awaitOurs, []change{ahead}},
		"ahead, matching":             {takeBlock, []change{ahead, matching}},
		"guarded":                     {refuseBlock, []change{guarded}},
		"guarded, with our bytes":     {takeBlock, []change{guarded, func(c *repairCase, _ *Trust) { c.actual = other }}},
	} {
		c, trust := repairCase{stored: ours, actual: 5, since: 10, current: 20, state: BlockGood, sum: other, version: 15, exact: true}, Trust{}
		for _, change := range test.changes {
			change(&c, &trust)
		}
		if got := decideRepair(c, trust); got != test.want {
			t.Errorf("%s: action %d, not %d", name, got, test.want)
		}
	}
}

func TestOffers(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 3, 1), snapshotOfA(1), fillBlocks(1, 3, 1, 2))
	w.distrust(1, 1, 2)
	w.flip(1, 2)
	theirs := w.offerOf(w.theirs, 2, ReadNothing)
	states := []BlockState{BlockGood, BlockUnproven, BlockGood, BlockGood, BlockHole, BlockHole, BlockHole, BlockHole}
	if ours := w.offerOf(w.ours, 2, ReadUnproven); !slices.Equal(ours.States, states) || !slices.Equal(ours.Sums, theirs.Sums) || ours.Data != nil {
		t.Errorf("without reading good blocks: %+v, and there %+v", ours, theirs)
	}
	states[2] = BlockBad
	quiet, err := w.ours.Integrity().Offer(2, 0, nil, OfferOptions{Depth: ReadAll, Quiet: true})
	if w.wantDamaged("after a quiet offer"); err != nil || !slices.Equal(quiet.States, states[:4]) {
		t.Errorf("quietly: %+v, %v", quiet, err)
	}
	ours := w.offerOf(w.ours, 2, ReadData)
	if !slices.Equal(ours.States, states) || len(ours.Data) != 3*BlockSize || ours.Only(BlockRange(2, 4)).Data[0] != 2 {
		t.Errorf("with data: %v, %d bytes", ours.States, len(ours.Data))
	}
	if known := w.offerOf(w.ours, 2, ReadNothing); !slices.Equal(known.States, states) || known.Sums[1] != 0 {
		t.Errorf("once the damage is known: %+v", known)
	}
	var sent Offer
	text, err := json.Marshal(ours)
	if w.must(errors.Join(err, json.Unmarshal(text, &sent))); !reflect.DeepEqual(sent, ours) {
		t.Error("an offer changes in JSON")
	}
	if sent.Data = sent.Data[BlockSize:]; fault.CodeOf(sent.Validate()) != fault.Corrupt {
		t.Error("an offer that lacks data is valid")
	}
	if _, err := w.ours.Integrity().Offer(2, 0, BlockRange(8, 9), OfferOptions{}); fault.CodeOf(err) != fault.Usage {
		t.Errorf("beyond the object: %v", err)
	}
	w.log(events.SnapshotRemoved{Image: 1, Snapshot: 1})
	if _, err := w.ours.Integrity().Offer(1, 0, nil, OfferOptions{}); !errors.Is(err, ErrNotFound) {
		t.Errorf("a layer that nothing references: %v", err)
	}
}

func TestRepairWritesOnlyWhatIsWrongAndSyncsDataFirst(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 8, 1))
	var ops []string
	w.fault = func(op vfstest.Op) error {
		if (op.Kind == vfstest.OpWrite || op.Kind == vfstest.OpSync) && filepath.Base(filepath.Dir(op.Name)) == layersFolder {
			ops = append(ops, string(op.Kind)+" "+filepath.Base(op.Name))
		}
		return nil
	}
	repair := func(want Repaired, wantOps ...string) {
		t.Helper()
		w.scrub()
		ops = nil
		w.wantRepaired(sameHistory(w.ours), w.offerOf(w.theirs, 1, ReadData), want)
		if ops = slices.DeleteFunc(ops, func(op string) bool { return op == "sync 1.sum" }); !slices.Equal(ops, wantOps) {
			t.Errorf("%q, not %q", ops, wantOps)
		}
		w.wantWhole()
	}
	mustCheckpoint(t, w.ours)
	w.flip(1, 0)
	repair(Repaired{Blocks: 1}, "write 1.img")
	w.flipChecksum(1, 1)
	repair(Repaired{Blocks: 1, Checksums: 1}, "sync 1.img", "write 1.sum")
	w.flip(1, 2, 4)
	w.log(events.Written{Image: 1, Offset: 2 * BlockSize, Data: []byte{9}}, events.Written{Image: 1, Offset: 4 * BlockSize, Data: []byte{9}})
	repair(Repaired{Blocks: 2}, "write 1.img", "write 1.img", "sync 1.img", "write 1.sum", "write 1.sum")
}

func TestABusyObjectIsRepairedFromACopyThatLags(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 8, 1))
	w.flipChecksum(1, 0)
	w.flip(1, 0, 1)
	w.scrub()
	w.logIn(w.ours, fillBlocks(1, 5, 1, 2), events.Written{Image: 1, Offset: BlockSize, Data: []byte{9}})
	w.wantRepaired(sameHistory(w.ours), w.offerOf(w.theirs, 1, ReadData), Repaired{Blocks: 1, Lagging: 1})
	w.logIn(w.theirs)
	offer := w.offerOf(w.theirs, 1, ReadData)
	w.wantRepaired(Trust{}, offer, Repaired{Refused: 1})
	foreign := offer
	foreign.Owner++
	w.wantRepaired(sameHistory(w.ours), foreign, Repaired{Refused: 1})
	spoilt := offer.Only(offer.Blocks)
	spoilt.Data[BlockSize+7]++
	w.wantRepaired(sameHistory(w.ours), spoilt, Repaired{Refused: 1})
	w.wantRepaired(sameHistory(w.ours), offer, Repaired{Blocks: 1})
	w.wantWhole()
}

func TestAChecksumFromBeforeALossOfEntriesIsRepaired(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 8, 1))
	w.flipChecksum(1, 0)
	w.flipChecksum(1, 1)
	w.flip(1, 1)
	w.scrub()
	end, offer := w.j.mark.Position, w.offerOf(w.theirs, 1, ReadData)
	w.wantRepaired(Trust{Exact: func() (after, upTo events.Position) { return 0, end - 1 }}, offer, Repaired{Refused: 2})
	w.wantRepaired(Trust{Exact: func() (after, upTo events.Position) { return end, end }}, offer, Repaired{Blocks: 1, Checksums: 1, Refused: 1})
	w.wantDamaged("where the bytes differ too", 1)
}

func TestRepairWaitsForADiscardThatAnotherCopyHasApplied(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 8, 1))
	w.flip(1, 0)
	w.scrub()
	w.logIn(w.theirs, events.Discarded{Image: 1, Length: BlockSize})
	offer := w.offerOf(w.theirs, 1, ReadData)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if got, err := w.ours.Integrity().Repair(ended, sameHistory(w.ours), offer); err != nil || got != (Repaired{Ahead: 1}) {
		t.Fatalf("before the discard has arrived: %+v, %v", got, err)
	}
	w.must(replay(w.ours, w.j.messages))
	w.wantWhole()
}

func TestRepairWaitsForTheVersionOfACopyThatIsAhead(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 8, 1))
	w.flip(1, 0)
	w.scrub()
	w.logIn(w.theirs, events.Written{Image: 1, Data: []byte{9}})
	offer := w.offerOf(w.theirs, 1, ReadData)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if got, err := w.ours.Integrity().Repair(ended, sameHistory(w.ours), offer); err != nil || got != (Repaired{Ahead: 1}) {
		t.Fatalf("without time to wait: %+v, %v", got, err)
	}
	began, applied := make(chan struct{}, 2), make(chan error, 1)
	go func() {
		<-began
		applied <- replay(w.ours, w.j.messages)
	}()
	trust := Trust{Exact: func() (after, upTo events.Position) {
		defer func() { began <- struct{}{} }()
		return sameHistory(w.ours).Exact()
	}}
	w.wantRepaired(trust, offer, Repaired{Blocks: 1})
	w.must(<-applied)
	w.wantWhole()
}

func TestRepairRestoresASharedLayerForBothDirectories(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 8, 1))
	point := w.j.operation(events.RestorePointSet{})
	w.log()
	fork, err := w.ours.Fork(newDir(t), cloneIdentity(), point, point)
	w.must(err)
	defer fork.Discard()
	w.flip(1, 3)
	w.flipChecksum(1, 3)
	clone, _ := fork.store.Image(1)
	if _, err := clone.ReadAt(make([]byte, BlockSize), 3*BlockSize); err == nil {
		t.Fatal("the clone does not share the block")
	}
	w.scrub()
	w.wantRepaired(sameHistory(w.ours), w.offerOf(w.theirs, 2, ReadData), Repaired{Blocks: 1})
	w.wantWhole()
	w.must(w.j.now.images[1].contentDiffers(clone))
}

func TestRepairOfAFailingDisk(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 2, 1))
	w.distrust(1, 1, 2)
	w.failData(vfstest.OpRead, syscall.EIO)
	w.scrub()
	w.failData(vfstest.OpWrite, syscall.EIO)
	content, err := w.theirs.Reader().ReadBlocks(View{Image: 1}, 0, BlockRange(0, 2))
	w.must(err)
	offer, err := UnprovenOffer(w.ours.Integrity().ShownBy(w.ours.Integrity().Damaged()[0])[0], content)
	w.must(err)
	if got, err := w.ours.Integrity().Repair(t.Context(), Trust{}, offer); !errors.Is(err, ErrRepairWrite) || !errors.Is(err, syscall.EIO) || got.Blocks > 0 {
		t.Fatalf("%+v, %v", got, err)
	}
	w.wantDamaged("after a failed write", 0, 1)
	w.fault = nil
	trust := sameHistory(w.ours)
	w.wantRepaired(trust, offer, Repaired{Blocks: 1, Refused: 1})
	trust.Unproven = true
	w.wantRepaired(trust, offer, Repaired{Blocks: 1})
	if w.wantWhole(); w.scrub().Unproven != 1 {
		t.Error("a block without a checksum counts as proven")
	}
}

// replaceUnnoticed gives one of our blocks other bytes, together with their checksum.
func (w *twins) replaceUnnoticed(id LayerID, block uint64) {
	l, data := w.ours.layers.byID[id], make([]byte, BlockSize)
	data[0] = 77
	w.must(errors.Join(l.writeFile(block*BlockSize, data), l.prove(l.objects.get(0), 0, block, ChecksumOf(block, data))))
}

func TestOverrule(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 2, 1), snapshotOfA(1), fillBlocks(1, 2, 3, 2))
	w.replaceUnnoticed(1, 0)
	w.replaceUnnoticed(2, 2)
	w.distrust(2, 3, 4)
	w.flip(2, 3, 4)
	in := w.ours.Integrity()
	if got, err := in.Overrule(t.Context(), w.offerOf(w.theirs, 2, ReadData)); !errors.Is(err, ErrNotRepairable) || got.Blocks > 0 {
		t.Fatalf("a snapshot's block by the image's name: %+v, %v", got, err)
	}
	for id, want := range []uint64{1, 3} {
		if got, err := in.Overrule(t.Context(), w.offerOf(w.theirs, LayerID(id+1), ReadData)); err != nil || got.Blocks != want {
			t.Fatalf("layer %d: %+v, %v", id+1, got, err)
		}
	}
	if w.wantWhole(); in.Totals().UnprovenBytes > 0 {
		t.Error("a good block was stored as unproven")
	}
	old := w.offerOf(w.theirs, 2, ReadData)
	w.log(fillBlocks(1, 7, 1, 3))
	if _, err := in.Overrule(t.Context(), old); !errors.Is(err, ErrChanged) {
		t.Errorf("with an old offer: %v", err)
	}
}

func TestOverruleActsAtExactlyItsVersion(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 2, 1))
	w.replaceUnnoticed(1, 0)
	w.logIn(w.theirs, fillBlocks(1, 1, 1, 2))
	offer, done := w.offerOf(w.theirs, 1, ReadData), make(chan error, 1)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := w.ours.Integrity().Overrule(ended, offer); !errors.Is(err, context.Canceled) || w.ours.waiters.waiting.Load() != 0 {
		t.Fatalf("without time to wait: %v", err)
	}
	go func() {
		_, err := w.ours.Integrity().Overrule(t.Context(), offer)
		done <- err
	}()
	sitetest.Eventually(t, "Overrule waits", func() bool { return w.ours.waiters.waiting.Load() > 0 })
	w.log(events.Written{Image: 1, Offset: 5, Data: []byte{9}}, fillBlocks(1, 1, 1, 3))
	w.must(<-done)
	w.wantWhole()
}

func TestProveTakesOnlyTheBytesThatWereOffered(t *testing.T) {
	w := newTwins(t, 1)
	w.log(fillBlocks(1, 0, 6, 1))
	w.distrust(1, 0, 6)
	in := w.ours.Integrity()
	if c := scrubAll(t, w.ours, CheckOptions{SkipUnproven: true}, nil); c.Bytes > 0 || c.Unproven != 6 {
		t.Errorf("without the unproven blocks: %+v", c)
	}
	offer := w.offerOf(w.ours, 1, ReadUnproven)
	w.failData(vfstest.OpRead, syscall.EMFILE)
	if n, err := in.Prove(offer.Only(BlockRange(0, 2))); n != 2 || err != nil {
		t.Fatalf("of an unchanged object: %d, %v", n, err)
	}
	w.fault = nil
	w.log(fillBlocks(1, 2, 1, 2), events.Written{Image: 1, Offset: 3 * BlockSize, Data: []byte{9}})
	if n, err := in.Prove(offer); n != 2 || err != nil {
		t.Fatalf("after writes: %d, %v", n, err)
	}
	w.reopen()
	if w.wantWhole(); w.ours.Integrity().Totals().UnprovenBytes != BlockSize || w.offerOf(w.ours, 1, ReadAll).States[3] != BlockUnproven {
		t.Errorf("totals %+v", w.ours.Integrity().Totals())
	}
}
