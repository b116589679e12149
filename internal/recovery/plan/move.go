package plan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/guest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/recovery/failover"
)

// Config describes a move.
type Config struct {
	Plan *Plan
	// Scope is that of the plan, or a part of it.
	Scope admin.Scope
	// Only is as in [failover.Goal].
	Only []string
	// Here is the site that takes over.
	Here guest.Site
	// PeerHosts has the libvirt on the own host of some peers, by their UUIDs. It counts unless the plan names others.
	PeerHosts map[string]string
	Action    Action
	Force     bool
	// IgnoreProblems lets a planned move stop guests that may not start here.
	IgnoreProblems bool
	// At is the moment from which the guests start, or zero for the newest.
	At api.PointInTime
	// Live is nil unless running guests migrate. It excludes Force and At.
	Live *Live
	Log  *Log
}

func (c Config) moves() bool    { return c.Action == Failover || c.Action == Failback }
func (c Config) goesBack() bool { return c.At != (api.PointInTime{}) }

// GuestNews is what a plan tells a move of directories about their guests.
type GuestNews interface {
	WillStop(names []events.DirectoryName)
	WillStart(needs func(context.Context, events.DirectoryName) bool)
	Leave(name events.DirectoryName, why string)
}

// Directories moves the directories of a scope, as a [failover.Move] does.
type Directories interface {
	GuestNews
	Check(ctx context.Context) (failover.Plan, error)
	CatchUp(ctx context.Context) (failover.Report, error)
	Run(ctx context.Context) (failover.Report, error)
	Primary(name events.DirectoryName) (*admin.Client, events.DirectoryName)
}

// Report describes the directories and the guests of a move.
type Report struct {
	failover.Report
	Plan   string   `json:"plan"`
	Guests []Result `json:"guests"`
	// PossiblyRunning are the guests that a forced move has not seen stopped at the other site.
	PossiblyRunning []string `json:"possibly_running,omitempty"`
	// RestoredTo has the moment of each guest that was put back.
	RestoredTo map[string]api.ResolvedPoint `json:"restored_to,omitempty"`
	Began      time.Time                    `json:"began"`
	// OutageBegan is zero if an earlier command has moved some of the guests.
	OutageBegan time.Time `json:"-"`
	// RecoverySeconds is the time from the first stop until the last guest was up. It is zero unless both are known.
	RecoverySeconds float64 `json:"recovery_seconds,omitempty"`
	Timeline        []Step  `json:"timeline"`
}

// Move brings guests to a site with their directories. Call [Move.Check], then [Move.Run], and close it.
type Move struct {
	*survey
	directories Directories
	intended    failover.Plan
	found       *assessment

	mu    sync.Mutex
	stops map[*member]error // the outcome for each guest that was told to stop
	left  failover.Remarks
}

// NewMove returns a move. directories must have the same scope.
func NewMove(cfg Config, directories Directories) *Move {
	return &Move{survey: newSurvey(cfg), directories: directories, stops: map[*member]error{}, left: failover.Remarks{}}
}

// Check returns what the move would do to the directories, and whether the guests are ready for it. It changes nothing.
// If a problem of the guests forbids the move, that problem is in the returned plan's Err.
func (m *Move) Check(ctx context.Context) (_ failover.Plan, _ Readiness, err error) {
	err = m.Log.Do("check the plan", "", func() error {
		if err := m.lookAround(ctx); err != nil {
			return err
		}
		m.directories.WillStop(m.activeDirectories())
		m.directories.WillStart(m.hasGuest)
		if m.intended, err = m.directories.Check(ctx); err != nil {
			return err
		}
		// A forced move does not catch up with the primary, so this assessment is its final one.
		return m.reassess(ctx, m.Force)
	})
	if err != nil {
		return failover.Plan{}, Readiness{}, err
	}

	p := m.intended
	p.Left = m.withPlan(p.Left)
	if len(m.own) > 0 {
		p.Notes = append(slices.Clone(p.Notes), failover.Remark{Text: "this site's own guests are left alone", Names: m.own})
	}
	if err := m.obstacle(); err != nil {
		p.Err = cmp.Or(p.Err, err)
		p.Urgent = false
	}
	waitsHere := func(g *member) bool { return g.arrived && g.isGuest() && len(g.active()) == 0 }
	if !m.Force && slices.ContainsFunc(m.members, waitsHere) {
		p.Urgent = true // despite obstacles, start the guests whose directories are already here
	}
	m.intended.Err = p.Err

	if running := m.names(m.mustStop); len(running) > 0 && (p.Err == nil || m.Force) && m.Live == nil {
		text := "these guests are shut down, and start again here"
		if m.Force {
			text = "these guests still run, and their power is cut"
		}
		p.Dangers = append(p.Dangers, failover.Remark{Text: prose.Plain(text), Names: running})
	}
	if m.goesBack() && !p.Refused() {
		p.Dangers = append(p.Dangers, failover.Remark{Text: "the guests' disks go back to that moment, and a mark keeps their newer state"})
	}
	return p, m.found.Readiness, nil
}

// hasGuest reports whether the plan names a directory, or this site's copy of it has a guest.
func (m *Move) hasGuest(ctx context.Context, name events.DirectoryName) bool {
	g := m.newMember(name)
	g.err = m.read(ctx, g)
	return g.isGuest() || slices.Contains(m.Plan.Named(), name.String())
}

// reassess examines the guests of the directories that are to move, and stores the new assessment in m.found. final is
// false before this site has caught up with the primary. The definitions that the catch-up may still change are then
// not checked.
func (m *Move) reassess(ctx context.Context, final bool) error {
	var members []*member
	for _, d := range m.intended.Directories {
		name, err := admin.ParseDirectory(d.Directory)
		if err != nil || d.Result == failover.Skipped {
			continue
		}
		g := m.newMember(name)
		g.arrived = d.Result == failover.AlreadyPrimary
		if !m.Force {
			g.source, g.atPrimary = m.primaryOf(g)
		}
		members = append(members, g)
	}
	err := m.lookAt(ctx, members)
	if m.Force {
		m.excludeOwn()
	}
	m.found = m.assess(final)
	m.Plan.checkPrograms(&m.found.Readiness, m.Action)
	return err
}

// excludeOwn takes this site's own guests out of a forced move. A guest is this site's own if its directory has been
// primary here all along, and a hypervisor here runs it or has its permit. The move does not start, restore or check
// such guests, and their problems do not hold up the other guests. A guest whose directory is primary here, but whose
// hypervisor is lost, stays in the move.
func (m *Move) excludeOwn() {
	isOwn := func(g *member) bool {
		runsAway := slices.ContainsFunc(g.active(), func(i instance) bool { return !i.host.here })
		_, runsHere := g.activeHere()
		belongsHere := !runsAway && (runsHere || g.permittedHere)
		return outcomeOf(m.intended.Report, g).Own && belongsHere
	}
	m.own = m.names(isOwn)
	for _, g := range m.members {
		// An own guest can be off because a move away has stopped it before the other site was lost, or because its start
		// waits for that site.
		name := g.name.String()
		if _, runs := g.activeHere(); isOwn(g) && !runs && !m.Plan.KeepsOff(name) {
			m.left.Add(name, "a guest of this site is off, and was left so; if it should run, start it at its host",
				hints.Here("guest", "start", name))
		}
	}
	m.members = slices.DeleteFunc(m.members, isOwn)
}

// primaryOf returns where a guest's directory is primary. If the move cannot reach that site, it returns this site's copy.
func (m *Move) primaryOf(g *member) (_ location, reached bool) {
	client, name := m.directories.Primary(g.name)
	if client == nil {
		return g.here, false
	}
	return location{guest.Site{Client: client, Timeout: m.Here.Timeout}, name}, true
}

// obstacle returns the problem of the guests that forbids the move, or nil. A forced move is refused only if no guest
// can go back to the requested point in time. A planned move is always refused if it is unsafe, for example if a guest
// could run twice. Other problems count unless the operator ignores them, or all guests are already down and the switch
// has begun. At that point, one guest's problem must not keep the other guests down.
func (m *Move) obstacle() error {
	guests := lists.Map(m.names((*member).isGuest), m.member)
	if m.Force {
		hasMoment := func(g *member) bool { return g.momentErr == nil }
		if len(guests) > 0 && !slices.ContainsFunc(guests, hasMoment) {
			return guests[0].momentErr // a mistyped moment, with which no guest would start
		}
		return nil
	}

	if len(m.found.unsafe) > 0 {
		return sumUp(m.found.unsafe)
	}
	// The switch has begun if a directory is already demoted (Urgent), or is already primary here (arrived).
	begun := m.intended.Urgent || slices.ContainsFunc(guests, func(g *member) bool { return g.arrived })
	allDown := len(m.names(m.mustStop)) == 0
	if m.IgnoreProblems || (begun && allDown) {
		return nil
	}
	if err := m.found.Err(); err != nil {
		return fmt.Errorf("%w; --ignore-problems moves the guests all the same", err)
	}
	return nil
}

// Run carries the move out. It returns the state of each directory and guest, also with an error.
func (m *Move) Run(ctx context.Context) (Report, error) {
	r := Report{Report: m.unmoved(), Plan: m.Plan.Name, Began: m.Log.Steps()[0].Began}
	var err error
	if !m.Force {
		err = m.prepare(ctx, &r.Report)
	}
	if m.Live != nil {
		if err == nil {
			err = m.runLive(ctx, &r)
		}
		m.conclude(&r)
		return r, err
	}

	running := m.names(m.mustStop)
	if err == nil && (len(running) > 0 || m.Force) {
		err = m.starter().BeforeStop(ctx, m.names((*member).isGuest))
	}
	// If a guest's directory is already primary here, an earlier command began the outage, at an unknown time.
	if !slices.ContainsFunc(m.members, func(g *member) bool { return g.arrived && g.isGuest() }) {
		r.OutageBegan = time.Now()
	}

	if err == nil || m.Force { // a failed hook does not hold up a forced move
		r.PossiblyRunning = m.stopAll(ctx)
		moveErr := m.Log.Do("move the directories", "", func() (err error) {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			r.Report, err = m.directories.Run(ctx)
			return err
		})
		err = cmp.Or(moveErr, err)
	} else {
		err = fmt.Errorf("no guest was stopped: %w", err)
	}

	// Guests are started after a failure too, so that none stays down needlessly.
	startErr := m.startAll(ctx, &r)
	m.reportRecoveryTime(&r)
	m.conclude(&r)
	return r, cmp.Or(err, startErr)
}

// conclude adds what is left to do, and the steps, to a report.
func (m *Move) conclude(r *Report) {
	r.Left = append(m.left, m.withPlan(r.Left)...)
	r.Timeline = m.Log.Steps()
}

// reportRecoveryTime records how long the outage took, if it began in this run and all guests have come up.
func (m *Move) reportRecoveryTime(r *Report) {
	anyStarted := slices.ContainsFunc(r.Guests, func(g Result) bool { return g.State != Off })
	if !anyStarted || len(failed(r.Guests)) > 0 || r.OutageBegan.IsZero() {
		return
	}
	last := slices.MaxFunc(r.Guests, func(a, b Result) int { return a.UpAt.Compare(b.UpAt) })
	took := last.UpAt.Sub(r.OutageBegan)
	r.RecoverySeconds = took.Seconds()
	if target := m.Plan.Targets.RecoveryTime; target > 0 && took > target {
		m.left.Add("", fmt.Sprintf("the guests took %s to come up, and the target is %s", quantity.Seconds(took.Seconds()), target))
	}
}

// withPlan returns the advice with --plan added to each failover and failback command in it. Without the plan, these
// commands would move only the directories, and leave the guests where they are.
func (m *Move) withPlan(advice failover.Remarks) failover.Remarks {
	advice = slices.Clone(advice)
	add := func(step hints.Step) hints.Step {
		if step.Is("failover", "failback") {
			step.Words = slices.Concat(step.Words[:1], []string{"--plan", m.Plan.File}, step.Words[1:])
			if m.Live != nil && !step.Has("--force") {
				step.Words = append(step.Words, "--live")
			}
		}
		return step
	}
	for i, remark := range advice {
		if !slices.Concat(remark.Lines...).Runs("failover", "failback") {
			continue
		}
		lines := lists.Map(remark.Lines, func(line hints.Line) hints.Line { return lists.Map(line, add) })
		advice[i] = remark.With(lines...)
		if len(m.PeerHosts) == 0 {
			// The plan's local URIs and hooks are meant for a machine of that site.
			advice[i].Text += " (run it on a machine of the site that takes over)"
		}
	}
	return advice
}

// unmoved is the report on the directories before any has moved.
func (m *Move) unmoved() failover.Report {
	r := m.intended.Report
	r.Directories = lists.Map(r.Directories, func(d failover.Outcome) failover.Outcome {
		if d.Result == failover.Planned {
			d.Result = failover.NotMoved
			d.Lost = nil
		}
		return d
	})
	return r
}

// prepare does the part of a planned move that can be done while the guests still run: it stores their definitions, and
// lets the replicas here catch up. That may take hours, so it then checks the guests again. If the catch-up fails, its
// report is stored in r.
func (m *Move) prepare(ctx context.Context, r *failover.Report) error {
	// An urgent move goes ahead despite an obstacle, because guests are waiting for it.
	if m.intended.Err != nil && !m.intended.Urgent {
		return m.intended.Err
	}
	if err := m.Log.Do("store the definitions", "", func() error { return m.syncAll(ctx) }); err != nil {
		return err
	}
	err := m.Log.Do("catch up", "", func() error {
		report, err := m.directories.CatchUp(ctx)
		if err != nil {
			*r = report
		}
		return cmp.Or(err, m.intended.Err)
	})
	if err != nil {
		return err
	}

	return m.Log.Do("check the plan again", "", func() error {
		if err := m.lookAround(ctx); err != nil {
			return err
		}
		for _, name := range m.activeDirectories() {
			if m.member(name.String()) == nil {
				m.directories.Leave(name, "its guest was protected during the move: repeat the command")
			}
		}
		if err := m.reassess(ctx, true); err != nil {
			return err
		}
		return m.obstacle()
	})
}

// syncAll stores, in their directories, the current libvirt definitions of the guests that are about to be stopped.
// That is a write, so it needs the primary. If the move cannot reach a guest's primary, the guest is skipped, and
// libvirt's hook stores its definition when the guest stops.
func (m *Move) syncAll(ctx context.Context) error {
	for _, g := range m.members {
		for _, i := range g.active() {
			if !g.atPrimary || !m.mustStop(g) || g.isMigrating() {
				continue
			}
			err := i.host.sync(ctx, g.source, i.Domain)
			if i.host.here { // this site may take no writes yet, if a fail-back is about to keep its history
				err = fault.Ignore(fault.NotPrimary, err)
			}
			if err != nil {
				return fmt.Errorf("%s on %s: %w", g.name, i.host.uri, err)
			}
		}
	}
	return nil
}

func (m *Move) starter() Starter {
	return Starter{Plan: m.Plan, Action: m.Action, Site: m.site, Log: m.Log, Start: m.start}
}

// startAll starts at this site the guests whose directories are now primary here. Meanwhile, it restarts the other
// guests that the move has stopped, at the hypervisors where they ran. It adds each guest's result to r.
func (m *Move) startAll(ctx context.Context, r *Report) (err error) {
	// comes reports whether a guest is to start here. Unless the move is forced, the guest must have stopped without an
	// error, or have needed no stop.
	comes := func(g *member) bool {
		if !g.isGuest() || !outcomeOf(r.Report, g).IsPrimary() {
			return false
		}
		stopErr, toldToStop := m.stops[g]
		isDown := stopErr == nil && (toldToStop || !m.mustStop(g))
		return m.Force || isDown
	}
	var stayed []Result
	var returning sync.WaitGroup
	returning.Go(func() {
		staying := m.names(func(g *member) bool { return g.isGuest() && !comes(g) })
		stayed = m.returnAll(ctx, staying, r.Report)
	})
	r.Guests = []Result{}
	if coming := m.names(comes); len(coming) > 0 {
		r.Guests, err = m.starter().Run(ctx, coming)
	}
	if m.goesBack() {
		m.reportMoments(r)
	}
	returning.Wait()

	for _, result := range r.Guests {
		g := m.member(result.Guest)
		_, ranHere := g.activeHere()
		// A guest that has kept running here while its directory moved still depends on its gateway following.
		keptRunning := ranHere && !g.arrived && !m.mustStop(g)
		if result.State != NotStarted && !keptRunning {
			// Drop the report's advice about the guest's former gateways.
			r.GuestStarted(result.Guest)
		}
	}
	r.Guests = append(r.Guests, stayed...)
	r.Guests = append(r.Guests, m.missing()...)
	if slices.ContainsFunc(r.Guests, func(g Result) bool { return g.State == NotStarted }) {
		m.left.Add("", "remove the causes, and run the command again: it leaves running guests alone", hints.Here("plan", "check", m.Plan.File))
	}
	return cmp.Or(failureOf(r.Guests), err)
}

// missing returns a result for each guest that the plan names, and that does not exist.
func (m *Move) missing() (results []Result) {
	missing := m.Plan.Missing(m.names(func(g *member) bool { return g.isGuest() || m.Plan.KeepsOff(g.name.String()) }))
	for _, group := range m.Plan.Order(m.Plan.Named()) {
		for _, name := range group.Guests {
			if m.concerns(name) && missing[name] != nil {
				results = append(results, Result{Guest: name, Group: group.Name, State: NotStarted, Detail: prose.Of(missing[name])})
			}
		}
	}
	return results
}

func outcomeOf(r failover.Report, g *member) failover.Outcome {
	o, _ := lists.Find(r.Directories, func(o failover.Outcome) bool { return o.Directory == g.name.String() })
	return o
}

// start starts a guest at the hypervisor that was chosen for it. If the operator has asked for an earlier point in
// time, the guest's directory is restored first. A guest that the plan keeps off is only defined.
func (m *Move) start(ctx context.Context, name string) (Machine, error) {
	g := m.member(name)
	h := m.found.placed[g]
	if h == nil || h.err != nil {
		return Machine{}, errors.New("no hypervisor of this site answers")
	}
	m.closeDisks(ctx, g)
	if m.goesBack() {
		if err := m.putBack(ctx, g); err != nil {
			return Machine{}, err
		}
	}

	_, runs := g.activeHere()
	stayOff := m.Plan.KeepsOff(name) && (!runs || m.mustStop(g))
	machine, started, err := h.start(ctx, g.here, guest.StartOptions{StayOff: stayOff})
	for _, warning := range warningsOf(started) {
		if !m.Force || warning.String() != started.FormerHostWarning { // in a forced move, stopAll reports what may still run
			m.leave(g, warning)
		}
	}
	if len(g.record.Unprotected()) > 0 && err == nil {
		m.leave(g, "it has disks that were not protected, and have not come with it")
	}
	return machine, err
}

// leave notes something that the operator has to do.
func (m *Move) leave[T prose.String](g *member, text T, steps ...hints.Step) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.left.Add(g.name.String(), text, steps...)
}
