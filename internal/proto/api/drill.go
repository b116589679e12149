package api

import (
	"time"

	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// Requests about the drills of recovery plans, served by the policy service. [Site] lists their results and clones.
var (
	DrillBegin  = ofSite[DrillBeginRequest, Nothing]("site.drill-begin", rpc.Taken, Drill)
	DrillEnd    = ofSite[DrillEndRequest, Nothing]("site.drill-end", rpc.Taken, Drill)
	DrillForget = ofSite[DrillForgetRequest, Nothing]("site.drill-forget", rpc.Taken)
	// DrillClone does not wait for the clone to be built; see [Clone].
	DrillClone  = ofSite[DrillCloneRequest, Directory]("directory.drill-clone", rpc.Taken, Drill)
	DrillRemove = ofSite[DrillRemoveRequest, Nothing]("directory.drill-remove", rpc.Taken, Repeatable|Drill)
)

// Bounds of what a drill's key can make a site keep.
const (
	DrillPlansMax       = 64
	DrillClonesMax      = 512
	DrillDetailBytesMax = 400 // a longer detail is cut
)

// The defaults of a [DrillBeginRequest]. They suit a nightly drill.
const (
	DefaultDrillLimit        = 6 * time.Hour
	DefaultDrillOverdueAfter = 36 * time.Hour
)

// DrillBeginRequest announces a drill. An earlier one of the plan that has not reported counts as failed.
type DrillBeginRequest struct {
	Plan string `json:"plan"` // a name; see [events.CheckName]
	// Limit is how long the drill may take to report. Zero is the default.
	Limit time.Duration `json:"limit,omitempty"` // nanoseconds, up to [SettingMax]
	// OverdueAfter is as in [events.DrillRecorded]. Zero keeps the plan's value, or else is the default.
	OverdueAfter time.Duration `json:"overdue_after,omitempty"` // nanoseconds, up to [SettingMax]
}

// DrillEndRequest reports the result of a drill, which need not have been announced.
type DrillEndRequest struct {
	Plan string `json:"plan"`
	events.DrillResult
}

// DrillForgetRequest names a plan that is retired.
type DrillForgetRequest struct {
	Plan string `json:"plan"`
}

// DrillCloneRequest is a [Clone] for a plan's drill. The site chooses the name, so that the sender cannot take one that
// a replica or a user will need.
type DrillCloneRequest struct {
	Plan   string             `json:"plan"`
	Source events.DirectoryID `json:"source"`
	At     ResolvedPoint      `json:"at"`
	Vault  VaultID            `json:"vault,omitzero"`
}

// DrillRemoveRequest asks for a clone of a plan's drill to be removed, even if it is open.
type DrillRemoveRequest struct {
	Plan string             `json:"plan"`
	ID   events.DirectoryID `json:"id"`
}

// PlanDrills is what a site knows of the drills of one plan.
type PlanDrills struct {
	Plan string `json:"plan"`
	// Last is the last result, or null. It dates from Ended, which is AgeSeconds ago by the site's clock.
	Last       *events.DrillResult `json:"last"`
	Ended      events.Instant      `json:"ended,omitzero"`
	AgeSeconds float64             `json:"age_seconds"`
	LastPassed events.Instant      `json:"last_passed,omitzero"`
	// OverdueAfterSeconds is how old the last result may get; 0: any age.
	OverdueAfterSeconds float64 `json:"overdue_after_seconds"`
	// RunningSince is set while a drill has time left to report.
	RunningSince events.Instant `json:"running_since,omitzero"`
	// Clones are sorted by name. No other list or count of directories has them.
	Clones []Directory `json:"clones"`
}

// DrillClones returns the clones of all plans.
func (s Site) DrillClones() (all []Directory) {
	for _, p := range s.Drills {
		all = append(all, p.Clones...)
	}
	return all
}
