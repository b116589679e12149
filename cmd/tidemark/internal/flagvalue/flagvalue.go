// Package flagvalue implements the flag types that commands share: sizes, rates, durations and points in time, in the
// forms that users type them.
package flagvalue

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/quantity"
)

// Never is the value that turns a limit off.
const Never = "never"

// LagBytes is a flag for a size or [Never], which is stored as -1. Zero selects the default.
type LagBytes int64

// Set implements pflag.Value.
func (l *LagBytes) Set(text string) error {
	if text == Never {
		*l = -1
		return nil
	}
	v, err := quantity.ParseSize(text)
	if err == nil {
		*l = LagBytes(v)
	}
	return err
}

// String implements pflag.Value.
func (l *LagBytes) String() string {
	switch {
	case *l < 0:
		return Never
	case *l == 0:
		return ""
	}
	return quantity.Size(uint64(*l))
}

// Type implements pflag.Value.
func (l *LagBytes) Type() string { return "size" }

// LagDuration is a flag for a duration or [Never], which is stored as -1. Zero selects the default.
type LagDuration time.Duration

// Set implements pflag.Value.
func (l *LagDuration) Set(text string) error {
	if text == Never {
		*l = -1
		return nil
	}
	v, err := quantity.ParseDuration(text)
	if err != nil || v <= 0 {
		return fmt.Errorf("duration %q: write it like 90m, 48h or 7d, or never", text)
	}
	*l = LagDuration(v)
	return nil
}

// String implements pflag.Value.
func (l *LagDuration) String() string {
	switch {
	case *l < 0:
		return Never
	case *l == 0:
		return ""
	}
	return time.Duration(*l).String()
}

// Type implements pflag.Value.
func (l *LagDuration) Type() string { return "duration" }

// ErrorPolicy is a flag for how a job handles an error.
type ErrorPolicy events.ErrorPolicy

// Set implements pflag.Value.
func (p *ErrorPolicy) Set(text string) error {
	if !slices.Contains(events.ErrorPolicies(), events.ErrorPolicy(text)) {
		return errors.New("it is report, stop or retry")
	}
	*p = ErrorPolicy(text)
	return nil
}

// String implements pflag.Value.
func (p *ErrorPolicy) String() string { return string(*p) }

// Type implements pflag.Value.
func (p *ErrorPolicy) Type() string { return "policy" }
