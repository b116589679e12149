package overview

import (
	"slices"
	"strconv"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// anyDirectory stands for the directory in a step. No name equals it.
const anyDirectory = "/"

// isBlank reports whether a word of a command is a placeholder that the operator has to fill in.
func isBlank(word string) bool {
	return slices.Contains([]string{"AGE", "FILE", "SIZE", "NAME", "SITE"}, word)
}

// ShowAll returns the command that lists every warning with all its remedies.
func ShowAll() prose.Text { return hints.Command("status", "--all") }

func showAll() hints.Line { return hints.Line{hints.Here("status", "--all")} }

// remedy returns the one command that status prints for a cause, with the words that introduce it. directories are
// those of the cause's own warnings. A fail-over or fail-back has priority. Next comes the first command that the
// warnings offer, provided that it suits all the directories and gives nothing up. Otherwise the command only shows
// more information.
func (g *grouping) remedy(c Cause, directories []string) hints.Remedy {
	if move := g.moveRemedy(c, directories); len(move.Steps) > 0 {
		// The purpose already mentions any unreachable site. Without steps, obstacleTo adds only a lost quorum.
		move.Purpose = prose.Sprintf("%s%s", g.obstacleTo(nil), move.Purpose)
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
		lead = prose.Sprintf("for %s, and likewise for the others: %s", first.What, lead)
	}
	obstacle := g.obstacleTo(steps)
	if lead == "" {
		obstacle = strings.TrimSuffix(obstacle, ", ")
	}
	r := hints.Remedy{Purpose: prose.Plain(obstacle) + lead, Steps: steps}
	if first.IsAtPeer() {
		r.Effect = offer.Effect // which counts the directories that the line leaves out
	}
	return r
}

// obstacleTo returns a prefix for a remedy's text that says what must happen before the steps can work: an unreachable
// site must return, or this site must regain its quorum. It returns "" if nothing is in the way.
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

// firstOffer splits a warning's remedies. offer is the first remedy with a command that can be run on any machine, or
// zero if there is no such remedy. byHand are the remedies before offer, which have no command or need a particular
// machine.
func firstOffer(w Warning) (byHand hints.Advice, offer hints.Remedy) {
	for i, r := range w.Remedies {
		if len(r.Steps) > 0 && r.Host() == "" {
			return w.Remedies[:i], r
		}
	}
	return w.Remedies, offer
}

// leadOf returns the text of a warning's remedies up to the first command that can be run on any machine.
func leadOf(w Warning) prose.Text {
	byHand, offer := firstOffer(w)
	return byHand.Or(offer.Purpose).Text()
}

// purpose returns an introduction for offer, the command of a cause whose warnings have no introduction for it. The
// text says what the command gives up and does, which a warning shows only as a shell comment after the command. For
// several split brains, it sums up the loss over all their directories. It returns "" if there is nothing to say.
func (g *grouping) purpose(c Cause, offer hints.Remedy) prose.Text {
	first := c.Warnings[0]
	row := g.rows[first.Directory]
	severalSplits := len(c.Warnings) > 1 && c.Condition == condition.SplitBrain
	hasSideToKeep := row != nil && row.Split != nil && row.Split.Keep != ""
	if severalSplits && hasSideToKeep {
		splits := Splits(lists.Map(c.Warnings, func(w Warning) Mirror { return g.rows[w.Directory].Mirror }))
		splits = slices.DeleteFunc(splits, func(m Mirror) bool { return m.Split == nil })
		keep := row.Split.Keep
		return prose.Sprintf("keep the history of %s; this gives up %s, and saves that in conflict images", keep, splits.givenUpFor(keep))
	}
	if outcome := offer.Outcome(", and "); outcome != "" && first.Directory != "" {
		return "this " + outcome
	}
	return ""
}

// needsThought reports whether a command must not be pasted as it is, because it has a placeholder to fill in or gives
// something up for good.
func needsThought(s hints.Step) bool {
	return slices.ContainsFunc(s.Words, isBlank) || s.Destroys()
}

// hidesCause reports whether the command s would make the warning for condition c disappear without repairing anything:
// the guest would still get errors, the image would still lack the writes, or the copy would still be missing.
func hidesCause(c condition.Name, s hints.Step) bool {
	return s.Is("image rename", "cluster set") || (s.Is("client clear") && c != condition.ClientAway)
}

// moveRemedy returns the remedy for a cause that is ended by changing which site is primary of the directories. If the
// primary's site is silent, the remedy is the dry run of a forced fail-over. After a forced fail-over, it is usually a
// fail-back. For any other cause, the remedy has no steps.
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
	case c.Warnings[0].IsAtPeer(): // the other site answers and has reported a hindrance, so nothing is moved
	case replaced && first.Replaces != nil: // this site is the successor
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
	case replaced && first.Replaced != nil && first.Replaced.Followed: // the successor follows this site again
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

// moveCommand returns the commands that make a site the primary of the directories in moved, and of no others. verb is
// "failover" or "failback", and an empty site means this site. The commands name the directories, or scopes: trees that
// contain the directories. If either form would be too long, moveCommand returns the dry run of a wider scope, and
// exact is false.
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
		// The fail-back of a tree would also move the other site's own guests here. This site may have no replicas of
		// them, and so cannot choose trees that leave them out. So if any moved directory has a guest, all are listed
		// by name, unless they are too many.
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

// canTakeOver reports whether a forced fail-over is an option for this replica. The replica must be promotable, and the
// site that has fallen silent must be its primary, not a site that only relays the primary's journal.
func (row Row) canTakeOver() bool {
	o := row.Outage
	if o == nil || o.Site == "" || o.Relay != "" {
		return false
	}
	return (row.Primary == o.Site || row.Demoted) && !row.Unpromotable
}

// promotedOver reports whether another site was promoted over this site, and that site's history is the one to keep.
func (row Row) promotedOver() bool {
	return (row.Replaced != nil && !row.Replaced.Followed) || (row.Split != nil && FailbackHint(row.Directory, row.Split) != nil)
}

// widened returns commands that apply the first command of each warning to all the directories at once. Where the
// command accepts a tree of directories and that is safe, it names trees. It returns nil if the warnings offer
// different commands, or if too many commands would be needed.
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
		// The resync of a tree skips the directories that need no resync.
		spared := func(d api.Directory) bool { return g.rows[d.Name] == nil || g.rows[d.Name].needsNoResync() }
		return forScopes(step, g.Map.exactly(directories, spared))
	case step.Is("mirror resume"):
		// A resume affects only paused directories. If the scopes are too many, the first ones are offered now, and the
		// next status offers the rest.
		scopes := g.Map.exactly(directories, func(d api.Directory) bool { return !d.Paused })
		return forScopes(step, scopes[:min(len(scopes), namesShown)])
	case step.Is("mirror add", "mirror set", "mirror verify", "mirror promote "+anyDirectory,
		"history set", "schedule run", "client clear", "scrub "+anyDirectory):
		return forScopes(step, g.Map.exactly(directories, sparesNone))
	}
	return forScopes(step, lists.Map(directories, hints.Directory))
}

// treeResyncOmits reports whether `mirror resync` of a whole tree would skip a directory, because its replica is not
// known to need a resync. The command resyncs such a replica only if it names just that directory.
func (g *grouping) treeResyncOmits(directory string) bool {
	row := g.rows[directory]
	return row != nil && row.Role == events.Slave && !row.NeedsResync()
}

func (row Row) needsNoResync() bool {
	rank, unhealthy := row.Worst()
	return !unhealthy || !rank.Critical()
}

// commonStep returns the command that every warning offers first, with the placeholder [anyDirectory] in place of the
// directory's name. It returns the zero step if a warning offers no command, or if the commands differ in more than the
// directory.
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
			if common.Words != nil && common.Text() != step.Text() {
				return hints.Step{}
			}
			common = step
		}
	}
	return common
}

// forScopes repeats a command for each scope, which is a directory or a tree of directories. The scope replaces the
// placeholder [anyDirectory] in the command. forScopes returns nil if the scopes are too many for one line.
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

// SingleMasterCommand returns the command line that gives the directories a safe number of masters. If that would take
// too many commands, it returns `status --all`.
func (s Survey) SingleMasterCommand(directories []string) prose.Text {
	step := hints.Here("cluster", "set", anyDirectory, "--masters", strconv.Itoa(api.SafeMasters))
	return orShowAll(forScopes(step, s.Map.exactly(directories, sparesNone))).Text()
}
