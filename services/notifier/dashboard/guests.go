package dashboard

import (
	"slices"

	"tidemark/internal/base/lists"
	"tidemark/internal/status/overview"
)

// guestsShown bounds the table of guests.
const guestsShown = 50

// guestTable lists the guests of all hosts, with those that are not safe first.
func (s *State) guestTable() Table {
	t := newTable("guests", "Guests", "", slices.Delete(overview.GuestHeadings(), 1, 2)...) // the name links to the directory
	all := slices.Concat(
		slices.DeleteFunc(slices.Clone(s.guests), func(g overview.GuestLine) bool { return g.Safe }),
		slices.DeleteFunc(slices.Clone(s.guests), func(g overview.GuestLine) bool { return !g.Safe }),
	)
	for _, g := range all[:min(len(all), guestsShown)] {
		name := text(g.Domain)
		if g.Directory != "" {
			name.Link = directoryURL(g.Directory)
		}
		protected := Cell{Text: g.Protected, Mark: Warning}
		if g.Safe {
			protected.Mark = Good
		} else if g.Directory == "" { // that is only a note
			protected.Mark = Notice
		}
		protected.Mark = s.current(protected.Mark)
		t.add(name, text(g.Host), text(g.State), protected, text(g.Loses), text(g.Drill), text(g.Backup))
	}
	t.limit(len(all), s.command("guest", "list"))
	return t
}

// unprotectedDomains names the domains that are neither protected nor excluded, or returns "".
func (s *State) unprotectedDomains() string {
	all := slices.DeleteFunc(slices.Clone(s.guests), func(g overview.GuestLine) bool { return g.Directory != "" })
	if len(all) == 0 {
		return ""
	}
	names := lists.Map(all, func(g overview.GuestLine) string { return g.Domain + " at " + g.Host })
	return plural(len(all), "domain is", "domains are") + " not protected: " + overview.Some(names, 3) + "."
}
