package state

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// IsPlanClone reports whether a directory was made for the drill of a recovery plan.
func (d *Directory) IsPlanClone() bool { return d.ClonedFrom.DrillPlan() != "" }

// isListed reports whether a directory appears in lists and counts. Two kinds do not: a removed replica whose copy is
// kept, and a clone that was made for the drill of a recovery plan. Commands on whole pools or trees, peers and the
// status find directories through those lists, and so leave such clones alone.
func (d *Directory) isListed() bool { return !d.IsKept() && !d.IsPlanClone() }

func (s *State) evolveDrills(fact events.Fact) {
	switch f := fact.(type) {
	case *events.DrillRecorded:
		s.Drills[f.Plan] = *f
	case *events.DrillForgotten:
		delete(s.Drills, f.Plan)
	}
}

// plans returns, by the name of each recovery plan, the directories that the plan's drills have cloned. A plan with
// recorded drills but no clones has an empty entry.
func (s *State) plans() map[string][]events.DirectoryID {
	all := map[string][]events.DirectoryID{}
	for plan := range s.Drills {
		all[plan] = nil
	}
	for id, d := range s.Directories {
		if plan := d.ClonedFrom.DrillPlan(); plan != "" {
			all[plan] = append(all[plan], id)
		}
	}
	return all
}

// PlanCloneIn names one of the clones that plans have in a pool, or returns "".
func (s *State) PlanCloneIn(pool string) string {
	for _, d := range s.Directories {
		if d.IsPlanClone() && d.Name.Pool == pool {
			return d.Name.String()
		}
	}
	return ""
}

// DrillList describes the drills of each plan, sorted by name.
func (s *State) DrillList(now events.Instant) (all []api.PlanDrills) {
	plans := s.plans()
	for _, plan := range slices.Sorted(maps.Keys(plans)) {
		r := s.Drills[plan]
		if now > r.Deadline { // a drill that is still running after its deadline counts as failed
			r = giveUp(r, now)
		}
		p := api.PlanDrills{
			Plan: plan, Last: r.Last, Ended: r.Ended, LastPassed: r.Passed,
			OverdueAfterSeconds: max(0, r.OverdueAfter.Seconds()), Clones: []api.Directory{},
		}
		if r.Last != nil {
			p.AgeSeconds = max(0, now.Sub(r.Ended).Seconds())
		}
		if r.Deadline != 0 { // only a running drill has a deadline
			p.RunningSince = r.At
		}
		for _, id := range plans[plan] {
			p.Clones = append(p.Clones, s.Describe(id, now))
		}
		slices.SortFunc(p.Clones, func(a, b api.Directory) int { return strings.Compare(a.Name, b.Name) })
		all = append(all, p)
	}
	return all
}

// giveUp returns a recovery plan's record with the running drill marked as failed, because that drill never reported a
// result. If no drill is running (Deadline is zero), the record is returned unchanged.
func giveUp(r events.DrillRecorded, now events.Instant) events.DrillRecorded {
	if r.Deadline != 0 {
		r.Last = &events.DrillResult{Detail: "it began at " + r.At.Time().UTC().Format(time.RFC3339) + " and never reported a result"}
		r.Ended = min(r.Deadline, now)
		r.Deadline = 0
	}
	return r
}

// checkPlan returns an error if the site cannot store drill results or clones for a recovery plan: the plan's name is
// invalid, or the site knows too many plans.
func (s *State) checkPlan(plan string) error {
	if err := events.CheckName(plan); err != nil {
		return fault.New(fault.Usage, "plan: %w", err)
	}
	plans := s.plans()
	if _, known := plans[plan]; !known && len(plans) >= api.DrillPlansMax {
		return fault.New(fault.Busy, "the site knows the drills of %d plans, which is the limit: see `%s`, and forget a retired one", len(plans), hints.Command("drill", "list"))
	}
	return nil
}

// BeginDrill returns the fact that records the start of a recovery plan's drill, with the drill's deadline. If the
// plan's previous drill never reported a result, the fact records that drill as failed.
func (s *State) BeginDrill(r api.DrillBeginRequest, now events.Instant) (events.Fact, error) {
	if err := s.checkPlan(r.Plan); err != nil {
		return nil, err
	}
	if r.Limit < 0 || max(r.Limit, r.OverdueAfter) > api.SettingMax {
		return nil, fault.New(fault.Usage, "a drill's time limit, and the age at which it is overdue, are between 0 and a year")
	}
	// Record an unfinished previous drill as failed. Otherwise a plan whose drills are all killed would always seem to
	// have one running, and never to fail.
	f := giveUp(s.Drills[r.Plan], now)
	f.Plan = r.Plan
	f.At = now
	f.OverdueAfter = cmp.Or(r.OverdueAfter, f.OverdueAfter, api.DefaultDrillOverdueAfter)
	f.Deadline = events.InstantOf(now.Time().Add(cmp.Or(r.Limit, api.DefaultDrillLimit)))
	return &f, nil
}

// EndDrill returns the fact that records a drill's result.
func (s *State) EndDrill(r api.DrillEndRequest, now events.Instant) (events.Fact, error) {
	switch err := s.checkPlan(r.Plan); {
	case err != nil:
		return nil, err
	case r.Up < 0 || max(r.Up, len(r.EachGuest())) > r.Guests || r.Seconds < 0 || r.DataAgeSeconds < 0:
		return nil, fault.New(fault.Usage, "a drill's result has no negative figures, and no more guests up than guests")
	case r.Passed && (r.Up == 0 || r.Up < r.Guests):
		return nil, fault.New(fault.Usage, "a drill in which %d of %d guests came up has not passed", r.Up, r.Guests)
	}
	r.Detail = plainLine(r.Detail)
	f := s.Drills[r.Plan]
	f.Plan = r.Plan
	f.At = now
	f.OverdueAfter = cmp.Or(f.OverdueAfter, api.DefaultDrillOverdueAfter)
	f.Last = &r.DrillResult
	f.Ended = now
	f.Deadline = 0
	if r.Passed {
		f.Passed = now
	}
	return &f, nil
}

// plainLine turns text from a client into one short, printable line. It replaces backquotes, because Tidemark's
// messages use them to mark commands that the operator may paste.
func plainLine(text string) string {
	words := strings.FieldsFunc(strings.ReplaceAll(text, "`", "'"), func(r rune) bool { return r == ' ' || !strconv.IsPrint(r) })
	text = strings.Join(words, " ")
	if len(text) > api.DrillDetailBytesMax {
		text = text[:api.DrillDetailBytesMax] + "…"
	}
	return strings.ToValidUTF8(text, "")
}

// ForgetDrills returns the fact that drops a plan's record, or nil if it has none.
func (s *State) ForgetDrills(plan string, now events.Instant) events.Fact {
	if _, known := s.Drills[plan]; !known {
		return nil
	}
	return &events.DrillForgotten{Plan: plan, At: now}
}

// CloneForDrill returns the fact that creates a clone of a directory for the drill of a recovery plan. id is the
// clone's ID. The clone's name includes a part of the ID to make the name unique, because gateways remember directories
// by name, even those of other sites. The clone gets no standbys, because each standby would be a full copy.
func (s *State) CloneForDrill(r api.DrillCloneRequest, id events.DirectoryID, now events.Instant) (*events.DirectoryCreated, error) {
	source, err := s.drillSource(r)
	if err != nil {
		return nil, err
	}
	const digits = 8
	sourceName := s.Directories[r.Source].Name
	name, err := CheckName(events.DirectoryName{Pool: sourceName.Pool, Path: "/drill-" + string(id[:digits]) + sourceName.Path})
	if err != nil {
		return nil, err
	}
	if err := s.CheckNameFree(name); err != nil {
		return nil, err
	}
	source.Drill = true
	source.Plan = r.Plan
	return &events.DirectoryCreated{Directory: id, Pool: name.Pool, Path: name.Path, At: now, ClonedFrom: source}, nil
}

// drillSource returns the source of the clone that a drill requests, or an error if the site cannot make that clone.
func (s *State) drillSource(r api.DrillCloneRequest) (*events.Source, error) {
	if err := s.checkPlan(r.Plan); err != nil {
		return nil, err
	}
	clones := 0
	for _, ids := range s.plans() {
		clones += len(ids)
	}

	d := s.Directories[r.Source]
	switch {
	case r.At.Position == 0:
		return nil, fault.New(fault.Usage, "a clone needs a position")
	case d == nil || !d.isListed():
		return nil, fault.New(fault.NotFound, "the directory to be cloned no longer exists, or is itself a drill's clone")
	case clones >= api.DrillClonesMax:
		return nil, fault.New(fault.Busy, "the site has %d clones of drills, which is the limit: see `%s`", clones, hints.Command("drill", "list"))
	case r.Vault.Number != 0:
		return s.RetainedSource(r.Source, r.At, r.Vault)
	}
	return s.CloneSource(r.Source, r.At)
}

// RemoveDrillClone returns the fact that removes a plan's clone, or nil if that is done or under way.
func (s *State) RemoveDrillClone(r api.DrillRemoveRequest, now events.Instant) (events.Fact, error) {
	d := s.Directories[r.ID]
	switch {
	case d != nil && (!d.IsPlanClone() || d.ClonedFrom.Plan != r.Plan):
		return nil, fault.New(fault.Denied, "the directory %s was not made by a drill of the plan %.100q", d.Name, r.Plan)
	case d == nil || d.Removing:
		return nil, nil
	}
	if err := s.CheckNoPendingClones(d); err != nil {
		return nil, err
	}
	return &events.DirectoryRemoved{Directory: d.ID, Pool: d.Name.Pool, At: now}, nil
}
