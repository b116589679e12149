package dashboard

import (
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"tidemark/events"
	"tidemark/internal/base/quantity"
)

// Timestamp is a time and its age.
type Timestamp struct {
	At  time.Time
	Age string
	// earlier is set if the time is not of the current day.
	earlier bool
}

func timestamp(at, now time.Time) Timestamp {
	const day = 24 * time.Hour
	today := at.Truncate(day).Equal(now.Truncate(day))
	return Timestamp{At: at, Age: age(now.Sub(at)), earlier: !today}
}

// Known reports whether the time is set.
func (m Timestamp) Known() bool { return !m.At.IsZero() && m.At.Unix() != 0 }

// Stamp returns the time in RFC 3339 format.
func (m Timestamp) Stamp() string { return m.At.UTC().Format(time.RFC3339) }

// Clock returns the time of day in UTC, after the date unless that is today's.
func (m Timestamp) Clock() string {
	if m.earlier {
		return m.At.UTC().Format(time.DateTime)
	}
	return m.At.UTC().Format(time.TimeOnly)
}

// clock formats an instant as [Timestamp.Clock] does, and a missing one as a dash.
func clock(at events.Instant, now time.Time) string {
	if at == 0 {
		return none
	}
	return timestamp(at.Time(), now).Clock()
}

// none stands for a value that does not exist or is not known.
const none = "–"

// size formats a number of bytes like the commands do, with a space before the unit.
func size(n uint64) string {
	text := quantity.Size(n)
	unit := strings.IndexAny(text, quantity.SizeUnits+"B")
	return text[:unit] + " " + text[unit:]
}

// percent returns a part's share of a whole, from 0 to 100.
func percent(part, whole uint64) int {
	if whole == 0 {
		return 0
	}
	return int(100 * float64(min(part, whole)) / float64(whole))
}

// duration converts seconds, as replies have them.
func duration(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }

// cut returns valid UTF-8 of at most limit bytes from the start of a text.
func cut(text string, limit int) string {
	text = strings.ToValidUTF8(text, "")
	if len(text) <= limit {
		return text
	}
	for !utf8.RuneStart(text[limit]) {
		limit--
	}
	return text[:limit]
}

// first returns at most n elements from the start of a list.
func first[T any](all []T, n int) []T { return all[:min(len(all), n)] }

// count formats a number with commas between thousands.
func count(n int) string {
	digits := strconv.Itoa(n)
	for i := len(digits) - 3; i > 0 && digits[i-1] != '-'; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

// plural formats a number with its noun.
func plural(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return count(n) + " " + many
}

// shortSeconds formats a duration in seconds compactly.
func shortSeconds(s float64) string {
	switch d := duration(s); {
	case s < 0.05:
		return "0 s"
	case s < 10:
		return strconv.FormatFloat(s, 'f', 1, 64) + " s"
	default:
		return age(d)
	}
}

// age formats a duration in seconds or, from a minute on, in its two largest units.
func age(d time.Duration) string {
	d = max(0, d).Round(time.Second)
	switch {
	case d < time.Minute:
		return strconv.Itoa(int(d/time.Second)) + " s"
	case d < time.Hour:
		return twoUnits(int(d/time.Minute), "min", int(d%time.Minute/time.Second), "s")
	case d < 24*time.Hour:
		return twoUnits(int(d/time.Hour), "h", int(d%time.Hour/time.Minute), "min")
	}
	return twoUnits(int(d/(24*time.Hour)), "d", int(d%(24*time.Hour)/time.Hour), "h")
}

func twoUnits(n int, unit string, rest int, restUnit string) string {
	s := strconv.Itoa(n) + " " + unit
	if rest > 0 {
		s += " " + strconv.Itoa(rest) + " " + restUnit
	}
	return s
}

// words turns a name in snake case into words.
func words(s string) string { return strings.ReplaceAll(s, "_", " ") }

// Span is a piece of a message: words, and then what the message has in backquotes, if anything.
type Span struct{ Text, Code string }

// spans splits a message at its backquotes. A message that was cut may lack the last one.
func spans(message string) (all []Span) {
	for message != "" {
		var s Span
		s.Text, message, _ = strings.Cut(message, "`")
		s.Code, message, _ = strings.Cut(message, "`")
		all = append(all, s)
	}
	return all
}
