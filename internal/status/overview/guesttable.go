package overview

import (
	"cmp"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

// GuestLine is a row of the table of guests, in words.
type GuestLine struct {
	Domain    string `json:"domain"`
	Directory string `json:"directory,omitempty"` // empty for an unprotected domain
	Host      string `json:"host"`
	State     string `json:"state"`
	Protected string `json:"protected"`
	// Loses is what the loss of the primary's site would take.
	Loses  string `json:"would_lose"`
	Drill  string `json:"last_drill"`
	Backup string `json:"last_backup"`
	// Safe is set if another site could start the guest with all its disks.
	Safe bool `json:"-"`
	// NoSnapshots is set for a protected guest without a schedule.
	NoSnapshots bool `json:"-"`
}

// GuestHeadings returns the headings for [GuestLine.Cells].
func GuestHeadings() []string {
	return []string{"Guest", "Directory", "Host", "State", "Protected", "Would lose", "Last drill", "Last backup"}
}

// Cells returns the line's texts.
func (g GuestLine) Cells() []string {
	return []string{g.Domain, cmp.Or(g.Directory, "-"), cmp.Or(g.Host, "-"), g.State, g.Protected, g.Loses, g.Drill, g.Backup}
}

// Guests returns the table of guests, by host and name: the guests of the survey's rows, and the other domains of their hosts.
func (s Survey) Guests() (all []GuestLine) {
	for _, row := range s.Rows {
		retired := row.guest.Host == "" && !row.guest.Surrendered
		if row.HasGuest() && !retired && !row.hasEnded() {
			all = append(all, s.guestLine(row))
		}
	}
	for _, h := range s.Reports.Hypervisors {
		for _, domain := range h.Unprotected {
			all = append(all, GuestLine{Domain: domain, Host: h.Host, State: "-", Protected: "no", Loses: "everything", Drill: "-", Backup: "-"})
		}
	}
	slices.SortStableFunc(all, func(a, b GuestLine) int { return cmp.Or(cmp.Compare(a.Host, b.Host), cmp.Compare(a.Domain, b.Domain)) })
	return all
}

func (s Survey) guestLine(row Row) GuestLine {
	g, p := row.guest, row.Protection(s.At)
	line := GuestLine{
		Domain: g.Domain, Directory: row.Directory, Host: g.Host, State: guestStateText(g), Protected: "yes", Loses: "unknown",
		Drill: s.lastDrill(row), Backup: "none", NoSnapshots: len(row.Schedules) == 0,
	}
	switch {
	case p.Replica.Have > 0:
		line.Loses, line.Safe = quantity.Seconds(p.Replica.OldestSeconds), true
	case p.Replica.None > 0:
		line.Loses, line.Protected = "everything", "no replica"
	}
	switch {
	case g.Left != "":
		line.Protected, line.Loses, line.Safe = "no: "+string(g.Left), "all since then", false
	case g.Unprotected != "":
		line.Protected, line.Safe = "not "+g.Unprotected, false
	}
	switch {
	case p.Backup.Have > 0:
		line.Backup = quantity.Age(p.Backup.OldestSeconds) + " ago"
	case p.Backup.Unknown > 0:
		line.Backup = "unknown"
	case row.Role != events.Master: // the primary's site may make them
		line.Backup = "none here"
	}
	return line
}

// guestStateText says whether a guest runs, according to the host that may run it.
func guestStateText(g api.GuestStatus) string {
	r, found := lists.Find(g.Reports, func(r api.GuestReport) bool { return r.Host == g.Host && r.Token == g.Token })
	switch {
	case len(g.Twice) > 0:
		return "runs twice"
	case g.Surrendered, found && (r.Stopped || r.Left == api.Undefined):
		return "off"
	case !found:
		return "unknown"
	case r.RunningSeconds == 0:
		return "paused"
	case slices.ContainsFunc(r.Troubles, func(t api.GuestTrouble) bool {
		return t.Condition == api.NoteApart || t.Condition == string(condition.GuestApart)
	}):
		return "running apart"
	}
	return "running"
}

// lastDrill returns the outcome of the newest drill at this site that has included a guest.
func (s Survey) lastDrill(row Row) string {
	var last *api.PlanDrills
	for _, p := range s.Map.Site.Drills {
		if p.Last == nil || (last != nil && last.AgeSeconds < p.AgeSeconds) {
			continue
		}
		if _, included := p.Last.EachGuest()[row.Directory]; included {
			last = &p
		}
	}
	switch {
	case last == nil:
		return "none here"
	case last.Last.EachGuest()[row.Directory]:
		return "passed " + quantity.Age(last.AgeSeconds) + " ago"
	}
	return "failed " + quantity.Age(last.AgeSeconds) + " ago"
}
