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

// drilledLink names the link to the file from which this user last drilled a plan with that result, or is empty. The site
// does not keep that path: a plan names programs, so a key for drills must not choose the one that an operator pastes.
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

// rememberDrilled ignores failures, because only advice depends on the link.
func rememberDrilled(name, file string, passed bool) {
	if link := drilledLink(name, passed); link != "" && os.MkdirAll(filepath.Dir(link), 0o700) == nil {
		_ = os.Remove(link)
		_ = os.Symlink(file, link)
	}
}

// drilledPlans reads those of a site's plans that this machine has. The file of a failed drill may be an experiment, so it
// comes last. It still counts, because a fail-over without a plan starts no guest.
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

// offerPlans adds the drilled plans to the moves that a status is about to print, which would otherwise take only the
// disks. A peer on this machine counts too, because the standby drills the plan that also leads back.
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
		failed := slices.ContainsFunc(drills, func(d api.PlanDrills) bool { return d.Plan == p.Name && d.Last != nil && !d.Last.Passed })
		if failed && slices.ContainsFunc(moves, func(scope string) bool { return fileFor(scope) == p.File }) {
			c.Infof("the last drill of plan %s failed, so a move with it may not start every guest: try it with --dry-run first", p.Name)
		}
	}
	hasGuests := len(drills) > 0 || slices.ContainsFunc(s.Directories, overview.Row.HasGuest)
	if hasGuests && slices.ContainsFunc(moves, func(scope string) bool { return fileFor(scope) == "" }) {
		c.Infof("failover and failback move only the disks: to move guests too, run them with --plan FILE on the machine that has the plan")
	}
}
