package harness

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

const (
	// WaitTimeout bounds every wait that has no timeout of its own. It is generous, because the machine may be busy.
	WaitTimeout  = 90 * time.Second
	PollInterval = 100 * time.Millisecond
	FastPoll     = 5 * time.Millisecond
	// longestPause is how many times the usual pause a wait may make.
	longestPause = 10
)

// Await polls until ok returns nil; its last error fails the test at the deadline. It pauses for as long as a
// look took, and for a quarter of the time that it has waited. Most looks start a process, and on a busy machine they would
// take the processor from what they wait for.
func Await(t testing.TB, limit time.Duration, what string, ok func() error) {
	t.Helper()
	AwaitEvery(t, PollInterval, limit, what, ok)
}

func AwaitEvery(t testing.TB, every, limit time.Duration, what string, ok func() error) {
	t.Helper()
	first := time.Now()
	for {
		began := time.Now()
		err := ok()
		if err == nil {
			return
		}
		if time.Since(first) > limit {
			t.Fatalf("%s: not within %s: %v", what, limit, err)
		}
		<-time.After(min(max(every, time.Since(began), time.Since(first)/4), longestPause*every))
	}
}

// Unless returns an error with the format's text if ok is false: what a wait is still
// waiting for.
func Unless(ok bool, format string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, args...)
}

func Contains(s, part string) bool { return strings.Contains(s, part) }
