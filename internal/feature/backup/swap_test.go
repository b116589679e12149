package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/feature/backup/repo/bucket"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
)

// drive is a path at which two disks take turns.
type drive struct {
	*shippingSite
	path, shelf string
}

// withDrive runs a test on a site that backs up to a folder. It has made a base there, and another initialised disk
// lies on the shelf.
func withDrive(t *testing.T, test func(drive)) {
	synctest.Test(t, func(t *testing.T) {
		w := newShipping(t, 1, 512<<10, baseInterval)
		d := drive{path: filepath.Join(t.TempDir(), "usb"), shelf: filepath.Join(t.TempDir(), "shelf")}
		for _, path := range []string{d.shelf, d.path} {
			var err error
			w.storage, err = bucket.Open(bucket.Config{URL: "file://" + path})
			w.must(err)
			_, err = repo.Init(t.Context(), w.storage, "secret", repo.Settings{ChunkBytes: 512 << 10, WorkFactor: 1})
			w.must(err)
		}
		d.shippingSite = w.newSite()
		d.pass(testInterval * 3 / 2)
		d.demandSound()
		test(d)
	})
}

func (d drive) swap() {
	d.must(errors.Join(os.Rename(d.path, d.path+".out"), os.Rename(d.shelf, d.path), os.Rename(d.path+".out", d.shelf)))
}

// copyToShelf makes the other disk a copy of the present one.
func (d drive) copyToShelf() {
	d.must(os.RemoveAll(d.shelf))
	d.must(os.CopyFS(d.shelf, os.DirFS(d.path)))
}

// demandSound demands that the repository which is there now verifies, and has the moment that the status names.
func (s *shippingSite) demandSound() {
	s.Helper()
	var err error
	s.reader = s.newRepository()
	s.opened, err = s.reader.open(s.Context())
	s.must(err)
	if damaged := s.damagedOf(); len(damaged) > 0 {
		s.Fatalf("%+v", damaged)
	}
	s.demandCurrent()
	if last := s.runner.LastOf("s"); last.Error != "" || last.Continuous.Error != "" {
		s.Fatalf("%+v, %+v", last, last.Continuous)
	}
}

func TestDisksTakeTurns(t *testing.T) {
	tier.Medium(t)
	swaps := map[string]func(drive){
		"at once": drive.swap,
		"across a restart": func(d drive) {
			d.kill()
			d.swap()
			d.start()
		},
		"with an empty mount point between": func(d drive) {
			d.must(errors.Join(os.Rename(d.path, d.path+".out"), os.Mkdir(d.path, 0o700)))
			if d.pass(testInterval); !d.status().Late || d.status().ID != "" {
				d.Errorf("without a disk: %+v", d.status())
			}
			d.shipBlock(3)
			d.must(errors.Join(os.Remove(d.path), os.Rename(d.path+".out", d.path)))
			d.swap()
		},
	}
	for how, swap := range swaps {
		for _, copied := range []bool{false, true} {
			t.Run(fmt.Sprint(how, ", copied: ", copied), func(t *testing.T) {
				withDrive(t, func(d drive) {
					if copied {
						d.copyToShelf()
					}
					for turn := range uint64(4) {
						d.shipBlock(turn)
						swap(d)
						if turn < 2 { // otherwise it is idle
							d.change("disk", 0, 512, false)
						}
						d.pass(testInterval)
						d.demandSound()
					}
				})
			})
		}
	}
}

// Nothing but its objects tells such a copy from the original, as with an image of the whole disk.
func TestOlderCopyInTheSameFolderGetsNoOrphan(t *testing.T) {
	withDrive(t, func(d drive) {
		d.shipBlock(0)
		for _, folder := range []string{"segments", "blocks"} {
			d.must(os.RemoveAll(filepath.Join(d.path, folder)))
		}
		d.shipBlock(1)
		d.demandSound()
	})
}

func TestDiskWithAnotherPasswordIsLeftAlone(t *testing.T) {
	withDrive(t, func(d drive) {
		d.swap()
		d.must(repo.ChangePassword(d.Context(), d.storage, "secret", "other"))
		if d.pass(2 * testInterval); !d.status().Late || !strings.Contains(d.status().Error.String(), "password") {
			d.Errorf("%+v", d.status())
		}
		d.shipBlock(0)
		if _, err := os.Stat(filepath.Join(d.path, "blocks")); err == nil {
			d.Error("it has stored a segment there")
		}
		d.swap()
		d.pass(testInterval)
		d.demandSound()
	})
}

func TestEachDiskHasItsOwnVerification(t *testing.T) {
	withDrive(t, func(d drive) {
		d.setSchedule(24 * time.Hour)
		d.runner.Wake()
		d.pass(time.Minute)
		first := d.runner.LastOf("s").Verified
		d.swap()
		d.pass(time.Minute)
		if second := d.runner.LastOf("s").Verified; first == 0 || second <= first {
			d.Errorf("verified at %d, and the second disk at %d", first, second)
		}
		d.kill()
		d.swap()
		d.start()
		d.pass(time.Minute)
		if again := d.runner.LastOf("s").Verified; again != first {
			d.Errorf("verified at %d, and after its return at %d", first, again)
		}
	})
}

// startDaily restarts the site with only a daily schedule, whose backup is due.
func (d drive) startDaily() {
	image := d.store.Images()[0].ID
	d.operate(events.SnapshotsCreated{Name: "n", First: d.store.NextSnapshotID(), Images: []events.ImageID{image}, Group: true}, func(contents) {})
	d.kill()
	settings := events.ScheduleSettings{EverySeconds: 86400, Backup: events.BackupSettings{Repo: "vault", Last: 1}}
	d.siteSchedules = map[string]events.TreeScheduleSet{"daily": {Settings: settings, At: events.InstantOf(time.Now())}}
	d.pass(26 * time.Hour)
	d.start()
}

// lastDaily lets the site notice a swap, and returns the status of the schedule of startDaily.
func (d drive) lastDaily() *api.LastBackup {
	d.pass(2 * damageInterval)
	schedules, _ := d.runner.Describe()
	return schedules[0].LastBackup
}

func TestScheduleBacksUpToEachDisk(t *testing.T) {
	withDrive(t, func(d drive) {
		d.startDaily()
		for range 3 {
			last := d.lastDaily()
			if _, err := d.newRepository().List(d.Context(), api.BackupListRequest{ID: last.ID}); err != nil || last.ID == "" || last.Error != "" {
				d.Fatalf("%+v: %v", last, err)
			}
			d.swap()
		}
	})
}

func TestScheduleReportsAnUnusableDiskBeforeABackupIsDue(t *testing.T) {
	withDrive(t, func(d drive) {
		d.startDaily()
		d.lastDaily()
		d.swap()
		d.must(repo.ChangePassword(d.Context(), d.storage, "secret", "other"))
		if last := d.lastDaily(); !strings.Contains(last.Error.String(), "password") {
			d.Errorf("%+v", last)
		}
	})
}

func TestKnownDamageStaysWithItsDisk(t *testing.T) {
	withDrive(t, func(d drive) {
		d.shipBlock(0)
		d.kill()
		d.must(os.RemoveAll(filepath.Join(d.path, "backups")))
		d.damagedOf()
		for _, want := range []int{1, 0, 1} {
			if d.reader.refresh(d.Context()); len(d.reader.unrestorable()) != want {
				d.Errorf("the status reports %q, want %d", d.reader.unrestorable(), want)
			}
			d.swap()
		}
	})
}

func TestWorkEndsWhenItsDiskIsSwapped(t *testing.T) {
	withDrive(t, func(d drive) {
		ctx, base := d.Context(), d.status().ID
		d.kill()
		d.copyToShelf()
		d.swap()
		_, pruning := d.opened.Prune(ctx)
		_, verifying := d.opened.Verify(ctx, nil, job.NewMeter(job.Rule{}, job.Fixed(0)))
		_, creating := d.opened.Create(ctx, repo.Backup{ID: repo.NewID("vms/db", time.Now())}, nil, nil)
		for i, err := range []error{pruning, verifying, creating, d.opened.Remove(ctx, base)} {
			if err == nil || !strings.Contains(err.Error(), "has taken its place") {
				d.Errorf("work %d: %v", i, err)
			}
		}
	})
}

// newObjects returns those of a new repository.
func (s *shippingSite) newObjects() map[string][]byte {
	other := &fakeBucket{objects: map[string][]byte{}}
	_, err := repo.Init(s.Context(), other, "secret", repo.Settings{ChunkBytes: 512 << 10, WorkFactor: 1})
	s.must(err)
	return other.objects
}

// exchange gives the bucket other objects, and returns the ones that it had.
func (b *fakeBucket) exchange(objects map[string][]byte) map[string][]byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.objects, objects = objects, b.objects
	return objects
}

func TestBucketsTakeTurns(t *testing.T) {
	withBase(t, baseInterval, func(s *shippingSite) {
		other := s.newObjects()
		for turn := range uint64(3) {
			s.shipBlock(turn)
			other = s.bucket.exchange(other)
			for range headIntervals + 1 {
				s.shipBlock(turn)
			}
			s.demandSound()
		}
	})
}

func TestOlderCopyOfABucketGetsNoOrphan(t *testing.T) {
	for _, pauses := range []bool{false, true} {
		withBase(t, baseInterval, func(s *shippingSite) {
			older := s.bucket.exchange(nil)
			s.bucket.exchange(maps.Clone(older))
			s.shipBlock(0)
			if pauses {
				s.pass(headIntervals * testInterval)
			} else {
				s.bucket.set(unreachable)
				s.shipBlock(1)
				s.bucket.set(noOutage)
			}
			s.bucket.exchange(older)
			s.shipBlock(2)
			s.demandSound()
		})
	}
}

func TestOlderCopyOfABusyBucketGetsNoGap(t *testing.T) {
	for requests := range 5 {
		withBase(t, baseInterval, func(s *shippingSite) {
			older := s.bucket.exchange(nil)
			s.bucket.exchange(maps.Clone(older))
			s.shipBlock(0)
			s.change("disk", 0, 512, false)
			s.pass(testInterval/2 + time.Duration(requests)*testDelay + testDelay/2)
			s.bucket.exchange(older)
			s.pass(testInterval / 2)
			s.shipBlock(2)
			s.demandSound()
		})
	}
}

// The files of a disk return in the folder that they have left, so nothing tells them from a clone's.
func TestDiskThatReturnsIsVerifiedAgain(t *testing.T) {
	withDrive(t, func(d drive) {
		d.setSchedule(24 * time.Hour)
		d.runner.Wake()
		d.pass(time.Minute)
		first := d.runner.LastOf("s").Verified
		d.must(os.Rename(d.path, d.path+".out"))
		d.pass(time.Minute)
		d.must(os.Rename(d.path+".out", d.path))
		d.pass(time.Minute)
		second := d.runner.LastOf("s").Verified
		if d.pass(time.Hour); first == 0 || second <= first || d.runner.LastOf("s").Verified != second {
			d.Errorf("verified at %d, after its return at %d, and then at %d", first, second, d.runner.LastOf("s").Verified)
		}
	})
}

// automount counts the uses of a folder.
type automount struct {
	repo.Storage
	uses *atomic.Int64
}

func (automount) Automounted() bool { return true }

func (a automount) Pin(ctx context.Context) (repo.Storage, repo.Place, error) {
	a.uses.Add(1)
	pinned, place, err := repo.Pin(ctx, a.Storage)
	return automount{pinned, a.uses}, place, err
}

func (a automount) Get(ctx context.Context, name string, limit int) ([]byte, error) {
	a.uses.Add(1)
	return a.Storage.Get(ctx, name, limit)
}

func TestIdleNodeLeavesAnAutomountAlone(t *testing.T) {
	withDrive(t, func(d drive) {
		var uses atomic.Int64
		d.kill()
		d.storage = automount{d.storage, &uses}
		d.start()
		d.pass(time.Minute)
		uses.Store(0)
		if d.pass(time.Hour); uses.Load() > 0 {
			d.Errorf("%d uses in an idle hour", uses.Load())
		}
		d.swap()
		d.shipBlock(0)
		d.pass(testInterval)
		d.demandSound()
	})
}

func TestUnpluggedDiskIsNotToBeInitialised(t *testing.T) {
	withDrive(t, func(d drive) {
		d.startDaily()
		d.lastDaily()
		d.kill()
		d.must(errors.Join(os.Rename(d.path, d.path+".out"), os.Mkdir(d.path, 0o700)))
		d.start()
		if last := d.lastDaily(); !last.Overdue || !strings.Contains(last.Error.String(), "mount") || strings.Contains(fmt.Sprint(last.Error, last.Diagnosis), "init") {
			d.Errorf("%+v", last)
		}
	})
}

// noise is the content of an image.
type noise struct{ cutContent }

func (noise) NextData(offset uint64) (uint64, error) { return offset, nil }
func (noise) Knows(string) bool                      { return false }
func (noise) Changed(string, uint64, uint64) bool    { return true }

func (noise) ReadAt(_ context.Context, p []byte, _ uint64) error {
	p[0] = 1
	return nil
}

func TestBackupLeavesNoBadHeadInABucketThatReplacesItsOwn(t *testing.T) {
	for _, copied := range []bool{false, true} {
		for requests, ended := 0, false; !ended; requests++ {
			synctest.Test(t, func(t *testing.T) {
				s := &shippingSite{shipping: newShipping(t, 1, 512<<10, baseInterval)}
				other := maps.Clone(s.bucket.objects)
				if !copied {
					other = s.newObjects()
				}
				b := repo.Backup{ID: repo.NewID("vms/db", time.Now()), Images: []repo.Image{{Names: []string{"a"}, Size: 512}}}
				made := inBackground(func() (repo.Backup, error) {
					return s.opened.Create(t.Context(), b, []repo.Content{noise{}}, job.NewMeter(job.Rule{}, job.Fixed(0)))
				})
				s.pass(time.Duration(requests)*testDelay + testDelay/2)
				ended = len(made) > 0
				s.bucket.exchange(other)
				<-made
				_, err := s.reader.Remove(t.Context(), api.BackupRemoveRequest{})
				if damaged := s.damagedOf(); err != nil || len(damaged) > 0 {
					t.Errorf("copied: %t, after %d requests: %+v; the prune: %v", copied, requests, damaged, err)
				}
			})
		}
	}
}
