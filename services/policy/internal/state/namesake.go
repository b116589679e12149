package state

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/status/hints"
)

// A name does not identify a directory, because each site may create its own under that name. The history does, at
// every site that has a copy.

// Namesake is another site's directory with a given name.
type Namesake struct {
	Site    string
	History string // empty if the site does not report one, or has none yet
	Err     error
}

// history returns the history that a replica must follow, or "" while that is unknown.
func (v *view) history() string {
	return cmp.Or(v.d.History, v.s.Measures[v.d.ID].History)
}

// ChooseHistory picks one of the other sites' directories with a name: that of the site from or, if from is empty, the
// only one. An empty result means the first directory that the replica finds.
func ChooseHistory(name events.DirectoryName, from string, have []Namesake) (history string, err error) {
	if from != "" {
		return historyAtSite(name, from, have)
	}
	known := slices.DeleteFunc(slices.Clone(have), func(n Namesake) bool { return n.History == "" })
	if len(known) == 0 {
		return "", nil
	}
	var sites []string
	for _, n := range known {
		if n.History != known[0].History || len(sites) == 0 {
			sites = append(sites, n.Site)
		}
	}
	if len(sites) > 1 {
		return "", fault.New(fault.Busy, "sites %s have different directories %s: say which one is meant (`%s`)",
			strings.Join(sites, " and "), name, hints.Command("mirror", "add", "--from", sites[0], name.String()))
	}
	if len(known) < len(have) { // a site that did not reply may have a different directory
		return "", nil
	}
	return known[0].History, nil
}

func historyAtSite(name events.DirectoryName, site string, have []Namesake) (history string, err error) {
	i := slices.IndexFunc(have, func(n Namesake) bool { return n.Site == site })
	switch {
	case i < 0:
		return "", fault.New(fault.NotFound, "no site %q that can be followed has a directory %s", site, name)
	case have[i].Err != nil:
		return "", fault.New(fault.NotReady, "which directory %s site %s has is not known: %w", name, site, have[i].Err)
	}
	return have[i].History, nil
}
