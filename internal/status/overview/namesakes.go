package overview

import (
	"cmp"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// NamesakeSplit describes a directory and its namesake n as a split brain without any common history, with the commands
// that keep either directory. It advises keeping the newer directory, or else the only primary, unless that would give
// up a directory that is in use. order says whether the namesake is older or newer. followsPrimary says that the
// directory has its primary at a third site, so that keeping the copy here is not offered.
func NamesakeSplit(name events.DirectoryName, n api.Namesake, order api.Order, followsPrimary bool) *api.Split {
	s := api.Split{Peer: n.Site, Ours: n.Ours, Theirs: n.Theirs}
	there := hints.Place{Site: n.Site, URL: n.URL, Pool: n.Pool}
	var choices []api.SplitChoice
	offer := func(kept, givenUp api.SplitSide, at hints.Place, resync hints.Step) {
		steps := hints.Line{resync}
		if !TakesWrites(kept) {
			steps = hints.Line{at.Step("mirror", "promote", "--force", at.NameOf(name)), resync}
		}
		choices = append(choices, api.SplitChoice{Keep: kept.Site, Steps: steps, GivesUp: GivenUp(givenUp)})
	}
	if s.Theirs.Primary { // if the namesake is only a replica, keeping it is offered for the site of its primary
		offer(s.Theirs, s.Ours, there, hints.FollowNamesake(name, n.Site))
	}
	if !followsPrimary {
		offer(s.Ours, s.Theirs, hints.Place{}, hints.ReplaceNamesake(name, there, s.Ours.Site))
	}

	// The choice to prefer must come first. If there are two, the first keeps the namesake and the second keeps ours, so
	// they are reversed when ours is preferred. api.Older means that the namesake is older than ours.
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

// namesakeAt returns the primary m with a Split that compares it with its namesake at the site there. self is the name
// of this site. If the host has not compared the two directories, the size of both sides is marked as unknown.
func (m Mirror) namesakeAt(self string, there hints.Place) Mirror {
	n, compared := lists.Find(m.NamesakeSides, func(n api.Namesake) bool { return n.Site == there.Site })
	if !compared {
		n.PeerAddress = api.PeerAddress{Site: there.Site, URL: there.URL, Pool: there.Pool}
		// Both sides are taken to be primaries. The last argument says whether that primary has been replaced.
		n.Ours = api.UnmeasuredSide(self, true, m.Replaced != nil)
		n.Theirs = api.UnmeasuredSide(there.Site, true, false)
	}
	hasSuccessor := m.Replaced != nil && m.Replaced.Sides != nil && TakesWrites(m.Replaced.Sides.Theirs)
	name := events.DirectoryName{Pool: m.Pool(), Path: cmp.Or(m.Directory[len(m.Pool()):], "/")}
	m.Split = NamesakeSplit(name, n, m.NamesakeOrder[there.Site], hasSuccessor)
	return m
}

// NamesakesOf presents each pair of a primary and its namesake as a split brain, and groups these by pool and by the
// other site.
func NamesakesOf(all []Mirror) []Splits {
	var compared []Mirror
	for _, m := range all {
		self := m.Primary
		if m.Replaced != nil {
			self = m.Replaced.Site
		}
		for _, site := range m.namesakesToDecide() {
			compared = append(compared, m.namesakeAt(self, hints.Place{Site: site}))
		}
	}
	return SplitsOf(compared)
}

// namesakesToDecide returns the sites whose namesakes the operator should decide about now. Primaries that answer come
// first. If this site took the replica of such a primary, that primary would advise taking the replica back.
func (m Mirror) namesakesToDecide() []string {
	var primaries []string
	for _, n := range m.NamesakeSides {
		if n.Theirs.Primary {
			primaries = append(primaries, n.Site)
		}
	}
	if len(primaries) == 0 {
		return m.Namesakes
	}
	return primaries
}

// NamesakeChoices returns the remedies for g, a group of directories that have namesakes at one site. Each remedy keeps
// one site's directories for some of the names, in the order of [Splits.Options]. The function scopes returns the
// fewest trees that contain the given directories and no other directory with a namesake. If scopes is nil, the
// commands list their directories one by one.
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
		all = append(all, hints.Remedy{Purpose: prose.Plain(purpose), Steps: append(steps, resync), GivesUp: o.GivesUp()})
	}
	return all
}

// keepsNewer reports whether, of a directory and its namesake, the one at the given site is known to be the newer.
func (m Mirror) keepsNewer(site string) bool {
	if site == m.Split.Peer {
		return m.NamesakeOrder[site] == api.Newer
	}
	return m.NamesakeOrder[m.Split.Peer] == api.Older
}

// widened takes the resync command for one of the option's directories, and returns a command for all of them. The
// command names a tree if the function scopes, which may be nil, finds one tree that fits. Otherwise it lists the
// directories after --only. It also lists them if it gives up the newer of two namesakes, because a resync does that
// only to a directory that is named.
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

// namesakeHint returns the advice for the primaries in rows, which have namesakes at a site. all has every known
// directory of this site. Keeping either directory stops the other, which may have guests, so the first command only
// shows both.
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

// someNamesakes returns a remark for the warning that the directories in rows have no replica. The remark names those
// of them that have a namesake, because the warning's advice applies only to the rest. It returns "" if no directory or
// every directory has a namesake.
func someNamesakes(rows []Row) string {
	taken := slices.DeleteFunc(slices.Clone(rows), func(r Row) bool { return len(r.Namesakes) == 0 })
	if len(taken) == 0 || len(taken) == len(rows) {
		return ""
	}
	site := taken[0].Namesakes[0]
	taken = slices.DeleteFunc(taken, func(r Row) bool { return !slices.Contains(r.Namesakes, site) })
	return "; site " + site + " has an unrelated directory in place of " + directoryNames(taken)
}
