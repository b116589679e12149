package overview

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// refusedSiteWarnings reports the connected clients that cannot use another site, and so could not follow a fail-over
// to it. There is one warning for each site and cause. While a replica is silent or missing, a site that the clients
// cannot reach is not reported here. The same outage most likely causes both problems, and the replica's warning
// reports it once for all directories.
func (row Row) refusedSiteWarnings() (found []Warning) {
	hasSilentReplica := slices.ContainsFunc(row.Replicas, func(r api.Replica) bool { return r.State == api.ReplicaSilent })
	unfollowed := row.Missing() || row.lostSite != "" || hasSilentReplica
	alike := map[api.RefusedSite][]api.KnownClient{}
	for _, c := range row.RefusedClients {
		for _, site := range c.RefusedSites {
			if !site.Unreachable || !unfollowed {
				alike[site] = append(alike[site], c)
			}
		}
	}

	byText := func(a, b api.RefusedSite) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) }
	for _, site := range slices.SortedFunc(maps.Keys(alike), byText) {
		cause := "it refuses their key"
		do := "give them a gateway's key of that site: their logs say how"
		if site.Certificate {
			cause = "they refuse its certificate"
			do = "if that site was rebuilt, give them a new token from `access invite gateway` there; " +
				"otherwise give them its authority, or renew its certificate: their logs have the cause"
		} else if site.Unreachable {
			cause = "they cannot reach it"
			do = "check that site, and the network between them: their logs have the cause"
		}
		found = append(found, row.warning(condition.ClientRefused, hints.Do(do),
			"clients cannot follow a fail-over to %s, because %s: %s", site.URL, cause, describeClients(alike[site])).because(site))
	}
	return found
}
