package cli

import (
	"context"
	"net/url"
	"os"
	"path/filepath"
	"slices"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/recovery/plan"
	"tidemark/internal/status/overview"
)

// drilledLink returns the path of a symbolic link that remembers the file of the named recovery plan, or "" if the user
// has no home folder. One link points to the file of this user's last passed drill, and another to the file of the last
// failed drill. The parameter passed selects between them.
//
// `status` puts the file into the commands that it suggests, and a plan names programs to run. If the site stored the
// path, the holder of a key for drills could choose the programs that an operator runs. The link is therefore kept on
// this machine.
func drilledLink(name string, passed bool) string {
	home := contexts.UserStore().Home
	if home == "" {
		return ""
	}
	suffix := ".failed"
	if passed {
		suffix = ".plan"
	}
	return filepath.Join(home, "tidemark", "drilled", url.PathEscape(name)+suffix)
}

// rememberDrilled records on this machine that the named recovery plan was drilled from file, so that `status` can
// suggest that file for a fail-over (see [drilledLink]). It ignores failures, because only advice depends on the
// record.
func rememberDrilled(name, file string, passed bool) {
	link := drilledLink(name, passed)
	if link == "" {
		return
	}
	if os.MkdirAll(filepath.Dir(link), 0o700) == nil {
		_ = os.Remove(link)
		_ = os.Symlink(file, link)
	}
}

// drilledPlans finds and reads, on this machine, the file of each recovery plan that the site has drilled. It leaves
// out plans whose file it cannot find. For each plan, it tries the file of the last passed drill, and then the files in
// /etc/tidemark/plans. The file of a failed drill comes last, because it may be an experiment. That file is still
// better than none, because a fail-over without a plan starts no guest.
func drilledPlans(drills []api.PlanDrills) (plans []*plan.Plan) {
	for _, d := range drills {
		lastFile := func(passed bool) []string {
			file, _ := os.Readlink(drilledLink(d.Plan, passed)) // an empty name has no plan
			return []string{file}
		}
		if p := plan.Find(d.Plan, lastFile(true), lastFile(false)); p != nil {
			plans = append(plans, p)
		}
	}
	return plans
}

// offerPlans adds --plan FILE to the failover and failback commands that `status` is about to suggest. Without a
// recovery plan, those commands move only the disks and not the guests. It offers the plans that this site has drilled.
// If a peer site runs on this machine, it also offers that peer's plans, because the plan that the peer drills for a
// fail-over also serves for the fail-back. It prints a note if a plan's last drill failed, or if no plan is found.
func (c *cli) offerPlans(ctx context.Context, s siteStatus) {
	moves := s.steps.MovedScopes()
	if len(moves) == 0 {
		return
	}

	drills, local := s.Drills, c.localSite(ctx)
	if slices.ContainsFunc(s.Peers, func(p overview.PoolPeer) bool { return p.Peer.Peer == local.UUID }) {
		drills = slices.Concat(drills, local.Drills)
	}
	plans := drilledPlans(drills)

	redirect := c.Redirect
	fileFor := func(scope string) string { return plan.FileFor(plans, scope) }
	c.Redirect = func(text prose.Text) string { return redirect(hints.WithPlan(text, fileFor)) }

	for _, p := range plans {
		lastDrillFailed := func(d api.PlanDrills) bool { return d.Plan == p.Name && d.Last != nil && !d.Last.Passed }
		usesPlan := func(scope string) bool { return fileFor(scope) == p.File }
		if slices.ContainsFunc(drills, lastDrillFailed) && slices.ContainsFunc(moves, usesPlan) {
			c.Infof("the last drill of plan %s failed, so a move with it may not start every guest: try it with --dry-run first", p.Name)
		}
	}
	hasGuests := len(drills) > 0 || slices.ContainsFunc(s.Directories, overview.Row.HasGuest)
	lacksPlan := func(scope string) bool { return fileFor(scope) == "" }
	if hasGuests && slices.ContainsFunc(moves, lacksPlan) {
		c.Infof("failover and failback move only the disks: to move guests too, run them with --plan FILE on the machine that has the plan")
	}
}
