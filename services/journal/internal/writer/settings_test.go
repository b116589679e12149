package writer

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

func TestDue(t *testing.T) {
	hold := func(change func(*Settings)) Settings {
		s := DefaultSettings()
		s.FlushAge = time.Second
		change(&s)
		return s
	}
	for _, c := range []struct {
		name     string
		settings Settings
		entries  int
		bytes    int
		age      time.Duration
		due      bool
		wait     time.Duration
	}{
		{"by count, one of two", hold(func(s *Settings) { s.FlushEntries = 2 }), 1, 100, 0, false, time.Second},
		{"by count, two of two", hold(func(s *Settings) { s.FlushEntries = 2 }), 2, 100, 0, true, 0},
		{"by bytes, one of 7", hold(func(s *Settings) { s.FlushBytes = 10 }), 1, 7, 0, false, time.Second},
		{"by bytes, two of 7", hold(func(s *Settings) { s.FlushBytes = 10 }), 2, 14, 0, true, 0},
		{"by age, not yet", hold(func(*Settings) {}), 9, 900, 900 * time.Millisecond, false, 100 * time.Millisecond},
		{"by age", hold(func(*Settings) {}), 1, 1, time.Second, true, 0},
		{"nothing is held back", DefaultSettings(), 1, 1, 0, true, 0},
	} {
		if due, wait := c.settings.due(c.entries, c.bytes, c.age); due != c.due || wait != c.wait {
			t.Errorf("%s: %v after %v", c.name, due, wait)
		}
	}
	for _, c := range []struct {
		age            time.Duration
		writethrough   bool
		flushed, holds bool
	}{
		{0, false, true, false},
		{1, false, false, true},
		{1, true, false, false},
		{1, true, true, true},
	} {
		s := Settings{FlushAge: c.age, WritethroughUntilFlush: c.writethrough}
		if got := s.delaysBatches(c.flushed); got != c.holds {
			t.Errorf("%+v: holds back %v", c, got)
		}
	}
}

func TestSettingsCheck(t *testing.T) {
	if err := DefaultSettings().Check(); err != nil {
		t.Fatal(err)
	}
	for _, change := range []func(*Settings){
		func(s *Settings) { s.FlushBytes = 0 },
		func(s *Settings) { s.FlushBytes = events.BatchBytesMax + 1 },
		func(s *Settings) { s.FlushEntries = -1 },
		func(s *Settings) { s.FlushAge = -1 },
		func(s *Settings) { s.FlushAge = time.Hour },
		func(s *Settings) { s.MaxInFlight = 0 },
		func(s *Settings) { s.MaxInFlight = 2 },
		func(s *Settings) { s.PayloadBytes = 511 },
		func(s *Settings) { s.PayloadBytes = events.PayloadMax + 1 },
	} {
		s := DefaultSettings()
		change(&s)
		if err := s.Check(); fault.CodeOf(err) != fault.Usage {
			t.Errorf("%+v: %v", s, err)
		}
	}
}
