package schedule

import (
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

type settings = events.ScheduleSettings

const minuteLayout = "2006-01-02 15:04"

// utc parses a time to the minute.
func utc(t *testing.T, text string) time.Time {
	t.Helper()
	at, err := time.Parse(minuteLayout, text)
	if err != nil {
		t.Fatal(err)
	}
	return at
}

func calendar(t *testing.T, s settings) Calendar {
	t.Helper()
	c, err := NewCalendar(s)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestTimes(t *testing.T) {
	berlin := func(line string) settings { return settings{Cron: line, TimeZone: "Europe/Berlin"} }
	for name, c := range map[string]struct {
		settings
		times string // in UTC: a start, and the times that follow
	}{
		"an interval":          {settings{EverySeconds: 6 * 3600}, "2026-03-01 07:13, 2026-03-01 12:00, 2026-03-01 18:00"},
		"a word":               {berlin("@Daily"), "2026-01-01 12:00, 2026-01-01 23:00, 2026-01-02 23:00"},
		"Sunday as 7":          {settings{Cron: "0 0 * * 7"}, "2026-03-02 00:00, 2026-03-08 00:00"},
		"day or weekday":       {settings{Cron: "0 0 3 * FRI"}, "2026-03-01 00:00, 2026-03-03 00:00, 2026-03-06 00:00"},
		"odd days and weekday": {settings{Cron: "0 0 */2 * fri"}, "2026-03-01 00:00, 2026-03-13 00:00, 2026-03-27 00:00"},
		"from hour 24":         {settings{Cron: "0 24-2/2 * * *"}, "2026-03-01 12:00, 2026-03-02 00:00, 2026-03-02 02:00, 2026-03-03 00:00"},
		"up to day 0":          {settings{Cron: "0 0 2,30-0 * *"}, "2026-03-03 00:00, 2026-03-30 00:00, 2026-03-31 00:00, 2026-04-02 00:00"},
		"up to month 0":        {settings{Cron: "0 0 1 NOV-0 *"}, "2026-03-01 00:00, 2026-11-01 00:00, 2026-12-01 00:00, 2027-11-01 00:00"},
		"from weekday 8":       {settings{Cron: "0 0 * * 8-mon"}, "2026-03-03 00:00, 2026-03-08 00:00, 2026-03-09 00:00, 2026-03-15 00:00"},
		"an empty range":       {settings{Cron: "0 25-0,3 * * *"}, "2026-03-01 12:00, 2026-03-02 03:00, 2026-03-03 03:00"},
		"no day, or a weekday": {settings{Cron: "0 0 40-1 * fri"}, "2026-03-01 00:00, 2026-03-06 00:00, 2026-03-13 00:00"},
		"over the weekend":     {settings{Cron: "0 0 * * fri-mon/2"}, "2026-03-05 00:00, 2026-03-06 00:00, 2026-03-08 00:00, 2026-03-13 00:00"},
		"a leap day":           {berlin("0 12 29 2 *"), "2096-03-01 00:00, 2104-02-29 11:00"},
		"a skipped time":       {berlin("30 2 * * *"), "2026-03-28 00:00, 2026-03-28 01:30, 2026-03-29 01:00, 2026-03-30 00:30"},
		"two skipped times":    {berlin("0,30 2,3 * * *"), "2026-03-29 00:00, 2026-03-29 01:00, 2026-03-29 01:30, 2026-03-30 00:00"},
		"a repeated time":      {berlin("30 2 * * *"), "2026-10-24 12:00, 2026-10-25 00:30, 2026-10-26 01:30"},
		"from a repeated hour": {berlin("30 2 * * *"), "2026-10-25 01:10, 2026-10-26 01:30"},
		"hourly in spring":     {berlin("30 * * * *"), "2026-03-29 00:00, 2026-03-29 00:30, 2026-03-29 01:30"},
		"hourly in autumn":     {berlin("30 * * * *"), "2026-10-25 00:00, 2026-10-25 00:30, 2026-10-25 01:30, 2026-10-25 02:30"},
		"a skipped midnight":   {settings{Cron: "@daily", TimeZone: "America/Sao_Paulo"}, "2018-11-03 12:00, 2018-11-04 03:00, 2018-11-05 02:00"},
		"half an hour":         {settings{Cron: "15 2 * * *", TimeZone: "Australia/Lord_Howe"}, "2026-10-03 00:00, 2026-10-03 15:30, 2026-10-04 15:15"},
		"a leap year's end":    {berlin("0 12 * * *"), "2040-12-30 12:00, 2040-12-31 11:00, 2041-01-01 11:00"},
	} {
		times, cal := strings.Split(c.times, ", "), calendar(t, c.settings)
		for i, text := range times[1:] {
			want := utc(t, text)
			if got := cal.Next(utc(t, times[i])); !got.Equal(want) {
				t.Errorf("%s: after %s comes %v, want %v", name, times[i], got, want)
			}
			if got := cal.latest(cal.Next(want).Add(-time.Millisecond)); !got.Equal(want) {
				t.Errorf("%s: the latest time is %v, want %v", name, got, want)
			}
		}
	}
}

func TestUpcoming(t *testing.T) {
	for _, s := range []settings{{EverySeconds: 3600}, {Cron: "0 * * * *", TimeZone: "Europe/Berlin"}} {
		for name, c := range map[string][3]string{ // done, now, and the result
			"not due yet":             {"2026-05-01 10:00", "2026-05-01 10:59", "2026-05-01 11:00"},
			"due":                     {"2026-05-01 10:00", "2026-05-01 11:00", "2026-05-01 11:00"},
			"one of many is made up":  {"2026-05-01 10:00", "2026-05-03 07:20", "2026-05-03 07:00"},
			"a slow clock":            {"2026-05-01 10:00", "2026-05-01 09:55", "2026-05-01 11:00"},
			"back, skipping no time":  {"2026-05-01 10:00", "2026-05-01 09:10", "2026-05-01 11:00"},
			"far forward":             {"2026-05-01 10:00", "2126-05-01 10:30", "2126-05-01 10:00"},
			"back from far forward":   {"2126-05-01 10:00", "2026-05-01 10:30", "2026-05-01 10:00"},
			"a clock that is not set": {"2026-05-01 10:00", "1970-01-01 00:01", "1970-01-01 00:00"},
		} {
			if got := calendar(t, s).Upcoming(utc(t, c[0]), utc(t, c[1])); !got.Equal(utc(t, c[2])) {
				t.Errorf("%s, %s: %v, want %s", WhenText(s), name, got, c[2])
			}
		}
	}
}

func TestClockThatIsSetBackStopsNoFrequentSchedule(t *testing.T) {
	c, done := calendar(t, settings{EverySeconds: 60}), utc(t, "2026-05-01 10:00")
	for now, want := range map[string]string{"2026-05-01 09:58": "2026-05-01 10:01", "2026-05-01 09:51": "2026-05-01 09:51"} {
		if got := c.Upcoming(done, utc(t, now)); !got.Equal(utc(t, want)) {
			t.Errorf("at %s: %v, want %s", now, got, want)
		}
	}
}

func TestBadSettingsNameTheirCause(t *testing.T) {
	for cause, all := range map[string][]settings{
		"either":      {{}, {EverySeconds: 5, Cron: "@daily"}},
		"from 5s":     {{EverySeconds: 4}, {EverySeconds: 1<<32 - 1}},
		"five fields": {{Cron: "0 0 2 * * *"}, {Cron: "daily"}, {Cron: " "}, {Cron: "@every 1s"}, {Cron: "0 2 * * * /bin/true"}},
		"cron line":   {{Cron: "60 * * * *"}, {Cron: "*/0 * * * *"}, {Cron: "@reboot"}, {Cron: "@triggered"}, {Cron: ", * * * *"}},
		`the hour "`:  {{Cron: "0 24-2/3 * * *"}, {Cron: "0 24-2/0 * * *"}, {Cron: "0 24 * * *"}, {Cron: "0 30-0/99999999999999999999,3 * * *"}},
		`the weekday "Sunday" is not valid: use numbers from 0 to 7, or names like sun`: {{Cron: "0 2 * * Sunday"}},
		`the day "L" is not valid: use numbers from 1 to 31,`:                           {{Cron: "0 2 L * *"}},
		`the hour "*/24" is not valid`:                                                  {{Cron: "0 */24 * * *"}},
		"no time":                                                                       {{Cron: "0 25-0 * * *"}},
		"no date":                                                                       {{Cron: "0 0 30 2 *"}},
		"of its own":                                                                    {{Cron: "CRON_TZ=UTC 0 2 * *"}},
		"longer":                                                                        {{Cron: strings.Repeat("1,", 200) + "1 * * * *"}},
		"not known":                                                                     {{EverySeconds: 5, TimeZone: "Europe/Berlim"}, {EverySeconds: 5, TimeZone: "../passwd"}, {EverySeconds: 5, TimeZone: "+02:00"}},
		"may differ":                                                                    {{EverySeconds: 5, TimeZone: "Local"}},
		"add up":                                                                        {{EverySeconds: 5, Last: 4000, Daily: 96}},
	} {
		for _, s := range all {
			if err := Check("a", s); fault.CodeOf(err) != fault.Usage || !strings.Contains(err.Error(), cause) {
				t.Errorf("%+v: %v, want %q", s, err, cause)
			}
		}
	}
	for _, name := range []string{"", "a/b", "a@b", strings.Repeat("n", events.ScheduleNameMax+1)} {
		if err := Check(name, settings{EverySeconds: 5}); fault.CodeOf(err) != fault.Usage {
			t.Errorf("name %q: %v", name, err)
		}
	}
}

// kept adds the times to a series one by one, prunes it after each as a schedule does, and returns what is left.
func kept(times []time.Time, keep events.KeepCounts, zone *time.Location) string {
	var series []time.Time
	for _, at := range times {
		series = append(series, at)
		expired := Expired(series, func(t time.Time) time.Time { return t }, keep, zone)
		series = slices.DeleteFunc(series, func(t time.Time) bool { return slices.Contains(expired, t) })
	}
	var texts []string
	for _, at := range series {
		texts = append(texts, at.Format(minuteLayout))
	}
	return strings.Join(texts, ", ")
}

func TestRetention(t *testing.T) {
	var times []time.Time // each half hour, until shortly after the end of summer time, on a Sunday
	for at := utc(t, "2026-08-20 00:00"); !at.After(utc(t, "2026-10-25 02:00")); at = at.Add(30 * time.Minute) {
		times = append(times, at)
	}
	berlin := calendar(t, settings{EverySeconds: 5, TimeZone: "Europe/Berlin"}).Zone()
	for keep, want := range map[events.KeepCounts]string{
		{Last: 2}:                       "2026-10-25 01:30, 2026-10-25 02:00",
		{Hourly: 3}:                     "2026-10-25 00:30, 2026-10-25 01:30, 2026-10-25 02:00",
		{Daily: 2}:                      "2026-10-24 21:30, 2026-10-25 02:00",
		{Weekly: 2}:                     "2026-10-18 21:30, 2026-10-25 02:00",
		{Monthly: 9}:                    "2026-08-31 21:30, 2026-09-30 21:30, 2026-10-25 02:00",
		{Last: 2, Daily: 2, Monthly: 2}: "2026-09-30 21:30, 2026-10-24 21:30, 2026-10-25 01:30, 2026-10-25 02:00",
	} {
		if got := kept(times, keep, berlin); got != want {
			t.Errorf("%s: kept %s, want %s", KeepText(keep), got, want)
		}
	}
	if got := kept(times[:2], events.KeepCounts{}, berlin); got != "2026-08-20 00:00, 2026-08-20 00:30" {
		t.Errorf("without a count: kept %s", got)
	}
}

func TestWrongClockCostsOnePeriod(t *testing.T) {
	for _, year := range []string{"1970", "2126"} {
		var times []time.Time
		for _, text := range []string{"2026-05-01 10:00", "2026-05-02 10:00", "2026-05-03 10:00", year + "-01-01 10:00", year + "-01-01 11:00", "2026-05-04 10:00"} {
			times = append(times, utc(t, text))
		}
		want := "2026-05-02 10:00, 2026-05-03 10:00, " + year + "-01-01 11:00, 2026-05-04 10:00"
		if got := kept(times, events.KeepCounts{Last: 1, Daily: 4}, time.UTC); got != want {
			t.Errorf("kept %s, want %s", got, want)
		}
	}
}

// Two programs that set the clock disagree, so it jumps to and fro.
func TestClockThatJumpsOftenCostsOnePeriod(t *testing.T) {
	times := []time.Time{utc(t, "2026-05-01 10:00"), utc(t, "2026-05-02 10:00")}
	for _, hour := range []string{"10", "11", "12", "13"} {
		times = append(times, utc(t, "1970-01-01 "+hour+":00"), utc(t, "2026-05-03 "+hour+":00"))
	}
	want := "2026-05-01 10:00, 2026-05-02 10:00, 1970-01-01 13:00, 2026-05-03 13:00"
	if got := kept(times, events.KeepCounts{Daily: 4}, time.UTC); got != want {
		t.Errorf("kept %s, want %s", got, want)
	}
}

func TestNearestTreeApplies(t *testing.T) {
	var trees Trees
	for _, f := range []events.TreeScheduleSet{{Path: "/", Name: "a"}, {Path: "/", Name: "b"}, {Path: "/prod", Name: "a"}} {
		f.Pool = "vms"
		trees.Evolve(&f)
	}
	roots := func(pool, path string) string {
		found := trees.For(events.DirectoryName{Pool: pool, Path: path})
		return found["a"].Path + " " + found["b"].Path
	}
	for path, want := range map[string]string{"/": "/ /", "/prod": "/prod /", "/prod/db": "/prod /", "/production": "/ /"} {
		if got := roots("vms", path); got != want {
			t.Errorf("%s has the schedules of %q, want %q", path, got, want)
		}
	}
	trees.Evolve(&events.TreeScheduleRemoved{Pool: "vms", Path: "/prod", Name: "a"})
	if got, other := roots("vms", "/prod/db"), roots("other", "/prod"); got != "/ /" || other != " " || len(trees.All()) != 2 {
		t.Errorf("after a removal: %q, in another pool %q, in all %v", got, other, trees.All())
	}
}

func TestTexts(t *testing.T) {
	got := WhenText(settings{EverySeconds: 90005}) + "; " + WhenText(settings{Cron: "@daily"}) + "; " + KeepText(events.KeepCounts{Last: 3, Weekly: 1})
	if want := "every 1d1h5s; @daily (UTC); 3 last, 1 weekly"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}
