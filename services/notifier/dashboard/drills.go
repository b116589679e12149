package dashboard

import (
	"tidemark/internal/base/quantity"
	"tidemark/internal/status/overview"
)

// drillTable lists the last drill of each recovery plan.
func (s *State) drillTable() Table {
	t := newTable("drills", "Drills", "No recovery plan was drilled here.", "Plan", "Last drill", "#Took", "#Data age")
	if s.last == nil {
		return t
	}
	for _, p := range s.last.Map.Site.Drills {
		result := Cell{Text: overview.DrillSummary(p), Mark: Unknown}
		took := none
		dataAge := none
		if r := p.Last; r != nil {
			result.Mark = Good
			result.More = overview.DrillOutcome(*r)
			if r.Guests > 0 {
				took = quantity.Spaced(r.Seconds)
				dataAge = quantity.Spaced(r.DataAgeSeconds)
			}
		}
		if found := overview.DrillWarnings(p); len(found) > 0 {
			result.Mark = levelOf(found[0].Rank)
		}
		result.Mark = s.current(result.Mark)
		t.add(text(p.Plan), result, text(took), text(dataAge))
	}
	return t
}
