package harness

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
)

const (
	// longVariable makes the tests with a random course run for about that long.
	longVariable = "TIDEMARK_E2E_LONG"
	// FaultsVariable names the faults that a nemesis chooses from, with commas between them.
	FaultsVariable = "TIDEMARK_E2E_FAULTS"
)

// testsPerProcessor is how many tests run at a time for each processor, unless -parallel
// says otherwise. Go also runs several subjects at a time.
const testsPerProcessor = 3

// Program is the path of the program under test. [Main] builds it.
var Program string

// Main builds the program and runs the tests. The TestMain of each subject calls it.
func Main(m *testing.M) {
	os.Exit(sitetest.WithoutContexts(func() int { return buildAndRun(m) }))
}

func buildAndRun(m *testing.M) int {
	if err := errors.Join(sitetest.SetParallelism(testsPerProcessor), sitetest.DisableRaceExitDelay(), reseedLongCourse()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	dir, err := os.MkdirTemp("", "tidemark-e2e-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer func() { _ = os.RemoveAll(dir) }() // a temporary folder: best effort
	Program = filepath.Join(dir, "tidemark")
	if err := sitetest.Build(Program, "testtimeouts"); err != nil {
		fmt.Fprintln(os.Stderr, "build tidemark:", err)
		return 1
	}
	return m.Run()
}

// CourseTime returns how long a test with a random course should run, zero for its default.
func CourseTime(t *testing.T) time.Duration {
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

// reseedLongCourse gives a long course a new seed, unless one is set.
func reseedLongCourse() error {
	if os.Getenv(longVariable) == "" || os.Getenv(seeded.Variable) != "" {
		return nil
	}
	return os.Setenv(seeded.Variable, strconv.FormatInt(time.Now().UnixNano(), 10))
}
