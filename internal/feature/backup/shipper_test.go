package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/feature/backup/choice"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// withBase runs a test on a site that has made its base, half an interval before its next round.
func withBase(t *testing.T, keep time.Duration, test func(*shippingSite)) {
	synctest.Test(t, func(t *testing.T) {
		s := newShipping(t, 1, 512<<10, keep).newSite()
		s.pass(testInterval * 3 / 2)
		s.demandCurrent()
		test(s)
	})
}

func (s *shippingSite) randomChange() {
	images := s.store.Images()
	info := images[s.random.IntN(len(images))]
	image, _ := s.store.Image(info.ID)
	name, newName, size := info.Name, fmt.Sprint("n", uint64(s.at())), 512*(1+s.random.Uint64N(160))
	switch n := s.random.IntN(20); {
	case n == 0 && len(images) < 3:
		s.create(newName, size)
	case n == 1 && len(images) > 1 && info.Snapshots == 0:
		s.operate(events.ImageRemoved{Image: info.ID}, func(c contents) { delete(c, name) })
	case n == 2:
		s.operate(events.ImageRenamed{Image: info.ID, From: name, To: newName}, func(c contents) { c[newName] = c[name]; delete(c, name) })
	case n == 3 || n == 4:
		s.operate(events.ImageResized{Image: info.ID, Size: size}, func(c contents) { c[name] = slices.Concat(c[name], make([]byte, size))[:size] })
	case n == 5 && info.Snapshots == 0:
		s.operate(events.SnapshotsCreated{Name: name, First: s.store.NextSnapshotID(), Images: []events.ImageID{info.ID}}, func(contents) {})
	case n == 5:
		to := image.Snapshots()[0]
		s.operate(events.SnapshotRolledBack{Image: info.ID, Snapshot: to.ID}, func(c contents) { c[name] = s.model[to.Position][to.Name] })
	default:
		offset := s.random.Uint64N(info.Size)
		s.change(name, offset, 1+s.random.Uint64N(min(info.Size-offset, 20<<10)), n < 9)
	}
}

// randomMishap returns the site that is primary afterwards.
func (s *shippingSite) randomMishap() *shippingSite {
	switch n := s.random.IntN(16); n {
	case 0, 1:
		if s.kill(); n == 0 {
			s.trimmed = len(s.messages)
		}
		s.start()
	case 2:
		s.kill()
		return s.newSite(s.messages[:max(5, len(s.messages)-s.random.IntN(8))]...)
	case 3:
		s.bucket.set(unreachable)
	case 4:
		s.bucket.set(losesAnswers)
	case 5:
		go func() { _, _ = s.opened.Prune(s.Context()) }() // the bucket may be away
	default:
		s.bucket.set(noOutage)
	}
	return s
}

func TestEveryMomentEqualsTheModel(t *testing.T) {
	for seed := range tier.Rounds(uint64(4)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newShipping(t, seed, repo.ChunkBytesMin<<(seed%4), 2*time.Minute).newSite()
				for range 40 {
					for range 4 { // also during uploads
						s.pass(time.Duration(s.random.IntN(4)) * testDelay)
						s.randomChange()
					}
					s = s.randomMishap()
					s.pass(testInterval - time.Since(s.store.Tag().Mark.Time.Time())%testInterval)
				}
				s.bucket.set(noOutage)
				s.create("last", 512)
				s.pass(2 * baseRetryIntervalMax)
				s.demandCurrent()
				s.kill()
				latest, err := s.choose(s.name, 0)
				s.must(err)
				s.demandMoment(latest.ID, s.at())
				all, err := s.reader.List(t.Context(), api.BackupListRequest{Moments: true})
				s.must(err)
				for _, b := range all {
					if b.State == string(repo.Complete) {
						s.demandMoment(b.ID)
					}
				}
				if v, err := s.reader.verify(t.Context(), api.BackupVerifyRequest{}, nil); err != nil || len(v.Damaged) > 0 || len(all) < 4 {
					t.Errorf("%d moments: %+v, %v", len(all), v, err)
				}
			})
		})
	}
}

func TestRequestsAndBytesOfShipping(t *testing.T) {
	withBase(t, baseInterval, func(s *shippingSite) {
		s.create("large", 200*store.BlockSize)
		s.pass(testInterval)
		s.shipBlock(0) // it repeats the head
		for _, blocks := range []uint64{1, 10, 100} {
			s.bucket.takeCounts()
			for i := range blocks + 5 { // some twice
				s.change("large", i%blocks*2*store.BlockSize, store.BlockSize, false)
			}
			s.pass(testInterval)
			if requests, bytes := s.bucket.takeCounts(); requests < 3 || requests > 4 || float64(bytes) > 1.2*float64(blocks*store.BlockSize) {
				s.Errorf("%d blocks took %d requests and %d bytes", blocks, requests, bytes)
			}
		}
		s.log(events.Flushed{}, nil, s.now())
		s.pass(2 * time.Hour)
		if requests, _ := s.bucket.takeCounts(); requests > 0 {
			s.Errorf("%d requests while idle", requests)
		}
		const intervals = 60 // with an audit, and the process's own listings
		for range intervals {
			s.shipBlock(0)
		}
		if requests, _ := s.bucket.takeCounts(); requests > 4*intervals {
			s.Errorf("%d requests in %d intervals", requests, intervals)
		}
		s.demandCurrent()
	})
}

func TestAgeOfTheNewestMoment(t *testing.T) {
	withBase(t, baseInterval, func(s *shippingSite) {
		s.bucket.set(unreachable)
		if s.pass(time.Hour); s.status().AgeSeconds != 0 || s.status().Late {
			s.Errorf("idle: %+v", s.status())
		}
		s.shipBlock(0)
		s.pass(time.Minute)
		if got := s.status(); !got.Late || got.AgeSeconds < 70 || got.AgeSeconds > 80 || !strings.Contains(got.Error.String(), "away") {
			s.Errorf("70 s after a write: %+v", got)
		}
		s.bucket.set(noOutage)
		s.pass(testInterval)
		s.demandCurrent()
	})
}

func TestFailOverContinuesOrBranches(t *testing.T) {
	withBase(t, time.Minute, func(east *shippingSite) {
		east.shipBlock(0)
		east.change("disk", 0, 1, false)
		east.kill()
		west := east.newSite(east.messages...)
		west.pass(testInterval / 2)
		latest, err := west.choose("", 0)
		if err != nil || latest.Site != west.name || len(west.bucket.under("backups/")) != 1 {
			west.Fatalf("%+v, %v", latest, err)
		}
		west.demandMoment(latest.ID, west.at())

		mirrored := slices.Clone(west.messages)
		lost := west.shipBlock(1)
		west.kill()
		north := west.newSite(mirrored...)
		for range 30 {
			north.shipBlock(2)
		}
		if _, err := north.choose("", 0); !errors.Is(err, choice.ErrCompeting) {
			north.Errorf("both went on: %v", err)
		}
		latest, err = north.choose(west.name, 0)
		north.must(err)
		north.demandMoment(latest.ID, lost)
	})
}

func TestMomentsAreKeptAndThenRemoved(t *testing.T) {
	withBase(t, time.Minute, func(s *shippingSite) {
		var positions []events.Position
		for i := range 40 {
			positions = append(positions, s.shipBlock(uint64(i%4)))
		}
		s.kill()
		b, err := s.choose("", events.InstantOf(time.Now().Add(-time.Minute)))
		s.must(err)
		s.demandMoment(b.ID, positions[len(positions)-6])
		all, err := s.reader.List(s.Context(), api.BackupListRequest{})
		if packs := len(s.bucket.under("blocks/")); err != nil || len(all) > 4 || packs > 24 || all[len(all)-1].ReadBytes == 0 {
			s.Fatalf("%d packs of %+v, %v", packs, all, err)
		}
		for _, base := range all {
			_, err := s.reader.Remove(s.Context(), api.BackupRemoveRequest{IDs: []string{base.ID}})
			s.must(err)
		}
		if left := s.bucket.under(""); len(left) != 1+len(s.bucket.under("removed/")) {
			s.Errorf("%q are left", left)
		}
	})
}

func TestRestoreStopsAtAGap(t *testing.T) {
	for _, folder := range []string{"segments/", "blocks/"} {
		for _, missing := range []bool{true, false} {
			withBase(t, baseInterval, func(s *shippingSite) {
				reached, sound := s.shipBlock(0), s.bucket.under(folder)
				s.shipBlock(1)
				name := slices.DeleteFunc(s.bucket.under(folder), func(name string) bool { return name == sound[0] })[0]
				s.shipBlock(2)
				other, err := s.bucket.Get(s.Context(), sound[0], 0)
				if s.must(errors.Join(err, s.bucket.Put(s.Context(), name, other))); missing {
					s.must(s.bucket.Delete(s.Context(), name))
				} else if _, _, err := s.restore(s.status().ID); !repo.IsLost(err) {
					s.Fatalf("%s has another's content: %v", name, err)
				}
				b, err := s.choose("", 0)
				if err != nil || b.Gap == "" || b.Position != reached {
					s.Fatalf("%s, missing: %t: %+v, %v", name, missing, b, err)
				}
				s.demandMoment(b.ID)
				s.demandSalvage(b.AfterGap, 1)
				v, err := s.reader.verify(s.Context(), api.BackupVerifyRequest{}, nil)
				if s.must(errors.Join(err, s.opened.Reconsider(s.Context()))); len(v.Damaged) != 1 || len(s.reader.Damage()) != 1 {
					s.Errorf("%+v", v)
				}
				s.pass(watchInterval)
				s.shipBlock(3)
				s.pass(3 * testInterval)
				s.demandCurrent()
			})
		}
	}
}

// demandSalvage demands that the salvage of a moment reports a loss, and has the present content but for one block.
func (s *shippingSite) demandSalvage(id string, block int) {
	s.Helper()
	b, err := s.opened.GetToSalvage(s.Context(), id)
	s.must(err)
	got, want := make([]byte, b.Images[0].Size), slices.Clone(s.now()["disk"])
	clear(want[block*store.BlockSize:][:store.BlockSize])
	err = s.opened.Salvage(s.Context(), id, b.Images[0], job.NewMeter(job.Rule{}, job.Fixed(0)), func(_ context.Context, p []byte, offset uint64) error {
		copy(got[offset:], p)
		return nil
	}, func(uint64, uint64) {})
	if err = errors.Join(err, b.Skipped); !repo.IsLost(err) || !slices.Equal(got, want) {
		s.Errorf("the salvage of %s differs, or reports no loss: %v", id, err)
	}
}

func TestIdleShipperReplacesWhatIsGone(t *testing.T) {
	for _, folder := range []string{"segments/", "blocks/", "backups/"} {
		withBase(t, baseInterval, func(s *shippingSite) {
			s.shipBlock(0)
			s.must(s.bucket.Delete(s.Context(), s.bucket.under(folder)[0]))
			s.pass(idleInterval + time.Minute)
			s.demandCurrent()
		})
	}
}

func TestIndexLargerThanAChunkIsSplit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShipping(t, 1, repo.ChunkBytesMin, baseInterval).newSite()
		s.pass(testInterval / 2)
		for i := range 60 {
			s.create(fmt.Sprint("image", i), 512)
		}
		s.shipBlock(0)
		if s.demandCurrent(); len(s.bucket.under("blocks/")) < 3 {
			t.Error(s.bucket.under(""))
		}
	})
}
