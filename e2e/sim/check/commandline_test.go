package check

import (
	"fmt"
	"testing"

	"tidemark/internal/proto/hints"
)

func TestFirstLine(t *testing.T) {
	for text, want := range map[string]string{
		"wait": "wait[]",
		"wait, or go on: tidemark scrub vms/a, or tidemark df":   "wait, or go on: [tidemark scrub vms/a]",
		"tidemark scrub 'vms/a, or b' && tidemark df # and more": "[tidemark scrub 'vms/a, or b' tidemark df]",
		"tidemark scrub vms/a, --wait":                           "[tidemark scrub vms/a, --wait]",
		"when `tidemark cluster nodes` shows it":                 "when `[tidemark cluster nodes]",
		"see `tidemark decode < FILE`":                           "see `tidemark decode < FILE`[]",
		"vms/my tidemark status is full":                         "vms/my tidemark status is full[]",
	} {
		before, steps := firstLine(text)
		if got := fmt.Sprint(before, []hints.Step(steps)); got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
}
