package store

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// vaulted is an owner with a vault that follows its journal.
type vaulted struct {
	*owner
	v *Store
}

// withVault fills a vault from an owner, which does meanwhile between any two objects.
func withVault(o *owner, fsys vfs.FS, keep time.Duration, meanwhile func()) *vaulted {
	o.t.Helper()
	w := &vaulted{o, create1(o.t, fsys, newDir(o.t))}
	o.must(w.v.FillFrom(o.t.Context(), o.r, func(uint64) error { meanwhile(); return nil }))
	w.feed()
	o.must(w.v.BecomeVault(keep, 1))
	return w
}

func (w *vaulted) feed() {
	w.t.Helper()
	w.must(replaySteps(w.v, w.j.messages, 1+w.rng.IntN(4)))
	w.v.FinishRecovery()
}

// pass lets so many hours pass, and reports whether the vault has expired.
func (w *vaulted) pass(hours int, current bool) (expired bool) {
	w.t.Helper()
	for range 2 * hours {
		var err error
		expired, err = w.v.Vault().Advance(Tick{Elapsed: 30 * time.Minute, Interval: time.Hour, Current: current})
		w.must(err)
	}
	return expired
}

// kill reopens the vault at its last checkpoint.
func (w *vaulted) kill() {
	w.must(w.v.Close())
	w.v = reopen(w.t, w.v.files.FS, w.v.dir)
}

func (w *vaulted) positions() (all []events.Position) {
	for _, p := range w.v.Vault().List() {
		all = append(all, p.Position)
	}
	return all
}

// checkPoints demands that the clone of each retained point is the directory as it was there.
func (w *vaulted) checkPoints() {
	w.t.Helper()
	for _, at := range w.positions() {
		dir := newDir(w.t)
		w.must(w.v.Vault().Clone(w.t.Context(), at, dir, cloneIdentity()))
		clone := reopen(w.t, w.v.files.FS, dir)
		if err := w.j.at(w.first, at).forked(at).differs(clone); err != nil {
			w.t.Fatalf("retained point %v: %v", at, err)
		}
		w.must(clone.Close())
		w.must(Destroy(w.v.files.FS, dir))
	}
}

// contents adds the images and snapshots of records, and a mark, to a set.
func contents(set map[string]bool, images []ImageRecord, snapshots []SnapshotRecord, mark string, at events.Position) {
	for _, img := range images {
		set[fmt.Sprint("image ", img.ID)] = true
	}
	for _, s := range snapshots {
		set[fmt.Sprint("snapshot ", s.ID)] = true
	}
	if mark != "" {
		set[fmt.Sprint("mark ", mark, " at ", at)] = true
	}
}

// Whatever the primary does, also restores and jobs, the vault follows, and has everything that ever existed.
func TestVaultEqualsItsModel(t *testing.T) {
	eachSeed(t, 12, func(t *testing.T, seed uint64, rng *rand.Rand) {
		o := newOwner(t, rng, create1(t, vfs.OS(), newDir(t)), newModel())
		for range 30 {
			o.step()
		}
		keep, steps := time.Duration(1+seed%2*1000)*time.Hour, 10
		w := withVault(o, guardingLinks(t), keep, func() {
			if steps--; steps > 0 {
				o.step()
			}
		})
		existed := map[string]bool{}
		for range 120 {
			o.step()
			images, snapshots := o.r.catalogue.records()
			contents(existed, images, snapshots, "", 0)
			for _, p := range o.r.restorePoints.points {
				contents(existed, nil, nil, p.Name, p.Position)
			}
			w.feed()
			switch rng.IntN(12) {
			case 0:
				w.pass(1, true)
			case 1:
				w.kill()
				w.pass(rng.IntN(2), true) // before the replay
			case 2, 3:
				compactSome(t, w.v, rng)
			}
		}
		w.feed()
		w.pass(1, true)
		w.checkPoints()
		for _, p := range w.v.Vault().List() {
			has := map[string]bool{}
			contents(has, p.Content.Images, p.Content.Snapshots, p.Mark, p.Position)
			for what := range has {
				delete(existed, what)
			}
		}
		if keep > time.Hour && len(existed) > 0 {
			t.Errorf("no point has %v", existed)
		}
	})
}

func TestRetainedPointsAgeFromWhenTheyAreSuperseded(t *testing.T) {
	o := ownerOfClone(t)
	old := o.log(events.RestorePointSet{Name: "old"})
	o.write(fillBlocks(1, 0, 1, 1))
	w := withVault(o, vfs.OS(), 10*time.Hour, func() {})
	first := o.j.mark.Position
	demand := func(when string, want ...events.Position) {
		t.Helper()
		w.kill()
		w.feed()
		if got := w.positions(); !slices.Equal(got, want) {
			t.Fatalf("%s: %v, want %v", when, got, want)
		}
		w.checkPoints()
	}
	w.pass(20, true)
	demand("while nothing changes", old, first)

	o.log(events.RestorePointsDropped{Points: []events.Position{old, first}})
	o.write(fillBlocks(1, 0, 1, 2))
	again := o.log(events.RestorePointSet{Name: "old"})
	o.write(fillBlocks(1, 1, 1, 3))
	second := o.j.mark.Position
	w.feed()
	w.pass(10, true)
	demand("just within the retention", old, first, again, second)
	w.pass(1, true)
	demand("after it", again, second)

	before, _ := diskUsed(t, w.v)
	compactAll(t, w.v)
	if after, _ := diskUsed(t, w.v); after >= before {
		t.Errorf("expired points free nothing: %d bytes, and %d before", after, before)
	}
	if w.pass(10, false) || w.pass(1, true) || w.pass(10, false) || !w.pass(1, false) {
		t.Error("a vault must expire when it has not been current for a whole retention, and no sooner")
	}
}

func TestForgedTimesDoNotDateAPoint(t *testing.T) {
	const from, to = events.Instant(5000), events.Instant(6000)
	for _, forged := range []events.Instant{-1 << 62, 0, 1 << 62} {
		o := ownerOfClone(t)
		w := withVault(o, vfs.OS(), time.Hour, func() {})
		had := len(o.j.messages)
		o.write(fillBlocks(1, 0, 1, 1))
		o.log(events.RestorePointSet{Name: "m"})
		o.write(fillBlocks(1, 0, 1, 2))
		for _, m := range o.j.messages[had:] {
			m.(*events.Batch).End.Time = forged
		}
		o.must(w.v.Vault().Apply(o.j.messages[had:], 1, from, to, Dating{}))
		w.pass(1, true)
		points := w.v.Vault().List()
		if len(points) != 3 || slices.ContainsFunc(points[1:], func(p VaultPoint) bool { return p.Time < from || p.Time > to }) {
			t.Errorf("time %d: %+v", forged, points)
		}
	}
}

func TestPointsAreCompleteUntilTheTimeOfTheirData(t *testing.T) {
	const ahead, arrival = 100, 9000 // the primary's clock, and this node's when a pause ends
	o := ownerOfClone(t)
	w := withVault(o, vfs.OS(), 100*time.Hour, func() {})
	demand := func(what string, want ...events.Instant) {
		t.Helper()
		var got []events.Instant
		for _, p := range w.v.Vault().List() {
			got = append(got, p.Complete)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: complete until %v, want %v", what, got, want)
		}
	}
	apply := func(at events.Instant, dating Dating, log func()) {
		had := len(o.j.messages)
		log()
		for _, m := range o.j.messages[had:] {
			m.(*events.Batch).End.Time = at + ahead
		}
		o.must(w.v.Vault().Apply(o.j.messages[had:], 1, arrival, arrival, dating))
	}
	write := func() { o.write(fillBlocks(1, 0, 1, 1)) }

	w.v.Vault().Confirm(Dating{})
	demand("the primary was never heard", 0)
	w.v.Vault().Confirm(Dating{Head: w.v.Applied().Position, Heard: 1000})
	demand("paused", 1000)

	catchingUp := Dating{Head: 1 << 62, Heard: arrival, Offset: -ahead, Measured: true}
	apply(2000, catchingUp, write)
	apply(3000, catchingUp, func() { o.log(events.RestorePointSet{Name: "m"}) })
	apply(4000, catchingUp, write)
	w.pass(1, true)
	w.kill()
	demand("catching up", 2000, 3000, 4000)

	apply(5000, Dating{}, write)
	w.pass(1, true)
	demand("without a head", 2000, 3000, 4000, 0)
}

func TestFloodOfRemovalsAddsBoundedPoints(t *testing.T) {
	o := ownerOfClone(t)
	w := withVault(o, vfs.OS(), 100*time.Hour, func() {})
	first := w.positions()[0]
	w.v.Vault().Credits = 4
	for range 10 {
		id := o.r.NextSnapshotID()
		o.log(events.SnapshotsCreated{Name: "flood", First: id, Images: []events.ImageID{1}}, events.SnapshotRemoved{Image: 1, Snapshot: id})
		o.log(events.RestorePointsDropped{Points: []events.Position{o.log(events.RestorePointSet{Name: "flood"})}})
	}
	w.feed()
	if got := w.positions(); len(got) != 1+4 || got[0] != first {
		t.Errorf("with four credits: %v", got)
	}
	w.pass(1, true)
	if got := w.positions(); len(got) != 1+4+1 || w.v.Vault().Credits != creditsPerInterval {
		t.Errorf("an hour later: %v, and %d credits", got, w.v.Vault().Credits)
	}
	w.checkPoints()
}

func TestExpiriesLeaveCreditsForAnAttack(t *testing.T) {
	o := ownerOfClone(t)
	o.log(events.ScheduleSet{Name: "often", Settings: events.ScheduleSettings{EverySeconds: 60}})
	w := withVault(o, vfs.OS(), 100*time.Hour, func() {})
	w.v.Vault().Credits = creditsReserved + 2
	for range 5 {
		id := o.r.NextSnapshotID()
		o.write(fillBlocks(1, 0, 1, 1))
		o.log(events.ScheduleRan{Schedule: "often", Name: "often-1", First: id, Images: []events.ImageID{1}})
		o.log(events.SnapshotRemoved{Image: 1, Snapshot: id})
	}
	w.feed()
	if got := w.positions(); len(got) != 1+2 || w.v.Vault().Credits != creditsReserved {
		t.Errorf("after five expiries: %v, and %d credits", got, w.v.Vault().Credits)
	}
	id := o.r.NextSnapshotID()
	o.log(events.SnapshotsCreated{Name: "mine", First: id, Images: []events.ImageID{1}}, events.SnapshotRemoved{Image: 1, Snapshot: id})
	w.feed()
	if got := w.positions(); len(got) != 1+2+1 {
		t.Errorf("after another removal: %v", got)
	}
	w.checkPoints()
}

func TestEndlessRestoreSpoilsNoRetainedPoint(t *testing.T) {
	o := ownerOfClone(t)
	w := withVault(o, vfs.OS(), time.Hour, func() {})
	o.log(events.JobCreated{Type: events.JobRestore, Moment: 1})
	o.write(fillBlocks(1, 0, 1, 1))
	w.feed()
	w.pass(1, true)
	if got := w.positions(); got[len(got)-1] != o.j.mark.Position {
		t.Errorf("no point at %v: %v", o.j.mark.Position, got)
	}
	w.checkPoints()
}

func TestLastWholePointOutlastsARestore(t *testing.T) {
	o := ownerOfClone(t)
	w := withVault(o, vfs.OS(), time.Hour, func() {})
	whole := slices.Max(w.positions())
	o.log(events.JobCreated{Type: events.JobRestore, Moment: 1})
	o.write(fillBlocks(1, 0, 1, 1))
	w.feed()
	w.pass(5, true)
	if got := w.positions(); !slices.Contains(got, whole) {
		t.Errorf("no point at %v: %v", whole, got)
	}
}

// The primary can make a write that no file system takes. No point is usable from then on, so the last one must stay.
func TestQuarantineKeepsTheLastRetainedPoint(t *testing.T) {
	o := ownerOfClone(t)
	w := withVault(o, smallFiles{vfs.OS(), 64 << 10}, time.Hour, func() {})
	want := w.positions()
	o.write(events.ImageCreated{Image: 9, Name: "huge", Size: 1 << 20, ObjectSize: 4 * BlockSize}, fillBlocks(9, 200, 1, 1))
	w.feed()
	w.pass(5, true)
	if got := w.positions(); w.v.CheckIntact() == nil || !slices.Equal(got, want) {
		t.Errorf("%v, want %v: %v", got, want, w.v.CheckIntact())
	}
	w.checkPoints()
}

func TestParseVaultDir(t *testing.T) {
	if name, number := ParseVaultDir(VaultDir("/data/replicas/abc", 7)); name != "abc" || number != 7 {
		t.Error(name, number)
	}
	for _, other := range []string{"abc", "abc.resync", "abc.vault-", "abc.vault-07", "abc.vault-1.fork", "abc.vault-99999999999"} {
		if _, number := ParseVaultDir(other); number != 0 {
			t.Errorf("%s is vault %d", other, number)
		}
	}
}

// The store accepts jobs that no owner would log. They must not keep a vault from opening.
func TestForgedJobsLockNoPointAway(t *testing.T) {
	o := ownerOfClone(t)
	next := o.r.NextSnapshotID()
	o.log(events.SnapshotsCreated{Name: "t", First: next, Images: []events.ImageID{2}}, events.SnapshotProtected{Image: 2, Snapshot: next},
		events.ImageCloned{Image: 3, Name: "d", Parent: 2, Snapshot: next})
	w := withVault(o, vfs.OS(), time.Hour, func() {})
	first := w.positions()[0]
	forge := func(intent events.Event) events.Position { // past the model, which would refuse it
		t.Helper()
		before, err := w.v.Check(intent)
		w.must(err)
		at, b := w.v.Applied(), events.NewBatchBuilder(nil)
		b.Append(events.Entry{Event: events.OperationStarted{Intent: intent}})
		b.Append(events.Entry{Before: before, Event: events.OperationFinished{Started: at.Position + 1}})
		data, _ := b.Seal(at.Position.Tag(), at, 0, 1)
		m, err := events.DecodeJournal(data)
		w.must(err)
		w.must(w.v.Vault().Apply([]events.JournalMessage{m}, 1, 1, 1, Dating{}))
		return m.Ends().Position
	}
	reopens := func() {
		t.Helper()
		_, err := w.v.Checkpoint(t.Context())
		w.must(err)
		w.kill()
		w.must(w.v.Vault().Clone(t.Context(), first, newDir(t), cloneIdentity()))
	}
	upper, lower := forge(events.JobCreated{Type: events.JobActiveCommit, Image: 3}), forge(events.JobCreated{Type: events.JobActiveCommit, Image: 2})
	forge(events.JobBecameReady{Job: lower})
	forge(events.JobBecameReady{Job: upper})
	reopens()
	if ready := w.v.jobs.open(); len(ready) != 2 {
		t.Errorf("the jobs are %+v", ready)
	}
	forge(events.JobDecided{Job: upper, Ending: events.JobPivoted}) // it removes the clone of the other job
	reopens()
}
