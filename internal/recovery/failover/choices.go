package failover

import (
	"cmp"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

func (p *pair) splitIsUsedHere() bool {
	s := p.here.status.Split
	return s != nil && s.Ours.InUse()
}

// describeSides adds to the outcome of a refused directory the sides between which the operator has to choose, if any.
func (m *Move) describeSides(t *task, o *Outcome) {
	own := t.here.status.Sides()
	switch {
	case t.namesakes != nil:
		o.Sides = t.namesakes
		o.Compared = t.namesakes
		o.Namesake = true
	case t.code != fault.SplitBrain: // there is nothing to choose
	case t.overrules != nil: // whatever was known of the successor is outdated
		by := t.here.status.Replaced.By
		o.Compared = &api.Split{Peer: by, Ours: t.here.unmeasured(m.site), Theirs: api.UnmeasuredSide(by, true, false)}
		if own != nil {
			o.Compared.Ours = own.Ours
		}
	case t.rival != "":
		o.Compared = t.there.status.Split
	case m.Back || m.usedHere: // otherwise the report offers a fail-back, which needs no choice or shows the sides itself
		o.Sides = own
		o.Compared = cmp.Or(t.unshared, own)
	}
}

// Comparisons groups the refused directories that have two sides: either the namesakes, or the others.
func (r Report) Comparisons(namesakes bool) []overview.Splits {
	var all []overview.Mirror
	for _, o := range r.Directories {
		if o.Namesake == namesakes {
			all = append(all, overview.Mirror{Directory: o.Directory, Split: o.Compared})
		}
	}
	return overview.SplitsOf(all)
}

// offerChoices adds a command for each side of each refused directory. The first gives up nothing that is in use.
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
			offers = append(offers, Remark{Text: text, Names: o.Splits.Directories()}.With(m.keep(o.Keep, chosen)))
		}
	}
	for _, g := range overview.SplitsOf(namesakes) {
		for _, c := range g.NamesakeChoices(m.scopesOfNamesakes) {
			offers = append(offers, Remark{Text: c.Purpose + "; this gives up " + c.GivesUp}.With(c.Steps))
		}
	}
	r.Left = append(r.Left, offers...)
}

// isMixed reports whether the sites were promoted over each other, so that no command suits the whole scope.
func (m *Move) isMixed() bool {
	wasPromotedOverThere := func(t *task) bool {
		return !promotedOver(t.pair) && (t.replacedThere() || t.here.status.Split != nil)
	}
	return m.comesBack && m.count(wasPromotedOverThere) > 0
}

// offerFailbackThere offers a fail-back at the other site, if the operator has run this one at the site that was promoted.
// That fail-back would give up the other site's side, so it is not offered for a directory whose guests may use that side.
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

// keep returns the commands that keep a site's history of the chosen directories. The fail-back names the whole scope only
// if --keep makes no difference to the other directories. That is so if it keeps the other site's history, which a
// fail-back takes anyway.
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
	if promotions == nil { // [Move.condense] narrows a single step
		return condensed(moves, m.paths())
	}
	return append(promotions, condensed(lists.Map(moves, m.narrowed), m.paths())...)
}

// scopesOfNamesakes returns the scopes in which a resync with --from changes only the given directories. A scope may
// contain directories that the two sites share, because that command skips them.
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
