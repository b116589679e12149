package demo_test

import (
	"fmt"
	"os"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"tidemark/cmd/tidemark/internal/cli"
	"tidemark/internal/harness/sitetest"
)

// TestMain lets the tests run this test binary as tidemark.
func TestMain(m *testing.M) {
	if err := sitetest.DisableRaceExitDelay(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	testscript.Main(withoutContexts{m}, map[string]func(){"tidemark": cli.Main})
}

type withoutContexts struct{ m *testing.M }

func (w withoutContexts) Run() int { return sitetest.WithoutContexts(w.m.Run) }
