package plan

// A live move takes one guest at a time, in the plan's order: the guest migrates, and its directory follows at once. A guest that
// is off gives up its permit, and is defined here. The directories without a guest move last.

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/recovery/failover"
)

// Live makes a [Move] migrate its running guests.
type Live struct {
	// Switch moves some directories of the scope to this site.
	Switch func(ctx context.Context, directories []string) (failover.Report, error)
	// Progress is told how many bytes of a guest's memory have arrived.
	Progress func(guest string, done, total uint64)
}

func (g *member) activeAway() (instance, bool) {
	return lists.Find(g.active(), func(i instance) bool { return !i.host.here })
}

// isMigrating reports whether an interrupted migration has left the guest paused at one of its ends.
func (g *member) isMigrating() bool {
	return slices.ContainsFunc(g.active(), func(i instance) bool { return i.Migrating })
}

// tryLive finds what would keep a guest from migrating to a hypervisor of this site.
func (s *survey) tryLive(ctx context.Context, g *member, to *host) error {
	away, runs := g.activeAway()
	switch {
	case !runs:
		return nil
	case !g.atPrimary:
		return errors.New("no context reaches its primary")
	case g.source.name != g.name:
		return errors.New("its pool has another name here")
	}
	_, err := to.receive(ctx, away.host.driver, g.source, guest.LiveOptions{DryRun: true})
	return err
}

// checkLive refuses the move if a guest cannot migrate to the hypervisor that was chosen for it.
func (a *assessment) checkLive(g *member) {
	if err := g.trials[a.placed[g]].liveErr; err != nil {
		a.unsafe.Add(g.name.String(), prose.Sprintf("it cannot migrate: %s; shut it down first, or leave it out with --only", err))
	}
}

// liveRun is the part of a live move in which guests and directories change sites.
type liveRun struct {
	*Move
	report *Report
	turn   sync.Mutex
	// failed has the result of each guest that has not arrived with its directory.
	failed map[string]Result
	moved  []string
}

// runLive moves the guests and the directories, and adds their outcomes to r.
func (m *Move) runLive(ctx context.Context, r *Report) (err error) {
	l := &liveRun{Move: m, report: r, failed: map[string]Result{}}
	starter := m.starter()
	starter.Start, starter.Step = l.bring, "move"
	r.Guests, err = starter.Run(ctx, m.names((*member).isGuest))
	for i, result := range r.Guests {
		if failed, found := l.failed[result.Guest]; found {
			failed.Guest, failed.Group, failed.Detail = result.Guest, result.Group, result.Detail
			r.Guests[i] = failed
		} else if result.State == Off && !m.Plan.KeepsOff(result.Guest) {
			r.Guests[i].Detail = "it was off, and stays so"
		}
	}
	r.Guests = append(r.Guests, m.missing()...)

	if rest := m.names(func(g *member) bool { return !g.isGuest() && !g.arrived }); len(rest) > 0 && ctx.Err() == nil {
		err = cmp.Or(err, l.switchSites(ctx, rest...))
	}
	if len(l.failed) > 0 {
		m.left.Add("", "remove the causes, and run the command again: it finishes what it has begun")
	}
	l.showWayBack()
	return cmp.Or(failureOf(r.Guests), err)
}

// bring moves one guest with its directory. It is the Start of a [Starter].
func (l *liveRun) bring(ctx context.Context, name string) (Machine, error) {
	l.turn.Lock()
	defer l.turn.Unlock()
	g := l.member(name)
	to := l.found.placed[g]
	if to == nil || to.err != nil {
		return Machine{}, errors.New("no hypervisor of this site answers")
	}
	runs := len(g.active()) > 0
	if err := l.depart(ctx, g, to); err != nil {
		return Machine{}, err
	}

	// The guest has left its host, so Ctrl-C must not keep its disks from following.
	ctx = context.WithoutCancel(ctx)
	if !g.arrived {
		if err := l.switchSites(ctx, name); err != nil && runs {
			l.failed[name] = Result{State: Apart, Hypervisor: to.uri}
			return Machine{}, prose.Errorf("it runs here, but its disks are still at the other site: %w", err)
		} else if err != nil {
			l.failed[name] = Result{State: Down}
			return Machine{}, err
		}
	}

	var err error
	if runs { // this also completes the migration in the record
		err = to.sync(ctx, g.here, g.active()[0].Domain)
	}
	if err != nil {
		return Machine{}, err
	}
	machine, started, err := to.start(ctx, g.here, guest.StartOptions{StayOff: !runs, KeepAutostart: !l.Plan.KeepsOff(name)})
	for _, warning := range warningsOf(started) {
		l.leave(g, warning)
	}
	return machine, err
}

// depart takes a guest from the other site's hypervisors: it migrates to the host to if it runs there, and otherwise only gives up
// its permit.
func (l *liveRun) depart(ctx context.Context, g *member, to *host) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	name := g.name.String()
	away, runs := g.activeAway()
	if !runs && len(g.active()) > 0 {
		return nil
	}
	if !runs {
		for _, i := range l.toStop(g) {
			// The guest may have been started since the check.
			if err := i.host.stop(ctx, g.source, guest.StopOptions{OnlyIfOff: true, Abandon: g.hasRunHere()}); err != nil {
				return err
			}
		}
		return nil
	}

	err := l.Log.Do("migrate", name, func() error {
		progress := func(done, total uint64) { l.Live.Progress(name, done, total) }
		started, err := to.receive(ctx, away.host.driver, g.source, guest.LiveOptions{StallTimeout: l.Plan.StopTimeout, Progress: progress})
		for _, warning := range warningsOf(started) {
			l.leave(g, warning)
		}
		return err
	})
	switch {
	case errors.Is(err, hypervisor.ErrUndecided), errors.Is(err, hypervisor.ErrUnreachable):
		l.failed[name] = Result{State: Undecided}
		l.leave(g, "it may be paused: repeat this command when both hosts answer, or see `status` at its former host")
	case err != nil:
		l.failed[name] = Result{State: Stayed, Domain: away.Domain, Hypervisor: away.host.uri}
	}
	return err
}

// switchSites moves some directories here, and puts their outcomes into the report.
func (l *liveRun) switchSites(ctx context.Context, names ...string) error {
	return l.Log.Do("move the directory", strings.Join(names, ","), func() error {
		r, err := l.Live.Switch(ctx, names)
		for _, name := range names {
			if l.member(name).isGuest() && err == nil {
				r.GuestStarted(name) // the former host's gateway need not follow
			}
		}
		all := l.report.Directories
		for _, o := range r.Directories {
			if !slices.Contains(names, o.Directory) { // the others of the scope count as skipped
				continue
			}
			if i := slices.IndexFunc(all, func(was failover.Outcome) bool { return was.Directory == o.Directory }); i >= 0 {
				all[i] = o
			}
			if o.IsPrimary() {
				l.moved = append(l.moved, o.Directory)
			}
		}
		l.report.Schedules = append(l.report.Schedules, r.Schedules...)
		for _, remark := range r.Left {
			if !slices.ContainsFunc(l.report.Left, func(had failover.Remark) bool { return had.Sentence() == remark.Sentence() }) {
				l.report.Left = append(l.report.Left, remark)
			}
		}
		return err
	})
}

// showWayBack adds the command that takes back what this run has moved, and nothing else.
func (l *liveRun) showWayBack() {
	if len(l.moved) == 0 || l.Action != Failover {
		return
	}
	from, known := lists.Find(l.peers, func(p api.Peer) bool {
		return slices.ContainsFunc(l.hosts, func(h *host) bool { return h.site == p.Site })
	})
	if known {
		slices.Sort(l.moved)
		there := hints.Place{Site: from.Site, URL: from.URL}
		l.left.Add("", "to move them back", there.Step("failback", "--plan", l.Plan.File, "--live", "--only", strings.Join(l.moved, ",")))
	}
}
