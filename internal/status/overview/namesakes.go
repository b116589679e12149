package overview

import (
	"cmp"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// NamesakeSplit presents two unrelated directories of one name as a split brain from their beginning. It prefers the newer,
// or else the only primary, unless the other is in use. followsPrimary is set if the directory has a primary at a third
// site, so that the copy here cannot be the one to keep.
func NamesakeSplit(name events.DirectoryName, n api.Namesake, order api.Order, followsPrimary bool) *api.Split {
	s := api.Split{Peer: n.Site, Ours: n.Ours, Theirs: n.Theirs}
	there := hints.Place{Site: n.Site, URL: n.URL, Pool: n.Pool}
	var choices []api.SplitChoice
	offer := func(kept, givenUp api.SplitSide, at hints.Place, resync hints.Step) {
		steps := hints.Line{resync}
		if !TakesWrites(kept) {
			steps = hints.Line{at.Step("mirror", "promote", "--force", at.NameOf(name)), resync}
		}
		choices = append(choices, api.SplitChoice{Keep: kept.Site, Remedy: hints.Remedy{Steps: steps, GivesUp: GivenUp(givenUp)}})
	}
	if s.Theirs.Primary { // a replica's own primary has that choice
		offer(s.Theirs, s.Ours, there, hints.FollowNamesake(name, n.Site))
	}
	if !followsPrimary {
		offer(s.Ours, s.Theirs, hints.Place{}, hints.ReplaceNamesake(name, there, s.Ours.Site))
	}

	// The choice to prefer comes first.
	switch {
	case len(choices) == 0:
	case len(choices) == 1:
		s.Keep = choices[0].Keep
		s.Why = "the other is only a copy"
	case order == api.Older:
		s.Keep = s.Ours.Site
		s.Why = s.Ours.Site + " has the newer directory"
		slices.Reverse(choices)
	case order == api.Newer:
		s.Keep = n.Site
		s.Why = n.Site + " has the newer directory"
	case !s.Ours.Primary:
		s.Keep = n.Site
		s.Why = n.Site + " is the only primary"
	}
	s.SetChoices(choices...)
	return SparingUse(s)
}

// TakesWrites reports whether a side is a primary that is not replaced.
func TakesWrites(side api.SplitSide) bool { return side.Primary && !side.Replaced }

// namesakeAt compares a primary with its namesake at another site. What its host has not reported is unknown.
func (m Mirror) namesakeAt(self string, there hints.Place) Mirror {
	n, compared := lists.Find(m.NamesakeSides, func(n api.Namesake) bool { return n.Site == there.Site })
	if !compared {
		n.PeerAddress = api.PeerAddress{Site: there.Site, URL: there.URL, Pool: there.Pool}
		n.Ours = api.UnmeasuredSide(self, true, m.Replaced != nil)
		n.Theirs = api.UnmeasuredSide(there.Site, true, false)
	}
	hasSuccessor := m.Replaced != nil && m.Replaced.Sides != nil && TakesWrites(m.Replaced.Sides.Theirs)
	name := events.DirectoryName{Pool: m.Pool(), Path: cmp.Or(m.Directory[len(m.Pool()):], "/")}
	m.Split = NamesakeSplit(name, n, m.NamesakeOrder[there.Site], hasSuccessor)
	return m
}

// NamesakesOf groups the primaries that have a namesake, as [SplitsOf] does.
func NamesakesOf(all []Mirror) []Splits {
	var compared []Mirror
	for _, m := range all {
		self := m.Primary
		if m.Replaced != nil {
			self = m.Replaced.Site
		}
		for _, site := range m.Namesakes {
			compared = append(compared, m.namesakeAt(self, hints.Place{Site: site}))
		}
	}
	return SplitsOf(compared)
}

// NamesakeChoices returns a remedy for each of the [Splits.Options] of some namesakes. scopes returns the fewest scopes
// that have some of them, and no other namesake. If it is nil, the commands list their directories.
func (g Splits) NamesakeChoices(scopes func(directories []string) []string) (all hints.Advice) {
	for _, o := range g.Options() {
		var steps hints.Line
		var resync hints.Step
		// Each directory's choice ends with a resync. The steps before that stay, and one resync serves all.
		for _, m := range o.Splits {
			own := m.choice(o.Keep).Steps
			resync = own[len(own)-1]
			steps = append(steps, own[:len(own)-1]...)
		}
		if len(o.Splits) > 1 {
			resync = o.widened(resync, scopes)
		}
		purpose := "keep the directory of " + o.Keep
		if o.Splits.all(func(m Mirror) bool { return m.keepsNewer(o.Keep) }) {
			purpose = "keep the newer one, at " + o.Keep
		}
		shown := namesShown
		if len(o.Splits) > namesShown { // one example leaves room for the rest of the line
			shown = 1
		}
		purpose = "for " + Some(o.Splits.Directories(), shown) + ", " + purpose
		all = append(all, hints.Remedy{Purpose: purpose, Steps: append(steps, resync), GivesUp: o.GivesUp()})
	}
	return all
}

// keepsNewer reports whether a site's namesake is known to be the newer.
func (m Mirror) keepsNewer(site string) bool {
	if site == m.Split.Peer {
		return m.NamesakeOrder[site] == api.Newer
	}
	return m.NamesakeOrder[m.Split.Peer] == api.Older
}

// widened turns the resync of one of the option's directories into one for them all. The resync of a tree gives up the newer
// of two namesakes only if the command names that directory, so the command then lists the directories.
func (o Option) widened(resync hints.Step, scopes func([]string) []string) hints.Step {
	last := len(resync.Words) - 1 // the index of the directory
	names := o.Splits.Directories()
	pool := ancestors(resync.Words[last])[0] // as the command's site calls it
	there := func(name string) string { return pool + name[len(o.Splits[0].Pool()):] }
	givesUpNewer := slices.ContainsFunc(o.Splits, func(m Mirror) bool {
		_, givenUp := SidesFor(m.Split, o.Keep)
		return m.keepsNewer(givenUp.Site)
	})
	if scopes != nil && !givesUpNewer {
		if trees := scopes(names); len(trees) == 1 {
			return resync.With(last, there(trees[0]))
		}
	}

	resync = resync.With(last, there(enclosing(names)[0]))
	resync.Words = append(resync.Words, hints.Only(lists.Map(names, there))...)
	return resync
}

// namesakeHint is the advice for primaries whose names unrelated directories have at a site. Either choice stops a
// directory that may have guests, so the first command only shows them.
func (m Map) namesakeHint(site string, rows, all []Row) hints.Advice {
	pool := rows[0].Pool()
	do := hints.Do("site "+site+" has an unrelated directory of that name, so choose one; the other's images become conflict images "+
		"(to keep both, clone the images into another directory and remove the old one); see both", hints.Here("mirror", "status", pool))
	if len(rows) > listedMax { // the commands might not fit into a message
		return do
	}
	namesakes := Splits(lists.Map(rows, func(row Row) Mirror { return row.namesakeAt(m.Site.Name, m.placeOf(site, pool)) }))
	scopes := func(names []string) []string { return m.exactly(names, sharedWith(site, all)) }
	return append(do, namesakes.NamesakeChoices(scopes)...)
}

// someNamesakes returns a remark that names those of some rows that have a namesake. It returns "" if none or all have one.
// With a remark, the warning's advice is for the other rows.
func someNamesakes(rows []Row) string {
	taken := slices.DeleteFunc(slices.Clone(rows), func(r Row) bool { return len(r.Namesakes) == 0 })
	if len(taken) == 0 || len(taken) == len(rows) {
		return ""
	}
	site := taken[0].Namesakes[0]
	taken = slices.DeleteFunc(taken, func(r Row) bool { return !slices.Contains(r.Namesakes, site) })
	return "; site " + site + " has an unrelated directory in place of " + directoryNames(taken)
}
