package failover

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"tidemark/internal/admin"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// observeNamesakes finds, in a fail-back, the directories that a peer has removed and then created again under the same
// name. It records that peer in the directory's pair. The pair would not otherwise show the new directory, because it
// compares this site with a third site that still has the old directory. The peers are asked directly, because a
// primary here that has just started does not know of the namesake yet.
//
// In any move, it then fetches the descriptions of all namesakes, for the operator's choice.
func (m *Move) observeNamesakes(ctx context.Context) error {
	for _, p := range m.view.pairs {
		for i, at := range m.peers {
			theirs := m.theirs[i].sides[p.name.Path]
			isNamesake := theirs.primary() && !theirs.drill() && unrelated(&p.here, &theirs)
			if !m.Back || at == p.peer || !isNamesake {
				continue
			}
			name := at.nameOf(p.name)
			d, err := api.SharedResolve.At(name.Pool).Call(ctx, at.client, name)
			if err != nil {
				return fmt.Errorf("site %s cannot be read: %w", at.Site, err)
			}
			if slices.Contains(d.RemovedHistories, p.here.status.History) {
				p.recreated = at
			}
		}
	}
	m.compareNamesakes(ctx)
	return nil
}

// namesakeSite returns the peer whose unrelated directory of the same name keeps a directory from moving, or nil.
func (p *pair) namesakeSite() *peer {
	// Without access to the peer, the histories cannot be compared. The status here may still report the namesake.
	reported := p.peer.client == nil && p.there.primary() && slices.Contains(p.here.status.Namesakes, p.peer.Site)
	switch {
	case p.here.status.State == stateResync: // the resync may be replacing the directory here
		return nil
	case p.recreated != nil:
		return p.recreated
	case p.here.takesWrites() && p.there.status.State == stateResync: // that site may be giving its directory up
		return nil
	case reported, unrelated(&p.here, &p.there) && !p.there.drill():
		return p.peer
	}
	return nil
}

// namesakeOrder says whether the other site's unrelated directory of the same name is older or newer than the directory
// here.
func (p *pair) namesakeOrder() api.Order {
	if p.recreated != nil {
		return api.Newer
	}
	return p.here.status.NamesakeOrder[p.peer.Site]
}

// compareNamesakes fetches a fresh description of both directories wherever another site has an unrelated directory of
// the same name, so that the operator can choose between them. It asks both hosts, because this site's status may be
// some seconds old, and the status of a replica has no such description.
func (m *Move) compareNamesakes(ctx context.Context) {
	var group errgroup.Group
	group.SetLimit(admin.ConcurrentCallsMax)
	for _, p := range m.view.pairs {
		at := p.namesakeSite()
		if m.Force || at == nil || at.client == nil {
			continue
		}
		group.Go(func() error {
			ours, oursErr := api.WholeSide(ctx, m.Here.HostOnce(p.here.Directory), m.site, m.siteUUID)
			theirs, theirsErr := api.WholeSide(ctx, at.client.HostOnce(p.copies[at].Directory), at.Site, m.siteUUID)
			if oursErr == nil && theirsErr == nil {
				p.here.status.NamesakeSides = []api.Namesake{
					{Site: at.Site, Ours: ours, Theirs: theirs},
				}
			}
			return cmp.Or(oursErr, theirsErr)
		})
	}
	// An error is safe to ignore: without a description, a primary is assumed to be in use by guests.
	_ = group.Wait()
}

// unmeasured describes a copy of which only the role is known.
func (s *side) unmeasured(site string) api.SplitSide {
	return api.UnmeasuredSide(site, s.primary(), replaced(s))
}

// namesakeSplit describes the operator's choice between the directory here and another site's unrelated directory of
// the same name. If the two were not compared, only their roles are described.
func (g Goal) namesakeSplit(p *pair) *api.Split {
	at := p.namesakeSite()
	n, compared := lists.Find(p.here.status.NamesakeSides, func(n api.Namesake) bool { return n.Site == at.Site })
	if !compared {
		theirs := p.there
		if at != p.peer {
			theirs = p.copies[at]
		}
		n.Ours = p.here.unmeasured(g.site)
		n.Theirs = theirs.unmeasured(at.Site)
	}
	n.PeerAddress = api.PeerAddress{Site: at.Site, URL: at.URL, Pool: at.RemotePool}
	// The directory here may be a replica of a primary at p.peer, while the namesake is at a third site.
	followsPrimary := at != p.peer && !p.here.takesWrites() && p.there.takesWrites()
	return overview.NamesakeSplit(p.name, n, p.namesakeOrder(), followsPrimary)
}

// decideNamesake returns the obstacle for a directory if another site has an unrelated directory of the same name. The
// operator must choose between them, because neither was promoted over the other.
func (g Goal) decideNamesake(p *pair) decision {
	s := g.namesakeSplit(p)
	d := because(Blocked, "site %s has an unrelated directory of the same name; choose one, and the other's images become conflict images", s.Peer)
	d.namesakes = s
	if s.Keep == "" { // neither directory can be recommended
		return d.try(p.details())
	}
	d.remedy = s.Choices[0].Steps
	return d
}
