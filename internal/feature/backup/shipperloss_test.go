package backup

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/feature/backup/repo"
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
	if got := superseded(bases, time.Now(), func(string) bool { return false }, []repo.Image{{Names: disk}}); len(got) != 1 || got[0].ID != "after" {
		t.Errorf("%+v", got)
	}
}
