package policy

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/status/hints"
)

// A directory's name does not say which one it is: each site may have one of its own. What tells them
// apart, at all sites that have a copy, is their history.

// namesake is a directory of one name at another site.
type namesake struct {
	site    string
	history string // empty: it does not say, or has none yet
	err     error
}

// history returns that of the directory which a replica is to be of; empty while nobody knows it.
func (v *view) history() string {
	return cmp.Or(v.d.History, v.s.Measures[v.d.ID].History)
}

// which decides which directory of a name is meant by its copy at a site, or without one, among those
// that other sites have. Empty: the first one that is heard of.
func which(name events.DirectoryName, from string, have []namesake) (history string, err error) {
	if from != "" {
		return at(name, from, have)
	}
	known := slices.DeleteFunc(slices.Clone(have), func(n namesake) bool { return n.history == "" })
	if len(known) == 0 {
		return "", nil
	}
	var sites []string
	for _, n := range known {
		if n.history != known[0].history || len(sites) == 0 {
			sites = append(sites, n.site)
		}
	}
	if len(sites) > 1 {
		return "", fault.New(fault.Busy, "sites %s have different directories %s: say which one is meant (`%s`)",
			strings.Join(sites, " and "), name, hints.Command("mirror", "add", "--from", sites[0], name.String()))
	}
	if len(known) < len(have) { // one that does not say now may have another
		return "", nil
	}
	return known[0].history, nil
}

func at(name events.DirectoryName, site string, have []namesake) (history string, err error) {
	i := slices.IndexFunc(have, func(n namesake) bool { return n.site == site })
	switch {
	case i < 0:
		return "", fault.New(fault.NotFound, "no site %q that can be followed has a directory %s", site, name)
	case have[i].err != nil:
		return "", fault.New(fault.NotReady, "which directory %s site %s has is not known: %w", name, site, have[i].err)
	}
	return have[i].history, nil
}
