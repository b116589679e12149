package backup

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
)

func TestWhenABackupIsOverdue(t *testing.T) {
	const often, weekly, day = 60, 7 * 24 * 3600, 24 * time.Hour
	start := time.Unix(100*weekly, 0)
	runs := func(s *series) { s.late = s.calendar.Deadline(start, lateTimeout) }
	waits := func(s *series) { s.images.included = []repo.Image{{Names: []string{"a"}}} }
	fails := func(err error, overdue bool) func(*series) {
		return func(s *series) { s.failure, s.overdue = err, overdue }
	}
	_, unknown := NewRunner(Config{Repositories: &Repositories{}}).knownRepository("r")
	for name, c := range map[string]struct {
		every           uint32
		state           func(*series)
		after           time.Duration
		replica, wanted bool
		why             string
	}{
		"it has failed":                 {often, fails(errors.New("gone"), true), 0, false, true, "gone"},
		"only a removal has failed":     {often, fails(errRemoval, false), 0, false, false, "remove"},
		"its repository was just added": {often, fails(unknown, true), 0, false, false, ""},
		"it was cancelled":              {often, fails(jobError{job.ErrCancelled}, true), 0, false, true, "cancelled"},
		"it runs past two times":        {often, runs, time.Hour, false, false, ""},
		"and for over an hour":          {often, runs, time.Hour + 1, false, true, "too slow"},
		"it runs past one time":         {weekly, runs, 7 * day, false, false, ""},
		"and past the next":             {weekly, runs, 14*day + 1, false, true, "too slow"},
		"no snapshot for a day":         {often, waits, day, true, false, ""},
		"nor for 26 hours":              {often, waits, 26*time.Hour + 1, true, true, "no newer snapshot"},
		"no snapshot for one time":      {weekly, waits, 7 * day, true, false, ""},
		"nor for the next":              {weekly, waits, 14*day + 1, true, true, "no newer snapshot"},
		"nothing seems due for an hour": {often, waits, time.Hour, false, false, ""},
		"nor afterwards":                {often, waits, time.Hour + 1, false, true, "no recent backup"},
		"there are no images":           {often, func(*series) {}, 99 * day, false, false, ""},
	} {
		s, p := &series{Runner: NewRunner(Config{})}, Plan{BackupOnly: c.replica, Settings: events.ScheduleSettings{EverySeconds: c.every, Backup: events.BackupSettings{Repo: "r"}}}
		if err := s.useCalendar(p); err != nil {
			t.Fatal(err)
		}
		made := events.InstantOf(start)
		s.listed = s.listed.update("r", s.calendar, []repo.Backup{{ID: "b", Time: made, Scheduled: repo.Scheduled{Due: made}}}, start)
		c.state(s)
		if got := s.assess(p, s.listed.backups[0], none, start.Add(c.after)); got.Overdue != c.wanted || !strings.Contains(got.Error.String(), c.why) || (got.Error == "") != (c.why == "") {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestSlowListingForgetsNoNewerBackup(t *testing.T) {
	var p presence
	p.add(time.Unix(1, 0), repo.Backup{ID: "removed"})
	p.add(time.Unix(4, 0), repo.Backup{ID: "new"})
	p.replace(time.Unix(3, 0), nil)
	p.replace(time.Unix(2, 0), []string{"removed"})
	if p.lacks("new") || !p.lacks("removed") {
		t.Error(p.seen)
	}
}

func TestFirstBackupIsDueFromTheFirstImageAcrossRestarts(t *testing.T) {
	cfg, start := Config{FS: vfs.OS(), Folder: t.TempDir()}, time.Unix(1e9, 0)
	p := Plan{Name: "s", Settings: events.ScheduleSettings{EverySeconds: 60, Backup: events.BackupSettings{Repo: "r"}}}
	var s *series
	for _, step := range []struct {
		hour, images     int
		restart, overdue bool
	}{{0, 0, true, false}, {5, 1, false, false}, {6, 1, true, false}, {7, 1, true, true}} {
		now := start.Add(time.Duration(step.hour) * time.Hour)
		if step.restart {
			s = &series{Runner: NewRunner(cfg)}
			s.load()
		}
		if err := s.useCalendar(p); err != nil {
			t.Fatal(err)
		}
		s.setImages(p, inventory{included: slices.Repeat([]repo.Image{{Names: []string{"a"}}}, step.images)}, now)
		s.listed = s.listed.update("r", s.calendar, nil, now)
		if got := s.assess(p, good{}, none, now); got.Overdue != step.overdue {
			t.Errorf("%+v: %+v", step, got)
		}
	}
}

func TestImageThatDropsOutOfTheSnapshotsIsReported(t *testing.T) {
	images := []repo.Image{{UUID: "1", Names: []string{"kept"}}, {UUID: "2", Names: []string{"dropped"}}, {UUID: "3", Names: []string{"new"}}}
	all := []repo.Backup{
		{Images: images[:2]}, {Images: images[:1], OmittedWhy: map[string]string{"dropped": api.OmittedAbsent, "new": api.OmittedAbsent}}, {Images: images},
	}
	var l listing
	for i, want := range [][]string{nil, {"dropped"}, nil} {
		l = l.update("r", l.calendar, all[:i+1], time.Time{})
		if got := (inventory{included: images}).omitted(l); !slices.Equal(got.OmittedAbsent, want) {
			t.Errorf("after backup %d: %+v", i, got)
		}
	}
}
