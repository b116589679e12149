package e2e_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"tidemark/internal/sitetest"
)

const (
	// longVariable makes the tests with a random course run for about that long.
	longVariable = "TIDEMARK_E2E_LONG"
	// seedVariable sets what their course follows from.
	seedVariable = "TIDEMARK_E2E_SEED"
	// faultsVariable names the faults that a nemesis chooses from, with commas between them.
	faultsVariable = "TIDEMARK_E2E_FAULTS"
)

// testsPerProcessor is how many tests run at a time for each processor, unless -parallel
// says otherwise.
const testsPerProcessor = 4

// tidemark is the path of the program under test. TestMain builds it.
var tidemark string

// TestMain builds the program once for all tests.
func TestMain(m *testing.M) { os.Exit(buildAndRun(m)) }

func buildAndRun(m *testing.M) int {
	if err := errors.Join(sitetest.SideBySide(testsPerProcessor), sitetest.EndAtOnce()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	dir, err := os.MkdirTemp("", "tidemark-e2e-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer func() { _ = os.RemoveAll(dir) }() // a temporary folder: best effort
	tidemark = filepath.Join(dir, "tidemark")
	if err := sitetest.Build(tidemark); err != nil {
		fmt.Fprintln(os.Stderr, "build tidemark:", err)
		return 1
	}
	return m.Run()
}

// courseTime returns how long a test with a random course should run, zero for its default.
func courseTime(t *testing.T) time.Duration {
	t.Helper()
	text := os.Getenv(longVariable)
	if text == "" {
		return 0
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		t.Fatalf("%s: %v", longVariable, err)
	}
	return d
}

// courseSeed returns the seed of a test's random course, which it logs: the one that was set, a new one for a long
// run, and otherwise always the same.
func courseSeed(t *testing.T) uint64 {
	t.Helper()
	seed := uint64(1)
	if os.Getenv(longVariable) != "" {
		seed = rand.Uint64()
	}
	if text := os.Getenv(seedVariable); text != "" {
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			t.Fatalf("%s: %v", seedVariable, err)
		}
	}
	t.Logf("%s=%d", seedVariable, seed)
	return seed
}
