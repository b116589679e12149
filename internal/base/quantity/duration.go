package quantity

import (
	"fmt"
	"math"
	"regexp"
	"strings"
	"time"
)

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
	const day = 24 * time.Hour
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
		return day, true
	case "w", "week", "weeks":
		return 7 * day, true
	}
	return 0, false
}

// Seconds formats a duration given in seconds.
func Seconds(s float64) string {
	return time.Duration(s * float64(time.Second)).Round(100 * time.Millisecond).String()
}
