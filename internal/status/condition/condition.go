// Package condition lists everything that can need an operator's attention. The one list feeds `status`, the dashboard,
// metrics, lifecycle events and alert rules, so that none of them can know less than another.
//
// Package overview decides which conditions hold, the notifier's monitor exports and publishes them, and a test in
// deploy generates an alert rule for each. To add one, give it a name and a row in table.go, raise it in package
// overview, run `go test ./deploy -run TestAlertRules -update`, and raise it for real in e2e/conditions.
package condition

import "time"

// Name identifies a condition. Names are part of the interface: they appear in JSON, metrics and events.
type Name string

// Condition is one row of the list.
type Condition struct {
	Name Name
	Rank Rank
	From Source
	// Alert is the name of its alert rule, which fires once the condition has lasted For.
	Alert string
	For   time.Duration
	// Overlaps names other alerts that report the same cause from the hosts' own metrics. While one of them fires for a
	// directory at a site, this condition's alert does not.
	Overlaps []string
	// ShownAs is set for a condition from Scrapes. It has the conditions under which a site reports the same cause, where
	// it can know of it.
	ShownAs []Name
	// Summary says what is wrong, and Do what helps, for any subject. A warning says both more exactly.
	Summary, Do string
}

// Row returns the condition of that name. A name that is not in the list counts as the worst rank.
func (n Name) Row() Condition {
	for _, c := range All() {
		if c.Name == n {
			return c
		}
	}
	return Condition{Name: n}
}

// Source is the report that shows whether a condition holds. Without that report, its absence proves nothing.
type Source int

// The sources.
const (
	Map       Source = iota // policy's map
	Hosts                   // the hosts of directories
	Nodes                   // each process, about itself and its NATS server
	Peers                   // policy's contacts with other sites
	Webhooks                // the notifier
	Receivers               // each notifier, about its messages and heartbeat
	Scrapes                 // not the site: Prometheus finds it in what it scrapes from a gateway, or fails to scrape
)

// Rank orders conditions. The lowest value is the worst, and is shown first.
type Rank int

// The ranks.
const (
	Grave       Rank = iota // diverged histories, errors, no quorum
	Broken                  // not followed, not hosted
	Busy                    // resolves on its own, but the data is not safe meanwhile
	Moving                  // being moved, or a paused job
	Lagging                 // lag, missing replicas, and journals that are filling up
	Undelivered             // undelivered events, and other minor problems
	Noted                   // nothing is at risk: it is shown, and no check counts it
)

// Critical reports whether data is unprotected or not served until an operator acts.
func (r Rank) Critical() bool { return r <= Broken }

// Severity is a rank as monitoring systems name it.
type Severity string

// The severities.
const (
	Critical Severity = "critical"
	Warning  Severity = "warning"
	Info     Severity = "info"
)

// Severity returns the rank's severity.
func (r Rank) Severity() Severity {
	switch {
	case r.Critical():
		return Critical
	case r == Noted:
		return Info
	}
	return Warning
}
