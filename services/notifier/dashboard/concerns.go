package dashboard

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// concernsMax is how many concerns a page lists, unless more than that many conditions hold.
const concernsMax = 12

// partsMax is how many of the warnings that one cause explains are listed, unless they have more conditions than that.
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

// showRemedy splits the remedy of a warning into explanatory text and a command to copy, for a page. Explanations go
// into the text before the command, where they are easier to read than as comments after it.
func (s *State) showRemedy(r hints.Remedy) Remedy {
	switch {
	case r.Host() != "":
		return Remedy{Text: r.String()}
	case r.Purpose == "":
		return Remedy{Text: r.Outcome("; ").String(), Command: s.withSite(r.Steps.Text())}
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

// next returns when each warning of a new poll was first seen. A warning that the previous poll, o, also had keeps its
// time. A new warning gets the time at.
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

// of returns when a poll first found a warning. If the site's warnings do not include this one, it returns the earliest
// time of any warning about the same subject, or the zero time if there is none.
func (o onsets) of(w overview.Warning) time.Time {
	ofSubject := o[w.What]
	if since, known := ofSubject[w.Condition]; known || len(ofSubject) == 0 {
		return since
	}
	return slices.MinFunc(slices.Collect(maps.Values(ofSubject)), time.Time.Compare)
}

// concernOf turns a cause, which explains one or more warnings, into an entry of the page's list of things that need
// attention. The entry has the first few of those warnings, and the time at which the earliest of them was first seen.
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

// someOfEach shortens a list of concerns (things that need attention) to limit entries, in their order. It keeps at
// least one concern for each condition that occurs, even if that exceeds the limit.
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

// concernsAbout returns the things that need attention on the page of one directory. It computes the warnings as if the
// site had only that directory. So a warning that several directories share names this directory, and its commands
// affect no other. A general warning, which the site would have without any directory, is included only if it is
// critical and about the directory's node, NATS or a site.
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

// fillConcerns fills in a page's list of things that need attention. The list has the worst entries of the parameter
// all, and at least one for each condition. While the polls of the site fail, that failure heads the list.
func (s *State) fillConcerns(f *Frame, all []concern, now time.Time) {
	if s.blind() {
		all = append([]concern{{Warning: overview.Unassessed(prose.Plain(s.failure)), since: s.failed}}, all...)
	}
	for _, c := range someOfEach(all, concernsMax) {
		f.Concerns = append(f.Concerns, s.showConcern(c, f.Directory == "", now))
	}
	f.MoreConcerns = len(all) - len(f.Concerns)
}

// showConcern formats a thing that needs attention for a page, with its remedies. The warnings that it explains are
// listed under it if they add anything. If linked is set, it links to the page of the directory concerned.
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

// withSite adds flags to the tidemark commands in a text, so that a command copied from the page runs at the right
// site. Normally the flag gives the site's address. If the site requires keys, an address is not enough, and the page
// does not know its reader's key. The command then gets --only-at instead. It connects as the reader has configured,
// and any site but the named one refuses it.
func (s *State) withSite(text prose.Text) string {
	if s.last == nil {
		return text.String()
	}
	if s.last.PlanFile != nil { // without a plan, a fail-over would start no guest
		text = hints.WithPlan(text, s.last.PlanFile)
	}
	if !s.last.Map.Site.Endpoint.Auth {
		return hints.WithSite(s.last.URL, text)
	}
	return hints.Redirect(text, func(step hints.Step) string {
		at := step.At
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
