package overview

import (
	"slices"
	"strconv"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// anyDirectory stands for the directory in a step. No name equals it.
const anyDirectory = "/"

// isBlank reports whether the operator has to replace a word.
func isBlank(word string) bool {
	return slices.Contains([]string{"AGE", "FILE", "SIZE", "NAME", "SITE"}, word)
}

// ShowAll is the command that lists every warning with all its remedies.
const ShowAll = "tidemark status --all"

func showAll() hints.Line { return hints.Line{hints.Here("status", "--all")} }

// remedy returns the one command for a cause, and the words that lead up to it. It is the first that the warnings
// offer, if that is right for all their directories and gives nothing up. Otherwise it shows more.
func (g *grouping) remedy(c Cause, directories []string) hints.Remedy {
	if move := g.moveRemedy(c, directories); len(move.Steps) > 0 {
		move.Purpose = g.obstacleTo(nil) + move.Purpose // it words an unreachable site itself
		return move
	}
	first := c.Warnings[0]
	if c.Condition == condition.ReplicaUnheard && g.isUnreachable(first.Subject.Name) { // it would not answer a command
		return inTurn("start that site, or repair the link; see why it is not reached", g.showPeer(first.Subject.Name))
	}

	byHand, offer := firstOffer(first)
	lead := leadOf(first)
	var steps hints.Line
	switch {
	case len(offer.Steps) > 0 && hidesCause(c.Condition, offer.Steps[0]):
		return inTurn(lead+"; that is your decision, so see the choices", showAll())
	case len(offer.Steps) == 0, slices.ContainsFunc(offer.Steps, needsThought): // there is nothing to paste
	case len(c.Warnings) == 1 && (len(directories) <= 1 || first.IsAtPeer()):
		steps = offer.Steps
	default:
		steps = g.widened(c.Warnings, directories)
	}

	switch {
	case len(steps) == 0:
		return g.lookAfter(byHand, c)
	case lead == "":
		lead = g.purpose(c, offer)
	case slices.ContainsFunc(c.Warnings, func(w Warning) bool { return leadOf(w) != lead }):
		lead = "for " + first.What + ", and likewise for the others: " + lead
	}
	r := hints.Remedy{Purpose: strings.TrimSuffix(g.obstacleTo(steps)+lead, ", "), Steps: steps}
	if first.IsAtPeer() {
		r.Effect = offer.Effect // which counts the directories that the line leaves out
	}
	return r
}

// obstacleTo says what must happen before some steps can work, or returns "".
func (g *grouping) obstacleTo(steps hints.Line) string {
	for _, s := range steps {
		if g.isUnreachable(s.At.Site) {
			return "site " + s.At.Site + " is not reached; when it is back, "
		}
	}
	if g.Map.Site.NoQuorum {
		return "when this site has a quorum again, "
	}
	return ""
}

// firstOffer returns as offer a warning's first remedy that can be pasted on any machine, or zero. byHand are the remedies
// before that one.
func firstOffer(w Warning) (byHand hints.Advice, offer hints.Remedy) {
	for i, r := range w.Remedies {
		if len(r.Steps) > 0 && r.Host() == "" {
			return w.Remedies[:i], r
		}
	}
	return w.Remedies, offer
}

// leadOf returns the words that lead up to a warning's first offer.
func leadOf(w Warning) string {
	byHand, offer := firstOffer(w)
	return byHand.Or(offer.Purpose).String()
}

// purpose says what the command of a cause does, if its warnings have that in a comment after it.
func (g *grouping) purpose(c Cause, offer hints.Remedy) string {
	first := c.Warnings[0]
	row := g.rows[first.Directory]
	severalSplits := len(c.Warnings) > 1 && c.Condition == condition.SplitBrain
	hasSideToKeep := row != nil && row.Split != nil && row.Split.Keep != ""
	if severalSplits && hasSideToKeep {
		splits := Splits(lists.Map(c.Warnings, func(w Warning) Mirror { return g.rows[w.Directory].Mirror }))
		splits = slices.DeleteFunc(splits, func(m Mirror) bool { return m.Split == nil })
		keep := row.Split.Keep
		return "keep the history of " + keep + "; this gives up " + splits.givenUpFor(keep) + ", and saves that in conflict images"
	}
	if outcome := offer.Outcome(", and "); outcome != "" && first.Directory != "" {
		return "this " + outcome
	}
	return ""
}

// needsThought reports whether a step must not be pasted as it is: it has a blank, or gives something up for good.
func needsThought(s hints.Step) bool {
	return slices.ContainsFunc(s.Words, isBlank) || s.Destroys()
}

// hidesCause reports whether a step ends a condition and repairs nothing: the guest still gets errors, the image still
// lacks the writes, or the copy is still missing.
func hidesCause(c condition.Name, s hints.Step) bool {
	return s.Is("image rename", "cluster set") || (s.Is("client clear") && c != condition.ClientAway)
}

// moveRemedy returns the remedy for a primary site that is silent, or for this site after another has replaced it. For any
// other cause, the remedy has no steps.
func (g *grouping) moveRemedy(c Cause, directories []string) hints.Remedy {
	// only returns those of the directories whose rows match.
	only := func(keep func(*Row) bool) []string {
		return slices.DeleteFunc(slices.Clone(directories), func(name string) bool { return g.rows[name] == nil || !keep(g.rows[name]) })
	}
	first := g.rows[c.Warnings[0].Directory] // nil if the warning is not about one directory
	replaced := c.Condition == condition.PrimaryReplaced && first != nil

	// A case either returns a remedy, or says which directories to move to which site.
	var moved, flags []string
	var advice, site string
	verb := "failback"
	switch {
	case c.Warnings[0].IsAtPeer(): // nothing is moved
	case replaced && first.Replaces != nil:
		site = first.Replaces.Site
		moved = only(func(r *Row) bool { return r.Replaces != nil && r.Replaces.Site == site })
		advice = "give it what was written here, and move the work back there"
		if g.isUnreachable(site) {
			advice = whenBack
		}
	case replaced && first.Replaced != nil && first.Replaced.Silent:
		return g.silentSuccessorRemedy(first.Replaced, only(func(r *Row) bool { return r.Replaced != nil }))
	case replaced && first.wasRemoved():
		followed := first.Replaced.Followed
		return g.removedRemedy(followed, only(func(r *Row) bool { return r.wasRemoved() && r.Replaced.Followed == followed }))
	case replaced && first.Replaced != nil && first.Replaced.Followed:
		followed := only(func(r *Row) bool { return r.Replaced != nil && r.Replaced.Followed })
		return inTurn(takeWritesAgain, lists.Map(g.Map.exactly(followed, sparesNone), overrule))
	case c.Condition == condition.ReplicaUnheard:
		site = c.Warnings[0].Subject.Name
		if len(only(func(r *Row) bool { return r.lostSite == site })) > 0 {
			advice = whenBack
			moved = only(func(r *Row) bool { return r.wasTakenFrom(site) })
		}
	case c.Condition == condition.ReplicaStalled && isSite(c.Warnings[0]):
		verb = "failover"
		flags = []string{"--force", "--dry-run"}
		moved = only((*Row).canTakeOver)
		advice = "check the site and the link; if it is gone, see what a fail-over loses, then omit --dry-run"
	case c.Condition == condition.SplitBrain, c.Condition == condition.PrimaryReplaced:
		moved = only((*Row).promotedOver)
		advice = "fetch what was written at the other site, and move the work back here"
		if first != nil && first.Split != nil && g.isUnreachable(first.Split.Peer) {
			advice = "site " + first.Split.Peer + " is not reached; when it is back, " + advice
		}
	}

	command, exact := g.moveCommand(site, verb, moved, flags)
	if !exact {
		advice += "; see the plan first, and narrow its scope if it moves directories that are to stay"
	}
	return inTurn(advice, command)
}

// moveCommand returns a line that moves some directories to a site, and no others. An empty site is this one. If they
// are too many to name, it returns the dry run of a wider scope, and exact is false.
func (g *grouping) moveCommand(site, verb string, moved, flags []string) (command hints.Line, exact bool) {
	// A scope may contain a directory that the command would not move anyway.
	spared := func(d api.Directory) bool {
		if d.Ended != nil { // every move skips it
			return true
		}
		row := g.rows[d.Name]
		stays := row == nil || row.wasRemoved() || (row.Split == nil && row.Replaced == nil)
		return site == "" && d.Role == events.Master && stays
	}
	scopes := g.Map.exactly(moved, spared)

	listByName := len(scopes) > namesShown
	if verb == "failback" {
		// A tree would also fetch the other site's own guests, of which this one may have no replica and know nothing.
		fetchesGuests := site == "" && slices.ContainsFunc(moved, func(name string) bool { return g.rows[name].HasGuest() })
		listByName = fetchesGuests || len(scopes) > len(enclosing(moved))
	}
	if listByName && len(moved) <= listedMax {
		return g.Map.listedMoves(site, verb, moved, flags...), true
	}

	exact = len(scopes) <= namesShown
	if !exact {
		scopes = enclosing(moved)
		flags = slices.Compact(append(flags, "--dry-run"))
	}
	return lists.Map(scopes, func(scope string) hints.Step { return g.Map.moveOf(site, verb, scope, nil, flags...) }), exact
}

// canTakeOver reports whether a replica is whole, and the silent site is its primary and not one on the way there.
func (row Row) canTakeOver() bool {
	o := row.Outage
	if o == nil || o.Site == "" || o.Relay != "" {
		return false
	}
	return (row.Primary == o.Site || row.Demoted) && !row.Unpromotable
}

// promotedOver reports whether another site was promoted over this one, and has the history to keep.
func (row Row) promotedOver() bool {
	return (row.Replaced != nil && !row.Replaced.Followed) || (row.Split != nil && FailbackHint(row.Directory, row.Split) != nil)
}

// widened returns the command that does for several directories what their warnings offer for each, or nil.
func (g *grouping) widened(warnings []Warning, directories []string) hints.Line {
	step := commonStep(warnings, directories)
	switch {
	case step.Words == nil:
		return nil
	case !step.Has(anyDirectory):
		return hints.Line{step}
	case step.Is("mirror status", "mirror retained", "mirror dirmap", "journal status", "cluster status", "schedule list", "client list",
		"image list", "history "+anyDirectory): // these only show something, so a wider scope does no harm
		return forScopes(step, enclosing(directories))
	case step.Is("mirror resync") && !step.Has("--from") && !slices.ContainsFunc(directories, g.treeResyncOmits):
		// Of a tree, it takes only the directories that need it.
		spared := func(d api.Directory) bool { return g.rows[d.Name] == nil || g.rows[d.Name].needsNoResync() }
		return forScopes(step, g.Map.exactly(directories, spared))
	case step.Is("mirror resume"): // it changes nothing that is not paused, and the next status has the rest
		scopes := g.Map.exactly(directories, func(d api.Directory) bool { return !d.Paused })
		return forScopes(step, scopes[:min(len(scopes), namesShown)])
	case step.Is("mirror add", "mirror set", "mirror verify", "mirror promote "+anyDirectory,
		"history set", "schedule run", "client clear", "scrub "+anyDirectory):
		return forScopes(step, g.Map.exactly(directories, sparesNone))
	}
	return forScopes(step, lists.Map(directories, hints.Directory))
}

// treeResyncOmits reports whether a replica is resynced only if it is named alone.
func (g *grouping) treeResyncOmits(directory string) bool {
	row := g.rows[directory]
	return row != nil && row.Role == events.Slave && !row.NeedsResync()
}

func (row Row) needsNoResync() bool {
	rank, unhealthy := row.Worst()
	return !unhealthy || !rank.Critical()
}

// commonStep returns the step that all warnings offer first, with [anyDirectory] in place of its directory. It returns zero
// if their steps differ in more than that.
func commonStep(warnings []Warning, directories []string) (common hints.Step) {
	names := setOf(slices.Concat(directories, lists.Map(directories, hints.Directory)))
	for _, w := range warnings {
		_, offer := firstOffer(w)
		if len(offer.Steps) == 0 {
			return hints.Step{}
		}
		for _, step := range offer.Steps {
			i := slices.IndexFunc(step.Words, func(word string) bool { return names[word] })
			if i > 0 && !step.Is("mirror peer") {
				step = step.With(i, anyDirectory)
			}
			if common.Words != nil && common.String() != step.String() {
				return hints.Step{}
			}
			common = step
		}
	}
	return common
}

// forScopes returns a line that runs a step for each of a few scopes, or nil if there are too many.
func forScopes(step hints.Step, scopes []string) hints.Line {
	if len(scopes) > namesShown {
		return nil
	}
	return lists.Map(scopes, func(scope string) hints.Step { return step.With(slices.Index(step.Words, anyDirectory), scope) })
}

func orShowAll(steps hints.Line) hints.Line {
	if len(steps) == 0 {
		return showAll()
	}
	return steps
}

// SingleMasterCommand returns the command that gives some directories more masters, or else one that shows them.
func (s Survey) SingleMasterCommand(directories []string) string {
	step := hints.Here("cluster", "set", anyDirectory, "--masters", strconv.Itoa(api.SafeMasters))
	return orShowAll(forScopes(step, s.Map.exactly(directories, sparesNone))).String()
}
