package failover

import (
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// ended reports whether the copy is a replica whose primary has removed the directory.
func (s *side) ended() bool { return s.Ended != nil || s.status.Ending }

// decideEnded is for a name that an ended replica has. No move revives that.
func (g Goal) decideEnded(p *pair) decision {
	switch {
	case p.here.primary():
		return decision{step: Done}
	case !p.there.primary():
		return because(Skip, "its primary has removed it; `mirror promote --force` revives the copy that is left")
	case p.here.Ended == nil:
		return because(Unknown, "the replica of a removed directory still has the name here")
	}
	return g.decideMissing(p) // adding the new directory renames the ended copy
}

// decideNamesake leaves the choice to the operator, because no promotion orders two unrelated directories. Its command
// gives one up only if that is a replica, or is known to be the older.
func (g Goal) decideNamesake(p *pair) decision {
	const why = "site %s has an unrelated directory of the same name"
	site := p.peer.Site
	switch order := p.here.status.NamesakeOrder[site]; {
	case order == api.Older:
		return because(Blocked, why+", which is the older; remove it, or keep the one here, which turns the images there into conflict images", site).
			try(hints.ReplaceNamesake(p.name, p.peer.place(), g.site))
	case !p.there.primary():
		return because(Blocked, why+"; remove one of them", site).try(p.details())
	case order == api.Newer || !p.here.primary():
		return because(Blocked, why+"; remove one of them, or follow that one, which turns the images here into conflict images", site).
			try(hints.FollowNamesake(p.name, site))
	}
	return because(Blocked, why+", and neither is known to be the newer; remove one of them, or run `mirror resync --from SITE --keep SITE` at the site that gives its own up", site).
		try(hints.Command("status", "--all"))
}
