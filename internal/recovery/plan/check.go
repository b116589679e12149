package plan

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/recovery/failover"
)

// Readiness says whether a plan would work at a site.
type Readiness struct {
	Plan   string     `json:"plan"`
	Guests []Prospect `json:"guests"`
	// Problems would make the plan fail. Warnings would not.
	Problems failover.Remarks `json:"problems"`
	Warnings failover.Remarks `json:"warnings"`
	// OnlyDisks are the directories from which a move starts no guest. Each has a warning.
	OnlyDisks []string `json:"-"`
}

// Prospect says how a guest would start.
type Prospect struct {
	Guest string `json:"guest"`
	Group string `json:"group"`
	// RunsOn is the hypervisor that has it now, if that was looked at.
	RunsOn         string  `json:"runs_on,omitempty"`
	Hypervisor     string  `json:"hypervisor"`
	MemoryBytes    uint64  `json:"memory_bytes"`
	DataAgeSeconds float64 `json:"data_age_seconds"`
	Check          string  `json:"check"`
	// Off is set if the plan does not start it.
	Off bool `json:"off,omitempty"`
	// Retained is set if that hypervisor has an earlier definition, whose own parts the start keeps.
	Retained bool `json:"-"`
	// Omitted is what the start would leave out of its stored definition.
	Omitted []string `json:"left_out,omitempty"`
}

// Err sums up the problems.
func (r Readiness) Err() error { return sumUp(r.Problems) }

// sumUp returns an error with the first of the problems and the number of the others, or nil if there are none.
func sumUp(problems failover.Remarks) error {
	if len(problems) == 0 {
		return nil
	}
	more := ""
	if len(problems) > 1 {
		more = fmt.Sprintf(" (and %d more)", len(problems)-1)
	}
	return fault.New(fault.NotReady, "%s%s", problems[0].Sentence(), more)
}

// Assess finds what would fail if a site had to take over now. It changes nothing, and needs no other site.
func (p *Plan) Assess(ctx context.Context, here guest.Site) (Readiness, error) {
	return newSurvey(Config{Plan: p, Scope: p.Scope, Here: here}).checkSite(ctx)
}

// AssessInDrill finds what would fail if a site had to take over now, as [Plan.Assess] does. It omits the warnings that
// predict a failure of a drill, because the calling drill is about to find that out itself.
func (p *Plan) AssessInDrill(ctx context.Context, here guest.Site) (Readiness, error) {
	return newSurvey(Config{Plan: p, Scope: p.Scope, Here: here, Action: Drill}).checkSite(ctx)
}

// checkSite assesses the guests of this site, and then looks for directories of other sites that have no replica here.
func (s *survey) checkSite(ctx context.Context) (Readiness, error) {
	defer s.Close()
	r, err := s.check(ctx)
	if err != nil {
		return r, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Here.Timeout)
	defer cancel()
	available, err := api.MirrorAvailable.Call(ctx, s.Here.Client, api.PoolFilter{Pool: s.Scope.Pool})
	if err != nil {
		available.Directories = []api.AvailableDirectory{{Error: prose.Of(err)}}
	}
	for _, row := range available.Directories {
		s.checkMirrored(&r, row)
	}
	return r, nil
}

// checkMirrored reports a directory of another site that has no replica here.
func (s *survey) checkMirrored(r *Readiness, row api.AvailableDirectory) {
	if row.Directory == "" { // a site does not answer; the replicas' age shows whether that is a problem
		r.Warnings.Add("", "another site could not be asked for guests that have no replica here: "+row.Error)
		return
	}
	name, err := admin.ParseDirectory(row.Directory)
	if err != nil || !s.Scope.Has(name) {
		return
	}
	if hasReplica := s.member(name.String()) != nil; hasReplica {
		return
	}

	const lost = "this site has no replica, so it would not come back"
	add := hints.Here("mirror", "add", row.Directory)
	removed := row.RemovedHere
	primaryNowhere := row.Site == ""
	switch {
	case primaryNowhere && (removed || slices.Contains(s.ended, row.Directory)): // it was removed on purpose
	case s.Plan.IsVolume(name):
		r.Warnings.Add(row.Directory, lost, add)
	case removed:
		r.Problems.Add(row.Directory, lost+"; list it under volumes in the plan if that is meant, or else add it again", add)
	default:
		r.Problems.Add(row.Directory, lost, add)
	}
}

// check assesses all directories that this site has in the scope, and the plan's programs.
func (s *survey) check(ctx context.Context) (Readiness, error) {
	if err := s.lookAround(ctx); err != nil {
		return Readiness{}, err
	}
	members := lists.Map(slices.Collect(maps.Keys(s.copies)), s.newMember)
	err := s.lookAt(ctx, members)
	a := s.assess(true) // true: check all definitions, also those that a catch-up may still change
	a.checkNetworkNames()
	if s.Action != Drill {
		a.forecastDrill(ctx)
	}
	r := a.Readiness
	s.Plan.checkPrograms(&r, Failover)
	s.Plan.checkPrograms(&r, Drill)
	return r, err
}

// checkNetworkNames warns of a mapping that applies to no guest, which may be misspelt.
func (a *assessment) checkNetworkNames() {
	s := a.survey
	used := map[string]bool{}
	for _, g := range s.members {
		if g.err == nil {
			for _, card := range g.needs.Interfaces {
				used[card.Network.Name] = true
			}
		}
	}
	for _, mapping := range []map[string]string{s.Plan.At(s.site).Networks, s.Plan.Drill.Networks} {
		for _, from := range slices.Sorted(maps.Keys(mapping)) {
			if !used[from] && !used[mapping[from]] { // guests that have moved here have the new name
				a.Warnings.Add("", fmt.Sprintf("the plan maps the network %q, which no guest has", from))
			}
		}
	}
}

func (p *Plan) checkPrograms(r *Readiness, action Action) {
	for _, c := range p.commands(action) {
		if err := c.check(filepath.Dir(p.File)); err != nil {
			r.Problems.Add("", prose.Of(err))
		}
	}
}
