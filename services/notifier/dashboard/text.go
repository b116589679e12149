package dashboard

import (
	"math"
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
	return Timestamp{At: at, Age: quantity.Spaced(math.Round(now.Sub(at).Seconds())), earlier: !today}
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
