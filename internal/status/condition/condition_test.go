package condition

import (
	"regexp"
	"slices"
	"testing"
)

func TestRowsAreCompleteAndDistinct(t *testing.T) {
	seen := map[string]bool{}
	for _, c := range All() {
		if !regexp.MustCompile(`^[a-z]+(_[a-z]+)*$`).MatchString(string(c.Name)) || c.Alert == "" || c.Summary == "" || c.Do == "" {
			t.Errorf("incomplete: %+v", c)
		}
		if seen[string(c.Name)] || seen[c.Alert] {
			t.Errorf("%s or %s is listed twice", c.Name, c.Alert)
		}
		if (c.From == Scrapes) != (len(c.ShownAs) > 0) || slices.ContainsFunc(c.ShownAs, func(n Name) bool { return n.Row().From == Scrapes }) {
			t.Errorf("%s: exactly the conditions that a site cannot report name those that it reports instead", c.Name)
		}
		seen[string(c.Name)], seen[c.Alert] = true, true
		for _, other := range All() {
			if slices.Contains(c.Overlaps, other.Alert) && slices.Contains(other.Overlaps, c.Alert) {
				t.Errorf("%s and %s silence each other", c.Alert, other.Alert)
			}
		}
	}
}
