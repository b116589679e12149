package backups

import (
	"errors"
	"strings"
	"testing"
	"time"

	"tidemark/events"
)

func TestWhenABackupIsOverdue(t *testing.T) {
	const often, weekly, day = 60, 7 * 24 * 3600, 24 * time.Hour
	start := time.Unix(100*weekly, 0)
	runs := func(s *series) { s.late = s.deadline(start, lateTimeout) }
	waits := func(s *series) { s.stale = s.deadline(start, staleTimeout) }
	fails := func(err error, overdue bool) func(*series) {
		return func(s *series) { s.failure, s.overdue = err, overdue }
	}
	for name, c := range map[string]struct {
		every           uint32
		state           func(*series)
		after           time.Duration
		replica, wanted bool
		why             string
	}{
		"it has failed":                  {often, fails(errors.New("gone"), true), 0, false, true, "gone"},
		"only a removal has failed":      {often, fails(errRemoval, false), 0, false, false, "remove"},
		"it was cancelled":               {often, fails(jobError{errCancelled}, true), 0, false, true, "cancelled"},
		"it runs past two times":         {often, runs, time.Hour, false, false, ""},
		"and for over an hour":           {often, runs, time.Hour + 1, false, true, "too slow"},
		"it runs past one time":          {weekly, runs, 7 * day, false, false, ""},
		"and past the next":              {weekly, runs, 14*day + 1, false, true, "too slow"},
		"no snapshot for a day":          {often, waits, day, true, false, ""},
		"nor for 26 hours":               {often, waits, 26*time.Hour + 1, true, true, "no newer snapshot"},
		"no snapshot for one time":       {weekly, waits, 7 * day, true, false, ""},
		"nor for the next":               {weekly, waits, 14*day + 1, true, true, "no newer snapshot"},
		"it takes its own snapshots":     {often, waits, 99 * day, false, false, ""},
		"the snapshot has come, at last": {often, func(s *series) { waits(s); s.late = start.Add(3 * day) }, 2 * day, true, false, ""},
	} {
		s := &series{}
		if err := s.useCalendar(Plan{Settings: events.ScheduleSettings{EverySeconds: c.every}}); err != nil {
			t.Fatal(err)
		}
		c.state(s)
		if overdue, why := s.trouble(start.Add(c.after), c.replica); overdue != c.wanted || !strings.Contains(why, c.why) || (why == "") != (c.why == "") {
			t.Errorf("%s: overdue: %v, %q", name, overdue, why)
		}
	}
}
