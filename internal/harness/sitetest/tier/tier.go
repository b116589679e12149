// Package tier decides which tests run, and with how many random rounds: the short ones always, the medium ones with the
// build tag medium, and all with the tag long. Unlike sitetest, it does not link the NATS server into a package's tests.
package tier

import (
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
)

// LongRun reports whether the tests are built with -tags long.
func LongRun() bool { return hasTag("long") }

// MediumRun reports whether the tests are built with -tags medium or long.
func MediumRun() bool { return hasTag("medium") || LongRun() }

// hasTag asks the binary. With build constraints here, each tier would compile almost all tests again.
func hasTag(tag string) bool {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		panic("the test binary does not say how it was built")
	}
	return slices.ContainsFunc(info.Settings, func(s debug.BuildSetting) bool {
		return s.Key == "-tags" && slices.Contains(strings.Split(s.Value, ","), tag)
	})
}

// Long skips a slow test unless the tests are built with -tags long.
func Long(t testing.TB) {
	t.Helper()
	if !LongRun() {
		t.Skip("slow test: run it with go test -tags long")
	}
}

// Medium skips a test that every change must pass, but that takes too long for the run between two edits.
func Medium(t testing.TB) {
	t.Helper()
	if !MediumRun() {
		t.Skip("medium test: run it with go test -tags medium")
	}
}

// Missing skips a test for a tool that this machine lacks. In CI it fails the test: a skip would go unnoticed there.
func Missing(t testing.TB, what string) {
	t.Helper()
	if os.Getenv("CI") != "" {
		t.Fatal(what)
	}
	t.Skip("SKIPPED: " + what)
}

// AllRounds reports whether random tests take all of their rounds: in the long run, but not under the race detector, which
// makes each round several times slower.
func AllRounds() bool { return LongRun() && !RaceDetector }

// roundsDivisor divides the number of rounds otherwise.
const roundsDivisor = 8

// Rounds returns how many of n rounds a random test should run: all of them if [AllRounds] is true, and an eighth
// otherwise.
func Rounds[N ~int | ~uint64](n N) N {
	if AllRounds() {
		return n
	}
	return (n + roundsDivisor - 1) / roundsDivisor
}
