package cli

import (
	"context"
	"net/url"
	"os"
	"path/filepath"
	"slices"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/recovery/plan"
	"tidemark/internal/status/overview"
)

// planFiles matches the plans of tidemark-drill@.service.
const planFiles = "/etc/tidemark/plans/*ml"

// drilledLink returns the path of the link to the file from which this user last drilled a plan with that result, or ""
// if the user has no home. The link is kept here and not at the site: a plan names programs to run, so a key for drills
// must not be able to choose the file in a command that an operator pastes.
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

// rememberDrilled points the link of [drilledLink] at file. It ignores failures, because only advice depends on the link.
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

// drilledPlans finds and reads the files of a site's drilled plans on this machine. For each plan it tries the file of the
// last passed drill, then planFiles, and last the file of a failed drill, which may be an experiment. That file is still
// better than none, because a fail-over without a plan starts no guest.
func drilledPlans(drills []api.PlanDrills) (plans []*plan.Plan) {
	for _, d := range drills {
		files, _ := filepath.Glob(planFiles) // the pattern is valid
		if file, err := os.Readlink(drilledLink(d.Plan, true)); err == nil {
			files = slices.Insert(files, 0, file)
		}
		if file, err := os.Readlink(drilledLink(d.Plan, false)); err == nil {
			files = append(files, file)
		}
		for _, file := range files {
			if p, err := plan.Read(file); err == nil && p.Name == d.Plan {
				plans = append(plans, p)
				break
			}
		}
	}
	return plans
}

// offerPlans adds --plan FILE to the failover and failback commands that a status is about to print, which would otherwise
// move only the disks. The drills of a peer on this machine count too, because the plan that the standby drills also
// serves for the failback.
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
	c.Redirect = func(text string) string { return redirect(hints.WithPlan(text, fileFor)) }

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
