package drill

import (
	"errors"
	"time"

	"tidemark/internal/base/lists"
	"tidemark/internal/recovery/failover"
	"tidemark/internal/recovery/plan"
)

// OfMove converts the report of a real fail-over or fail-back to the report of a drill, so that it can be shown as the
// same HTML page. failure is the error with which the move has ended, or nil.
func OfMove(cfg plan.Config, moved plan.Report, failure error) Report {
	p := cfg.Plan
	r := Report{
		Move: cfg.Action, Plan: p.Name, File: p.File, Scope: moved.Scope, Site: moved.Site, Began: moved.Began, Ended: time.Now(),
		Notes: lists.Map(moved.Left, inFull), Steps: moved.Timeline,
		DataAge: Measure{TargetSeconds: p.Targets.DataAge.Seconds()}, Recovery: Measure{TargetSeconds: p.Targets.RecoveryTime.Seconds()},
	}
	for _, result := range moved.Guests {
		g := Guest{Result: result}
		d, _ := lists.Find(moved.Directories, func(d failover.Outcome) bool { return d.Directory == result.Guest })
		if point, restored := moved.RestoredTo[result.Guest]; restored {
			// An idle guest's last write (point.Time) precedes the requested time, but its data were still current then.
			moment := max(point.Time, cfg.At.Time)
			g.Data = &Data{Position: point.Position, LastWrite: point.Time.Time(), AgeSeconds: moved.Began.Sub(moment.Time()).Seconds()}
		} else if d.Lost != nil && d.Lost.Known {
			g.Data = &Data{Position: d.Position, AgeSeconds: max(d.Lost.AtRisk, d.Lost.Seconds)}
		}
		r.Guests = append(r.Guests, g)
	}
	if len(moved.RestoredTo) > 0 {
		r.waiveDataAge()
	}
	if moved.OutageBegan.IsZero() {
		r.Notes = append(r.Notes, "an earlier command began this recovery, so its time is not known")
	}
	r.conclude(moved.OutageBegan)
	if failure != nil && !errors.Is(failure, plan.ErrNotUp) { // ErrNotUp only sums up failures that the guests already show
		r.fail(failure)
	}
	return r
}
