package events

import "time"

// Events about the drills of a recovery plan. They have no directory, and With is the plan.
const (
	DrillBegan  Lifecycle = "drill_began"
	DrillPassed Lifecycle = "drill_passed"
	DrillFailed Lifecycle = "drill_failed" // Detail says what failed
)

// DrillResult is the outcome of a drill, as the command that ran it has reported it.
type DrillResult struct {
	Passed bool `json:"passed"`
	Guests int  `json:"guests"`
	Up     int  `json:"guests_up"`
	// Seconds is how long the drill took, and DataAgeSeconds the age of the oldest data that a guest started from.
	Seconds        float64 `json:"seconds"`
	DataAgeSeconds float64 `json:"data_age_seconds"`
	Detail         string  `json:"detail,omitempty"` // one line that says what failed
	// Each is nil if release 0.6.0 has stored the result. It is a pointer, so that results can be compared.
	Each *DrilledGuests `json:"each,omitempty"`
}

// DrilledGuests says, by the guest's directory, whether it has passed.
type DrilledGuests map[string]bool

// EachGuest returns Each, or no guests.
func (r DrillResult) EachGuest() DrilledGuests {
	if r.Each == nil {
		return nil
	}
	return *r.Each
}

// DrillRecorded has all that a site knows of a plan's drills, so only the newest one of a plan applies. Its times are
// those of the site's clock.
type DrillRecorded struct {
	Plan string `json:"plan"`
	// OverdueAfter is how old the last result may get. A negative value sets no limit.
	OverdueAfter time.Duration `json:"overdue_after"` // nanoseconds
	// Deadline is set while a drill runs, which began at At. Without a result by then, it counts as failed.
	Deadline Instant `json:"deadline,omitzero"`
	// Last is the result that arrived at Ended, or nil. Passed is when a drill last passed.
	Last   *DrillResult `json:"last,omitempty"`
	Ended  Instant      `json:"ended,omitzero"`
	Passed Instant      `json:"passed,omitzero"`
	At     Instant      `json:"at"`
}

// DrillForgotten records that a site no longer expects drills of a plan.
type DrillForgotten struct {
	Plan string  `json:"plan"`
	At   Instant `json:"at"`
}

// Kind and Subject implement [Fact].

func (*DrillRecorded) Kind() string  { return "drill_recorded" }
func (*DrillForgotten) Kind() string { return "drill_forgotten" }

func (f *DrillRecorded) Subject() string  { return "tidemark.directory." + f.Kind() }
func (f *DrillForgotten) Subject() string { return "tidemark.directory." + f.Kind() }

// DrillPlan returns the plan for whose drill a clone was made. It is empty for any other source, and for nil.
func (s *Source) DrillPlan() string {
	if s == nil {
		return ""
	}
	return s.Plan
}
