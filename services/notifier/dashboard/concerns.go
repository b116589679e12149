package dashboard

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"tidemark/internal/base/lists"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// concernsMax is how many concerns a page lists, unless more than that many conditions hold.
const concernsMax = 12

// partsMax is the same for the warnings that one cause explains.
const partsMax = 3

// Concern is one thing that needs attention.
type Concern struct {
	Level               Level
	Condition           condition.Name
	What, Link, Message string
	Do                  []Remedy // alternatives
	Since               Timestamp
	// Parts are the first of the PartCount warnings that it explains, and at least one of each condition.
	Parts     []Concern
	PartCount int
}

// Remedy is advice, a command, or advice that ends with a command.
type Remedy struct{ Text, Command string }

// showRemedy moves a command's comments before it, where they are easier to read.
func (s *State) showRemedy(r hints.Remedy) Remedy {
	switch {
	case r.Host() != "":
		return Remedy{Text: r.String()}
	case r.Purpose == "":
		return Remedy{Text: r.Outcome("; "), Command: s.withSite(r.Steps.String())}
	}
	return Remedy{Text: s.withSite(r.Lead()), Command: s.withSite(r.Command())}
}

// concern is a cause or a single warning, and when a poll first found it.
type concern struct {
	overview.Warning
	since time.Time
	// Only a cause has the rest.
	parts     []concern // as in [Concern]
	partCount int
}

// has reports whether the concern is or explains a condition.
func (c *concern) has(name condition.Name) bool {
	return c.Condition == name || slices.ContainsFunc(c.parts, func(p concern) bool { return p.Condition == name })
}

// onsets has the time at which a poll first found each warning, by subject and condition.
type onsets map[string]map[condition.Name]time.Time

// next returns the onsets of the warnings of a poll.
func (o onsets) next(warnings []overview.Warning, at time.Time) onsets {
	next := make(onsets, len(warnings))
	for _, w := range warnings {
		if next[w.What] == nil {
			next[w.What] = map[condition.Name]time.Time{}
		}
		next[w.What][w.Condition] = cmp.Or(o[w.What][w.Condition], at)
	}
	return next
}

// of returns the onset of a warning or, if the site does not have it, the earliest about its subject.
func (o onsets) of(w overview.Warning) time.Time {
	ofSubject := o[w.What]
	if since, known := ofSubject[w.Condition]; known || len(ofSubject) == 0 {
		return since
	}
	return slices.MinFunc(slices.Collect(maps.Values(ofSubject)), time.Time.Compare)
}

// concernOf returns a cause, with the time of its earliest warning.
func (o onsets) concernOf(cause overview.Cause) concern {
	c := concern{Warning: overview.Warn(cause.Condition, overview.Named(cause.What), cause.Message, hints.Advice{cause.Remedy})}
	c.Rank = cause.Rank
	if len(cause.Warnings) == 1 {
		c.Directory = cause.Warnings[0].Directory
	}
	var parts []concern
	for _, w := range slices.Concat(cause.Warnings, cause.Consequences) {
		parts = append(parts, concern{Warning: w})
		if since := o.of(w); c.since.IsZero() || since.Before(c.since) {
			c.since = since
		}
	}
	c.parts = someOfEach(parts, partsMax)
	c.partCount = len(parts)
	return c
}

// someOfEach returns the first concerns up to a limit, but at least one of each condition.
func someOfEach(all []concern, limit int) (some []concern) {
	unlisted := map[condition.Name]bool{}
	for i := range all {
		unlisted[all[i].Condition] = true
	}
	for _, c := range all {
		hasRoom := len(some)+len(unlisted) < limit // each unlisted condition still needs a place
		if unlisted[c.Condition] || hasRoom {
			delete(unlisted, c.Condition)
			some = append(some, c)
		}
	}
	return some
}

// concernsAbout returns the concerns on a directory's page. It assesses the site as if it had only that directory, so that
// a warning that several directories share names this one, and its commands affect no other. Of the site's general
// warnings it keeps those that endanger the directory.
func (s *State) concernsAbout(r *row) []concern {
	// The general warnings are those that the site has without any directory.
	survey := s.last.Survey
	survey.Rows = nil
	survey.Details.Contacts = survey.Details.Contacts.Of(r.Pool())
	general := map[overview.Attention]bool{}
	for _, w := range survey.Warnings() {
		general[w.Attention] = true
	}

	survey.Rows = []overview.Row{r.Row}
	warnings := slices.DeleteFunc(survey.Warnings(), func(w overview.Warning) bool {
		if w.Directory != "" {
			return w.Directory != r.Directory
		}
		aboutItsNode := w.Subject == overview.Named(r.Node)
		aboutASite := slices.Contains([]overview.SubjectKind{overview.OfNATS, overview.OfThisSite, overview.OfSite}, w.Subject.Kind)
		endangers := (aboutItsNode || aboutASite) && w.Rank.Critical()
		return general[w.Attention] && !endangers
	})
	return lists.Map(warnings, func(w overview.Warning) concern { return concern{Warning: w, since: s.onsets.of(w)} })
}

// fillConcerns lists the worst concerns, and at least one of each condition. While polls fail, that comes first.
func (s *State) fillConcerns(f *Frame, all []concern, now time.Time) {
	if s.blind() {
		all = append([]concern{{Warning: overview.Unassessed(s.failure), since: s.failed}}, all...)
	}
	for _, c := range someOfEach(all, concernsMax) {
		f.Concerns = append(f.Concerns, s.showConcern(c, f.Directory == "", now))
	}
	f.MoreConcerns = len(all) - len(f.Concerns)
}

// showConcern prepares a concern for a page. With linked, it links to the page of the concern's directory.
func (s *State) showConcern(c concern, linked bool, now time.Time) Concern {
	shown := Concern{
		Level: levelOf(c.Rank), Condition: c.Condition, What: c.What, Message: s.withSite(c.Message), Since: timestamp(c.since, now),
	}
	shown.Do = lists.Map(c.Remedies, s.showRemedy)
	if linked && s.row(c.Directory) != nil {
		shown.Link = directoryURL(c.Directory)
	}
	partsSayMore := c.partCount > 1 || (c.partCount == 1 && len(c.parts[0].Remedies) > 1)
	if partsSayMore {
		shown.Parts = lists.Map(c.parts, func(p concern) Concern { return s.showConcern(p, linked, now) })
		shown.PartCount = c.partCount
	}
	return shown
}

// attentionHeadline sums up concerns, of which the first is the worst.
func attentionHeadline(all []concern, more string) Headline {
	return Headline{Level: levelOf(all[0].Rank), Title: plural(len(all), "thing needs", "things need") + " attention", More: more}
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

// withSite makes the commands in a text address their sites. If the site requires keys, an address is not enough, and the
// page does not know its reader's key. Such a command then gets --only-at: it uses the reader's own context, and every
// other site refuses it.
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
