package sitetest

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest/tier"
)

const (
	// WaitTimeout is the timeout for something that must happen. It expires only if there is a defect, so it is long enough
	// for a busy machine.
	WaitTimeout = 2 * time.Minute
	// NumbersVariable requests measurements. Time limits then apply without any allowance.
	NumbersVariable = "TIDEMARK_NUMBERS"
	// RaceVariable holds the settings of the race detector.
	RaceVariable = "GORACE"
	// busyFactor multiplies the time limits unless measurements are requested.
	busyFactor = 10
)

// SetParallelism runs that many parallel tests for each processor, unless -parallel is set: tests of sites wait for links,
// disks and retries far more than they compute. Under the race detector, where they compute more, it runs half as many.
// TestMain calls it.
func SetParallelism(perProcessor int) error {
	flag.Parse()
	parallel := flag.Lookup("test.parallel")
	if parallel.Value.String() != parallel.DefValue {
		return nil
	}
	if tier.RaceDetector {
		perProcessor = (perProcessor + 1) / 2
	}
	return parallel.Value.Set(strconv.Itoa(perProcessor * runtime.GOMAXPROCS(0)))
}

// DisableRaceExitDelay makes the programs that tests start exit as soon as they are done. Under the race detector each would first
// sleep for a second, to catch goroutines that still run. TestMain calls it.
func DisableRaceExitDelay() error {
	if !tier.RaceDetector {
		return nil
	}
	return os.Setenv(RaceVariable, os.Getenv(RaceVariable)+" atexit_sleep_ms=0")
}

// Prompt fails the test if more than limit has passed since began. To allow for a busy machine it multiplies the limit
// by ten, which still distinguishes a prompt action from one that waits for a timeout. With [NumbersVariable] it uses
// the limit itself.
func Prompt(t testing.TB, what string, began time.Time, limit time.Duration) {
	t.Helper()
	Within(t, what, time.Since(began), limit)
}

// Within is [Prompt] for a time that was measured.
func Within(t testing.TB, what string, took, limit time.Duration) {
	t.Helper()
	t.Logf("%s: %s, at most %s are wanted", what, took.Round(time.Millisecond), limit)
	if os.Getenv(NumbersVariable) == "" {
		limit *= busyFactor
	}
	if took > limit {
		t.Errorf("%s: it took %s, at most %s are allowed", what, took.Round(time.Millisecond), limit)
	}
}

// Build compiles the program to target, with the race detector if the tests have it. Unlike `go build`, `go run` keeps
// the linked program in Go's cache, so only the first package that needs it waits for the linker.
func Build(target string, tags ...string) error {
	const keepSymbols = "-ldflags=-s=false" // a test that steps a node's clock looks them up
	args := []string{"run", "-exec=cp", keepSymbols, "-tags=" + strings.Join(tags, ",")}
	if tier.RaceDetector {
		args = append(args, "-race")
	}
	if out, err := exec.Command("go", append(args, "tidemark/cmd/tidemark", target)...).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}
