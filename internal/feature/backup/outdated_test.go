package backup

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/schedule"
	"tidemark/internal/proto/api"
)

func TestOldestDataThatCountAsARun(t *testing.T) {
	const day = 24 * time.Hour
	calendar, err := schedule.NewCalendar(events.ScheduleSettings{Cron: "@daily"})
	if err != nil {
		t.Fatal(err)
	}
	midnight := time.Unix(0, 0).Add(20000 * day)
	for what, c := range map[string]struct {
		run    runAt
		before time.Duration
	}{
		"by the calendar":    {runAt{due: midnight}, day},
		"by a command":       {runAt{due: midnight.Add(15 * time.Hour)}, day},
		"at a delayed copy":  {runAt{due: midnight, delay: 6 * time.Hour}, 30 * time.Hour},
		"the first, not fed": {runAt{due: midnight, unfedSince: events.InstantOf(midnight.Add(-time.Hour))}, time.Hour},
	} {
		if got := midnight.Sub(c.run.oldest(calendar).Time()); got != c.before {
			t.Errorf("%s: %v before midnight, want %v", what, got, c.before)
		}
	}
}

// snapshot takes a snapshot of the whole directory.
func (s *shippingSite) snapshot(name string) {
	e := events.SnapshotsCreated{Name: name, First: s.store.NextSnapshotID(), Group: true}
	for _, info := range s.store.Images() {
		e.Images = append(e.Images, info.ID)
	}
	s.operate(e, func(contents) {})
	s.runner.cfg.Wakeup.Notify()
}

// startHourly restarts the site with a schedule that only makes backups.
func (s *shippingSite) startHourly(keep events.KeepCounts) {
	s.kill()
	settings := events.ScheduleSettings{EverySeconds: 3600, Backup: events.BackupSettings{Repo: "vault", KeepCounts: keep}}
	s.siteSchedules = map[string]events.TreeScheduleSet{"hourly": {Settings: settings, At: events.InstantOf(time.Now())}}
	s.start()
}

func (s *shippingSite) hourlyBackups() []api.Backup {
	all, err := s.reader.List(s.Context(), api.BackupListRequest{Label: "hourly"})
	s.must(err)
	return all
}

func TestOutdatedSnapshotDoesNotCountAsARun(t *testing.T) {
	withBase(t, baseInterval, func(s *shippingSite) {
		demand := func(when string, outdated bool, snapshots ...string) {
			t.Helper()
			schedules, _ := s.runner.Describe()
			last, all := schedules[0].LastBackup, s.hourlyBackups()
			stored := slices.EqualFunc(all, snapshots, func(b api.Backup, name string) bool { return b.Snapshot == name })
			if !stored || last.Overdue != outdated || strings.Contains(last.Error.String(), "no recent snapshot") != outdated {
				t.Fatalf("%s: %+v; %d backups", when, last, len(all))
			}
		}
		s.snapshot("old")
		s.pass(3 * time.Hour)
		s.startHourly(events.KeepCounts{})
		s.pass(90 * time.Minute) // a run waits half a period for the snapshot of the directory's other schedule
		demand("the first run", true, "old")
		s.kill()
		s.start()
		s.pass(10 * time.Minute)
		demand("after a restart", true, "old")
		s.snapshot("new")
		s.pass(time.Minute)
		demand("the run was still due", false, "old", "new")
		s.pass(time.Hour)
		demand("newer than the previous run", false, "old", "new")
		s.pass(50 * time.Minute)
		demand("older than the previous run", true, "old", "new")
	})
}

// A replica that catches up gets one old snapshot after the other.
func TestOutdatedBackupsDisplaceNoRun(t *testing.T) {
	withBase(t, baseInterval, func(s *shippingSite) {
		demand := func(when string, want ...string) {
			t.Helper()
			if got := lists.Map(s.hourlyBackups(), func(b api.Backup) string { return b.Snapshot }); !slices.Equal(got, want) {
				t.Errorf("%s: %q, want %q", when, got, want)
			}
		}
		replay := func(name string) {
			s.lag = 3 * time.Hour
			s.snapshot(name)
			s.lag = 0
			s.pass(time.Minute)
		}
		s.startHourly(events.KeepCounts{Last: 1})
		s.snapshot("good")
		s.pass(5*time.Hour + 40*time.Minute)
		replay("a")
		replay("b")
		s.kill()
		s.start()
		replay("c")
		demand("one run", "good", "a")
		s.pass(time.Hour)
		demand("the next run", "good", "c")
		s.snapshot("fresh")
		s.pass(time.Minute)
		demand("caught up", "fresh")
	})
}

func TestAgeOfAMomentIncludesTheLag(t *testing.T) {
	unknown := api.Lag{Unknown: true}
	for what, c := range map[string]struct {
		age, want   float64
		then, now   api.Lag
		wantUnknown bool
	}{
		"all is shipped":               {then: unknown, now: api.Lag{Seconds: 3}, want: 3},
		"it has caught up since":       {age: 5, then: api.Lag{Seconds: 30}, want: 35},
		"the lag is unknown":           {now: unknown, wantUnknown: true},
		"it was unknown at the upload": {age: 5, then: unknown, want: 5, wantUnknown: true},
	} {
		got := api.ContinuousBackup{ID: "moment", AgeSeconds: c.age}
		if addLag(&got, c.then, c.now); got.AgeSeconds != c.want || got.AgeUnknown != c.wantUnknown {
			t.Errorf("%s: %+v", what, got)
		}
	}
}

func TestBackupHasTheNamesOfItsSnapshot(t *testing.T) {
	withBase(t, baseInterval, func(s *shippingSite) {
		s.create("logs", 512)
		s.change("logs", 0, 512, false)
		s.startHourly(events.KeepCounts{})
		s.snapshot("n")
		want := s.now()
		for _, step := range [][2]string{{"disk", "t"}, {"logs", "disk"}, {"t", "logs"}} {
			image, _ := s.store.Lookup(step[0])
			s.operate(events.ImageRenamed{Image: image.ID(), From: step[0], To: step[1]}, func(contents) {})
		}
		s.pass(90 * time.Minute)
		_, got, err := s.restore(s.hourlyBackups()[0].ID)
		if s.must(err); !maps.EqualFunc(got, want, slices.Equal) {
			t.Errorf("disk has %d bytes, and logs %d", len(got["disk"]), len(got["logs"]))
		}
	})
}
