package store

import (
	"errors"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

func TestWhatWasCutOffBeforeTheMomentDoesNotComeBackAfterARestore(t *testing.T) {
	o := ownerOfClone(t)
	o.write(fillBlocks(1, 0, 8, 7))
	point := o.log(events.RestorePointSet{})
	o.write(events.ImageResized{Image: 1, Size: BlockSize + 512})
	o.restoreTo(point, o.j.mark.Position)
	o.write(events.ImageResized{Image: 1, Size: 8 * BlockSize})
	o.checkDurably()
}

func TestCopyThatDroppedTheRestorePointCannotFollowARestore(t *testing.T) {
	o := ownerOfClone(t)
	point := o.log(events.RestorePointSet{})
	follower := create1(t, vfs.OS(), newDir(t))
	copyAll(t, o.r, follower)
	release := follower.Compactor().PinLayers()
	if err := follower.RestorePoints().Drop([]events.Position{point}); fault.CodeOf(err) != fault.NotReady {
		t.Errorf("a point goes while its layers are copied: %v", err)
	}
	release()
	o.must(follower.RestorePoints().Drop([]events.Position{point}))
	o.restoreTo(point, point)
	if err := replay(follower, o.j.messages); !errors.Is(err, ErrNoRestorePoint) {
		t.Error(err)
	}
}

func TestNoForkInTheMiddleOfARestore(t *testing.T) {
	o := ownerOfClone(t)
	point := o.log(events.RestorePointSet{})
	o.log(events.JobCreated{Type: events.JobRestore, Moment: point})
	o.restoreTo(point, point)
	f, err := o.r.Fork(newDir(t), cloneIdentity(), point, o.j.mark.Position)
	o.must(err)
	for _, m := range o.j.messages {
		o.must(f.Replay(m))
	}
	if err := f.FinishReplay(); fault.CodeOf(err) != fault.NotFound {
		t.Error(err)
	}
	o.must(f.Discard())
}

// halfMerged returns the owner of a flattened clone, the last that stands on its parent's layer: a layer that has
// more than the clone's own, and nothing in its last objects.
func halfMerged(t *testing.T) *owner {
	o := newOwner(t, rand.New(rand.NewPCG(1, 1)), create1(t, vfs.OS(), newDir(t)), newModel())
	o.write(
		events.ImageCreated{Image: 1, Name: "a", Size: 32 * BlockSize, ObjectSize: BlockSize}, fillBlocks(1, 0, 24, 1),
		events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}}, events.SnapshotProtected{Image: 1, Snapshot: 1},
		events.ImageCloned{Image: 2, Name: "c", Parent: 1, Snapshot: 1}, fillBlocks(2, 0, 4, 2), events.ImageFlattened{Image: 2},
	)
	o.r.compactor.step = stepSize{bytes: BlockSize, objects: 1}
	_, err := o.r.Compactor().Compact(t.Context()) // it pulls
	o.must(err)
	o.write(events.SnapshotUnprotected{Image: 1, Snapshot: 1}, events.SnapshotRemoved{Image: 1, Snapshot: 1}, events.ImageRemoved{Image: 1})
	_, err = o.r.Compactor().Compact(t.Context()) // it sinks
	o.must(err)
	return o
}

func (o *owner) pullAll(image events.ImageID) {
	for left := uint64(1); left > 0; {
		var err error
		left, err = o.r.Compactor().Pull(o.t.Context(), image)
		o.must(err)
	}
}

func TestPullTakesBackWhatAMergeHasSunkMeanwhile(t *testing.T) {
	o := halfMerged(t)
	o.pullAll(2)
	o.must(o.j.now.images[2].contentDiffers(imageNamed(t, o.r, "c")))
}

func TestPullKeepsTheVersionsThatAMergeHasHandedDown(t *testing.T) {
	o := halfMerged(t)
	mustCheckpoint(t, o.r)
	o.r = o.reopened(o.r)
	o.pullAll(2)
	o.checkDurably()
}

func TestSharedFilesGoWhenNeitherDirectoryNamesThem(t *testing.T) {
	o := ownerOfClone(t)
	o.log(events.RestorePointSet{})
	clone := o.cloned(o.r)
	o.dropAll()
	o.write(events.ImageRemoved{Image: 1}, events.ImageRemoved{Image: 2})
	compactAll(t, o.r)
	if _, files := diskUsed(t, o.r); files > 0 {
		t.Errorf("the source has %d files left", files)
	}
	clone.checkDurably()
	clone.dropAll()
	clone.checkNothingLeaks()
}

func TestFirstSyncThatLacksALayerHasNoUsableRestorePoint(t *testing.T) {
	o := ownerOfClone(t)
	o.write(fillBlocks(2, 7, 1, 1))
	point := o.log(events.RestorePointSet{})
	o.write(events.ImageRemoved{Image: 2})
	follower := create1(t, smallFiles{vfs.OS(), 16 << 10}, newDir(t))
	copyAll(t, o.r, follower)
	follower = o.reopened(follower)
	if _, err := follower.Fork(newDir(t), cloneIdentity(), point, point); !errors.Is(err, ErrNoRestorePoint) {
		t.Error(err)
	}
	o.j.now.check(t, follower)
}

func TestForksAreMadeWhileTheSourceGoesOn(t *testing.T) {
	eachSeed(t, 8, func(t *testing.T, _ uint64, rng *rand.Rand) {
		o := newOwner(t, rng, create1(t, guardingLinks(t), newDir(t)), newModel())
		dir := newDir(t)
		for range 8 {
			at := o.log(events.RestorePointSet{})
			want, forked := o.j.now.forked(at), make(chan error, 1)
			go func() {
				f, err := o.r.Fork(dir, cloneIdentity(), at, at)
				if err == nil {
					err = errors.Join(f.FinishReplay(), want.differs(f.store), f.Discard())
				}
				forked <- err
			}()
			for range 8 {
				o.live()
			}
			if err := <-forked; !errors.Is(err, ErrNoRestorePoint) { // it may be dropped meanwhile
				o.must(err)
			}
		}
	})
}

// eachSeed runs a test for some seeds.
func eachSeed(t *testing.T, rounds uint64, test func(t *testing.T, seed uint64, rng *rand.Rand)) {
	for seed := range tier.Rounds(rounds) {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			test(t, seed, rand.New(rand.NewPCG(seed, 13)))
		})
	}
}

// guardingLinks is a filesystem on which a test fails that changes a file with two names.
func guardingLinks(t *testing.T) vfs.FS {
	return vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if slices.Contains([]vfstest.OpKind{vfstest.OpWrite, vfstest.OpPunchHole, vfstest.OpZeroRange, vfstest.OpTruncate}, op.Kind) {
			if linked, _ := vfs.OS().Linked(op.Name); linked {
				t.Errorf("%s of %s, which is shared", op.Kind, op.Name)
			}
		}
		return nil
	})
}

func newDir(t *testing.T) string { return filepath.Join(sitetest.MemoryFolder(t), "r") }

// reopened returns a copy after a kill, with the messages applied again that it had.
func (o *owner) reopened(r *Store) *Store {
	o.t.Helper()
	had := slices.IndexFunc(o.j.messages, func(m events.JournalMessage) bool { return m.Ends().Same(r.Applied()) })
	o.must(r.Close())
	r = reopen(o.t, r.files.FS, r.dir)
	o.must(replaySteps(r, o.j.messages[:had+1], 1+o.rng.IntN(4)))
	r.FinishRecovery()
	checkNoAlarm(o.t, r)
	return r
}

// cloned returns the owner of a new directory that is a random moment of a copy; nil if that has none.
func (o *owner) cloned(r *Store) *owner {
	o.t.Helper()
	from, until, ok := o.moment(r)
	if !ok {
		return nil
	}
	dir := newDir(o.t)
	f, want := o.fork(r, dir, from, until)
	o.must(f.Install(o.t.Context(), 1))
	o.must(f.Discard())
	return newOwner(o.t, o.rng, reopen(o.t, r.files.FS, dir), want)
}

// dropLocally has a copy give up one of its restore points.
func (o *owner) dropLocally(r *Store) {
	if point := r.RestorePoints().Find(func(p *RestorePoint) bool { return p.Name == "" && o.rng.IntN(2) == 0 }); point != nil {
		if err := r.RestorePoints().Drop([]events.Position{point.Position}); err != nil && fault.CodeOf(err) != fault.NotReady {
			o.t.Fatal(err)
		}
		mustCheckpoint(o.t, r)
	}
}

// live logs something, and does something with the copy.
func (o *owner) live() {
	o.t.Helper()
	o.step()
	compactAnyhow(o.t, o.r, o.rng)
	if o.rng.IntN(30) == 0 {
		o.dropLocally(o.r)
	}
}

// dropAll ends the jobs, and removes restore points and snapshots.
func (o *owner) dropAll() {
	for len(o.j.now.jobs) > 0 {
		o.advanceJob(o.j.now.jobs[0])
	}
	o.log(events.RestorePointsDropped{Points: slices.Sorted(maps.Keys(o.j.now.points))})
	for _, info := range o.r.Images() {
		o.try(events.ImageFlattened{Image: info.ID})
	}
	for _, info := range o.r.Images() {
		for _, s := range o.j.now.images[info.ID].snapshots {
			o.try(events.SnapshotUnprotected{Image: info.ID, Snapshot: s.id})
			o.log(events.SnapshotRemoved{Image: info.ID, Snapshot: s.id})
		}
	}
	o.must(o.r.Trash().Drop(func(*Trashed) bool { return true }))
}

// checkNothingLeaks demands that each layer is an image's active one or a fork in the chains, and each file a
// layer's.
func (o *owner) checkNothingLeaks() {
	o.t.Helper()
	o.r.compactor.step = defaultStep()
	compactAll(o.t, o.r)
	o.j.now.check(o.t, o.r)
	refs, files := o.r.catalogue.references(), 0
	for _, l := range o.r.layers.byID {
		if img := o.r.catalogue.images[l.owner]; (img == nil || img.active != l) && refs[l] < 2 {
			o.t.Errorf("layer %d is left, with %d on it", l.id, refs[l])
		}
		files += len(l.file.Names())
	}
	if _, n := diskUsed(o.t, o.r); n != files {
		o.t.Errorf("%d files where the layers have %d", n, files)
	}
}

// Directories that are moments of each other go their own ways, with all that can happen to one.
func TestClonedDirectoriesEqualTheirModels(t *testing.T) {
	tier.Medium(t)
	eachSeed(t, 32, func(t *testing.T, seed uint64, rng *rand.Rand) {
		r := create1(t, vfstest.NewLimited(guardingLinks(t), largestFile(seed+1)), newDir(t))
		all := []*owner{newOwner(t, rng, r, newModel())}
		all[0].must(r.Trash().SetRetention(time.Duration(seed%2) * time.Hour))
		for range 200 {
			i := rng.IntN(len(all))
			o := all[i]
			o.live()
			switch roll := rng.IntN(40); {
			case roll < 3 && len(all) < 3:
				if clone := o.cloned(o.r); clone != nil {
					all = append(all, clone)
				}
			case roll < 6:
				o.r = o.reopened(o.r)
			case roll < 8:
				o.j.now.checkChanges(t, o.r, false)
			}
			o.j.now.check(t, o.r)
			if len(all) > 1 && rng.IntN(40) == 0 {
				o.must(errors.Join(o.r.Close(), Destroy(vfs.OS(), o.r.dir)))
				all = slices.Delete(all, i, i+1)
			}
		}
		for _, o := range all[1:] {
			o.j.now.check(t, o.r)
			o.must(errors.Join(o.r.Close(), Destroy(vfs.OS(), o.r.dir)))
		}
		all[0].dropAll()
		all[0].checkNothingLeaks()
	})
}

// synced returns a follower whose first sync has overlapped whatever the owner did, and was interrupted.
func (o *owner) synced() *Store {
	s := &fuzzySync{t: o.t, rng: o.rng, j: o.j, source: o.r, step: o.live, crashes: o.rng.IntN(4)}
	release := o.r.Compactor().PinLayers()
	for start := s.begin(); !s.copyAll(start); {
		release()
		for o.rng.IntN(2) == 0 {
			o.live()
		}
		release = o.r.Compactor().PinLayers()
		if now := startOf(o.t, o.r); now.Continues(s.follower.Layers()) != nil {
			start = s.begin()
		}
	}
	release()
	o.must(s.follower.EndSync(o.r.Applied().Position, o.r.Applied().Position))
	return s.follower
}

// follow has a follower catch up, and compares it with the owner's copy. It reports whether the follower had
// the restore points for that.
func (o *owner) follow(follower *Store) bool {
	o.t.Helper()
	for end := 0; end < len(o.j.messages); {
		end = stepEnd(o.j.messages, end, 1+o.rng.IntN(4))
		if o.j.messages[end-1].Ends().Position <= follower.Applied().Position {
			continue
		}
		err := replaySteps(follower, o.j.messages[:end], 1+o.rng.IntN(4))
		if errors.Is(err, ErrNoRestorePoint) {
			return false
		}
		o.must(err)
		compactAnyhow(o.t, follower, o.rng)
	}
	o.j.now.check(o.t, follower)
	here, err := follower.Outline()
	o.must(err)
	there, err := o.r.Outline()
	o.must(err)
	if differences := here.Differences(&there); len(differences) > 0 {
		o.t.Fatal(differences)
	}
	if got, want := follower.jobs.all, o.r.jobs.all; !slices.Equal(got, want) || follower.restorePoints.retention != o.r.restorePoints.retention {
		o.t.Fatalf("the jobs %+v, at the source %+v, or another history", got, want)
	}
	return true
}

// A follower begins anywhere, compacts in its own way, and has the source's moments.
func TestFollowersOfJobsAndRestoresEqualTheirSource(t *testing.T) {
	tier.Medium(t)
	eachSeed(t, 24, func(t *testing.T, seed uint64, rng *rand.Rand) {
		o := newOwner(t, rng, create1(t, guardingLinks(t), newDir(t)), newModel())
		for range 10 + rng.IntN(40) {
			o.live()
		}
		if clone := o.cloned(o.r); clone != nil && seed%2 == 0 {
			o = clone
		}
		for range 2 {
			follower, dropped := o.synced(), false
			o.must(follower.Trash().SetRetention(time.Duration(rng.IntN(2)) * time.Hour))
			for round := 0; round < 4; round++ {
				if !o.follow(follower) {
					if !dropped {
						t.Fatal("the follower lacks a restore point that it has not dropped")
					}
					break
				}
				o.cloned(follower)
				if follower = o.reopened(follower); rng.IntN(4) == 0 {
					o.dropLocally(follower)
					dropped = true
				}
				for range rng.IntN(10) {
					o.live()
				}
			}
		}
	})
}

// ownedHistory returns a random journal with jobs and restores.
func ownedHistory(t *testing.T, rng *rand.Rand, steps int) *owner {
	o := newOwner(t, rng, create1(t, vfs.OS(), newDir(t)), newModel())
	for range steps {
		o.step()
	}
	return o
}

func TestPowerCutsDuringJobsAndRestoresLoseNothing(t *testing.T) {
	eachSeed(t, 8, func(t *testing.T, seed uint64, rng *rand.Rand) {
		o := ownedHistory(t, rng, 60)
		r := create1(t, vfs.OS(), newDir(t))
		o.must(errors.Join(r.Trash().SetRetention(time.Duration(seed%2)*time.Hour), r.Close()))
		crashAndReplay(t, rng, o.j, crashImage{dir: r.dir}, func(fsys vfs.FS) vfs.FS { return fsys }, 2)
	})
}

// A fork is whole before it gets its name, and the source is none the worse for it.
func TestPowerCutAsAForkSettlesLeavesBothWhole(t *testing.T) {
	eachSeed(t, 24, func(t *testing.T, _ uint64, rng *rand.Rand) {
		root, cut := sitetest.MemoryFolder(t), sitetest.MemoryFolder(t)
		dir := filepath.Join(root, "clone")
		var crash *vfstest.Crash
		crash = vfstest.NewCrash(vfs.OS(), func(op vfstest.Op) {
			if op.Kind == vfstest.OpRename && op.Name == ForkDir(dir) {
				if err := crash.Image(root, cut, rng); err != nil {
					t.Error(err)
				}
			}
		})
		o := newOwner(t, rng, create1(t, crash, filepath.Join(root, "source")), newModel())
		for range 30 {
			o.live()
		}
		o.try(events.RestorePointSet{})
		from, until, _ := o.moment(o.r)
		f, want := o.fork(o.r, dir, from, until)
		o.must(f.Install(t.Context(), 1))
		want.check(t, reopen(t, vfs.OS(), ForkDir(filepath.Join(cut, "clone"))))
		o.r = reopen(t, vfs.OS(), filepath.Join(cut, "source"))
		o.apply()
		o.j.now.check(t, o.r)
	})
}

// On a disk that cannot hold all images, all readable content is correct unless it is reported as quarantined.
func TestImagesQuarantinedDuringJobsAndRestoresShowNothingWrong(t *testing.T) {
	eachSeed(t, 24, func(t *testing.T, _ uint64, rng *rand.Rand) {
		o := ownedHistory(t, rng, 80)
		r := create1(t, smallFiles{vfs.OS(), 64 << 10}, newDir(t))
		for end := 0; end < len(o.j.messages); {
			end = stepEnd(o.j.messages, end, 1+rng.IntN(6))
			err := replay(r, o.j.messages[:end])
			if errors.Is(err, ErrNoRestorePoint) && r.RestorePoints().Find(func(p *RestorePoint) bool { return p.Partial }) != nil {
				return
			}
			o.must(err)
			_, err = r.Compactor().Compact(t.Context())
			if o.must(err); rng.IntN(10) == 0 {
				r = o.reopened(r)
			}
			now := o.j.states[end-1]
			o.must(now.jobsAndPointsDiffer(r))
			for id, want := range now.images {
				if img, shown := r.catalogue.images[id], now.shownFor(id); img.Quarantine() == nil && img.readTarget().Quarantine() == nil {
					checkShown(t, "image "+want.names[0], img, img.Size(), shown.size, shown.data)
				} else if img.readTarget().CheckContent() != nil && img.CheckContent() == nil {
					t.Fatalf("image %d shows a clone that has no content", id)
				}
				for _, s := range want.snapshots {
					if got := r.catalogue.snapshots[s.id]; got.CheckContent() == nil {
						checkShown(t, "snapshot "+s.name, got, got.Size(), s.size, s.data)
					}
				}
			}
		}
	})
}
