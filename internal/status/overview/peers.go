package overview

import (
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// PeerWarnings reports peers that are unreachable or cannot reach this site, which a fail-over or fail-back would
// reveal too late. A peer that ended the mirroring is reported for [SilenceRetention].
func PeerWorries(c api.Contacts, now time.Time) []Warning {
	var found []Warning
	for _, p := range c.Peers {
		warn := func(do, format string, args ...any) {
			found = append(found, Warning{Broken, Attention{"site " + p.Site, fmt.Sprintf(format, args...), do}})
		}
		const way = "the network between the sites, and the address that %s gives with serve --advertise"
		switch {
		case p.State == api.Unreachable:
			warn("look whether it runs, at "+fmt.Sprintf(way, "it"), "this site cannot reach it at %s: %s", p.URL, p.Error)
		case p.State == api.Reachable && p.Error != "":
			warn("look at "+fmt.Sprintf(way, "it"), "%s", p.Error)
		}
		switch {
		case p.BackError != "" && p.BackURL != "":
			warn("look at "+fmt.Sprintf(way, "this one"), "it cannot reach this site at %s, so it could not follow it after a fail-over: %s", p.BackURL, p.BackError)
		case p.BackError != "":
			warn("remove the peer at both sites, and import a new token", "it does not take this site for a peer: %s", p.BackError)
		}
	}
	for _, e := range c.Ended {
		if events.InstantOf(now).Sub(e.At) < SilenceTold {
			found = append(found, Warning{Undelivered, Attention{
				"pool " + e.Pool, fmt.Sprintf("site %s ended the mirroring with this site at %s", e.Site, e.At.Time().Format(time.RFC3339)),
				"import a new token to start again" + Or + "take note: " + hints.Command("mirror", "peer", "remove", e.Pool, e.Site),
			}})
		}
	}
	return found
}
