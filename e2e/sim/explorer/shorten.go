package explorer

import (
	"slices"
	"strings"
)

// Shorten leaves steps out of a scenario for as long as it still fails: first many at a time, and in the end single ones.
// It keeps the seed and what sets up the sites, because a site without peers fails for reasons of its own.
func Shorten(scenario string, stillFails func(scenario string) bool) string {
	lines := slices.Collect(strings.Lines(scenario))
	for size := len(lines) / 2; size >= 1; size /= 2 {
		for end := len(lines); end > 0; end -= size {
			start := max(0, end-size)
			kept := slices.DeleteFunc(slices.Clone(lines[start:end]), isOptional)
			if shorter := slices.Concat(lines[:start], kept, lines[end:]); len(shorter) < len(lines) && stillFails(strings.Join(shorter, "")) {
				lines = shorter
			}
		}
	}
	return strings.Join(lines, "")
}

func isOptional(line string) bool {
	step, _, _ := strings.Cut(strings.TrimSpace(line), " ")
	return !strings.HasSuffix(step, ":") && !slices.Contains([]string{"", "#", "seed", "site", "cluster", "pair"}, step)
}
