package schedule

import (
	"errors"
	"fmt"
	"sort"
	"strings"
	"time"
	_ "time/tzdata" // containers and small hosts have no zone files

	cron "github.com/netresearch/go-cron"

	"tidemark/events"
)

const (
	// IntervalMin is the shortest interval of a schedule.
	IntervalMin = 5 * time.Second
	// IntervalMax is the longest.
	IntervalMax = 366 * 24 * time.Hour
	// textMax bounds a cron line and the name of a zone, in bytes.
	textMax = 255
	// gapYearsMax exceeds the longest time between two times of a cron line: 29 February on a given weekday may be 40 years
	// apart.
	gapYearsMax = 41
	// skewMax is how far a clock may be set back, or lag that of the previous owner, and be waited for.
	skewMax = 10 * time.Minute
)

// Calendar is the series of times at which a schedule is due. They are whole seconds.
type Calendar struct {
	zone   *time.Location
	every  int64         // seconds; zero for a cron line
	line   cron.Schedule // gets and returns the readings of a wall clock, as times in UTC
	hourly bool          // the line names every hour
}

// NewCalendar returns the calendar of a schedule, or what is wrong with its interval, cron line or time zone.
func NewCalendar(s events.ScheduleSettings) (Calendar, error) {
	zone, err := loadZone(s.TimeZone)
	c := Calendar{zone: zone, every: int64(s.EverySeconds)}
	every := time.Duration(s.EverySeconds) * time.Second
	switch {
	case err != nil: // the zone is wrong
	case (every == 0) == (s.Cron == ""): // neither is set, or both are
		err = errors.New("a schedule has either an interval or a cron line")
	case every != 0:
		err = CheckInterval(every)
	default:
		if err = c.parse(s.Cron); err != nil {
			err = fmt.Errorf("cron line %.60q: %w", s.Cron, err)
		}
	}
	return c, err
}

// CheckInterval returns an error unless a schedule can have an interval.
func CheckInterval(every time.Duration) error {
	if every < IntervalMin || every > IntervalMax || every%time.Second != 0 {
		return fmt.Errorf("an interval of %v: it must be whole seconds, from 5s to 366d", every)
	}
	return nil
}

func loadZone(name string) (*time.Location, error) {
	if name == "Local" || name == "localtime" {
		return nil, fmt.Errorf("time zone %q: it may differ from node to node, so name it, like Europe/Berlin", name)
	}
	if len(name) <= textMax {
		if zone, err := time.LoadLocation(name); err == nil {
			return zone, nil
		}
	}
	return nil, fmt.Errorf("time zone %.60q is not known: write it like Europe/Berlin or UTC, with its capitals", name)
}

// parse sets the calendar's cron line, or returns what is wrong with it.
func (c *Calendar) parse(line string) error {
	fields := strings.Fields(line)
	isWord := len(fields) == 1 && line[0] == '@'
	switch {
	case len(line) > textMax:
		return fmt.Errorf("it is longer than %d bytes", textMax)
	case strings.Contains(strings.ToUpper(line), "TZ="):
		return errors.New("give the time zone as a setting of its own")
	case len(fields) != 5 && !isWord:
		return errors.New("it needs five fields (minute, hour, day, month, weekday), like '30 2 * * *', or a word like @daily")
	}

	// As in crontab(5), a line that restricts both the day and the weekday matches either.
	parser := cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor | cron.DowOrDom)
	parsed, err := parser.WithMaxSearchYears(gapYearsMax).Parse(strings.ToLower(line))
	if err != nil {
		return err
	}
	spec, ok := parsed.(*cron.SpecSchedule)
	if !ok || spec.Minute == 0 || spec.Hour == 0 {
		return errors.New("it matches no time")
	}

	// For cron, unlike the library, a day or weekday like */2 is no restriction. The library marks that with its star bit.
	const everyHour, star = 1<<24 - 1, 1 << 63
	if !isWord && (fields[2][0] == '*' || fields[4][0] == '*') {
		spec.Dom |= star
	}
	spec.Location = time.UTC
	if spec.Next(time.Unix(0, 0)).IsZero() {
		return errors.New("it matches no date")
	}
	c.line = spec
	c.hourly = spec.Hour&everyHour == everyHour
	return nil
}

// Zone returns the schedule's time zone.
func (c Calendar) Zone() *time.Location { return c.zone }

// Next returns the first time after t, in UTC. The times of an interval are its multiples since 1970, so they are the
// same at every node. A time of a cron line that summer time skips is due when the clocks have changed, and one that
// occurs twice is due the first time. A line that names every hour simply follows the clocks.
func (c Calendar) Next(t time.Time) time.Time {
	if c.line == nil {
		sinceLast := (t.Unix()%c.every + c.every) % c.every
		return time.Unix(t.Unix()-sinceLast+c.every, 0).UTC()
	}

	// The cron line knows only the readings of a wall clock, so search one period of the zone after the other.
	t = t.UTC()
	p := c.periodAt(t)
	for {
		reading := c.line.Next(t.Add(p.offset))
		next := reading.Add(-p.offset)
		if p.end.IsZero() || next.Before(p.end) {
			repeated := next.Before(p.repeatsUntil)
			if c.hourly || !repeated {
				return next
			}
			t = next
			continue
		}

		following := c.periodAt(p.end)
		skipped := reading.Before(p.end.Add(following.offset))
		if !c.hourly && skipped {
			return p.end
		}
		t = p.end.Add(-time.Second)
		p = following
	}
}

// period is a time during which a zone has one offset from UTC.
type period struct {
	offset time.Duration
	// repeatsUntil is the end of the readings that the previous period has shown already.
	repeatsUntil time.Time
	end          time.Time // zero: never
}

// periodAt returns the period of the calendar's zone in which a time lies.
func (c Calendar) periodAt(t time.Time) period {
	offsetAt := func(t time.Time) time.Duration {
		_, seconds := t.In(c.zone).Zone()
		return time.Duration(seconds) * time.Second
	}
	start, end := t.In(c.zone).ZoneBounds()
	if !end.IsZero() && !end.After(t) { // where a rule gives the periods, Go ends the last of a leap year a day early
		end = end.Add(24 * time.Hour)
	}
	offset := offsetAt(t)
	setBack := offsetAt(start.Add(-time.Second)) - offset // by how much the clocks went back at the start
	return period{offset: offset, repeatsUntil: start.Add(setBack), end: end.UTC()}
}

// latest returns the last time that is not after now. That is the first second whose next time is after now, which a
// binary search finds.
func (c Calendar) latest(now time.Time) time.Time {
	from := now.AddDate(-gapYearsMax, 0, 0).Unix()
	nextIsAfterNow := func(second int) bool { return c.Next(time.Unix(from+int64(second), 0)).After(now) }
	n := sort.Search(int(now.Unix()-from), nextIsAfterNow)
	return time.Unix(from+int64(n), 0).UTC()
}

// Upcoming returns the time that a schedule is to run for next, given the last time that is done. It is due unless it
// is after now. Of several missed times only the latest is made up.
//
// A done time may be in the future. If no time comes before it, or it is near and only one does, the schedule waits, so that
// no time runs twice. Otherwise a clock is or was wrong, and waiting could take years: the schedule starts again from now.
func (c Calendar) Upcoming(done, now time.Time) time.Time {
	next := c.Next(done)
	if !next.After(now) {
		return c.latest(now)
	}

	first := c.Next(now)
	farAhead := done.Sub(now) > skewMax && first.Before(done)
	if farAhead || c.Next(first).Before(done) { // a clock is or was wrong
		return c.latest(now)
	}
	return next
}
