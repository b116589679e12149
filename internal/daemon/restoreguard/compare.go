package restoreguard

import (
	"cmp"
	"slices"

	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// identity returns the fields of a user that stay the same when its key is replaced.
func identity(g api.Guest) [3]string { return [3]string{g.Kind, g.Pool, cmp.Or(g.ID, g.Name)} }

// Compare returns the differences between two lists of users, sorted by kind, pool and name.
func Compare(before, now []api.Guest) []api.GuestChange {
	known := map[[3]string]api.Guest{}
	for _, g := range before {
		known[identity(g)] = g
	}
	changes := []api.GuestChange{}
	for _, g := range now {
		was, there := known[identity(g)]
		delete(known, identity(g))
		switch {
		case !there:
			changes = append(changes, newChange(g, api.GuestAdded))
		case was.Key != g.Key:
			changes = append(changes, newChange(g, api.GuestRekeyed))
		}
	}
	for _, g := range known {
		if g.Kind != api.KindToken { // it may have expired since
			changes = append(changes, newChange(g, api.GuestMissing))
		}
	}
	slices.SortFunc(changes, func(a, b api.GuestChange) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Pool, b.Pool), cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
	return changes
}

// SiteKey is the name, among the site's own users, of the key with which the site connects to its peers.
const SiteKey = "site"

// newChange returns a change with a hint on how to undo it.
func newChange(g api.Guest, change string) api.GuestChange {
	var do string
	switch {
	case g.Kind == api.KindOwnUser && g.Name == SiteKey:
		do = "stop the process, delete the file of the key in its data folder, and start it; its peers do not know the new one: remove each peer at both sites, and import a new token"
	case g.Kind == api.KindOwnUser:
		do = "stop the process, delete the file of the key in its data folder, and start it"
	case g.Kind == api.KindToken:
		do = "its bearer can join until it expires: then check " + hints.Command("mirror", "peer", "list", g.Pool)
	case change == api.GuestAdded:
		do = hints.Command("mirror", "peer", "remove", g.Pool, g.ID)
	case change == api.GuestRekeyed:
		do = "remove the peer at both sites, and import a new token"
	default:
		do = "import a token again, or leave it out"
	}
	return api.GuestChange{Guest: g, Change: change, Do: do}
}
