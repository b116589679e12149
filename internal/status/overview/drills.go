package overview

import (
	"fmt"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// DrillWarnings reports a recovery plan whose last drill, a test start of its guests on clones, has failed or is too
// long ago. It also reports clones that remain although no drill is running.
func DrillWarnings(p api.PlanDrills) (found []Warning) {
	plan := Named("plan " + p.Plan)
	show := hints.Here("drill", "list")
	forget := hints.Here("drill", "forget", p.Plan)
	if p.Last != nil && !p.Last.Passed {
		do := hints.Do("read the drill's report, remove the cause, and run the drill again; see its last result", show)
		found = append(found, Warn(condition.DrillFailed, plan, "its last drill failed: "+prose.Read(DrillOutcome(*p.Last)), do))
	}
	if p.OverdueAfterSeconds > 0 && p.AgeSeconds > p.OverdueAfterSeconds {
		do := hints.Do("run the drill here, and check tidemark-drill@"+p.Plan+".timer; see when it last ran", show).
			Or("if the plan is retired", forget)
		found = append(found, Warn(condition.DrillOverdue, plan, "its last drill ended more than "+quantity.Age(p.OverdueAfterSeconds)+" ago", do))
	}
	if len(p.Clones) > 0 && p.RunningSince == 0 {
		message := "a drill has left " + quantity.Count(len(p.Clones), "clone", "clones") + " on the disk"
		do := hints.Do("the next drill of the plan removes them, as does `drill --clean`; see", show).Or("if the plan is retired", forget)
		found = append(found, Warn(condition.DrillLeftovers, plan, message, do))
	}
	return found
}

// DrillOutcome says in a line how a drill went.
func DrillOutcome(r events.DrillResult) string {
	if r.Guests == 0 && r.Detail != "" {
		return r.Detail
	}
	return strings.TrimSuffix(fmt.Sprintf("%d of %s came up; %s", r.Up, quantity.Count(r.Guests, "guest", "guests"), r.Detail), "; ")
}

// DrillSummary sums up a plan, as "passed 3h ago", "failed 2d ago (running)" or "no result".
func DrillSummary(p api.PlanDrills) string {
	result := "no result"
	switch {
	case p.Last != nil && p.Last.Passed:
		result = "passed " + quantity.Age(p.AgeSeconds) + " ago"
	case p.Last != nil:
		result = "failed " + quantity.Age(p.AgeSeconds) + " ago"
	}
	if p.RunningSince != 0 {
		result += " (running)"
	}
	return result
}
