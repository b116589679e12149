package failover

import (
	"cmp"
	"context"
	"slices"

	"tidemark/internal/admin"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// ended reports whether the copy is a replica whose primary has removed the directory.
func (s *side) ended() bool { return s.Ended != nil || s.status.Ending }

// decideEnded returns the next step if the copy here or at the other site is an ended replica, a replica whose primary
// has removed the directory. No move revives an ended replica. If the other site is primary of a new directory with
// that name, the new directory is moved.
func (g Goal) decideEnded(p *pair) decision {
	switch {
	case p.here.primary():
		return decision{step: Done}
	case !p.there.primary():
		return because(Skip, "its primary has removed it; `mirror status` says how to revive the copy that is left")
	case p.here.Ended == nil:
		return because(Unknown, "the replica of a removed directory still has the name here")
	}
	return g.decideMissing(p) // adding the new directory renames the ended copy
}

// hasLostItsPrimary reports whether the copy here takes no writes, and no site is left from which a move could take the
// directory. A live replica at another site normally counts as such a site, because it may be in the middle of becoming
// primary. If this site was replaced, only a site that takes writes counts.
func (p *pair) hasLostItsPrimary() bool {
	for _, s := range p.copies {
		related := s.exists() && !s.ended() && !unrelated(&p.here, &s)
		if related && (s.takesWrites() || !replaced(&p.here)) {
			return false
		}
	}
	return p.here.status.History != "" && !p.here.takesWrites()
}

// observeRemovals finds the directories that have no primary because their primary has removed them, and records the
// removal in their pairs. It asks the other sites directly, because this site may not know of a removal if it has just
// started.
func (m *Move) observeRemovals(ctx context.Context) {
	if m.Force || m.view.silent != "" {
		return
	}
	orphans := slices.DeleteFunc(slices.Clone(m.view.pairs), func(p *pair) bool { return p.here.ended() || !p.hasLostItsPrimary() })
	histories := lists.Map(orphans, func(p *pair) string { return p.here.status.History })
	for _, at := range m.peers {
		if at.client == nil {
			continue
		}
		filter := api.SharedFilter{Pool: at.scopeOf(m.Scope).Pool, Removed: histories, Revived: true}
		// An error can be ignored: without a record of its removal, a directory remains an obstacle to the move.
		removals, _ := api.Removals(ctx, at.client, filter)
		for i, p := range orphans {
			_, hasCopy := p.copies[at]
			replacement := cmp.Or(p.here.status.Replaced, &api.Replacement{}) // with an empty replacement, a removal at any time counts
			p.removal = cmp.Or(p.removal, replacement.RemovalAmong(removals, histories[i], hasCopy))
		}
	}

	for _, p := range orphans {
		if replaced(&p.here) {
			p.removal = cmp.Or(p.removal, p.here.status.Replaced.Removed)
		}
		p.isNeeded = p.removal != nil && m.guests.needs != nil && m.guests.needs(ctx, p.name)
	}
}

// revives reports whether the operator keeps this site's copy of directories that the command names one by one.
func (g Goal) revives() bool {
	keepsOurs := g.Keep != "" && g.Keep == g.site
	namesEachDirectory := !g.Scope.Tree || len(g.Only) > 0
	return keepsOurs && namesEachDirectory
}

// decideRemoved returns the step for a directory that another site has removed. The copy here may be the last of its
// data, so it is left as it is. The directory is skipped, unless a guest of the recovery plan needs it, which blocks
// the move.
func decideRemoved(p *pair) decision {
	if p.isNeeded {
		return because(Blocked, "site %s has removed it, but a guest of the plan needs it", p.removal.Site)
	}
	return because(Skip, "site %s has removed it; the copy here stays as it is, and `status` names the choices", p.removal.Site)
}

// offerWaysPastRemovals adds advice to left if the move is blocked by directories that another site has removed, but
// that guests of the recovery plan need. The operator can move only the other directories, or revive a removed
// directory from the copy here.
func (m *Move) offerWaysPastRemovals(left *Remarks) {
	stops := func(t *task) bool { return t.isNeeded && t.step == Blocked }
	if m.count(stops) == 0 {
		return
	}
	verb := "failover"
	if m.Back {
		verb = "failback"
	}
	for _, t := range m.tasks {
		if !stops(t) && t.moves && t.step != Skip {
			left.Add("", "to move only the other directories", hints.Here(verb, t.target()))
		}
	}
	for _, t := range m.tasks {
		if stops(t) && replaced(&t.here) {
			left.Add(t.name.String(), "to revive it, as it was before the outage", hints.Here("failback", t.target(), "--keep", m.site))
		}
	}
}

// noteRemovals adds a note for each directory that one site has removed, but that a fail-back keeps because another
// site is still its primary.
func (m *Move) noteRemovals(ctx context.Context) {
	if !m.Back || m.view.silent != "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, m.requestTimeout()/6) // the other checks need the rest of the time
	defer cancel()
	m.noteRemovalsAt(ctx, m.Here, m.Scope.Pool, func(t *task) (side, side) { return t.here, t.there })
	for _, at := range m.peers {
		if at.client != nil {
			m.noteRemovalsAt(ctx, at.client, at.scopeOf(m.Scope).Pool, func(t *task) (side, side) { return t.copies[at], t.here })
		}
	}
}

// noteRemovalsAt adds a note for each directory that the given site has removed, but that a fail-back keeps because it
// is primary elsewhere. sides returns that site's copy of a directory, and the copy to compare it with. A directory of
// which the site is primary again is skipped, because its removal belongs to an earlier outage.
func (m *Move) noteRemovalsAt(ctx context.Context, site *admin.Client, pool string, sides func(*task) (own, other side)) {
	var histories []string
	for _, t := range m.tasks {
		own, other := sides(t)
		primaryOnlyElsewhere := !own.primary() && other.primary()
		if t.step != Skip && !t.isNeeded && primaryOnlyElsewhere {
			histories = append(histories, cmp.Or(other.status.History, own.status.History))
		}
	}

	filter := api.SharedFilter{Pool: pool, Removed: histories, Revived: true}
	removed, _ := api.Removals(ctx, site, filter) // only a note depends on it
	slices.SortFunc(removed, func(a, b api.SharedDirectory) int { return cmp.Compare(a.Path, b.Path) })
	for _, d := range removed {
		if t := m.byPath[d.Path]; t != nil {
			m.notes.Add(t.name.String(), "site "+d.Ended.Site+" has removed it, but another site has kept it; if it is not wanted, remove it here after the fail-back")
		}
	}
}
