package dashboard

import (
	"slices"
	"strings"
	"time"

	"tidemark/internal/base/lists"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
)

// concernsMax is how many concerns a page lists, unless more than that many conditions hold.
const concernsMax = 12

// Concern is one thing that needs attention.
type Concern struct {
	Level               Level
	Condition           condition.Name
	What, Link, Message string
	Do                  []Remedy // alternatives
	Since               Timestamp
}

// Remedy is advice, a command, or advice that ends with a command.
type Remedy struct{ Text, Command string }

// remedies splits a warning's hint into its alternatives.
func remedies(do string) (all []Remedy) {
	for one := range strings.SplitSeq(do, overview.Or) {
		if strings.HasPrefix(one, "tidemark ") {
			all = append(all, Remedy{Command: one})
		} else if i := strings.Index(one, ": tidemark "); i >= 0 {
			all = append(all, Remedy{one[:i+1], one[i+2:]})
		} else if one != "" {
			all = append(all, Remedy{Text: one})
		}
	}
	return all
}

// concern is a warning, and when a poll first found it.
type concern struct {
	overview.Warning
	since time.Time
}

// concernsOf returns the warnings of a survey. Those that are among known keep their time.
func concernsOf(warnings []overview.Warning, at time.Time, known []concern) []concern {
	type key struct {
		condition condition.Name
		what      string
	}
	since := make(map[key]time.Time, len(warnings))
	for _, w := range warnings {
		since[key{w.Condition, w.What}] = at
	}
	for _, c := range known {
		if _, holds := since[key{c.Condition, c.What}]; holds {
			since[key{c.Condition, c.What}] = c.since
		}
	}
	return lists.Map(warnings, func(w overview.Warning) concern { return concern{w, since[key{w.Condition, w.What}]} })
}

// concernsAbout assesses the site as if it had only one directory, so that a warning that several directories share
// names this one, and its commands affect no other. Of the rest it keeps what endangers the directory.
func (s *State) concernsAbout(r *row) []concern {
	survey := s.last.Survey
	survey.Rows, survey.Details.Contacts = nil, survey.Details.Contacts.Of(r.Pool())
	general := map[overview.Warning]bool{}
	for _, w := range survey.Warnings() {
		general[w] = true
	}
	survey.Rows = []overview.Row{r.Row}
	warnings := slices.DeleteFunc(survey.Warnings(), func(w overview.Warning) bool {
		if w.Directory != "" {
			return w.Directory != r.Directory
		}
		shared := w.What == r.Node || w.What == "nats" || w.What == "site" || strings.HasPrefix(w.What, "site ")
		return general[w] && (!shared || !w.Rank.Critical())
	})
	all := make([]concern, len(warnings))
	for i, w := range warnings {
		all[i].Warning = w
		for _, c := range s.concerns { // the site's warning about the same subject may have another condition
			if c.What == w.What && (c.Condition == w.Condition || all[i].since.IsZero()) {
				all[i].since = c.since
			}
		}
	}
	return all
}

// fillConcerns lists the worst concerns, and at least one of each condition. While polls fail, that comes first.
func (s *State) fillConcerns(f *Frame, all []concern, now time.Time) {
	if s.blind() {
		all = append([]concern{{overview.Unassessed(s.failure), s.failed}}, all...)
	}
	unlisted := map[condition.Name]bool{}
	for _, c := range all {
		unlisted[c.Condition] = true
	}
	for _, c := range all {
		if !unlisted[c.Condition] && len(f.Concerns)+len(unlisted) >= concernsMax {
			continue
		}
		delete(unlisted, c.Condition)
		shown := Concern{Level: levelOf(c.Rank), Condition: c.Condition, What: c.What, Message: c.Message, Since: timestamp(c.since, now)}
		shown.Do = remedies(s.withSite(c.Do))
		if f.Directory == "" && s.row(c.Directory) != nil {
			shown.Link = directoryURL(c.Directory)
		}
		f.Concerns = append(f.Concerns, shown)
	}
	f.MoreConcerns = len(all) - len(f.Concerns)
}

// attentionHeadline sums up concerns, of which the first is the worst.
func attentionHeadline(all []concern, more string) Headline {
	return Headline{levelOf(all[0].Rank), plural(len(all), "thing needs", "things need") + " attention", more}
}

func levelOf(r condition.Rank) Level {
	switch r {
	case healthy:
		return Good
	case condition.Grave, condition.Broken:
		return Alarm
	case condition.Lagging, condition.Undelivered:
		return Warning
	default:
		return Notice
	}
}

// withSite makes the commands in a text address their sites. Where keys are required an address is not enough, and the
// page does not know its reader's. There a command uses the reader's own context, and every other site refuses it.
func (s *State) withSite(text string) string {
	switch {
	case s.last == nil:
		return text
	case !s.last.Map.Site.Endpoint.Auth:
		return hints.WithSite(s.last.URL, text)
	}
	return hints.Redirect(text, func(_ string, at hints.Place) string {
		if at == (hints.Place{}) || s.last.Map.IsHere(at) {
			return hints.Place{Site: s.last.Map.NameOf(s.last.Map.Site.Name, s.last.Map.Site.UUID)}.Flags()
		}
		if p, ok := s.last.Map.PeerAt(at); ok {
			return hints.Place{Site: s.last.Map.NameOf(p.Site, p.Peer.Peer)}.Flags()
		}
		return ""
	})
}

// command returns a command that addresses this site.
func (s *State) command(words ...string) string { return s.withSite(hints.Command(words...)) }
