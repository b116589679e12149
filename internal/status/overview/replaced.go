package overview

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/hints"
)

// Replaced is the state of a primary that a forced fail-over has replaced.
const Replaced = api.StateReplaced

// replacementWarnings reports a replaced primary, in the same words at its own site and at the one that replaced it.
func (row Row) replacementWarnings() []Warning {
	r := cmp.Or(row.Replaced, row.Replaces)
	if r == nil {
		return nil
	}
	var at hints.Place
	if row.Replaced == nil {
		at = hints.Place{Site: r.Site, URL: r.URL}
	}
	pool, path, _ := strings.Cut(row.Directory, "/")
	return []Warning{row.warning(condition.PrimaryReplaced, at.Command("failback", cmp.Or(r.Pool, pool)+"/"+path),
		"site %s has replaced site %s as the primary; %[2]s takes no writes and follows no site", r.By, r.Site)}
}

// hasReplaced reports whether this primary has replaced a site, whose copy is therefore no replica.
func (m Mirror) hasReplaced(site string) bool {
	return m.lostSite != "" && m.lostSite == site || m.Replaces != nil && m.Replaces.Site == site
}

// whenBack leads up to the fail-back to a lost site.
const whenBack = "if it never returns, pair a new site; when it is back, fail back:"

// lostSiteWarning reports a site that is away since a forced fail-over.
func lostSiteWarning(site string, rows []Row, m Map) Warning {
	lost := slices.DeleteFunc(slices.Clone(rows), func(r Row) bool { return r.lostSite != site })
	return Warn(condition.ReplicaUnheard, siteName(site),
		"was replaced by a forced fail-over, and has not been heard; until it is back, it is no replica of "+directoryNames(rows),
		whenBack+" "+m.commandsAt(site, lost, "failback"))
}
