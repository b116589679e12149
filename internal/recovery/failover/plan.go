package failover

import (
	"cmp"
	"context"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// Plan is what a move is going to do. The results of its report are predictions.
type Plan struct {
	Report
	Steps []Remark `json:"steps"`
	// Dangers are what the operator should confirm.
	Dangers []Remark `json:"dangers,omitempty"`
	// Urgent is set if the move has something to do in spite of its obstacles.
	Urgent bool `json:"-"`
	// Err sums up the obstacles.
	Err error `json:"-"`
}

// Refused reports whether the move is to change nothing.
func (p Plan) Refused() bool { return p.Err != nil && !p.Urgent }

// Check looks at the sites until it knows each directory's next step, and returns the plan that the operator confirms.
// It changes nothing at the sites. Obstacles are returned in the plan's Err, and not as the error.
func (m *Move) Check(ctx context.Context) (Plan, error) {
	if err := m.checkQuorum(ctx); err != nil {
		return Plan{}, err
	}
	m.observeMirroring(ctx)
	if err := m.lookUntilKnown(ctx); err != nil {
		return Plan{}, err
	}

	ctx, cancel := context.WithTimeout(ctx, m.requestTimeout())
	defer cancel()
	if m.Force {
		m.kept, _ = m.Here.RemovedReplicas(ctx, m.Scope) // only advice depends on it
	}
	if len(m.tasks) == 0 {
		return Plan{}, m.nothingFound()
	}
	if err := m.checkOnly(); err != nil {
		return Plan{}, err
	}

	sizes := m.inspect(ctx)
	m.checkSpace(sizes, m.discardedSizes(ctx))
	m.checkWritable()
	m.checkThirdSites(ctx)
	m.assessLosses(ctx)
	m.assessConflicts(ctx)
	m.findForcedPromotions(ctx)
	m.noteRemovals(ctx)

	m.announced = map[events.DirectoryName]bool{}
	var steps, dangers Remarks
	for _, t := range m.tasks {
		name := t.name.String()
		// Remember whether the plan gives up this directory's history here. --discard may delete only what is announced.
		m.announced[t.name] = t.resyncs()
		if t.resyncs() && m.cancels(t.pair) {
			steps.Add(name, "cancel the resync, to free its space")
		}
		steps.Add(name, t.intention(m.Discard))
		dangers.Add(name, t.danger(m.Discard))
		m.noteSettings(t)
		m.noteSilentSuccessor(t)
	}
	if m.Force && m.view.silent != "" {
		m.notes.Add("", "--force moves only what this site has heard of: a directory that it never mirrored is missing")
	}
	if !m.Force { // a forced move must not wait for backup repositories
		for _, line := range m.planCarries(ctx) {
			steps.Add("", line)
		}
	}

	// Promotions are urgent, and go ahead despite other obstacles, because guests are waiting for them.
	// The argument true says that the report is a prediction, because the move has not run yet.
	plan := Plan{Report: m.report(true), Steps: steps, Dangers: dangers, Urgent: len(m.at(Promote, Force)) > 0}
	for _, c := range m.carries {
		plan.addChores(c)
	}
	switch {
	case m.count((*task).blocked) > 0:
		plan.Err = m.obstacle()
	case !m.Force && m.Scope.Tree && m.view.silent != "":
		plan.Err = fault.New(fault.Busy, "%s may have directories that this site lacks: %s", m.Scope, m.view.silent)
	case len(m.at(Skip)) == len(m.tasks):
		plan.Err = fault.New(fault.Busy, "%s has nothing to move: %s", m.Scope, m.tasks[0].why)
	}
	return plan, nil
}

// lookUntilKnown looks at the sites repeatedly until the next step of each directory is known. If a step is still
// unknown after m.Timeout without progress, it becomes an obstacle.
//
// If no directory is blocked, a real fail-over stops looking as soon as a demoted directory only needs its promotion,
// because its guests are waiting. The run checks the other directories again before it demotes any of them. A dry run
// has no such later check, so it also waits for replicas that show no sign of catching up (stalled).
func (m *Move) lookUntilKnown(ctx context.Context) error {
	// An obstacle is not certain until two looks in a row have seen it.
	unknown := func(t *task) bool { return t.step == Unknown || (t.step == Blocked && !t.blocked()) }
	unsure := func(t *task) bool { return unknown(t) || (m.DryRun && t.stalled && !t.wasReady) }
	for since := time.Now(); time.Since(since) < m.Timeout; {
		progress, err := m.look(ctx)
		if err != nil || m.count(unsure) == 0 {
			return err
		}
		isRealFailover := !m.Back && !m.DryRun
		if isRealFailover && len(m.at(Promote)) > 0 && len(m.at(Blocked)) == 0 { // the guests of a demoted directory wait
			return nil
		}
		// Progress restarts the timeout only while some step is unknown. Otherwise the long sync of one directory would
		// keep a dry run waiting for another directory that is stalled.
		if progress && m.count(unknown) > 0 {
			since = time.Now()
		}
		m.Progress("checking", len(m.tasks)-m.count(unsure), len(m.tasks))
		if !wait.Sleep(ctx, roundInterval) {
			return ctx.Err()
		}
	}
	for _, t := range m.tasks {
		if unsure(t) {
			t.block(t.decision)
		}
	}
	return nil
}

// block makes d an obstacle that counts at once, as if two rounds had seen it.
func (t *task) block(d decision) {
	t.decision = d
	t.step = Blocked
	t.blockedRounds = 2
}

const keptText = "left out, because its replica was removed here; to use the copy that was kept, bring it back, and fail over again"

func bringBack(d api.Directory) hints.Step { return hints.Here("mirror", "add", d.Pool+d.Path) }

// nothingFound returns the error for a scope that has no directory to move.
func (m *Move) nothingFound() error {
	switch {
	case len(m.kept) > 0:
		names := lists.Map(m.kept, func(d api.Directory) string { return d.Name })
		return fault.New(fault.NotFound, "%s: `%s`", Remark{Text: keptText, Names: names}, bringBack(m.kept[0]))
	case m.view.silent != "":
		return fault.New(fault.NotFound, "%s matches no directory here, and %s", m.Scope, m.view.silent)
	case m.Scope.Tree:
		return fault.New(fault.NotFound, "%s matches no directory at any site", m.Scope)
	default:
		tree := admin.Scope{DirectoryName: m.Scope.DirectoryName, Tree: true}
		return fault.New(fault.NotFound, "no site has a directory %s; write %s for those below it", m.Scope, tree)
	}
}

// intention describes, for the plan, all that the move is going to do to a directory. discard is true with --discard.
func (t *task) intention(discard bool) prose.Text {
	from := t.peer.Site
	switch t.step {
	case Add:
		return prose.Sprintf("copy from %s, then switch", from)
	case Yield, Resync:
		switch {
		case t.emptiesFirst():
			return prose.Sprintf("one at a time, delete the copy here and copy it from %s, then switch", from)
		case discard:
			return prose.Sprintf("one at a time, follow %s again and delete what only this site has, then switch", from)
		}
		return prose.Sprintf("follow %s again, keep what only this site has as conflict images, then switch", from)
	case Overrule:
		if t.removal != nil {
			return prose.Sprintf("revive it from this site's copy, although site %s has removed it", t.removal.Site)
		}
		return prose.Sprintf("keep this site's history, and resync %s", from)
	case Wait, Unknown:
		return "wait (" + t.why + "), then switch"
	case Switch:
		return prose.Sprintf("demote at %s, promote here", from)
	case Promote:
		return "promote here what is primary nowhere"
	case Force:
		return "promote here by force"
	case Done:
		return "already primary here"
	case Skip:
		return "skip (" + t.why + ")"
	default:
		return ""
	}
}

// danger returns the warning that the operator must confirm if the directory's step gives up writes that guests may
// depend on, or "". discard is true with --discard.
func (t *task) danger(discard bool) string {
	sides := t.here.status.Sides()
	switch {
	case discard && t.resyncs():
		return t.discardDanger()
		// Better is the copy that the promotion would pass over: another site's primary, or a copy that has more than this one.
	case t.step == Force && t.others.Better.IsPassive():
		return admin.MoreAtText(t.others.Better.Site)
	case t.step == Force && t.leavesNamesake():
		return "site " + t.peer.Site + " is primary of an unrelated directory of this name, so its guests' writes will be missing here"
	case t.step == Force && t.leavesPrimary():
		return "site " + cmp.Or(t.others.Better.Site, t.peer.Site) +
			" answers and is still primary, so its guests' further writes will be missing here; without --force nothing is lost"
	case t.step == Overrule:
		return "what guests wrote at site " + t.peer.Site + " leaves their disks, and stays only in conflict images there"
	case t.resyncs() && sides != nil && writtenAfter(sides) != api.WrittenNo:
		return "what guests wrote at this site leaves their disks, and stays only in conflict images here"
	}
	return ""
}

// noteSettings notes how the settings of a directory and its peer affect the move.
func (m *Move) noteSettings(t *task) {
	if !t.moves || t.step == Blocked {
		return
	}
	name := t.name.String()
	site := t.peer.Site
	lost := t.expectedLoss()
	if lost.Synchronous {
		m.notes.Add(name, admin.SynchronousText(lost.Site))
	}
	for _, text := range lost.NotCovered.Texts() {
		m.notes.Add(name, text)
	}
	if t.step == Force {
		m.notes.Add(name, m.knownDifference(t.pair))
	}
	if t.here.Delay > 0 {
		m.notes.Add(name, "a delayed replica applies all that it holds back when it is promoted")
	}
	switch {
	case m.Force && t.here.WhenAway != "": // only a synchronous directory has this setting
		m.notes.Add(name, "synchronous mirroring is degraded until a replica returns")
	case m.Force:
	case t.peer.client == nil:
		m.notes.Add("", "no context reaches site "+site+" as its operator, so its gateways are not checked, and you have to run a command there")
	}
	if t.peer.Direction == events.ReceiveOnly {
		m.notes.Add("", "site "+site+" cannot follow this site (rx-only), so there will be no replica and no fail-back until you pair them as rx-tx")
	}
}

// inspect asks the hosts for two things that their statuses lack, and adds notes on them to the plan: local images,
// which begin empty here, and NBD clients without a gateway, which get disconnected. It returns the size in bytes of
// each directory that has to be copied to this site.
func (m *Move) inspect(ctx context.Context) map[*task]uint64 {
	sizes := map[*task]uint64{}
	bySite := map[*admin.Client][]api.Directory{}
	ctx, cancel := m.withPeerTimeout(ctx)
	defer cancel()
	for _, t := range m.at(Add, Yield, Resync, Wait, Switch, Promote, Force) {
		if t.there.open() {
			bySite[t.peer.client] = append(bySite[t.peer.client], t.there.Directory)
		} else if t.here.open() {
			bySite[m.Here] = append(bySite[m.Here], t.here.Directory)
		}
	}

	for site, directories := range bySite {
		for _, a := range admin.CallHosts(ctx, site, directories, api.ImageList) {
			t := m.byPath[a.Directory.Path]
			for _, image := range a.Reply {
				if admin.IsLocal(image) {
					m.notes.Add(t.name.String()+"/"+image.Image, "local images begin empty here")
				} else if t.needsCopy() {
					sizes[t] += image.UsedBytes
				}
			}
		}
		primaries := slices.DeleteFunc(directories, func(d api.Directory) bool { return d.Role != events.Master })
		for _, a := range admin.CallHosts(ctx, site, primaries, api.SessionList) {
			if slices.ContainsFunc(a.Reply, func(s api.Session) bool { return !s.Gateway }) {
				m.notes.Add(m.byPath[a.Directory.Path].name.String(), "NBD clients without a gateway are disconnected, and get I/O errors")
			}
		}
	}
	return sizes
}

// sources returns the peers that have, or had, a part of the scope.
func (m *Move) sources() []*peer {
	return slices.DeleteFunc(slices.Clone(m.peers), func(p *peer) bool {
		return m.count(func(t *task) bool { return t.peer == p && t.step != Skip }) == 0
	})
}

// planCarries plans which settings, such as the schedules of trees, must be carried over from the other sites along
// with the directories. It stores these plans in m.carries, and returns lines that describe them.
func (m *Move) planCarries(ctx context.Context) (lines []string) {
	for _, p := range m.sources() {
		for _, scope := range m.movedScopes() {
			carry := m.Here.PlanCarry(ctx, scope, admin.CarrySource{Client: p.client, Site: p.Site, Pool: p.RemotePool})
			m.carries = append(m.carries, carry)
			lines = append(lines, carry.Lines()...)
		}
	}
	return lines
}

// obstacle returns an error about the directories that hold the move up, or nil if all are done.
func (m *Move) obstacle() error {
	mostSeriousFirst := []func(*task) bool{
		func(t *task) bool { return t.failed() || t.blocked() },
		func(t *task) bool { return !t.prepared() },
		func(t *task) bool { return !t.ended() },
	}
	for _, holdsUp := range mostSeriousFirst {
		first, found := lists.Find(m.tasks, holdsUp)
		if !found {
			continue
		}
		code, why := first.cause()
		if first.remedy != nil {
			remedy := hints.Line(lists.Map(first.remedy, m.narrowed))
			why += ": `" + remedy.Text() + "`"
		}
		if n := m.count(holdsUp); n > 1 {
			return fault.New(code, "%s and %d more: %s", first.name, n-1, why)
		}
		return fault.New(code, "%s: %s", first.name, why)
	}
	return nil
}

// cause returns a code and a text that say why the move has not made a directory primary here.
func (t *task) cause() (fault.Code, prose.Text) {
	switch {
	case t.err != nil && t.step != Blocked:
		return fault.CodeOf(t.err), prose.Of(t.err)
	case t.step == Switch:
		return fault.Busy, prose.Sprintf("site %s is still its primary", t.peer.Site)
	}
	return cmp.Or(t.code, fault.Busy), cmp.Or(t.why, "the move has ended before its turn")
}

// noteSilentSuccessor warns if a forced move finds a directory primary here, in a split brain with a site that was
// promoted over this one and does not answer. The move changes nothing then, and gateways keep to that site's history.
func (m *Move) noteSilentSuccessor(t *task) {
	staysPrimary := m.Force && t.step == Done && t.here.takesWrites()
	if !staysPrimary || t.there.primary() || !promotedOver(t.pair) {
		return
	}
	if p := m.silentPeer(t.here.status.Sides().Peer); p != nil {
		m.notes.Add(t.name.String(), "site "+p.Site+" was promoted over this site, which lacks its writes; "+
			"guests will not come up at a gateway that has served that site; "+
			"start that site, or, only if it is lost for good, see `tidemark help gateway forget`")
	}
}
