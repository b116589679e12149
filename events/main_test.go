package events

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
)

// TestMain seeds the property tests. Package seeded does that elsewhere, but events imports nothing of ours.
func TestMain(m *testing.M) {
	const variable = "TIDEMARK_TEST_SEED"
	seed := cmp.Or(strings.TrimLeft(os.Getenv(variable), "0"), "1") // to rapid, 0 means unseeded
	fmt.Printf("%s=%s\n", variable, seed)
	if err := flag.Set("rapid.seed", seed); err != nil {
		fmt.Fprintln(os.Stderr, variable+":", err)
		os.Exit(2)
	}
	os.Exit(m.Run())
}
