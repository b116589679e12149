package restoreguard

import (
	"cmp"
	"slices"

	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// has reports whether a list has a user, with the same key.
func has(list []api.Principal, p api.Principal) bool {
	return slices.ContainsFunc(list, func(q api.Principal) bool { return q.Key == p.Key && identity(q) == identity(p) })
}

// without returns the users of a list that are in none of the others.
func without(list []api.Principal, others ...[]api.Principal) []api.Principal {
	all := slices.Concat(others...)
	return slices.DeleteFunc(slices.Clone(list), func(p api.Principal) bool { return has(all, p) })
}

// among returns the users of a list that are also in other.
func among(list, other []api.Principal) []api.Principal {
	return slices.DeleteFunc(slices.Clone(list), func(p api.Principal) bool { return !has(other, p) })
}

// identity returns the fields of a user that stay the same when its key is replaced.
func identity(g api.Principal) [3]string { return [3]string{g.Kind, g.Pool, cmp.Or(g.ID, g.Name)} }

// Compare returns the differences between two lists of users, sorted by kind, pool and name.
func Compare(before, now []api.Principal) []api.AccessChange {
	known := map[[3]string]api.Principal{}
	for _, g := range before {
		known[identity(g)] = g
	}
	changes := []api.AccessChange{}
	for _, g := range now {
		was, existed := known[identity(g)]
		delete(known, identity(g))
		switch {
		case !existed:
			changes = append(changes, newChange(g, api.AccessAdded))
		case was.Key != g.Key:
			changes = append(changes, newChange(g, api.AccessRekeyed))
		}
	}
	for _, g := range known {
		if g.Kind != api.KindToken { // a missing token is not reported, because it may simply have expired
			changes = append(changes, newChange(g, api.AccessMissing))
		}
	}
	slices.SortFunc(changes, func(a, b api.AccessChange) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Pool, b.Pool), cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
	return changes
}

// SiteKey is the name, among the site's own users, of the key with which the site connects to its peers.
const SiteKey = "site"

// newChange returns a change with a hint on how to undo it.
func newChange(g api.Principal, change string) api.AccessChange {
	var do prose.Text
	switch {
	case g.Kind == api.KindOwnUser && g.Name == SiteKey:
		do = "stop the process, delete the file of the key in its data folder, and start it; its peers do not know the new one: remove each peer at both sites, and import a new token"
	case g.Kind == api.KindOwnUser:
		do = "restart this node, which replaces the key"
	case g.Kind == api.KindInvited && change == api.AccessMissing:
		do = "invite it again, or leave it out"
	case g.Kind == api.KindInvited:
		do = hints.Command("access", "revoke", g.Name)
	case g.Kind == api.KindToken:
		do = "nothing: a site with keys keeps it out until it expires"
	case change == api.AccessAdded:
		do = hints.Command("mirror", "peer", "remove", g.Pool, g.ID)
	case change == api.AccessRekeyed:
		do = "remove the peer at both sites, and import a new token"
	default:
		do = "import a token again, or leave it out"
	}
	return api.AccessChange{Principal: g, Change: change, Do: do}
}
