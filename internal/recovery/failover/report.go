package failover

import (
	"cmp"
	"context"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

// Result is what has become of a directory.
type Result string

// The results.
const (
	Promoted       Result = "promoted"
	Forced         Result = "forced"
	AlreadyPrimary Result = "already_primary"
	Skipped        Result = "skipped"
	Planned        Result = "planned" // only in a plan
	Refused        Result = "blocked"
	NotMoved       Result = "not_moved"
	RolledBack     Result = "rolled_back" // its promotion failed, and the other site is primary again
	NoPrimary      Result = "no_primary"  // as far as known, so that its guests wait
)

// Report describes the directories of a move.
type Report struct {
	Site        string    `json:"site"`
	Scope       string    `json:"scope"`
	Directories []Outcome `json:"directories"`
	Notes       []Remark  `json:"notes,omitempty"`
	// Left is what the operator has to do.
	Left Remarks `json:"left_to_do"`
	// Schedules are those of trees that the move has created at this site.
	Schedules []api.Schedule `json:"schedules,omitempty"`
}

// Outcome describes one directory.
type Outcome struct {
	Directory string          `json:"directory"`
	Result    Result          `json:"result"`
	Position  events.Position `json:"position"`
	// Lost is what the move has given up. It is nil for a directory that it has not moved.
	Lost           *admin.Loss `json:"lost"`
	ConflictImages []string    `json:"conflict_images,omitempty"`
	Gateways       []Gateway   `json:"gateways,omitempty"`
	Reason         prose.Text  `json:"reason,omitempty"`
	// Sides is set if the operator has to choose between this site's history and another. Namesake is set with it if they
	// are those of unrelated directories.
	Sides    *api.Split `json:"sides,omitempty"`
	Namesake bool       `json:"namesake,omitempty"`
	// Compared is what a person needs for a choice: Sides without the writes that both have, or two other sites' sides.
	Compared *api.Split `json:"-"`
	// NewConflicts is set by a fail-back, unless all of ConflictImages are from an earlier move.
	NewConflicts bool `json:"-"`
	// Own is set if the directory has been primary here all along, and not only since a forced fail-over.
	Own bool `json:"-"`
}

// IsPrimary reports whether the directory is primary at this site.
func (o Outcome) IsPrimary() bool {
	return o.Result == Promoted || o.Result == Forced || o.Result == AlreadyPrimary
}

// Gateway is a client that had an image of a directory open.
type Gateway struct {
	Name     string `json:"name"`
	Followed bool   `json:"followed"`
	// LostWrites is set if its guests get errors, because this site lacks writes that they have made.
	LostWrites bool `json:"lost_writes,omitempty"`
}

// settle waits after the switch until the gateways have come to this site and have resent their writes, and until the
// former primary follows this site. It gives up after a timeout, and the report then says what is still missing.
func (m *Move) settle(ctx context.Context) {
	recovers := func(t *task) bool { return t.step == Done && t.here.status.Recovery != nil }
	pending := func(t *task) bool {
		if recovers(t) {
			return true
		}
		movedInOrder := !m.Force && t.step == Done && t.moves
		return movedInOrder && t.awaitsFollowers()
	}

	for began := time.Now(); m.count(pending) > 0; {
		// Only the recovery of gateways' writes gets the whole timeout.
		waited := time.Since(began)
		if waited > m.Timeout || (waited > m.Timeout/3 && m.count(recovers) == 0) {
			return
		}
		m.Progress("waiting for gateways and replicas", len(m.tasks)-m.count(pending), len(m.tasks))
		if !wait.Sleep(ctx, roundInterval) {
			return
		}
		_, _ = m.look(ctx) // finish looks again, and reports a failure
	}
}

// awaitsFollowers reports whether a gateway or the other site has yet to follow a directory that has moved here.
func (t *task) awaitsFollowers() bool {
	isAway := func(c api.ClientSummary) bool { return !t.connected(c) }
	wasConnectedAndIsAway := func(c api.ClientSummary) bool { return c.State == api.ClientConnected && isAway(c) }
	// expected has the gateways that used the directory at the other site before the switch.
	if slices.ContainsFunc(t.expected, wasConnectedAndIsAway) {
		return true
	}
	// Without access to the other site (no client), the move has not seen which gateways were connected there.
	if t.peer.client == nil && slices.ContainsFunc(t.here.gateways(), isAway) {
		return true
	}
	return t.peer.Direction == events.ReceiveAndSend && !t.followed()
}

// connected reports whether a gateway is connected here, or has no image open and so need not come.
func (t *task) connected(c api.ClientSummary) bool {
	now, open := lists.Find(t.here.gateways(), func(now api.ClientSummary) bool { return now.ID == c.ID })
	return !open || now.State == api.ClientConnected
}

// followed reports whether the other site has a replica that follows the directory, which is now primary here.
func (t *task) followed() bool {
	// A new primary lists the former primary as a replica before that site really follows. The list therefore counts
	// only once the other site's copy has reached the new primary's tag.
	theirs := &t.there.status
	if t.there.open() && theirs.State != stateResync && theirs.Position.Position.Tag() != t.here.status.Tag {
		return false
	}
	return slices.ContainsFunc(t.here.status.Replicas, func(r api.Replica) bool {
		follows := r.State == api.ReplicaFollowing || r.State == api.ReplicaLagging || r.State == api.ReplicaSyncing
		return r.Site == t.peer.Site && follows
	})
}

// finish ends a move and returns its report. For the directories that have moved, it carries over settings such as
// schedules. If the whole scope has moved without force, it also has the former primary's site follow the trees that
// this site follows, where that site can. failure is the error with which the move has ended early, or nil. finish also
// runs after ctx has ended.
func (m *Move) finish(ctx context.Context, failure error) (Report, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), m.Timeout)
	defer cancel()
	_, err := m.look(ctx)
	failure = cmp.Or(failure, err)
	if failure == nil {
		failure = m.obstacle()
	}
	r := m.report(false)
	if failure != nil {
		r.Left.Add("", "remove the cause, and run the command again: it goes on where it has ended")
	}
	if err != nil || len(m.at(Done)) == 0 {
		return r, failure
	}

	if m.Force { // a forced move has not planned these settings, so as not to delay its promotions
		m.planCarries(ctx)
	}
	for _, c := range m.carries {
		done := c.Apply(ctx)
		r.Schedules = append(r.Schedules, done.Schedules...)
		r.addChores(done)
	}
	wholeScopeMoved := !m.Force && len(m.Only) == 0 && failure == nil
	for _, p := range m.sources() {
		if wholeScopeMoved && p.Direction == events.ReceiveAndSend {
			m.followTrees(ctx, p, &r.Left)
		}
	}
	return r, failure
}

// addChores adds to the report what the operator must still do by hand to carry settings over from another site.
func (r *Report) addChores(c admin.Carry) {
	for _, chore := range c.Left {
		left := r.Left.of(chore.Text)
		if chore.Command != "" && !slices.Contains(left.Commands, chore.Command) {
			left.Commands = append(left.Commands, chore.Command)
		}
	}
}

// followTrees makes the peer p mirror the directory trees that this site mirrors within the scope, so that a directory
// that is created here from now on gets a replica there. If that cannot be done, it adds the command for the operator
// to left.
func (m *Move) followTrees(ctx context.Context, p *peer, left *Remarks) {
	for _, tree := range treesWithin(m.Scope, m.view.trees) {
		there := p.scopeOf(tree)
		if p.client == nil || follow(ctx, p.client, there.DirectoryName) != nil {
			left.Add("", "new directories get a replica only if site "+p.Site+" follows their tree",
				p.place().Step("mirror", "add", there.String()))
		}
	}
}

// follow makes a site follow a tree, unless it does so already.
func follow(ctx context.Context, at *admin.Client, root events.DirectoryName) error {
	available, err := api.MirrorAvailable.Call(ctx, at, api.PoolFilter{Pool: root.Pool})
	if err != nil || covers(available.Trees, root) { // following it again would end its exclusions
		return err
	}
	return api.MirrorFollow.Do(ctx, at, api.Track{DirectoryName: root})
}

// treesWithin returns the parts of a scope that a site mirrors as whole trees. followed lists all trees that the site
// mirrors.
func treesWithin(scope admin.Scope, followed []api.Tree) (trees []admin.Scope) {
	if scope.Tree && covers(followed, scope.DirectoryName) {
		return []admin.Scope{scope}
	}
	for _, t := range followed {
		if tree, err := admin.ParseScope(t.Tree); err == nil && scope.Tree && scope.Has(tree.DirectoryName) {
			trees = append(trees, tree)
		}
	}
	return trees
}

// report describes the result for each directory, and what is left for the operator to do. If planned is true, the move
// has not run yet, and the results are predictions.
func (m *Move) report(planned bool) Report {
	r := Report{Site: m.site, Scope: m.Scope.String(), Notes: m.notes, Left: Remarks{}}
	for _, d := range m.kept {
		r.Left.Add(d.Name, keptText, bringBack(d))
	}
	for _, t := range m.tasks {
		o := Outcome{Directory: t.name.String(), Result: t.result(planned), Position: t.here.status.Position.Position}
		switch o.Result {
		case Promoted, Forced, AlreadyPrimary:
			o.Own = t.isOwn()
			o.Gateways = t.gateways()
			o.NewConflicts = m.Back && t.hasNewConflicts()
			o.ConflictImages = lists.Map(t.here.status.Conflicts, func(c api.ConflictImage) string { return c.Image })
			if t.moves {
				// If this run has recorded no loss, an earlier run that was killed may still have given something up.
				// --discard keeps no conflict images that would show such a loss.
				mayHaveDiscarded := m.Discard && !slices.Contains(t.steps, Yield) && !slices.Contains(t.steps, Add)
				nothingLost := !m.Force && !mayHaveDiscarded && !o.NewConflicts
				o.Lost = cmp.Or(t.lost, &admin.Loss{Known: nothingLost})
			}
			// The advice is based on the status here. If that does not show a primary yet, it is from before the promotion.
			if t.here.primary() {
				m.leaveForGuests(t, o, &r.Left)
				m.leaveForSites(t, &r.Left)
				m.leaveForThirdSites(t, &r.Left)
			}
		case Planned:
			o.Lost = t.expectedLoss()
			if p, found := lists.Find(m.peers, func(p *peer) bool { return p.Site == o.Lost.MoreAt }); found {
				dryRun := p.place().Step("failover", argument(p.scopeOf(m.Scope)), "--force", "--dry-run")
				r.Left.Add(o.Directory, "see what a fail-over at site "+p.Site+" loses", dryRun)
			}
		case Skipped:
			o.Reason = t.why
		case Refused, NotMoved, RolledBack, NoPrimary:
			_, o.Reason = t.cause()
			if t.namesakes != nil { // offerChoices adds the commands below
				r.Left.Add(o.Directory, o.Reason)
			} else {
				r.Left.Add(o.Directory, o.Reason, t.remedy...)
			}
		}
		if o.Result == NoPrimary {
			r.Left.Add(o.Directory, "PRIMARY NOWHERE, so guests wait; if one site is lost, run failover --force at the other")
		}
		if o.Result == Refused {
			m.describeSides(t, &o)
		}
		r.Directories = append(r.Directories, o)
	}

	m.offerChoices(&r)
	m.offerWaysPastRemovals(&r.Left)
	m.condense(r.Left)
	return r
}

// expectedLoss returns what the directory's next step would give up.
func (t *task) expectedLoss() *admin.Loss {
	switch t.step {
	case Force:
		return admin.LossOf(t.here.status, t.here.readAt).With(t.others, t.here.status.Position)
	case Yield, Resync, Overrule:
		return cmp.Or(t.assessed, givenUp(t.pair, t.step))
	default:
		return &admin.Loss{Known: true}
	}
}

// result returns what has become of the directory in the move. If planned is true, the move has not run yet, and the
// result is a prediction.
func (t *task) result(planned bool) Result {
	demotedByThisMove := t.demoted && !t.here.primary()
	primaryNowhere := !t.here.primary() && !t.there.primary()
	awaitsPromotion := t.step == Promote || (t.here.status.Demoted && t.wasReady)

	switch {
	case t.step == Skip:
		return Skipped
	case t.step == Done && !t.moves:
		return AlreadyPrimary
	case t.step == Done && slices.Contains(t.steps, Force):
		return Forced
	case t.step == Done:
		return Promoted
	case t.rolledBack:
		return RolledBack
	case demotedByThisMove, !planned && primaryNowhere && awaitsPromotion:
		return NoPrimary
	case t.step == Blocked:
		return Refused
	case planned:
		return Planned
	}
	return NotMoved
}

// gateways describes the directory's gateways at this site, for the report. It omits an evicted gateway unless its
// guests get I/O errors.
func (t *task) gateways() []Gateway {
	failing := overview.FailingClients(t.here.status.ClientsStatus)
	superseded := func(c api.ClientSummary) bool { return c.State == api.ClientEvicted && !failing[c.ID] }
	current := slices.DeleteFunc(slices.Clone(t.here.gateways()), superseded)
	return lists.Map(current, func(c api.ClientSummary) Gateway {
		lost := failing[c.ID]
		return Gateway{Name: c.Name, Followed: c.State == api.ClientConnected && !lost, LostWrites: lost}
	})
}

// leaveForGuests adds to left, the operator's to-do list, what the guests of a directory that is now primary here still
// need. It covers gateways that have lost writes or have not come to this site, and conflict images.
func (m *Move) leaveForGuests(t *task, o Outcome, left *Remarks) {
	clients := hints.Here("client", "list", m.Scope.String())
	for _, g := range o.Gateways {
		if g.LostWrites {
			left.Add(o.Directory, "guests of gateway "+g.Name+" have lost writes and get I/O errors; stop them, clear their images, and start them again", clients)
		} else if !g.Followed {
			left.Add(o.Directory, "gateway "+g.Name+" has not come to this site: see its log; if its machine is lost, start its guests elsewhere", clients)
		}
	}
	if len(o.ConflictImages) > 0 {
		what := "there are conflict images"
		switch {
		case o.NewConflicts:
			what = "conflict images hold the writes that were given up"
		case m.Back:
			what = "conflict images of an earlier fail-over are still there"
		}
		left.Add(o.Directory, what+"; copy what you need, and remove them", hints.Here("image", "list", "--conflicts", argument(m.Scope)))
	}
	if t.sent == Overrule && (!t.lost.Known || t.lost.Entries > 0) {
		left.Add(o.Directory, "site "+t.peer.Site+" keeps the writes that it gives up as conflict images",
			t.peer.place().Step("image", "list", "--conflicts", argument(t.peer.scopeOf(m.Scope))))
	}
}

// leaveForSites adds to left, the operator's to-do list, what a directory that is now primary here needs to have a
// replica at the former primary's site again. The first case that applies gives the advice.
func (m *Move) leaveForSites(t *task, left *Remarks) {
	// lost is the silent site from which a forced move has taken the directory, or nil.
	lost := m.lostPeer(t)
	former := cmp.Or(lost, t.peer)
	name := t.name.String()
	site := former.Site
	back := former.place().Step("failback", argument(former.scopeOf(m.Scope)))
	namesakeThere := unrelated(&t.here, &t.there) && t.there.status.State != stateResync

	switch {
	case former.Direction != events.ReceiveAndSend:
		left.Add("", "no replica at the former primary's site: pair the sites as rx-tx, and keep guests away from the old copies",
			hints.Here("mirror", "peer", "list", m.Scope.Pool))
	case former == t.peer && (t.there.drill() || namesakeThere):
		left.Add(name, "site "+site+" cannot follow it, because it has an unrelated directory of the same name; see both", t.details())
	case t.there.primary() && !t.replacedThere():
		target := t.targetThere()
		mustStayThere := func(t *task) bool { return t.step != Done || unrelated(&t.here, &t.there) }
		if m.count(mustStayThere) == 0 {
			target = argument(t.peer.scopeOf(m.Scope))
		}
		left.Add(name, "site "+site+" is primary too; demote it, so that its gateways come here",
			t.peer.place().Step("mirror", "demote", target))
	case lost != nil && t.isOwn():
		left.Add(name, "primary here all along; without site "+site+" there is no current replica")
	case lost != nil:
		left.Add("", "when site "+site+" is back, fail back; until then it has no current replica", back)
		left.Add("", "if site "+site+" still runs, it takes writes: keep guests away from it")
		if t.forcedOver == site {
			left.Add(name, "site "+site+" returns as its primary, because `mirror promote --force` records no fail-over: keep guests away from it there")
		}
		if lost != t.peer && t.replacedThere() {
			left.Add(name, "site "+t.peer.Site+" has another history, and does not follow this site", t.peer.place().Step("status"))
		}
	case t.followed(): // nothing is left to do
	// The replica there has diverged only by following a third site.
	case t.there.strayed() && t.sent != Overrule:
		m.leaveResync(t, t.peer, left)
		// This move is itself a fail-back. A fail-back of the whole scope at the other site would undo it, so the advice
		// names only this directory.
	case t.replacedThere() && m.comesBack:
		left.Add(name, "site "+site+" has another history, and does not follow this site", t.peer.place().Step("failback", t.targetThere()))
	case t.replacedThere() || (t.here.splitWith(site) && t.sent != Overrule):
		left.Add(name, "site "+site+" has another history, and does not follow this site", back)
	case t.peer.client != nil && !t.there.exists() && t.silent == "":
		left.Add(name, "site "+site+" has no copy of it; mirror it, unless that site has removed it on purpose",
			t.peer.place().Step("mirror", "add", t.targetThere()))
	default:
		left.Add(name, "site "+site+" does not follow it yet", hints.Here("mirror", "status", m.Scope.Pool))
	}
}
