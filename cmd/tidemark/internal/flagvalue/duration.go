package flagvalue

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"tidemark/internal/base/quantity"
)

// Duration is a flag for a duration in the forms that users type: 90s, 1h30m, 7d, 1.5 h, 2 weeks.
type Duration time.Duration

// DurationVar defines a [Duration] flag.
func DurationVar(f *pflag.FlagSet, d *time.Duration, name string, value time.Duration, usage string) {
	*d = value
	f.Var((*Duration)(d), name, usage)
}

// Set implements pflag.Value.
func (d *Duration) Set(text string) error {
	v, err := quantity.ParseDuration(text)
	if err == nil {
		*d = Duration(v)
	}
	return err
}

// String implements pflag.Value.
func (d *Duration) String() string {
	if *d == 0 {
		return ""
	}
	return time.Duration(*d).String()
}

// Type implements pflag.Value.
func (d *Duration) Type() string { return "duration" }

// Expiry is a flag for a validity period, given as a duration or as the time at which it ends.
type Expiry time.Duration

// Set implements pflag.Value.
func (e *Expiry) Set(text string) error {
	if at, ok := parseTimestamp(text, time.Local); ok {
		if err := checkLocalZone(); err != nil && !namesZone(text) {
			return err
		}
		*e = Expiry(time.Until(at))
		if *e <= 0 {
			return fmt.Errorf("%s is over", text)
		}
		return nil
	}
	if err := (*Duration)(e).Set(text); err != nil {
		return fmt.Errorf("%w, or as a moment like 2026-12-18 14:03", err)
	}
	return nil
}

// String implements pflag.Value.
func (e *Expiry) String() string { return (*Duration)(e).String() }

// Type implements pflag.Value.
func (e *Expiry) Type() string { return "duration" }

// parseTimestamp parses a date with an optional time. The year comes first, so that day and month cannot be confused.
// Without a zone the time is local.
func parseTimestamp(text string, local *time.Location) (time.Time, bool) {
	text = strings.Join(strings.Fields(text), " ")
	for _, layout := range []string{
		time.RFC3339, "2006-01-02 15:04:05Z07:00", "2006-01-02 15:04Z07:00", "2006-01-02T15:04Z07:00",
		time.DateTime, "2006-01-02 15:04", "2006-01-02T15:04:05", "2006-01-02T15:04", time.DateOnly,
	} {
		if at, err := time.ParseInLocation(layout, text, local); err == nil {
			return at, true
		}
	}
	return time.Time{}, false
}

// Retention is a flag for how long something is kept: a duration, or off.
type Retention struct{ Duration }

// Set implements pflag.Value.
func (r *Retention) Set(text string) error {
	if strings.EqualFold(text, "off") {
		text = "0"
	}
	err := r.Duration.Set(text)
	if err == nil && r.Duration < 0 {
		return errors.New("it is less than zero")
	}
	return err
}
