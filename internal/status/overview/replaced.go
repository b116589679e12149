package overview

import (
	"cmp"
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
