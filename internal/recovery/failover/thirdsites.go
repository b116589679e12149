package failover

import (
	"context"
	"path"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// thirdSiteTimeout is how long a third site may take to open a copy.
const thirdSiteTimeout = 3 * time.Second

// checkThirdSites blocks the directories whose promotion a third site would prevent after their demotion.
func (m *Move) checkThirdSites(ctx context.Context) {
	if len(m.peers) < 2 || m.Force || len(m.at(Promote)) > 0 { // for which guests wait
		return
	}
	ctx, cancel := context.WithTimeout(ctx, m.requestTimeout()/3) // the plan needs the rest
	defer cancel()
	began := time.Now()
	var group errgroup.Group
	group.SetLimit(admin.ConcurrentCallsMax)
	for _, t := range m.at(Yield, Resync, Wait, Switch) {
		group.Go(func() error {
			for {
				copies, err := api.MirrorPeers.Call(ctx, m.Here, t.name)
				d := t.decideThirdSites(copies)
				if d.step == "" {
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
		m.notes.Add("", "not all copies at third sites were checked: "+err.Error(), "")
	}
}

// decideThirdSites returns the zero decision if no copy stands in the way of an orderly promotion.
func (t *task) decideThirdSites(copies []api.PeerCopy) decision {
	tag := t.there.status.Position.Position.Tag()
	if t.step == Switch { // also known without a client
		tag = max(tag, t.here.status.Position.Position.Tag())
	}
	for _, c := range copies {
		status := hints.Place{Site: c.Site, URL: c.URL, Pool: c.RemotePool}.Command("status")
		switch {
		case c.Other || c.Site == t.peer.Site:
		case c.Error != "":
			return because(Blocked, "site %s cannot say how far its copy has come, and a promotion needs that; repair or remove that replica", c.Site).try(status)
		case tag != 0 && c.Position.Position.Tag() > tag:
			return because(Blocked, "site %s has a later history of it than its primary; resync or remove that replica", c.Site).try(status)
		}
	}
	return decision{}
}

// groupOverrules gives replaced primaries one command for each tree in which it would promote nothing else, such as a
// replica of a healthy third site.
func (m *Move) groupOverrules() {
	wanted, mixed := map[admin.Scope]int{}, map[admin.Scope]bool{}
	for _, t := range m.tasks {
		for _, tree := range treesAbove(t.name, m.Scope) {
			if t.overrules {
				wanted[tree]++
			} else if t.here.exists() {
				mixed[tree] = true
			}
		}
	}
	for _, t := range m.tasks {
		for _, tree := range treesAbove(t.name, m.Scope) {
			if t.overrules && !mixed[tree] && (wanted[tree] > 1 || tree == m.Scope) {
				t.command = hints.Command("mirror", "promote", "--force", argument(tree))
			}
		}
	}
}

// treesAbove returns the trees within a scope that contain a directory, the largest last.
func treesAbove(name events.DirectoryName, scope admin.Scope) (trees []admin.Scope) {
	for ; scope.Tree && scope.Has(name); name.Path = path.Dir(name.Path) {
		if trees = append(trees, admin.Scope{DirectoryName: name, Tree: true}); name.Path == "/" {
			break
		}
	}
	return trees
}
