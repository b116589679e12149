package backup

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup/choice"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/proto/api"
)

func TestUnreadableBaseCountsUpToItsLastMoment(t *testing.T) {
	withBase(t, baseInterval, func(s *shippingSite) {
		head := s.bucket.under("backups/")[0]
		nightly, _, err := s.restore(s.status().ID)
		s.must(err)
		nightly.ID, nightly.Time, nightly.Continuous = repo.NewID(nightly.Directory, time.Now()), events.InstantOf(time.Now()), repo.Continuous{}
		nightly.Images[0].Size = 0
		_, err = s.opened.Create(s.Context(), nightly, []repo.Content{cutContent{}}, nil)
		s.must(err)
		s.pass(time.Minute)
		s.shipBlock(0)
		s.kill()
		s.must(s.bucket.Put(s.Context(), head, []byte("damaged")))
		if b, err := s.choose("", 0); fault.CodeOf(err) != fault.Corrupt {
			s.Errorf("the latest is %s, %v", b.ID, err)
		}
		if b, err := s.choose("", nightly.Time); b.ID != nightly.ID {
			s.Errorf("before the segment: %s, %v", b.ID, err)
		}
	})
}

// An emptied bucket goes on taking segments.
func TestShipperNoticesAnEmptiedBucket(t *testing.T) {
	withBase(t, baseInterval, func(s *shippingSite) {
		for _, name := range s.bucket.under("") {
			s.must(s.bucket.Delete(s.Context(), name))
		}
		for range watchInterval/testInterval + 3 {
			s.shipBlock(0)
		}
		if got := s.status(); !got.Late {
			s.Fatalf("%+v", got)
		}
		_, err := repo.Init(s.Context(), s.bucket, "secret", repo.Settings{ChunkBytes: repo.ChunkBytesMin, WorkFactor: 1})
		s.must(err)
		s.opened, err = s.reader.open(s.Context())
		s.must(err)
		s.pass(2 * testInterval)
		s.demandCurrent()
	})
}

func TestMomentsOfAQuarantinedImageDoNotExpire(t *testing.T) {
	disk := []string{"disk"}
	bases := []repo.Backup{{ID: "before"}, {ID: "after", Omitted: disk}, {ID: "newest", Omitted: disk}}
	old := func(events.Position, events.Instant) bool { return true }
	if got := superseded(bases, old, func(string) bool { return false }, []repo.Image{{Names: disk}}); len(got) != 1 || got[0].ID != "after" {
		t.Errorf("%+v", got)
	}
}

// loseHead deletes the head of the newest base, and returns the end of its ID.
func (s *shippingSite) loseHead() (run string, putBack func()) {
	heads := s.bucket.under("backups/")
	name := heads[len(heads)-1]
	head, err := s.bucket.Get(s.Context(), name, 0)
	s.must(err)
	s.must(s.bucket.Delete(s.Context(), name))
	_, run, _ = strings.Cut(name, "-")
	return run, func() { s.must(s.bucket.Put(s.Context(), name, head)) }
}

func (s *shippingSite) damagedOf(ids ...string) []api.DamagedBackup {
	v, err := s.reader.verify(s.Context(), api.BackupVerifyRequest{IDs: ids}, nil)
	s.must(err)
	return v.Damaged
}

func TestLostBaseIsNamedAndKept(t *testing.T) {
	for _, segments := range []uint64{1, 9} { // without and with an earlier base
		withBase(t, time.Minute, func(s *shippingSite) {
			for i := range segments {
				s.shipBlock(i)
			}
			moment, ctx := s.status().ID, s.Context()
			s.kill()
			run, putBack := s.loseHead()
			pool := api.BackupChooseRequest{Scope: events.DirectoryName{Pool: "vms", Path: "/"}, Tree: true}
			_, ofPool := s.reader.choose(ctx, pool)
			_, ofDirectory := s.choose("", 0)
			_, ofMoment := s.opened.Get(ctx, moment)
			server, err := repo.OpenReader(ctx, s.bucket, "secret")
			s.must(err)
			all, err := server.List(ctx, "vms/db", choice.Query{}.Chooser(nil))
			s.must(err)
			_, ofServer := choice.Latest(all, "vms/db", choice.Query{})
			for i, err := range []error{ofPool, ofDirectory, ofMoment, ofServer} {
				if fault.CodeOf(err) != fault.Corrupt || !strings.Contains(err.Error(), run) {
					s.Errorf("reader %d: %v", i, err)
				}
			}
			pool.SkipDamaged = true
			out, err := s.reader.choose(ctx, pool)
			if want := map[uint64]string{1: "vms has no usable backup", 9: run}[segments]; !strings.Contains(fmt.Sprint(out.Warnings, err), want) || (err == nil) != (segments > 1) {
				s.Errorf("skipped: %q, %v", out.Warnings, err)
			}
			if len(s.damagedOf()) != 1 || len(s.damagedOf(moment)) != 1 {
				s.Error("a verification misses it")
			}
			if s.reader.refresh(ctx); len(s.reader.unrestorable()) != 1 {
				s.Errorf("the status reports %q", s.reader.unrestorable())
			}
			_, err = s.opened.Prune(ctx)
			s.must(err)
			putBack()
			if s.reader.refresh(ctx); len(s.reader.unrestorable()) != 0 {
				s.Errorf("with its head back, the status reports %q", s.reader.unrestorable())
			}
			s.demandMoment(moment, s.at())

			s.loseHead()
			_, err = s.reader.Remove(ctx, api.BackupRemoveRequest{IDs: []string{s.damagedOf()[0].ID}})
			if left := strings.Join(s.bucket.under(""), " "); err != nil || strings.Count(left, run) != 1 || len(s.damagedOf()) > 0 {
				s.Errorf("after its removal: %s, %v", left, err)
			}
		})
	}
}

func TestLateSegmentOfARemovedBaseIsNoDamage(t *testing.T) {
	withBase(t, baseInterval, func(s *shippingSite) {
		base := s.status().ID
		s.shipBlock(0)
		s.must(s.opened.Remove(s.Context(), base))
		if s.shipBlock(0); len(s.bucket.under("segments/"+base[len(base)-16:])) != 2 || len(s.damagedOf()) > 0 {
			s.Error(s.bucket.under(""))
		}
	})
}

func TestActiveShipperSoonReplacesALostBase(t *testing.T) {
	withBase(t, baseInterval, func(s *shippingSite) {
		s.shipBlock(0)
		s.loseHead()
		for range headIntervals {
			s.shipBlock(1)
		}
		s.demandCurrent()
		latest, err := s.choose("", 0)
		s.must(err)
		s.demandMoment(latest.ID, s.at())
	})
}

func TestPoolIsNotRestoredWithoutAnUnreadableDirectory(t *testing.T) {
	withBase(t, baseInterval, func(s *shippingSite) {
		id := repo.NewID("vms/web", time.Now())
		s.must(s.bucket.Put(s.Context(), "backups/"+id, []byte("damaged")))
		pool := api.BackupChooseRequest{Scope: events.DirectoryName{Pool: "vms", Path: "/"}, Tree: true}
		if _, err := s.reader.choose(s.Context(), pool); fault.CodeOf(err) != fault.Corrupt || !strings.Contains(err.Error(), id) {
			s.Errorf("the pool: %v", err)
		}
		pool.SkipDamaged = true
		if out, err := s.reader.choose(s.Context(), pool); len(out.Backups) != 1 || len(out.LeftOut) != 1 || out.LeftOut[0].Damaged != id || !strings.Contains(fmt.Sprint(out.Warnings), "left out, that of backup "+id) {
			s.Errorf("skipped: %+v, %v", out, err)
		}
		if _, err := s.choose("", 0); err != nil {
			s.Errorf("the other directory: %v", err)
		}
	})
}

// Damage to the header of a segment makes it look like one of another repository, whose base would be pruned.
func TestLostBaseWithOnlyDamagedSegmentsIsNamed(t *testing.T) {
	withBase(t, time.Minute, func(s *shippingSite) {
		for i := range uint64(9) { // up to a base that has data
			s.shipBlock(i)
		}
		s.kill()
		run, _ := s.loseHead()
		for _, name := range s.bucket.under("segments/" + run) {
			sealed, err := s.bucket.Get(s.Context(), name, 0)
			s.must(err)
			stanza := []byte("-> X25519 ")
			s.must(s.bucket.Put(s.Context(), name, bytes.Replace(sealed, stanza, []byte("-> X25518 "), 1)))
		}
		if damaged := s.damagedOf(); len(damaged) != 1 {
			s.Errorf("%+v", damaged)
		}
	})
}
