package overview

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// Survey is what the services of a site have reported at one time.
type Survey struct {
	At      time.Time
	Map     Map
	Rows    []Row // a brief survey omits the healthy directories
	Reports Reports
	Details Details
	Copies  map[string]api.CopyCount // as in [api.Summary]; only a brief survey has it
	// FromLog is set if no policy service answered, and the map was read from the control streams.
	FromLog bool
}

// FetchSurvey collects what the services of a site report. If all is set, the survey has a row for every directory.
// Otherwise it omits the healthy directories, unless that brief form fails or may miss a problem.
func FetchSurvey(ctx context.Context, nc *nats.Conn, all bool) (s Survey, err error) {
	if s.Map, err = FetchOutline(ctx, nc); err != nil {
		return Survey{}, err
	}

	// The details are fetched concurrently with the rows. The deferred function adds them to a brief or a full survey.
	details := make(chan Details, 1)
	go func() { details <- FetchDetails(ctx, nc, reportTimeout) }()
	defer func() {
		s.FetchTransitions(ctx, nc)
		s.Details = <-details
		s.At = time.Now()
		s.ShareOutages()
	}()

	if !all {
		if brief, complete, err := FetchBrief(ctx, nc, s.Map.Site.Instances); complete && err == nil {
			s.Rows = brief.Rows
			s.Reports = brief.Reports
			s.Copies = brief.Copies
			return s, nil
		}
	}
	if s.Map.Directories, err = FetchDirectories(ctx, nc); err != nil {
		return Survey{}, err
	}
	s.Reports = FetchReports(ctx, nc, s.Map.Site.Instances, false)
	s.Rows = s.Reports.Rows(s.Map.Directories)
	return s, nil
}

// ShareOutages sets the Outage of each paused replica whose primary's site is known to be silent. A paused replica does
// not follow its primary, and so cannot notice the silence itself. Without the Outage, the advised fail-over would
// leave that replica out.
func (s *Survey) ShareOutages() {
	outages := s.outages()
	for i, row := range s.Rows {
		outage, isAway := outages[row.Primary]
		cannotNotice := row.isPaused() && !row.hasEnded() && row.Outage == nil
		if isAway && cannotNotice {
			s.Rows[i].Outage = &outage
		}
	}
}

// outages returns the sites that this one does not hear, by name.
func (s Survey) outages() map[string]api.Outage {
	all := map[string]api.Outage{}
	for _, p := range s.Details.Contacts.Peers {
		if p.State == api.Unreachable {
			all[p.Site] = api.Outage{Site: p.Site, Since: p.StateSince}
		}
	}
	for _, row := range s.Rows {
		// An outage that is seen only through a relaying site is left out: that site may itself have stopped following.
		if o := row.Outage; o != nil && o.Site != "" && o.Relay == "" {
			all[o.Site] = *o
		}
	}
	return all
}

// Warnings assesses the site: it returns everything that needs attention, the worst first. `status`, the dashboard and
// the monitor show exactly these.
func (s Survey) Warnings() []Warning {
	found := slices.Concat(
		s.Map.Warnings(s.At),
		s.Reports.Warnings(),
		SharedWarnings(s.Rows, s.Map, s.Details.Contacts, s.At),
		s.Details.warnings(),
	)
	if len(s.Map.Site.Instances) == 0 {
		do := hints.Do("start a node", hints.Here("serve"))
		found = append(found, Warn(condition.NodeSilent, Subject{Kind: OfThisSite}, "no node is alive: does the notifier service run?", do))
	}
	if s.FromLog {
		found = append(found, Unassessed("no answer: this status was read from the log, and nothing can be changed"))
	}
	for _, row := range s.Rows {
		row.site = s.Map.Site.Name
		row.siteLacksQuorum = s.Map.Site.NoQuorum
		row.peers = s.Map.Peers
		found = append(found, row.Warnings()...)
	}
	return Merge(found)
}

// Assessment is the outcome of an attempt to survey a site.
type Assessment struct {
	At       time.Time
	Survey   Survey // zero if the attempt failed
	Warnings []Warning
	// Covers is [Survey.Covers]. An attempt that failed covers nothing.
	Covers func(Warning) bool
}

// Assess turns the results of [FetchSurvey] into the site's warnings at the time at. If err is set, the only warning is
// that the site cannot be assessed, and no earlier warning can be taken as resolved.
func Assess(at time.Time, s Survey, err error) Assessment {
	if err != nil {
		warning := Unassessed(prose.Sprintf("the site cannot be assessed: %s", err))
		return Assessment{At: at, Warnings: []Warning{warning}, Covers: func(Warning) bool { return false }}
	}
	return Assessment{At: at, Survey: s, Warnings: s.Warnings(), Covers: s.Covers}
}

// Unassessed returns the warning for a site that cannot be assessed, because its policy service does not answer.
func Unassessed(message prose.Text) Warning {
	return Warn(condition.MonitoringBlind, Named("policy"), message, hints.Do("start the policy service of a node"))
}
