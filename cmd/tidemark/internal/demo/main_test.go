package demo

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// executable is the path of tidemark, for the medium tests. To run this test binary in its place, go would have to
// compile cli once more.
var executable string

func TestMain(m *testing.M) {
	os.Exit(sitetest.WithoutContexts(func() int {
		if !tier.MediumRun() {
			return m.Run()
		}
		dir, err := os.MkdirTemp("", "tidemark-demo-")
		if err == nil {
			defer func() { _ = os.RemoveAll(dir) }() // a temporary folder: best effort
			executable = filepath.Join(dir, "tidemark")
			err = errors.Join(sitetest.DisableRaceExitDelay(), sitetest.Build(executable))
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, "build tidemark:", err)
			return 1
		}
		return m.Run()
	}))
}
