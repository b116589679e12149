package check

import (
	"encoding/json"
	"slices"

	"tidemark/e2e/sim/world"
	"tidemark/internal/base/lists"
	"tidemark/internal/recovery/failover"
)

// expectRemoval notes the directories that a site removes after it has replaced their primary, and checks what a
// fail-back does with those.
func (c *Checker) expectRemoval(cmd *command) func() {
	switch {
	case cmd.is("dir remove"):
		d := c.directory(cmd.word(2))
		wasPrimary, _ := isPrimary(cmd.site, d.name)
		return func() {
			if cmd.Code == 0 && wasPrimary && d.contested {
				d.sideRemoved = true
			}
			if cmd.Code == 0 && wasPrimary && d.contested && d.forcedBy == cmd.site && len(c.running) == 1 {
				d.removedBy = cmd.site
			}
		}
	case cmd.is("failback") && !cmd.has("--plan") && !cmd.has("--only") && cmd.flag("-o") == "json" && cmd.word(1) == world.PlanScope:
		return func() { c.demandSkipped(cmd) }
	case cmd.has("--dry-run"):
	case cmd.is("image create", "dir create", "clone", "backup restore", "mirror promote", "mirror resync", "failover", "failback"):
		for _, d := range c.directories { // any of them may get a primary again
			d.removedBy = nil
		}
	}
	return nil
}

// demandSkipped checks that a fail-back of a pool neither promotes removed directories, nor refuses only because of them.
func (c *Checker) demandSkipped(cmd *command) {
	var report failover.Report
	silent := func(s *world.Site) bool { return !c.answers(s, cmd.began) }
	if json.Unmarshal([]byte(cmd.Stdout.String()), &report) != nil || slices.ContainsFunc(c.world.Sites, silent) || len(c.running) > 1 {
		return
	}
	wasRemoved := func(o failover.Outcome) bool {
		by := c.directory(o.Directory).removedBy
		return by != nil && by != cmd.site && len(c.world.Sites) == 2 // a third site may have a primary of it
	}
	otherObstacles := lists.Count(report.Directories, func(o failover.Outcome) bool { return o.Result == failover.Refused && !wasRemoved(o) })
	for _, o := range report.Directories {
		switch {
		case !wasRemoved(o):
		case o.Result == failover.Refused && otherObstacles == 0:
			c.fail(stuckMove, "%s refuses only because of %s, which the other site has removed: %s", cmd, o.Directory, o.Reason)
		case o.Result == failover.Promoted:
			c.fail(stuckMove, "%s promotes %s, which the other site has removed", cmd, o.Directory)
		}
	}
}
