package drill

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/recovery/failover"
	"tidemark/internal/recovery/plan"
)

// Report is the result of a drill.
type Report struct {
	// Move is set if it was no drill; see [OfMove].
	Move plan.Action `json:"-"`

	Passed bool `json:"passed"`
	// Problems are the reasons why it has not passed. Notes limit what it shows, and do not fail it.
	Problems []prose.Text `json:"problems"`
	Notes    []prose.Text `json:"notes,omitempty"`
	// Untried are the parts of a real fail-over that the drill has not tried.
	Untried []string `json:"not_tried,omitempty"`

	Plan     string    `json:"plan"`
	File     string    `json:"file"`
	Scope    string    `json:"scope"`
	Site     string    `json:"site"`
	Operator string    `json:"operator"`
	Version  string    `json:"version"`
	Moment   string    `json:"moment,omitempty"` // as it was asked for; empty for the newest
	Began    time.Time `json:"began"`
	Ended    time.Time `json:"ended"`
	Kept     bool      `json:"kept"` // the copies were left running

	// DataAge is that of the oldest clone. Recovery is the time from the first look at the replicas until all guests
	// were up.
	DataAge  Measure `json:"data_age"`
	Recovery Measure `json:"recovery_time"`

	Guests []Guest     `json:"guests"`
	Steps  []plan.Step `json:"steps"`
}

// Measure is a time with its target.
type Measure struct {
	Seconds       *float64 `json:"seconds"` // nil if the drill did not get far enough
	TargetSeconds float64  `json:"target_seconds,omitempty"`
}

// Missed reports whether the time is longer than its target.
func (m Measure) Missed() bool {
	return m.Seconds != nil && m.TargetSeconds > 0 && *m.Seconds > m.TargetSeconds
}

// Guest is the result for one guest.
type Guest struct {
	plan.Result
	Data *Data `json:"data"` // nil if it was not cloned
	// Problems fail the drill even if the guest came up.
	Problems   []prose.Text `json:"problems,omitempty"`
	Notes      []prose.Text `json:"notes,omitempty"`
	Networks   []string     `json:"networks,omitempty"`
	Omitted    []prose.Text `json:"omitted,omitempty"` // from its stored definition
	Screenshot []byte       `json:"-"`                 // a PNG
}

// Data says what a guest was started from.
type Data struct {
	Clone     string          `json:"clone"`
	Position  events.Position `json:"position"`
	LastWrite time.Time       `json:"last_write"`
	// AgeSeconds is the time before the cloning whose writes the clone may lack.
	AgeSeconds float64 `json:"age_seconds"`
}

// Passed reports whether the guest came up, with all of its disks and with current data.
func (g Guest) Passed() bool { return g.State.OK() && len(g.Problems) == 0 }

// Summary gives the evidence if the guest has passed, and else the reasons why not.
func (g Guest) Summary() prose.Text {
	if g.Passed() {
		return g.Detail
	}
	return prose.Join(g.Reasons(), "; ")
}

// Reasons returns the reasons why the guest has not passed, without repetitions.
func (g Guest) Reasons() (all []prose.Text) {
	if !g.State.OK() {
		all = []prose.Text{g.Detail}
	}
	return appendNew(all, g.Problems...)
}

// appendNew appends to all each text that says something new. One text repeats another if it contains the other as a
// whole line, or as the cause at the end of a line. Of two such texts, only the longer is kept.
func appendNew(all []prose.Text, texts ...prose.Text) []prose.Text {
	for _, text := range texts {
		if !slices.ContainsFunc(all, func(known prose.Text) bool { return repeats(known, text) }) {
			all = slices.DeleteFunc(all, func(known prose.Text) bool { return repeats(text, known) })
			all = append(all, text)
		}
	}
	return all
}

// repeats reports whether short is a whole line of long, or the cause at the end of one.
func repeats(long, short prose.Text) bool {
	lines, end := "\n"+long.String()+"\n", short.String()+"\n"
	return strings.Contains(lines, "\n"+end) || strings.Contains(lines, ": "+end)
}

// ProblemNumber returns the place of an error among the report's problems, from 1, or 0 if they lack it.
func (r Report) ProblemNumber(text prose.Text) int {
	return 1 + slices.IndexFunc(r.Problems, func(problem prose.Text) bool { return repeats(problem, text) })
}

// OtherProblems returns the drill's problems, without those that only repeat why one of its guests has failed.
func (r Report) OtherProblems() []prose.Text {
	others := slices.Clone(r.Problems)
	for _, g := range r.Guests {
		for _, reason := range g.Reasons() {
			others = slices.DeleteFunc(others, func(problem prose.Text) bool { return repeats(problem, reason) })
		}
	}
	return others
}

// GuestsPassed counts the guests that have passed.
func (r Report) GuestsPassed() int { return lists.Count(r.Guests, Guest.Passed) }

// Caveat returns a remark to show after the number of guests that have passed, if some of these guests were only
// started and had no check. Otherwise, it returns "".
func (r Report) Caveat() string {
	if n := lists.Count(r.Guests, func(g Guest) bool { return g.Passed() && g.State == plan.Running }); n > 0 {
		return fmt.Sprintf(" (%d without a check: started, but not shown to have booted)", n)
	}
	return ""
}

// waiveDataAge removes the plan's target for the age of the data from the report, and notes that. It is called if the
// operator has chosen an earlier moment, so that the data is old on purpose.
func (r *Report) waiveDataAge() {
	if target := r.DataAge.TargetSeconds; target > 0 {
		r.Notes = append(r.Notes, prose.Sprintf("the plan's target of %s for the data age does not apply to a chosen moment", quantity.Seconds(target)))
	}
	r.DataAge.TargetSeconds = 0
}

// conclude collects the guests' failures, computes the age of the data and the recovery time, and decides whether the
// drill has passed. from is when the recovery began, or zero if that is not known.
func (r *Report) conclude(from time.Time) {
	var oldest, slowest float64
	var failures failover.Remarks
	allCloned := len(r.Guests) > 0
	allUp := len(r.Guests) > 0
	for _, g := range r.Guests {
		for _, reason := range g.Reasons() {
			failures.Add(g.Guest, cmp.Or(reason, prose.Plain(string(g.State))))
		}
		if g.Data != nil {
			oldest = max(oldest, g.Data.AgeSeconds)
		}
		slowest = max(slowest, g.UpAt.Sub(from).Seconds())
		allCloned = allCloned && g.Data != nil
		allUp = allUp && g.State.OK()
	}
	r.Problems = appendNew(r.Problems, lists.Map(failures, failover.Remark.Sentence)...)

	if allCloned {
		r.DataAge.Seconds = &oldest
	}
	if allUp && !from.IsZero() {
		r.Recovery.Seconds = &slowest
	}
	if r.Recovery.Missed() {
		r.Problems = append(r.Problems, prose.Sprintf("the guests took %s to come up, and the target is %s",
			quantity.Seconds(slowest), quantity.Seconds(r.Recovery.TargetSeconds)))
	} else if slices.ContainsFunc(r.Guests, func(g Guest) bool { return g.State != plan.Up && g.State != plan.Off }) {
		r.Recovery.Seconds = nil // some guest was not shown to have booted, so the true time is unknown
	}
	if r.DataAge.Missed() && len(r.Problems) == 0 { // a replica has become stale since the plan's check
		r.Problems = append(r.Problems, prose.Sprintf("the data was %s old, and the target is %s",
			quantity.Seconds(oldest), quantity.Seconds(r.DataAge.TargetSeconds)))
	}

	if len(r.Guests) == 0 && len(r.Problems) == 0 {
		r.Problems = append(r.Problems, prose.Sprintf("this site has no guest to boot in %s", r.Scope))
	}
	r.Passed = len(r.Problems) == 0
}

// fail adds a problem, unless err is nil.
func (r *Report) fail(err error) {
	if err != nil {
		r.Passed = false
		r.Problems = appendNew(r.Problems, prose.Of(err))
	}
}

// Failure names the first problem, or returns "".
func (r Report) Failure() prose.Text {
	if len(r.Problems) > 1 {
		return prose.Sprintf("%s (and %d more)", r.Problems[0], len(r.Problems)-1)
	}
	return prose.Join(r.Problems, "")
}

// result returns the summary of the drill that the site records.
func (r Report) result() events.DrillResult {
	result := events.DrillResult{Passed: r.Passed, Guests: len(r.Guests), Seconds: r.Ended.Sub(r.Began).Seconds(), Detail: r.Failure().String()}
	each := events.DrilledGuests{}
	result.Each = &each
	for _, g := range r.Guests {
		if g.State != plan.Off {
			each[g.Guest] = g.State.OK()
		}
		if g.State.OK() {
			result.Up++
		}
		if g.Data != nil {
			result.DataAgeSeconds = max(result.DataAgeSeconds, g.Data.AgeSeconds)
		}
	}
	return result
}
