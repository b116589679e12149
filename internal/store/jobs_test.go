package store

import (
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
)

// ownerOfClone returns the owner of what withSnapshots makes: image 2 ("c") is a clone of a@s2.
func ownerOfClone(t *testing.T) *owner {
	j, r := withSnapshots(t)
	rng := rand.New(rand.NewPCG(1, 1))
	j.intN = rng.IntN
	return &owner{t: t, rng: rng, j: j, first: newModel(), r: r}
}

// commitClone makes an active commit of image 2 ready.
func (o *owner) commitClone() events.Position {
	o.t.Helper()
	job := o.log(events.JobCreated{Type: events.JobActiveCommit, Image: 2})
	o.log(o.ready(o.j.now.jobs[len(o.j.now.jobs)-1]))
	return job
}

func (o *owner) write(evs ...events.Event) {
	o.t.Helper()
	o.j.batch(evs...)
	o.apply()
}

// checkDurably compares the copy with the model, also once it is compacted and opened again.
func (o *owner) checkDurably() {
	o.t.Helper()
	o.j.now.check(o.t, o.r)
	compactAll(o.t, o.r)
	o.r = o.reopened(o.r)
	o.j.now.check(o.t, o.r)
}

func firstByte(t *testing.T, of readable) byte {
	t.Helper()
	var p [1]byte
	if _, err := of.ReadAt(p[:], 0); err != nil {
		t.Fatal(err)
	}
	return p[0]
}

func TestEachEndingOfAnActiveCommitLeavesTheParentsNameOnItsMoment(t *testing.T) {
	for ending, want := range map[events.JobEnding]byte{events.JobAbandoned: 1, events.JobStopped: 2, events.JobPivoted: 3} {
		t.Run(string(ending), func(t *testing.T) {
			o := ownerOfClone(t)
			o.write(fillBlocks(2, 0, 1, 1))
			job := o.commitClone()
			o.write(fillBlocks(2, 0, 1, 2))
			o.checkDurably()
			o.log(events.JobDecided{Job: job, Ending: ending}, events.JobConcluded{Job: job})
			o.write(fillBlocks(2, 0, 1, 3))
			o.checkDurably()
			if a := imageNamed(t, o.r, "a"); firstByte(t, a) != want || len(a.Snapshots()) != 3 {
				t.Errorf("a shows %d, not %d, or has not both snapshots and what it held: %+v", firstByte(t, a), want, a.Snapshots())
			}
		})
	}
}

func TestParentRolledBackToBeforeTheClonesSnapshotHasDiverged(t *testing.T) {
	o := ownerOfClone(t)
	a, c := imageNamed(t, o.r, "a"), imageNamed(t, o.r, "c")
	o.write(events.SnapshotRolledBack{Image: 1, Snapshot: 2})
	if _, differs := a.DivergedFrom(c); differs {
		t.Error("a parent that is its clone's snapshot differs")
	}
	o.write(events.SnapshotRolledBack{Image: 1, Snapshot: 1}, events.SnapshotRemoved{Image: 1, Snapshot: 1})
	if _, differs := a.DivergedFrom(c); !differs {
		t.Error("nothing but the parent shows s1, and a commit would not keep it")
	}
}

func TestShownVersionsOfAParentFollowItsReadyClone(t *testing.T) {
	o := ownerOfClone(t)
	parent := imageNamed(t, o.r, "a")
	seen := []string{o.r.ShownVersions(parent)}
	changedBy := func(step string) {
		now := o.r.ShownVersions(parent)
		if slices.Contains(seen, now) {
			t.Errorf("after %s, the versions are %q again", step, now)
		}
		seen = append(seen, now)
	}
	o.write(fillBlocks(2, 0, 1, 1))
	if now := o.r.ShownVersions(parent); now != seen[0] {
		t.Errorf("a write that the parent does not show changes %q to %q", seen[0], now)
	}
	job := o.commitClone()
	changedBy("the commit")
	o.write(fillBlocks(2, 0, 1, 2))
	changedBy("a write to the clone")
	o.log(events.JobDecided{Job: job, Ending: events.JobAbandoned}, events.JobConcluded{Job: job})
	changedBy("the end of the commit")
}

func TestParentOfAnAbsentCloneShowsNothingWhileReady(t *testing.T) {
	o := ownerOfClone(t)
	o.commitClone()
	imageNamed(t, o.r, "c").setQuarantine(Quarantine{Absent: true, Cause: "lost"})
	if err := imageNamed(t, o.r, "a").CheckContent(); !errors.Is(err, ErrQuarantined) {
		t.Errorf("the parent is shown: %v", err)
	}
}

func TestParentThatCannotBeGivenItsCloneStandsStillAtReady(t *testing.T) {
	o := ownerOfClone(t)
	job := o.commitClone()
	ready := o.j.mark.Position
	o.write(fillBlocks(2, 0, 1, 1))
	imageNamed(t, o.r, "c").setQuarantine(Quarantine{From: o.j.mark.Position + 1, Cause: "full"})
	o.log(events.JobDecided{Job: job, Ending: events.JobStopped})
	if a := imageNamed(t, o.r, "a").Quarantine(); a == nil || a.From != ready+1 {
		t.Errorf("the parent is as of %v, and says %+v", ready, a)
	}
}

// The clone's blocks count up, so no reader of it or of its parent may see them go back.
func TestReadersGoOnThroughReadyAndPivot(t *testing.T) {
	for range 10 {
		o := ownerOfClone(t)
		a, c := imageNamed(t, o.r, "a"), imageNamed(t, o.r, "c")
		s1, done := snapshotNamed(t, a, "s1"), make(chan struct{})
		var readers, begun sync.WaitGroup
		for _, of := range []readable{a, c, s1} {
			begun.Add(1)
			readers.Go(func() { readUntil(t, of, c, s1, sync.OnceFunc(begun.Done), done) })
		}
		begun.Wait()
		o.write(fillBlocks(2, 0, 1, 1))
		job := o.commitClone()
		o.write(fillBlocks(2, 0, 1, 2))
		o.log(events.JobDecided{Job: job, Ending: events.JobPivoted, Remove: []events.SnapshotID{2}})
		o.write(fillBlocks(2, 0, 1, 3))
		o.log(events.JobConcluded{Job: job})
		compactAll(t, o.r)
		close(done)
		readers.Wait()
		if firstByte(t, a) != 3 {
			t.Error("who had the parent open is not shown its heir")
		}
	}
}

func readUntil(t *testing.T, of readable, clone *Image, since *Snapshot, begun func(), done <-chan struct{}) {
	defer begun()
	for last, p := byte(0), make([]byte, 1); ; begun() {
		_, readErr := of.ReadAt(p, 0)
		_, changedErr := clone.Changed(since, 0, BlockSize, 1)
		_, extentsErr := since.Extents(0, BlockSize)
		_, _, _ = clone.Parent()
		if err := errors.Join(readErr, changedErr, extentsErr, since.CheckContent()); err != nil || p[0] < last {
			t.Errorf("read %d after %d: %v", p[0], last, err)
			return
		}
		last = p[0]
		select {
		case <-done:
			return
		default:
		}
	}
}

// Each is logged while job, an active commit of image 2, is ready; point is a restore point before it.
func TestEntriesThatContradictJobsAndPointsAreCorrupt(t *testing.T) {
	restored := func(point events.Position, change func(*events.ImageRestored)) events.Event {
		e := events.ImageRestored{Point: point, Layer: 3, Overlap: 32 << 10, Image: 1, Size: 32 << 10, ObjectSize: 8 << 10, Names: []string{"a"}}
		change(&e)
		return e
	}
	o := ownerOfClone(t)
	o.write(events.ImageCloned{Image: 3, Name: "d", Parent: 1, Snapshot: 2})
	point := o.log(events.RestorePointSet{Name: "m"})
	other := o.log(events.JobCreated{Type: events.JobActiveCommit, Image: 3})
	job := o.commitClone()
	for what, intent := range map[string]events.Event{
		"the removal of a clone that is shown": events.ImageRemoved{Image: 2},
		"a parent that shows two clones":       events.JobBecameReady{Job: other},
		"ready twice":                          events.JobBecameReady{Job: job},
		"a job of no kind":                     events.JobCreated{Type: "x", Image: 1},
		"a job of no image":                    events.JobCreated{Type: events.JobFlatten, Image: 9},
		"a commit of no clone":                 events.JobCreated{Type: events.JobActiveCommit, Image: 1},
		"a commit of another's snapshots":      events.JobCreated{Type: events.JobCommit, Image: 2, Base: 1, Top: 2},
		"a change of no job":                   events.JobChanged{Job: 1},
		"an end before the decision":           events.JobConcluded{Job: job},
		"a pivot before ready":                 events.JobDecided{Job: other, Ending: events.JobPivoted},
		"an ending of no kind":                 events.JobDecided{Job: job, Ending: "x"},
		"a snapshot that goes twice":           events.JobDecided{Job: job, Ending: events.JobPivoted, Remove: []events.SnapshotID{1, 1}},
		"a snapshot that goes under a clone":   events.JobDecided{Job: job, Ending: events.JobPivoted, Remove: []events.SnapshotID{2}},
		"a mark twice":                         events.RestorePointSet{Name: "m"},
		"a mark that is no name":               events.RestorePointSet{Name: "a/b"},
		"an image that never was":              restored(point, func(e *events.ImageRestored) { e.Image = 9 }),
		"an image without a name":              restored(point, func(e *events.ImageRestored) { e.Names = nil }),
		"an image with another's name":         restored(point, func(e *events.ImageRestored) { e.Names = []string{"c"} }),
		"an image of other objects":            restored(point, func(e *events.ImageRestored) { e.ObjectSize = 4096 }),
		"a layer that the point lacks":         restored(point, func(e *events.ImageRestored) { e.Layer = 99 }),
		"more than the layer has":              restored(point, func(e *events.ImageRestored) { e.Size, e.Overlap = 64<<10, 64<<10 }),
		"data behind the image's end":          restored(point, func(e *events.ImageRestored) { e.Size -= 512 }),
		"a clone of itself":                    restored(point, func(e *events.ImageRestored) { e.Parent = 2 }),
	} {
		r := create1(t, vfs.OS(), newDir(t))
		o.must(replay(r, o.j.messages))
		j := &journal{mark: o.j.mark, now: newModel()}
		before := r.catalogue.versions(intent)
		m := j.entries(events.Entry{Event: events.OperationStarted{Intent: intent}}, events.Entry{Event: events.OperationFinished{Started: j.mark.Position + 1}, Before: before})
		if err := r.Apply(m, 1); fault.CodeOf(err) != fault.Corrupt {
			t.Errorf("%s: %v", what, err)
		}
	}
}

func TestSourcesThatContradictTheirJobsAndPointsAreRefused(t *testing.T) {
	o := ownerOfClone(t)
	o.log(events.RestorePointSet{})
	o.commitClone()
	o.log(events.RestorePointSet{Name: "m"})
	for what, spoil := range map[string]func(s *SyncStart){
		"a point that is none":            func(s *SyncStart) { s.Points[0] = nil },
		"points out of order":             func(s *SyncStart) { slices.Reverse(s.Points) },
		"a point to come":                 func(s *SyncStart) { s.Points[1].Position = s.Mark.Position + 1 },
		"a point on a missing layer":      func(s *SyncStart) { s.Points[0].Images[0].Layer = 99 },
		"a point on an active layer":      func(s *SyncStart) { s.Points[0].Images[0].Layer = s.Images[0].Layer },
		"a point with an empty operation": func(s *SyncStart) { s.Points[0].Unfinished = []Operation{{Started: 1}} },
		"a point that counts from zero":   func(s *SyncStart) { s.Points[0].NextImage = 0 },
		"a job twice":                     func(s *SyncStart) { s.Jobs = append(s.Jobs, s.Jobs[0]) },
		"a job to come":                   func(s *SyncStart) { s.Jobs[0].Created.Position = s.Mark.Position + 1 },
		"a ready job without a clone":     func(s *SyncStart) { s.Jobs[0].Intent.Image = 9 },
		"an image that shows itself":      func(s *SyncStart) { s.Jobs[0].Parent = 2 },
		"a ready job that is concluded":   func(s *SyncStart) { s.Jobs[0].Concluded = s.Jobs[0].Ready },
		"images that show each other": func(s *SyncStart) {
			back := s.Jobs[0]
			back.Intent.Image, back.Parent, back.Created = 1, 2, back.Ready
			s.Jobs = append(s.Jobs, back)
		},
	} {
		follower, start := create1(t, vfs.OS(), newDir(t)), startOf(t, o.r)
		spoil(&start)
		if err := follower.BeginSync(start); fault.CodeOf(err) != fault.Corrupt {
			t.Errorf("%s: %v", what, err)
		}
		o.must(follower.Close())
		if err := reopen(t, vfs.OS(), follower.dir).BeginSync(startOf(t, o.r)); err != nil {
			t.Errorf("a good start after %s: %v", what, err)
		}
	}
}

// firstReleaseReads reports whether a program would open the metadata that knows neither jobs nor restore points:
// it refuses a state or an image with more than it knows.
func firstReleaseReads(t *testing.T, r *Store) (reads bool) {
	t.Helper()
	mustCheckpoint(t, r)
	err := r.meta.view(func(tx *bbolt.Tx) error {
		d, err := readRecord(tx, bucketMain, keyState)
		if err != nil {
			return err
		}
		d.mark()
		for range 13 {
			d.Uint()
		}
		reads = d.finish() && nil == each(tx, bucketImages, 4, uint64(len(r.catalogue.images)), func(_ []byte, d *decoder) error {
			d.image()
			return nil
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return reads
}

func TestFirstReleaseRefusesMetadataWithAnOpenJobOrAPast(t *testing.T) {
	o := ownerOfClone(t)
	job := o.log(events.JobCreated{Type: events.JobFlatten, Image: 2})
	if firstReleaseReads(t, o.r) {
		t.Error("it reads an open job")
	}
	o.log(events.JobDecided{Job: job, Ending: events.JobCompleted}, events.JobConcluded{Job: job})
	if !firstReleaseReads(t, o.r) {
		t.Error("it does not read what a flatten job has left")
	}
	point := o.log(events.RestorePointSet{})
	if clone := o.cloned(o.r); firstReleaseReads(t, o.r) || firstReleaseReads(t, clone.r) {
		t.Error("it reads a restore point, or a directory with shared files")
	}
	o.log(events.RestorePointsDropped{Points: []events.Position{point}})
	o.r = o.reopened(o.r)
	if o.write(fillBlocks(1, 0, 1, 1)); firstReleaseReads(t, o.r) {
		t.Error("it reads a directory whose files may still be shared")
	}
	o = ownerOfClone(t)
	if o.log(events.HistoryConfigured{Keep: time.Hour}); firstReleaseReads(t, o.r) {
		t.Error("it reads a directory that is to keep its history")
	}
}

// Nothing is written meanwhile, so each cut has to leave exactly what its checkpoint names.
func TestPowerCutAtEveryStepOfACommitLeavesItsCheckpoint(t *testing.T) {
	for _, lifts := range []bool{false, true} {
		c := &crasher{t: t, rng: rand.New(rand.NewPCG(1, 2)), dir: newDir(t), every: 1}
		c.crash = vfstest.NewCrash(vfs.OS(), c.before)
		o := newOwner(t, c.rng, create1(t, c.crash, c.dir), newModel())
		o.write(
			events.ImageCreated{Image: 1, Name: "a", Size: 16 * BlockSize, ObjectSize: 2 * BlockSize},
			fillBlocks(1, 0, 12, 1), snapshotOfFirst(1), fillBlocks(1, 3, 4, 2), snapshotOfFirst(2),
			fillBlocks(1, 6, 2, 3), events.Discarded{Image: 1, Length: BlockSize}, snapshotOfFirst(3),
		)
		job := o.log(events.JobCreated{Type: events.JobCommit, Image: 1, Base: 1, Top: 3})
		mustCheckpoint(t, o.r)
		c.r, o.r.compactor.step = inTurn(o.r), stepSize{bytes: BlockSize, objects: 1}
		var err error
		for index, more := uint64(0), lifts; more; {
			_, index, more, err = o.r.Compactor().Lift(t.Context(), Commit{Base: 1, Top: 3}, index, StepBytes)
			o.must(err)
		}
		o.log(events.JobDecided{Job: job, Ending: events.JobCompleted, Remove: []events.SnapshotID{1, 2}})
		for more := true; more; {
			_, more, err = o.r.Compactor().Merge(t.Context(), 1)
			o.must(err)
		}
		if mustCheckpoint(t, o.r); len(o.r.Layers()) != 2 {
			t.Errorf("%d layers are left", len(o.r.Layers()))
		}
		for _, cut := range c.images {
			r := reopen(t, vfs.OS(), cut.dir)
			if err := errors.Join(o.j.at(o.first, r.Applied().Position).differs(r), r.Close()); err != nil {
				t.Fatalf("a cut at %s, lifted %v: %v", cut.at, lifts, err)
			}
		}
	}
}

// Open loads the jobs with adopt. Its callers take ErrNotFound for an empty folder, which they may remove or fill.
func TestReadyJobWithoutImagesIsDamageAndNotAbsence(t *testing.T) {
	_, st := withSnapshots(t)
	job := Job{Intent: events.JobCreated{Type: events.JobActiveCommit, Image: 99}, Parent: 1, Ready: JobTransition{Position: 1}}
	if err := st.jobs.adopt([]Job{job}); fault.CodeOf(err) != fault.Corrupt || errors.Is(err, ErrNotFound) {
		t.Errorf("the error has the code %q, and matches ErrNotFound: %v", fault.CodeOf(err), errors.Is(err, ErrNotFound))
	}
}
