package backup

import (
	"strings"
	"testing"
	"time"

	"tidemark/internal/feature/backup/repo"
)

// withHourlyVerification runs a test after the first verification, and one more segment.
func withHourlyVerification(t *testing.T, test func(*shippingSite)) {
	withBase(t, baseInterval, func(s *shippingSite) {
		s.setSchedule(time.Hour)
		s.runner.Wake()
		s.pass(time.Minute + testInterval/2)
		if s.shipBlock(0); s.runner.LastOf("s").Verified == 0 {
			s.Fatal("it has not verified")
		}
		test(s)
	})
}

func TestScheduledVerificationMakesTheShipperCheckItsNewestSegment(t *testing.T) {
	withHourlyVerification(t, func(s *shippingSite) {
		for _, name := range s.bucket.under("segments/") {
			s.must(s.bucket.Delete(s.Context(), name))
		}
		s.pass(time.Hour)
		s.demandCurrent()
	})
}

func TestScheduledVerificationReportsALostBaseUntilItIsBackOrRemoved(t *testing.T) {
	for _, removes := range []bool{false, true} {
		withHourlyVerification(t, func(s *shippingSite) {
			run, putBack := s.loseHead()
			s.pass(time.Hour)
			s.kill()
			s.start()
			s.pass(time.Minute)
			if last := s.runner.LastOf("s"); !strings.Contains(last.Error.String(), "backups/*-"+run) {
				s.Errorf("while it is lost: %+v", last)
			}
			if removes {
				s.must(s.opened.Remove(s.Context(), s.damagedOf()[0].ID))
			} else {
				putBack()
			}
			s.pass(watchInterval + clockInterval)
			if last := s.runner.LastOf("s"); last.Error != "" {
				s.Errorf("afterwards: %+v", last)
			}
		})
	}
}

func TestPrimaryVerifiesTheBasesThatItMadeAsAReplica(t *testing.T) {
	withHourlyVerification(t, func(s *shippingSite) {
		base, _, err := s.restore(s.status().ID)
		s.must(err)
		base.ID, base.Images[0].Size = repo.NewID(base.Directory, time.Now()), 0
		base.Continuous = repo.Continuous{Base: base.ID, Series: s.runner.seriesOf(s.runner.opening, Plan{Name: "s", BackupOnly: true})}
		verify := func() int {
			p, _ := s.runner.opening.plan("s")
			result, err := s.runner.opening.series["s"].verify(s.Context(), p)
			s.must(err)
			return result.Backups
		}
		before := verify()
		_, err = s.opened.Create(s.Context(), base, []repo.Content{cutContent{}}, nil)
		s.must(err)
		if after := verify(); after != before+1 {
			s.Errorf("it has read %d backups, and %d without that base", after, before)
		}
	})
}
