package failover

import (
	"cmp"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

func (p *pair) splitIsUsedHere() bool {
	s := p.here.status.Split
	return s != nil && s.Ours.InUse()
}

// describeSides is called for a directory that the move has refused. If the operator has to choose between two
// histories, or between two unrelated directories of one name, it adds the two sides of that choice to the outcome o.
func (m *Move) describeSides(t *task, o *Outcome) {
	own := t.here.status.Sides()
	switch {
	case t.namesakes != nil:
		o.Sides = t.namesakes
		o.Compared = t.namesakes
		o.Namesake = true
	case t.code != fault.SplitBrain: // there is nothing to choose
	case t.overrules != nil:
		// This site was replaced, and its successor does not answer. What was known of the successor's side is outdated,
		// so that side is shown only as a primary that has not been replaced.
		by := t.here.status.Replaced.By
		o.Compared = &api.Split{Peer: by, Ours: t.here.unmeasured(m.site), Theirs: api.UnmeasuredSide(by, true, false)}
		if own != nil {
			o.Compared.Ours = own.Ours
		}
	case t.rival != "": // two other sites are both primary
		o.Compared = t.there.status.Split
	case m.Back || m.usedHere:
		// This is a fail-back, or guests may use this site's side. Any other split brain gets no sides here. The report
		// then advises a fail-back, which either needs no choice or shows the sides itself.
		o.Sides = own
		o.Compared = cmp.Or(t.unshared, own)
	}
}

// Comparisons groups the refused directories for which the operator has two sides to compare. If namesakes is true, it
// returns only the unrelated directories of one name, and otherwise only the split brains.
func (r Report) Comparisons(namesakes bool) []overview.Splits {
	var all []overview.Mirror
	for _, o := range r.Directories {
		if o.Namesake == namesakes {
			all = append(all, overview.Mirror{Directory: o.Directory, Split: o.Compared})
		}
	}
	return overview.SplitsOf(all)
}

// offerChoices adds to the report the operator's choices for each refused directory that has two sides (a split brain
// or a namesake). Each choice is a command that keeps one side. The first command gives up nothing that guests are
// using.
func (m *Move) offerChoices(r *Report) {
	var splits, namesakes []overview.Mirror
	tasks := map[string]*task{}
	for i, o := range r.Directories {
		t := m.tasks[i]
		sides := overview.Mirror{Directory: o.Directory, Split: o.Compared}
		tasks[o.Directory] = t
		switch {
		case o.Namesake:
			sides.NamesakeOrder = map[string]api.Order{o.Sides.Peer: t.namesakeOrder()}
			namesakes = append(namesakes, sides)
		case o.Sides != nil:
			splits = append(splits, sides)
		case o.Result == Refused && t.overrules != nil:
			r.Left.Add("", "if site "+o.Compared.Peer+" is lost for good, go on without all that was written there", t.overrules...)
		}
	}

	for _, d := range slices.Concat(splits, namesakes) {
		switch s := d.Split; {
		case s.Ours.InUse() && s.Theirs.InUse():
			r.Left.Add(d.Directory, "guests may use both sides, so no command is advised; stop those of one side, and compare again",
				tasks[d.Directory].details())
		case s.Why == api.ClocksDisagreed:
			r.Left.Add(d.Directory, api.ClocksDisagreed+", so find out first where the guests have run", tasks[d.Directory].details())
		}
	}
	m.offerFailbackThere(splits, &r.Left)

	var offers Remarks
	for _, g := range overview.SplitsOf(splits) {
		for _, o := range g.Options() {
			chosen := lists.Map(o.Splits, func(d overview.Mirror) *task { return tasks[d.Directory] })
			text := "keep the history of " + o.Keep + "; this gives up " + o.GivesUp()
			offers = append(offers, Remark{Text: prose.Plain(text), Names: o.Splits.Directories()}.With(m.keep(o.Keep, chosen)))
		}
	}
	for _, g := range overview.SplitsOf(namesakes) {
		for _, c := range g.NamesakeChoices(m.scopesOfNamesakes) {
			offers = append(offers, Remark{Text: prose.Sprintf("%s; this gives up %s", c.Purpose, c.GivesUp)}.With(c.Steps))
		}
	}
	r.Left = append(r.Left, offers...)
}

// isMixed reports whether the other site was promoted over this site for some directories, and this site over the other
// site for other directories. No single fail-back then suits the whole scope.
func (m *Move) isMixed() bool {
	wasPromotedOverThere := func(t *task) bool {
		return !promotedOver(t.pair) && (t.replacedThere() || t.here.status.Split != nil)
	}
	return m.comesBack && m.count(wasPromotedOverThere) > 0
}

// offerFailbackThere advises a fail-back at the other site, if the operator has started this fail-back at the site that
// was promoted, and not at the site that was replaced. splits are the directories with a split brain, and the advice is
// added to left. A fail-back there would give up the other site's history, so it is not advised for a directory whose
// guests may be using that history.
func (m *Move) offerFailbackThere(splits []overview.Mirror, left *Remarks) {
	usedThere := slices.ContainsFunc(splits, func(d overview.Mirror) bool { return d.Split.Theirs.InUse() })
	for _, t := range m.tasks {
		needsChoice := m.Back && t.step == Blocked && t.code == fault.SplitBrain && t.rival == ""
		if !needsChoice || promotedOver(t.pair) {
			continue
		}
		if sides := t.here.status.Sides(); sides != nil && sides.Theirs.InUse() {
			continue
		}
		there := argument(t.peer.scopeOf(m.Scope))
		if usedThere || m.isMixed() {
			there = t.targetThere()
		}
		left.Add("", "to move the work to site "+t.peer.Site+", fail back there", t.peer.place().Step("failback", there))
	}
}

// keep returns the commands that keep the named site's history of the chosen directories. The commands are fail-backs
// with --keep. If the history to keep is at another site that takes no writes, a forced promotion there comes first.
//
// One fail-back of the whole scope is used only if --keep cannot affect the directories that were not chosen. That is
// so if all were chosen. It can also be so if --keep names the other site, because a fail-back takes that site's
// history anyway.
func (m *Move) keep(site string, chosen []*task) hints.Line {
	var promotions, moves hints.Line
	for _, t := range chosen {
		if site != m.site && !overview.TakesWrites(t.here.status.Sides().Theirs) {
			promotions = append(promotions, t.peer.place().Step("mirror", "promote", "--force", t.targetThere()))
		}
		moves = append(moves, hints.Here("failback", t.target(), "--keep", site))
	}

	takesTheirs := m.Back && site != m.site
	isRestSafe := takesTheirs && !m.isMixed() && !m.usedHere && len(m.at(Blocked)) == len(chosen)
	if isRestSafe || len(chosen) == len(m.tasks) {
		moves = hints.Line{hints.Here("failback", argument(m.Scope), "--keep", site)}
	}
	if promotions == nil { // [Move.condense] later limits these fail-backs to the right directories
		return condensed(moves, m.paths())
	}
	return append(promotions, condensed(lists.Map(moves, m.narrowed), m.paths())...)
}

// scopesOfNamesakes returns the scopes to name in a resync with --from that must replace only the given directories,
// each of which has a namesake at another site. A scope may also contain directories whose history the two sites share,
// because that command skips them.
func (m *Move) scopesOfNamesakes(directories []string) []string {
	var others []string
	for _, t := range m.tasks {
		bothOpen := t.here.open() && t.there.open()
		shared := len(m.peers) == 1 && bothOpen && !unrelated(&t.here, &t.there)
		if !shared && !slices.Contains(directories, t.name.String()) {
			others = append(others, t.name.String())
		}
	}
	return overview.Scopes(directories, others)
}
