package failover

import (
	"cmp"
	"slices"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

// Step is what a directory needs next.
type Step string

// The steps.
const (
	Done     Step = "done"     // it is primary here
	Skip     Step = "skip"     // it is not to be moved
	Blocked  Step = "blocked"  // it needs an operator
	Unknown  Step = "unknown"  // a site is changing it: look again
	Wait     Step = "wait"     // it is catching up
	Add      Step = "add"      // create its replica here
	Yield    Step = "yield"    // demote it here, because the other site was promoted over it
	Resync   Step = "resync"   // replace this site's history, and keep that as conflict images
	Overrule Step = "overrule" // the same at the other site
	Switch   Step = "switch"   // demote it there, and promote it here
	Promote  Step = "promote"  // it is demoted already
	Force    Step = "force"    // promote it without the other site
)

// A replica lags by little if it is within one of these bounds. Guests wait while it fetches the rest.
const (
	lagBytesMax   = 16 << 20
	lagSecondsMax = 0.5
)

// The states of copies that a move tells apart.
const (
	stateReplaying    = "replaying"
	stateSyncing      = "syncing"
	stateResync       = "resync"
	stateDisconnected = "disconnected"
)

// decision is a step with its reason, which does not name the directory, so that equal reasons can be grouped.
type decision struct {
	step   Step
	why    prose.Text
	remedy hints.Line // what helps, if anything
	code   fault.Code // of an obstacle
	// namesakes is set if the operator has to choose between two unrelated directories.
	namesakes *api.Split
	// passing is set for an obstacle that may go away by itself. A move that has begun waits for that.
	passing bool
	// overrules promotes a replaced primary by force, in case its silent successor is lost.
	overrules hints.Line
	// stalled is set for a wait with no sign that it will end. A dry run passes only once it has seen such a sign.
	stalled bool
}

func because(step Step, format string, args ...any) decision {
	return decision{step: step, why: prose.Sprintf(format, args...), code: fault.Busy}
}

// try returns the decision with a command that helps.
func (d decision) try(step hints.Step) decision {
	d.remedy = hints.Line{step}
	return d
}

// as returns the decision with another error code.
func (d decision) as(code fault.Code) decision {
	d.code = code
	return d
}

// stall returns a decision to wait, for a condition that either ends in a moment or needs an operator.
func stall(format string, args ...any) decision {
	d := because(Wait, format, args...).try(hints.Here("status"))
	d.stalled = true
	return d
}

// Goal is what the operator has asked for.
type Goal struct {
	Scope admin.Scope
	// Only names the directories of the scope that are to move. If it is empty, all are.
	Only []string
	// Force promotes without the other site.
	Force bool
	// Back allows giving up the history of this site, if another was promoted over it.
	Back bool
	// Keep names the site whose history is kept wherever there are two. It needs Back.
	Keep string
	// Discard resyncs one directory at a time, and keeps no conflict images here. It needs Back.
	Discard bool
	// DryRun is set if only [Move.Check] will be called.
	DryRun bool

	// comesBack is set once the move has seen a directory for which another site was promoted over this one.
	comesBack bool
	// usedHere is set while guests may use this site's side of a split brain, which a fail-back could give up.
	usedHere   bool
	site       string // this site's name
	siteNumber uint16 // in the tags that it claims
	guests     guests
	// mirroringOff is set if mirroring of the pool was off here when the move began.
	mirroringOff bool
	// abandoned has the IDs of the resyncs that Discard cancels to get their space. The plan fixes them.
	abandoned map[events.DirectoryName]string
	// announced has the directories whose history the plan gives up. It is nil until there is a plan.
	announced map[events.DirectoryName]bool
}

// decide returns the next step that a directory needs to become primary at this site, or the obstacle that prevents it.
func (g Goal) decide(p *pair) decision {
	// --discard cancels this directory's running resync to free its space. The request for that resync had already
	// chosen the peer's history, so the choice remains without --keep.
	if g.abandoned[p.name] != "" {
		g.Keep = cmp.Or(g.Keep, p.peer.Site)
	}
	d := g.decideByRoles(p)
	// Each check returns the decision as it is, or replaces it by what prevents it.
	d = g.checkMirroring(p, d)
	d = g.checkDifferences(p, d)
	d = checkNodes(p, d)
	d = g.checkLogSpace(p, d)
	return g.foreseeGateways(p, d)
}

// foreseeGateways returns the decision d, or an obstacle if a gateway would prevent the later switch of the primary to
// this site. It looks ahead only while the move is being planned, and only if d prepares such a switch.
func (g Goal) foreseeGateways(p *pair, d decision) decision {
	planning := g.announced == nil // announced is set when the plan is complete
	leadsToSwitch := slices.Contains([]Step{Add, Yield, Resync, Wait}, d.step)
	if !planning || g.Force || !p.there.primary() || !leadsToSwitch {
		return d
	}
	if obstacle := g.guests.checkGateways(p); obstacle.step != "" {
		return obstacle
	}
	return d
}

// decideByRoles returns the step that follows from the roles and states of a directory's copies. The first case that
// applies decides.
func (g Goal) decideByRoles(p *pair) decision {
	here := &p.here
	there := &p.there
	drillHere := here.drill() && (!there.exists() || there.drill())
	drillOnlyThere := !here.exists() && there.drill()
	writesHere := here.takesWrites() && here.open()
	endedThere := there.ended() && (!here.exists() || writesHere)
	primaryHasFailed := here.primary() && here.Error != ""
	beingOpened := !here.open() && !primaryHasFailed && here.status.State != stateResync

	switch {
	case g.Omits(p.name):
		return because(Skip, "--only does not name it")
	case g.guests.staying[p.name] != "":
		return because(Skip, "%s", g.guests.staying[p.name])
	case drillHere, drillOnlyThere:
		return because(Skip, "a drill stays at its site")
	case here.ended(), endedThere:
		return g.decideEnded(p)
	case !here.exists():
		return g.decideMissing(p)
	case g.Force:
		return g.decideForced(p)
	case here.Promoting || beingOpened:
		return because(Unknown, "its copy here is not ready: %s", here.problem())
	case !here.open() && here.primary():
		return because(Blocked, "its copy here has failed: %s", here.problem()).as(fault.NotReady)
	// silent is set if some peer gives no answer.
	case p.silent != "" && (g.Back || !here.primary()):
		return g.unreachable(p)
	case p.namesakeSite() != nil:
		return g.decideNamesake(p)
	// The primary has removed the directory, and the operator has not asked to revive it.
	case p.removal != nil && !g.revives():
		return decideRemoved(p)
	case p.rival != "":
		return because(Blocked, "sites %s and %s are both primary; choose between them first", p.peer.Site, p.rival).
			as(fault.SplitBrain).try(p.peer.place().Step("mirror", "status", p.targetThere()))
	case here.primary():
		return g.decidePrimary(p)
	}
	return g.decideReplica(p)
}

func (p *pair) details() hints.Step { return hints.Here("mirror", "status", p.target()) }

// target returns the directory's name as an argument of a command. The name of a pool's root directory keeps its slash,
// because commands take a bare pool name for the whole pool.
func (p *pair) target() string { return p.name.Pool + p.name.Path }

func (p *pair) targetThere() string { return p.peer.nameOf(p.name).Pool + p.name.Path }

// argument formats a scope as a command argument, in the form that failover, failback and `mirror demote` accept.
func argument(s admin.Scope) string {
	switch {
	case !s.Tree:
		return s.Pool + s.Path
	case s.Path == "/":
		return s.Pool
	}
	return s.String()
}

// unreachable returns the obstacle for a directory that cannot move because a peer does not answer, with advice that
// suits the kind of move. The obstacle is marked as passing, because it goes away if the peer answers again.
func (g Goal) unreachable(p *pair) decision {
	d := because(Blocked, "%s", p.silent)
	d.passing = true
	noKnownWriter := !p.there.primary() && !p.here.takesWrites()
	switch {
	case !g.Back || noKnownWriter:
		d.why += "; if it is lost, see what --force would give up"
		d = d.try(hints.Here("failover", argument(g.Scope), "--force", "--dry-run"))
	case p.there.takesWrites() && !p.peerIsSilent: // the silent site is a third one
		d.why += "; start it, or, if it is lost for good, remove it with `mirror peer remove`"
		sides := p.here.status.Sides()
		noLaterWrites := replaced(&p.here) && writtenAfter(sides) == api.WrittenNo && sides.Peer == p.peer.Site
		if noLaterWrites && p.rival == "" && g.Keep != g.site {
			d.why += prose.Sprintf("; until then, follow site %s as a replica", p.peer.Site)
			d = d.try(hints.Resync(p.name, hints.Place{}, p.peer.Site))
		}
	}
	return d
}

// decideMissing returns the next step for a directory that only the other site has. Normally, the step is to add a
// replica here.
func (g Goal) decideMissing(p *pair) decision {
	there := &p.there
	isOpenPrimary := there.primary() && there.open()
	isLiveReplica := !there.primary() && (there.status.Demoted || there.status.Primary != "")

	switch {
	case p.excluded:
		return because(Skip, "excluded from mirroring here, so it stays at site %s", p.peer.Site)
	case !there.exists():
		return because(Unknown, "it is being created or removed")
	case g.Force:
		return because(Blocked, "it exists only at site %s, and --force copies nothing", p.peer.Site).try(hints.Here("failover", p.target()))
	case p.silent != "":
		return g.unreachable(p)
	case replaced(there):
		return g.decideReplacedSource(p)
	case isOpenPrimary || isLiveReplica || p.peer.client == nil: // without access to that site, only its role is known
		return decision{step: Add}
	case !there.open():
		return because(Unknown, "its copy at site %s is not ready: %s", p.peer.Site, there.problem())
	case there.empty():
		return because(Skip, "only an empty replica is left of it, at site %s", p.peer.Site)
	}
	return because(Blocked, "it is primary nowhere, and only site %s has a replica", p.peer.Site).
		try(p.peer.place().Step("failover", p.targetThere(), "--force"))
}

// decideForced returns the next step in a move with --force, for a directory that this site has. Even --force does not
// overrule a site that was promoted over this one, and it cannot promote an incomplete copy.
func (g Goal) decideForced(p *pair) decision {
	here := &p.here
	if replaced(here) {
		return g.decideForcedReplaced(p)
	}

	isOnlyCopy := len(here.nodes()) == 1 && len(here.OldCopies) == 0
	isUnpromotable := !here.primary() && here.open() && here.status.Unpromotable
	outdatedBy := here.status.OutdatedBy
	switch {
	case (!here.primary() || outdatedBy != "") && here.status.Split != nil && p.there.primary():
		return g.needsFailback(p)
	case outdatedBy != "":
		return because(Blocked, "site %s has replaced this site, which admits no new guests; "+
			"a forced promotion goes on without what was written there", outdatedBy).
			as(fault.SplitBrain).try(hints.Here("mirror", "promote", "--force", p.target()))
	case isUnpromotable && isOnlyCopy:
		return because(Blocked, "its first sync has not ended, or it only copies a primary at this site, so it cannot be promoted; bring its primary back, or restore it from a backup").
			as(fault.NotReady)
	case here.primary() && here.open():
		return decision{step: Done}
	case here.primary():
		return stall("its copy here is not ready: %s", here.problem())
	}
	return decision{step: Force} // even if this copy is incomplete, another node may have a whole copy
}

// decideForcedReplaced returns the obstacle for a move with --force, if this site's copy has been replaced by a
// successor, a site that was promoted over it by force. The advice depends on where the successor's writes can still be
// reached.
func (g Goal) decideForcedReplaced(p *pair) decision {
	r := p.here.status.Replaced
	successorIsSilent := (!p.there.primary() && p.silent != "") || (!p.there.takesWrites() && r.Silent)
	switch {
	case !p.there.takesWrites() && r.MoreAt != nil: // a third site has writes of the successor
		at := hints.Place{Site: r.MoreAt.Site, URL: r.MoreAt.URL, Pool: r.MoreAt.Pool}
		return because(Blocked, "site %s has replaced this site, and does not answer; %s", r.By, admin.MoreAtText(at.Site)).
			as(fault.SplitBrain).try(at.Step("failover", cmp.Or(at.Pool, p.name.Pool)+p.name.Path, "--force", "--dry-run"))
	case successorIsSilent:
		d := because(Blocked, "site %s has replaced this site, and does not answer; start it and fail back, or see why it is not reached", r.By)
		// The report offers this command in case the successor is lost for good.
		d.overrules = hints.Line{hints.Here("mirror", "promote", "--force", p.target())}
		return d.as(fault.SplitBrain).try(hints.Here("mirror", "peer", "list", p.name.Pool))
	}
	return g.needsFailback(p)
}

// needsFailback returns the obstacle for a fail-over of a directory that has different histories here and at the other
// site. It advises a fail-back, unless guests may be using this site's history, which a fail-back could give up.
func (g Goal) needsFailback(p *pair) decision {
	d := because(Blocked, "site %s has another history of it, and a fail-over gives up none", p.peer.Site).as(fault.SplitBrain)
	if g.usedHere && p.here.status.Sides() != nil { // the report offers the choices
		return d
	}
	return d.try(hints.Here("failback", argument(g.Scope)))
}

// decidePrimary returns the next step for a directory that has the primary role at this site. Usually nothing is left
// to do. If the other site has a competing history that the move must deal with, [Goal.decideConflict] chooses between
// the two.
func (g Goal) decidePrimary(p *pair) decision {
	here := &p.here
	there := &p.there
	splitThere := there.status.Split != nil && there.status.State != stateResync
	// Without access to the other site (no client), only this site's status can show a split brain.
	diverged := splitThere || (p.peer.client == nil && here.splitWith(p.peer.Site))

	switch {
	case replaced(here): // another site was promoted over this one, which is always a conflict
	case there.drill(), !there.primary() && !diverged:
		return decision{step: Done}
	case !g.Back && (!there.primary() || p.replacedThere()): // a fail-over is done once only this site takes writes
		return decision{step: Done}
	case g.Keep == "" && there.strayed() && !promotedOver(p): // that replica has only followed a third site, and has no writes of its own
		return decision{step: Done}
	// This site has replaced the other for this directory, but was itself replaced for another directory of the scope.
	// If this one were an obstacle, the fail-back of the scope would be refused at both sites.
	case g.comesBack && g.Keep == "" && p.replacedThere():
		return decision{step: Done}
	case here.status.Split == nil && !p.replacedThere():
		return because(Unknown, "site %s has a directory of this name that does not follow this one", p.peer.Site)
	}
	return g.decideConflict(p, Yield)
}

// decideConflict returns the next step for a directory that has different histories here and at the other site. Only a
// fail-back gives up a history. With --keep, the operator names the history to keep. Without it, this site's history is
// given up only if the other site was promoted over this one, and no guest has written here since. giveUp is the step
// that gives up this site's history.
func (g Goal) decideConflict(p *pair, giveUp Step) decision {
	sides := p.here.status.Sides()
	keepsTheirs := g.Keep == p.peer.Site // otherwise the sites' records must show that this history can be given up

	switch {
	case !g.Back:
		return g.needsFailback(p)
	case replaced(&p.here) && g.isFollowed(p):
		return because(Blocked, "site %s has removed it or given up its promotion, and this site is still replaced", p.here.status.Replaced.By).
			try(hints.Here("mirror", "promote", "--force", p.target()))
	case replaced(&p.here) && sides == nil && p.there.exists():
		return because(Unknown, "its histories here and at site %s have not been compared yet", p.peer.Site)
	case g.Keep == g.site:
		return decision{step: Overrule}
	case g.Keep != "" && !keepsTheirs:
		return because(Blocked, "--keep names site %s, but the choice is between this site and site %s", g.Keep, p.peer.Site).try(p.details())
	case !p.there.exists() && p.peer.client != nil:
		return because(Blocked, "site %s was promoted over it, and no longer has it, but has recorded no removal", p.peer.Site).
			try(hints.Here("failback", p.target(), "--keep", g.site))
	case !keepsTheirs && !promotedOver(p):
		return because(Blocked, "site %s was not promoted over this site; fail back there, or choose a history with --keep SITE", p.peer.Site).
			as(fault.SplitBrain)
	case !keepsTheirs && writtenAfter(sides) == api.WrittenUnknown && isOutdated(sides, p):
		return because(Unknown, "its histories have not been compared since site %s was promoted; try again, or choose a history with --keep SITE",
			p.peer.Site).as(fault.SplitBrain)
	case !keepsTheirs && writtenAfter(sides) == api.WrittenUnknown:
		return because(inDoubt(sides), "this site cannot tell whether guests wrote here after site %s was promoted (%s); choose a history with --keep SITE",
			p.peer.Site, whyInDoubt(sides)).as(fault.SplitBrain)
	case !keepsTheirs && writtenAfter(sides) != api.WrittenNo:
		return because(Blocked, "guests wrote here after site %s was promoted; choose a history with --keep SITE", p.peer.Site).as(fault.SplitBrain)
	case !p.there.primary() || p.replacedThere():
		return because(Blocked, "site %s must be primary before this site can take its history", p.peer.Site).
			try(p.peer.place().Step("mirror", "promote", "--force", p.targetThere()))
	}
	return g.checkSource(p, giveUp)
}

// isFollowed reports whether the other site's replica follows this site. A replica with several peers does not name a
// replaced site as its primary, so this site also counts if it was the replica's last primary and no split brain is
// known.
func (g Goal) isFollowed(p *pair) bool {
	s := &p.there.status
	if s.State != stateReplaying {
		return false
	}
	return s.Primary == g.site || (s.LastPrimary == g.site && p.here.status.Sides() == nil)
}

// promotedOver reports whether the other site was promoted after this one.
func promotedOver(p *pair) bool {
	if replaced(&p.here) {
		return true
	}
	sides := p.here.status.Sides()
	return sides != nil && !p.replacedThere() && sides.Theirs.Promoted > sides.Ours.Promoted
}

// writtenAfter says whether guests wrote at this site after the other site's promotion, according to the description of
// a split brain, which may be nil. If that promotion was not forced, it shows only whether this site has writes that
// the other site lacks.
func writtenAfter(s *api.Split) api.Written {
	switch {
	case s == nil:
	case s.PromotedOver != nil:
		return s.PromotedOver.WrittenAfter
	case s.Ours.Entries == 0 && s.Ours.Objects == 0: // the count of objects can lag, so check the entries too
		return api.WrittenNo
	}
	return api.WrittenUnknown
}

// isOutdated reports whether s describes a split brain with the pair's other site, as it was before that site claimed
// its present tag. s may be nil.
func isOutdated(s *api.Split, p *pair) bool {
	if s == nil || s.Peer != p.peer.Site {
		return false
	}
	return s.Theirs.End != 0 && s.Theirs.End.Tag() < p.there.status.Tag
}

// inDoubt returns the step for a directory if this site cannot tell whether guests wrote here after the other site's
// promotion. If the last write is dated before the promotion, or its time is not known, this site may only have failed
// to read the other site's clock. It will try that again, so the step is Unknown, which means to look again. Otherwise,
// and if s describes no such promotion, the step is Blocked.
func inDoubt(s *api.Split) Step {
	if s != nil && s.PromotedOver != nil && s.PromotedOver.LastWrite < s.PromotedOver.At {
		return Unknown
	}
	return Blocked
}

// whyInDoubt says why this site cannot tell whether guests wrote here after the other site's promotion. s describes the
// split brain, and may be nil.
func whyInDoubt(s *api.Split) string {
	switch {
	case s == nil:
		return "the histories have not been compared"
	case s.PromotedOver == nil:
		return "that promotion was not forced"
	case s.PromotedOver.LastWrite == 0:
		return "its journal no longer has the last write"
	}
	return "the sites' clocks have disagreed, or could not be compared"
}

// replaced reports whether a site knows that another one was promoted by force over its copy.
func replaced(s *side) bool { return s.status.Replaced != nil }

// replacedThere reports whether the other site's primary is replaced, according to that site or to this one.
func (p *pair) replacedThere() bool {
	if replaced(&p.there) {
		return true
	}
	r := p.here.status.Replaces
	replacesPeer := r != nil && r.Sides != nil && r.Site == p.peer.Site
	return replacesPeer && p.there.primary()
}

// decideReplica returns the next step for a directory that is a replica at this site, in a move without --force. The
// first case that applies decides. A healthy replica is switched if the other site is primary, and is promoted if no
// site is.
func (g Goal) decideReplica(p *pair) decision {
	here, there := &p.here, &p.there
	s := &p.here.status
	// Place is the directory's place in the site's queue of syncs, or zero if it is not waiting there.
	queuedForSync := s.Unpromotable && s.Place > 0
	copying := s.State == stateResync || s.State == stateSyncing || queuedForSync
	onlyReplicaLeft := !there.exists() && !s.Demoted
	needsSource := s.State == stateResync || (s.Split == nil && !s.Demoted)
	// A fail-back gives up the history here if --keep names the other site or, without --keep, if this site was demoted.
	takesTheirs := g.Back && (g.Keep == p.peer.Site || (g.Keep == "" && s.Demoted))
	followsThirdSite := s.State == stateReplaying && s.Primary != "" && s.Primary != p.peer.Site && s.Primary != g.site

	switch {
	case here.Paused && (!s.Demoted || there.takesWrites()):
		return because(Blocked, "its replica is paused").try(hints.Here("mirror", "resume", p.name.String()))
	case g.cancels(p): // --discard cancels the running resync to free its space, and resyncs again later
		return g.checkSource(p, Resync)
	case g.Discard && here.resyncLacksSpace():
		return because(Blocked, "%s; the plan did not delete the copy here first, so free space, or %s", s.FullDisk, planAgain).as(fault.NoSpace)
	case g.Back && here.resyncLacksSpace():
		return because(Blocked, "%s; %s", s.FullDisk, orDiscard).as(fault.NoSpace).try(hints.Here("df"))
	case s.FullDisk != "" && !g.freesSpaceFor(p):
		return because(Blocked, "%s", s.FullDisk).as(fault.NoSpace).try(hints.Here("df"))
	case s.FullDisk != "" && s.Split == nil:
		return because(Wait, "%s", s.FullDisk).try(hints.Here("df"))
	case onlyReplicaLeft && here.empty():
		return because(Skip, "an empty replica of a directory that no other site has")
	case onlyReplicaLeft:
		return because(Blocked, "no other site has it any more; remove this replica, or promote it by force").
			try(hints.Here("failover", p.target(), "--force"))
	case p.replacerOfSource() != "" && needsSource:
		return g.decideReplacedSource(p)
	case copying && (s.Error == "" || s.Place > 0):
		return because(Wait, "%s", cmp.Or(s.Error, prose.Sprintf("it is being copied%s", here.limitNote())))
	case copying, s.Unpromotable:
		return stall("%s", cmp.Or(s.Error, "it is being copied"))
	case s.Split != nil:
		return g.decideConflict(p, Resync)
	case s.State == stateDisconnected && there.primary() && takesTheirs:
		return g.checkSource(p, Resync)
	case s.State == stateDisconnected, len(s.Quarantined) > 0 && there.primary():
		return because(Blocked, "its replica is disconnected or damaged, and needs a resync").
			as(fault.NotReady).try(hints.Resync(p.name, hints.Place{}, p.peer.Site))
	case there.primary():
		return g.decideSwitch(p)
	case followsThirdSite:
		return because(Blocked, "its primary is site %s, which is no peer of this site; demote it there first", s.Primary)
	}
	return decision{step: Promote}
}

// replacerOfSource returns the name of the site that was promoted by force over the other site, from which this site
// would take the directory. It returns "" if there is none. If the move has no access to the other site (no client), it
// relies on what the replica here has heard.
func (p *pair) replacerOfSource() string {
	if p.peer.client != nil {
		if replaced(&p.there) {
			return p.there.status.Replaced.By
		}
		return ""
	}
	s := &p.here.status
	followsPeer := p.there.primary() && cmp.Or(s.Primary, s.LastPrimary) == p.peer.Site
	if followsPeer && s.Successor != nil && s.Successor.Replaced {
		return s.Successor.Site
	}
	return ""
}

// decideReplacedSource returns the obstacle for a directory whose primary at the other site has been replaced by a
// successor. A replaced primary cannot hand the directory over. A forced promotion of that primary is advised only if
// no site is left that has the successor's writes.
func (g Goal) decideReplacedSource(p *pair) decision {
	at := p.peer.place()
	by := p.replacerOfSource()
	r := cmp.Or(p.there.status.Replaced, &api.Replacement{})
	d := because(Blocked, "site %s still counts as replaced by %s, and must take writes again before it can hand over",
		at.Site, cmp.Or(by, "another site"))
	switch {
	// The successor follows the replaced site again, or this site is the successor and no third site has a copy.
	case r.Followed, by == g.site && len(p.copies) == 1:
		return d.try(at.Step("mirror", "promote", "--force", p.targetThere()))
	// A silent successor or a third site may still have the successor's writes. Only the operator can give them up.
	case r.Silent, by == g.site:
		return d.try(at.Step("status"))
	}
	return d.try(at.Step("failback", p.targetThere()))
}

// decideSwitch returns the step Switch if the other site can be demoted now, so that the replica here is promoted. For
// that, the replica must follow and lag only a little, and the gateways must be able to come to this site. Otherwise,
// it returns a wait or an obstacle.
func (g Goal) decideSwitch(p *pair) decision {
	there := &p.there
	s := &p.here.status
	switch {
	case p.peer.client != nil && (!there.open() || there.Promoting):
		return because(Unknown, "its copy at site %s is not ready: %s", p.peer.Site, there.problem())
	case p.here.noJournalService:
		return because(Blocked, "its replica is at node %s, which runs no journal service; start one there", p.here.Node).as(fault.NotReady)
	case s.State == overview.Stalled && s.Lag.Entries > 0: // under a low limit, one message can take that long
		return stall("its replica does not follow: %s%s", p.here.problem(), p.here.limitNote())
	case s.State != stateReplaying:
		return stall("its replica does not follow: %s", p.here.problem())
	case s.Primary == "" || s.Ahead == nil || !s.Ahead.Known:
		return stall("its replica has not heard the primary yet")
	case there.status.Recovery != nil:
		return because(Wait, "site %s waits for the writes of its gateways", p.peer.Site)
	}
	if d := g.guests.checkGateways(p); d.step != "" {
		return d
	}

	missing, seconds := s.Lag.Bytes, s.Lag.Seconds
	if p.here.Delay > 0 { // a delayed replica has already received what it holds back, so count only the rest
		missing = s.Ahead.Bytes
		seconds = s.Ahead.Seconds
	}
	late := missing > 0 && seconds > lagSecondsMax
	limited := s.Hindrance != nil && s.Hindrance.Kind == api.HindranceLimited
	switch { // under a limit, or over a capped or full link, even a lag far below lagBytesMax takes long to fetch
	case late && limited && missing > s.Hindrance.Bandwidth: // more than the limit lets through in a second
		return because(Wait, "its replica lags%s", p.here.limitNote())
	case late && s.Lag.Capped:
		return because(Wait, "its replica lags under the peer's cap, which `mirror peer set --bandwidth` raises")
	case late && s.Lag.LinkFull:
		return because(Wait, "its replica lags, because the link is full")
	case late && missing > lagBytesMax:
		return because(Wait, "its replica lags")
	}
	return decision{step: Switch}
}

// checkGateways returns the zero decision if the gateways that use the directory at the other site can switch to this
// site. Otherwise, it returns why one of them cannot.
func checkGateways(p *pair) decision {
	for _, c := range p.there.gateways() {
		switch {
		case c.State != api.ClientConnected: // only a connected gateway has to follow
		case p.peer.RemotePool != "":
			return because(Blocked, "gateway %s cannot follow into a pool of another name; stop its guests first", c.Name)
		case c.OneSite:
			return because(Blocked, "gateway %s knows only site %s; give it a context of this site too, or stop its guests first", c.Name, p.peer.Site)
		}
	}
	for _, c := range p.there.status.RefusedClients {
		// The gateway reports the addresses of the sites that refuse it. Any of them may be this site, unless it is the
		// address of one of the other site's further peers.
		mayBeThisSite := func(s api.RefusedSite) bool { return !overview.ShareAddress(s.URL, p.peer.others) }
		i := slices.IndexFunc(c.RefusedSites, mayBeThisSite)
		switch {
		case i < 0 || len(c.Open) == 0:
		case c.RefusedSites[i].Unreachable: // this site may just have started, so the move looks again later
			return because(Unknown, "gateway %s cannot reach %s", c.Name, c.RefusedSites[i].URL)
		default:
			return because(Blocked, "gateway %s is not admitted at %s; give it a new token", c.Name, c.RefusedSites[i].URL).
				as(fault.Denied).try(hints.Here("access", "invite", "gateway"))
		}
	}
	return decision{}
}
