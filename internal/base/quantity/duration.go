package quantity

import (
	"fmt"
	"math"
	"regexp"
	"strings"
	"time"
)

// The units of time, in seconds.
const minute, hour, day = 60, 60 * 60, 24 * 60 * 60

// ParseDuration parses a duration: 90s, 1h30m, 7d, 1.5 h, 2 weeks.
func ParseDuration(text string) (time.Duration, error) {
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}
	syntaxError := func() (time.Duration, error) {
		return 0, fmt.Errorf("duration %q: write it like 90s, 1h30m or 7d", text)
	}
	var sum time.Duration
	rest := strings.TrimSpace(text)
	if rest == "" {
		return syntaxError()
	}
	span := regexp.MustCompile(`^([0-9]+(?:[.,][0-9]+)?)\s*([a-zµ]+)\s*`)
	for rest != "" {
		m := span.FindStringSubmatch(rest)
		if m == nil {
			return syntaxError()
		}
		unit, known := unitOfTime(m[2])
		number, err := parseDecimal(m[1])
		if !known || err != nil {
			return syntaxError()
		}
		n, _ := number.Float64()
		nanoseconds := n * float64(unit)
		sum += time.Duration(nanoseconds)
		if nanoseconds >= math.MaxInt64 || sum < 0 { // an overflow
			return 0, fmt.Errorf("duration %q: it is too long", text)
		}
		rest = rest[len(m[0]):]
	}
	return sum, nil
}

// unitOfTime returns the length of a unit, given its abbreviation or name.
func unitOfTime(name string) (time.Duration, bool) {
	switch name {
	case "ms":
		return time.Millisecond, true
	case "s", "sec", "second", "seconds":
		return time.Second, true
	case "m", "min", "minute", "minutes":
		return time.Minute, true
	case "h", "hour", "hours":
		return time.Hour, true
	case "d", "day", "days":
		return day * time.Second, true
	case "w", "week", "weeks":
		return 7 * day * time.Second, true
	}
	return 0, false
}

// Seconds formats a duration to a tenth of a second, in a form that [ParseDuration] reads: 1h2m3.4s.
func Seconds(s float64) string {
	return time.Duration(s * float64(time.Second)).Round(100 * time.Millisecond).String()
}

// Age formats a duration roughly, in the largest unit of which there are at least two: 62m.
func Age(s float64) string {
	switch {
	case s >= 2*day:
		return fmt.Sprintf("%.0fd", s/day)
	case s >= 2*hour:
		return fmt.Sprintf("%.0fh", s/hour)
	case s >= 2*minute:
		return fmt.Sprintf("%.0fm", s/minute)
	case s > 0 && s < 1:
		return "<1s"
	}
	return fmt.Sprintf("%.0fs", max(s, 0))
}

// Spaced formats a duration for a web page, in its two largest units: 1 h 2 min. Below ten seconds it shows tenths.
func Spaced(s float64) string {
	twoUnits := func(n int64, unit string, rest int64, restUnit string) string {
		if rest == 0 {
			return fmt.Sprintf("%d %s", n, unit)
		}
		return fmt.Sprintf("%d %s %d %s", n, unit, rest, restUnit)
	}
	switch whole := int64(math.Round(s)); {
	case s < 10:
		return fmt.Sprintf("%g s", math.Round(max(s, 0)*10)/10)
	case whole < minute:
		return fmt.Sprintf("%d s", whole)
	case whole < hour:
		return twoUnits(whole/minute, "min", whole%minute, "s")
	case whole < day:
		return twoUnits(whole/hour, "h", whole%hour/minute, "min")
	default:
		return twoUnits(whole/day, "d", whole%day/hour, "h")
	}
}
