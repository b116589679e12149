package hints

import (
	"slices"
	"strings"
)

// reloadNamesMax is how many domains a reload names. For more, it takes all that need one.
const reloadNamesMax = 3

// Reload returns the command that saves and restores guests at their host, so that a restart of their gateway no longer
// gives them I/O errors. If the domains are too many to name, the command uses --all.
func Reload(domains ...string) Step {
	looksLikeAFlag := func(name string) bool { return strings.HasPrefix(name, "-") }
	words := []string{"guest", "reload"}
	switch {
	case len(domains) > reloadNamesMax:
		return Here(append(words, "--all")...)
	case slices.ContainsFunc(domains, looksLikeAFlag):
		words = append(words, "--")
	}
	return Here(append(words, domains...)...)
}
