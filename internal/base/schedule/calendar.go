package schedule

import (
	"cmp"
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
	case !isWord:
		line = listLooseRanges(fields)
	}

	parsed, err := parseCron(line)
	switch {
	case err != nil && isWord:
		return errors.New("the words are @hourly, @daily, @weekly, @monthly and @yearly")
	case err != nil:
		return cmp.Or(findWrongField(fields), err)
	}
	spec, ok := parsed.(*cron.SpecSchedule)
	if !ok || spec.Minute == 0 || spec.Hour == 0 {
		return errors.New("it matches no time")
	}

	// In cron, a day or weekday that begins with *, like */2, does not count as restricted for the rule in parseCron,
	// so both fields must match. The library counts */2 as restricted. Its star bit makes it require both fields too.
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

func parseCron(line string) (cron.Schedule, error) {
	// As in crontab(5), a line that restricts both the day and the weekday matches either.
	parser := cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor | cron.DowOrDom)
	return parser.WithMaxSearchYears(gapYearsMax).Parse(strings.ToLower(line))
}

// findWrongField returns an error for the first field that the library refuses, or nil. The library's own errors name
// no field, and advise options that users cannot set.
func findWrongField(fields []string) error {
	for i, f := range cronFields() {
		alone := []string{"*", "*", "*", "*", "*"}
		alone[i] = fields[i]
		if _, err := parseCron(listLooseRanges(alone)); err != nil {
			return f.refuse(fields[i])
		}
	}
	return nil
}

// Zone returns the schedule's time zone.
func (c Calendar) Zone() *time.Location { return c.zone }

// Next returns the first time after t at which the schedule is due, in UTC. A schedule with an interval is due at the
// multiples of the interval since 1970, so its times are the same at every node.
//
// A cron line gives local times, which a change to or from summer time can skip or repeat. A skipped time is due at the
// moment when the clocks change. A repeated time is due only at its first occurrence. Neither rule applies to a line
// that matches every hour, which is due whenever the local clock matches it.
func (c Calendar) Next(t time.Time) time.Time {
	if c.line == nil {
		sinceLast := (t.Unix()%c.every + c.every) % c.every
		return time.Unix(t.Unix()-sinceLast+c.every, 0).UTC()
	}

	// The cron line works on readings of the local clock, written as if they were UTC. A reading can be converted to a
	// real time only within a period in which the zone has one offset from UTC. So search one period after the other.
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

// periodAt returns the period around t during which the calendar's time zone has one offset from UTC, such as one
// summer. If the clocks went back at the start of the period, the local times up to repeatsUntil occur for the second
// time.
func (c Calendar) periodAt(t time.Time) period {
	offsetAt := func(t time.Time) time.Duration {
		_, seconds := t.In(c.zone).Zone()
		return time.Duration(seconds) * time.Second
	}
	start, end := t.In(c.zone).ZoneBounds()
	// For years that the zone describes by a recurring rule, Go ends the last period of a leap year one day early.
	if !end.IsZero() && !end.After(t) {
		end = end.Add(24 * time.Hour)
	}
	offset := offsetAt(t)
	setBack := offsetAt(start.Add(-time.Second)) - offset // by how much the clocks went back at the start
	return period{offset: offset, repeatsUntil: start.Add(setBack), end: end.UTC()}
}

// latest returns the last time at or before now at which the schedule was due. A calendar can only compute the next due
// time. So latest uses a binary search to find the earliest second whose next due time is after now, and that second is
// the result.
func (c Calendar) latest(now time.Time) time.Time {
	from := now.AddDate(-gapYearsMax, 0, 0).Unix()
	nextIsAfterNow := func(second int) bool { return c.Next(time.Unix(from+int64(second), 0)).After(now) }
	n := sort.Search(int(now.Unix()-from), nextIsAfterNow)
	return time.Unix(from+int64(n), 0).UTC()
}

// Previous returns the time at which the schedule was due before its latest time up to t.
func (c Calendar) Previous(t time.Time) time.Time { return c.latest(c.latest(t).Add(-time.Second)) }

// Upcoming returns the due time for which a schedule is to run next. done is the last due time for which it has run. If
// the result is not after now, the run should start at once. If several due times were missed, only the latest is made
// up for.
//
// done may be in the future, if the clock was set back or the previous owner's clock was fast. The schedule then waits
// for the due time after done, so that it does not run twice for the same time. It waits if no due time lies between
// now and done, or if only one does and done is at most skewMax away. Otherwise a clock is or was far off, and waiting
// could take years, so the schedule starts again from now.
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
