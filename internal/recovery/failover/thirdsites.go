package failover

import (
	"context"
	"path"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// thirdSiteTimeout is how long a third site may take to open a copy.
const thirdSiteTimeout = 3 * time.Second

// checkThirdSites blocks each directory that has a copy at a third site that would prevent its promotion here.
// Otherwise, the move would find that out only after it had demoted the primary. A third site gets thirdSiteTimeout to
// open its copy.
func (m *Move) checkThirdSites(ctx context.Context) {
	// A directory at the step Promote is demoted already, so it has no primary. Its guests must not wait for this check.
	if len(m.peers) < 2 || m.Force || len(m.at(Promote)) > 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, m.requestTimeout()/3) // the other checks need the rest of the time
	defer cancel()
	began := time.Now()
	var group errgroup.Group
	group.SetLimit(admin.ConcurrentCallsMax)
	for _, t := range m.at(Yield, Resync, Wait, Switch) {
		group.Go(func() error {
			for {
				copies, err := api.MirrorPeers.Call(ctx, m.Here, t.name)
				d := t.decideThirdSites(copies)
				if d.step == "" { // no obstacle was found
					return err
				}
				if time.Since(began) > thirdSiteTimeout || !wait.Sleep(ctx, roundInterval) {
					t.block(d)
					return nil
				}
			}
		})
	}
	if err := group.Wait(); err != nil {
		m.notes.Add("", prose.Sprintf("not all copies at third sites were checked: %s", err))
	}
}

// decideThirdSites returns an obstacle if a copy at a third site would prevent an orderly promotion of the directory
// here, and otherwise the zero decision. copies describes the copies at all peers.
func (t *task) decideThirdSites(copies []api.PeerCopy) decision {
	// tag is the primary's newest tag, or zero if that is unknown because the move has no access to the primary's site.
	// At the step Switch, the replica here follows that primary, so its tag can stand in.
	tag := t.there.status.Position.Position.Tag()
	if t.step == Switch {
		tag = max(tag, t.here.status.Position.Position.Tag())
	}
	for _, c := range copies {
		at := hints.Place{Site: c.Site, URL: c.URL, Pool: c.RemotePool}
		status := at.Step("status")
		switch {
		case c.Other || c.Site == t.peer.Site: // a namesake, or the copy at the site from which the directory moves
		case c.Error != "":
			return because(Blocked, "site %s cannot say how far its copy has come, and a promotion needs that; repair or remove that replica", c.Site).
				try(status)
		case c.IsPrimary() && !c.Replaced:
			return because(Blocked, "site %s also has the role of its primary, which prevents a promotion; compare the two there, and resync one", c.Site).
				try(at.Step("mirror", "status", at.NameOf(t.name)))
		case tag != 0 && c.Position.Position.Tag() > tag:
			return because(Blocked, "site %s has a later history of it than its primary; resync or remove that replica", c.Site).try(status)
		}
	}
	return decision{}
}

// observeReplaced finds out which primaries at other sites have been replaced by a successor, and then chooses again
// which peer each directory is compared with. It is needed only for the sites to which the move has no access (no
// client), because the move knows only the role of their copies.
func (m *Move) observeReplaced(ctx context.Context) {
	if m.Force || len(m.peers) < 2 || m.view.silent != "" {
		return
	}
	var group errgroup.Group
	group.SetLimit(admin.ConcurrentCallsMax)
	for _, p := range m.view.pairs {
		unknown := func(at *peer) bool { return at.client == nil && p.copies[at].Role == events.Master }
		followed := p.rival == "" && p.here.status.Primary == p.peer.Site
		if followed || !slices.ContainsFunc(m.peers, unknown) {
			continue
		}
		group.Go(func() error {
			copies, err := api.MirrorPeers.Call(ctx, m.Here, p.name)
			p.reconsider(m.peers, copies)
			return err
		})
	}
	_ = group.Wait() // without an answer a primary counts as not replaced
}

// reconsider marks the peers' copies that are replaced primaries, according to copies. It then chooses the pair's other
// side, the copy that this site is compared with, again from the remaining copies. If every copy is replaced, the other
// side stays with the same peer.
func (p *pair) reconsider(peers []*peer, copies []api.PeerCopy) {
	var rest []*peer // those whose copy is not replaced
	for _, at := range peers {
		s, has := p.copies[at]
		if !has {
			continue
		}
		if slices.ContainsFunc(copies, func(c api.PeerCopy) bool { return c.Site == at.Site && c.Replaced }) {
			s.status.Replaced = &api.Replacement{Site: at.Site}
			p.copies[at] = s
		} else {
			rest = append(rest, at)
		}
	}

	if len(rest) == 0 {
		if p.rival != "" { // replaced primaries are no rivals
			p.there = p.copies[p.peer]
			p.rival = ""
		}
		return
	}
	if p.here.primary() && p.rival == "" {
		return
	}
	p.there = side{}
	p.rival = ""
	for _, at := range rest {
		p.consider(at, p.copies[at])
	}
}

func (s *side) splitWith(site string) bool {
	return s.status.Split != nil && s.status.Split.Peer == site
}

// strayed reports whether the copy is a replica that has diverged only by following another site. Such a replica has
// claimed no tag since the split, so it has no writes of its own.
func (s *side) strayed() bool {
	split := s.status.Split
	if s.primary() || split == nil || s.status.State == stateResync {
		return false
	}
	hasOwnTag := slices.ContainsFunc(split.Ours.Tags, func(t api.SplitTag) bool { return t.Site == split.Ours.Site })
	return !hasOwnTag
}

// leaveForThirdSites advises a resync for each copy at a third site that has diverged, and so cannot follow the
// directory that is now primary here. The advice is added to left, the operator's to-do list.
func (m *Move) leaveForThirdSites(t *task, left *Remarks) {
	if m.Force {
		return
	}
	for _, at := range m.peers {
		s := t.copies[at]
		if at == t.peer || s.takesWrites() || s.status.State == stateResync || unrelated(&t.here, &s) {
			continue
		}
		// A copy that is not open reports no split, but this site may know of one.
		diverged := replaced(&s) || s.status.Split != nil || (!s.open() && t.here.splitWith(at.Site))
		if diverged {
			m.leaveResync(t, at, left)
		}
	}
}

func (m *Move) leaveResync(t *task, at *peer, left *Remarks) {
	left.Add(t.name.String(), "site "+at.Site+" has another history; resync it, which keeps what only it has as conflict images",
		hints.Resync(t.name, at.place(), m.site))
}

// groupOverrules shortens the advice for directories whose primary here was replaced by a site that no longer answers.
// Each such directory offers a forced promotion (t.overrules). The command is widened to the largest tree that contains
// only such directories, so that it promotes nothing else, such as a replica of a healthy third site.
func (m *Move) groupOverrules() {
	wanted := map[admin.Scope]int{} // how many directories of a tree need the command
	mixed := map[admin.Scope]bool{} // the trees that also have other directories
	for _, t := range m.tasks {
		for _, tree := range treesAbove(t.name, m.Scope) {
			if t.overrules != nil {
				wanted[tree]++
			} else if t.here.exists() {
				mixed[tree] = true
			}
		}
	}
	for _, t := range m.tasks {
		for _, tree := range treesAbove(t.name, m.Scope) {
			worthNaming := wanted[tree] > 1 || tree == m.Scope
			if t.overrules != nil && !mixed[tree] && worthNaming {
				t.overrules = hints.Line{hints.Here("mirror", "promote", "--force", argument(tree))}
			}
		}
	}
}

// treesAbove returns the trees within a scope that contain a directory, the largest last.
func treesAbove(name events.DirectoryName, scope admin.Scope) (trees []admin.Scope) {
	for ; scope.Tree && scope.Has(name); name.Path = path.Dir(name.Path) {
		trees = append(trees, admin.Scope{DirectoryName: name, Tree: true})
		if name.Path == "/" {
			break
		}
	}
	return trees
}
