package drill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest"
	"tidemark/internal/proto/api"
	"tidemark/internal/recovery/plan"
)

// removalTimeout limits the removal at each hypervisor and at the site, which an interrupt does not end.
const removalTimeout = 2 * time.Minute

// Drill is a request to try a plan.
type Drill struct {
	File string // of the plan
	Site guest.Site
	// Host is as in [plan.Plan].
	Host string
	// At is the moment to clone, or zero for the newest. Moment is how the user wrote it.
	At     api.PointInTime
	Moment string
	// Keep leaves the guests running until the plan's next drill, or [Drill.Clean].
	Keep bool
	// Limit bounds all but the removal.
	Limit time.Duration

	Operator, Version string
	Log               *plan.Log
	// Save stores the report. A drill whose report cannot be stored fails. It may be called twice.
	Save func(Report) error
}

// run is the state of one drill.
type run struct {
	Drill
	plan   *plan.Plan
	site   api.Site
	owner  owner
	hosts  []*host
	guests map[string]*candidate // by directory; only one goroutine at a time works on each
	found  plan.Readiness
	report Report
}

// Run runs the drill, and records its result at the site. The error is nil only if it has passed. The report is nil only
// if another drill of the plan is running, whose result will count.
func (d Drill) Run(ctx context.Context) (*Report, error) {
	r := &run{Drill: d, guests: map[string]*candidate{}, report: Report{
		Plan: strings.TrimSuffix(filepath.Base(d.File), filepath.Ext(d.File)), File: d.File, Moment: d.Moment,
		Operator: d.Operator, Version: d.Version, Began: time.Now(), Problems: []prose.Text{}, Guests: []Guest{},
	}}
	if err := r.Log.Do("read the plan and reach the site", "", func() error { return r.open(ctx) }); err != nil {
		r.report.fail(err)
		r.publish(ctx)
		return &r.report, err
	}

	lock, err := r.owner.lock()
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	defer r.disconnect()

	err = r.announce(ctx)
	if err == nil {
		r.perform(ctx)
	}
	r.report.fail(err)
	r.publish(ctx)
	if err == nil && !r.report.Passed {
		err = prose.Errorf("the drill has failed: %s", r.report.Failure())
	}
	return &r.report, err
}

// Clean removes what earlier drills of the plan have left, and records no result.
func (d Drill) Clean(ctx context.Context) error {
	r := &run{Drill: d}
	if err := r.open(ctx); err != nil {
		return err
	}
	lock, err := r.owner.lock()
	if err != nil {
		return err
	}
	defer lock.Close()
	defer r.disconnect()
	return errors.Join(r.connect(ctx), r.remove(ctx))
}

// open reads the plan file, and fetches the site's name and UUID. It asks the site even if the plan cannot be read, so
// that the site can later record that the drill has failed.
func (r *run) open(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.Site.Timeout)
	defer cancel()
	site, siteErr := api.SiteInfo.Call(ctx, r.Site.Client, api.Nothing{})
	r.site = site
	r.report.Site = site.Name

	p, err := plan.Read(r.File)
	if err != nil {
		return err
	}
	p.Host = r.Host
	r.plan = p
	r.owner = ownerOf(site.UUID, p.Name)
	r.report.Plan = p.Name
	r.report.File = p.File
	r.report.Scope = p.Scope.String()
	r.report.DataAge.TargetSeconds = p.Targets.DataAge.Seconds()
	r.report.Recovery.TargetSeconds = p.Targets.RecoveryTime.Seconds()
	// A drill of an earlier moment has old data on purpose, so the report drops the target for the data's age. The
	// plan's check still applies that target to the replicas.
	if r.Moment != "" {
		r.report.waiveDataAge()
	}
	return siteErr
}

// announce tells the site that a drill begins, by when it will have ended, and when the next one is overdue.
func (r *run) announce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.Site.Timeout)
	defer cancel()
	begin := api.DrillBeginRequest{Plan: r.plan.Name, Limit: r.Limit + 2*removalTimeout, OverdueAfter: r.plan.Drill.Every * 3 / 2}
	return api.DrillBegin.Do(ctx, r.Site.Client, begin)
}

// perform runs the steps of the drill, fills in the report, and removes the copies unless they are to be kept.
func (r *run) perform(parent context.Context) {
	ctx, cancel := context.WithTimeout(parent, r.Limit)
	defer cancel()

	// If a hypervisor cannot be reached, the drill fails. It still goes on, to show what the other hypervisors can do.
	r.report.fail(r.Log.Do("connect to the hypervisors", "", func() error { return r.connect(ctx) }))
	err := r.Log.Do("remove earlier drills", "", func() error { return r.remove(ctx) })
	if err == nil { // the check comes after the removal, because the removal frees memory
		err = r.check(ctx)
	}
	recoveryBegan := time.Now()
	if err == nil {
		err = r.recoverCopies(ctx)
	}
	switch {
	case parent.Err() != nil:
		err = errors.New("it was interrupted")
	case ctx.Err() != nil:
		err = fault.New(fault.Timeout, "it did not end within %s: see --limit", r.Limit)
	}

	r.report.fail(err)
	r.reportOtherFindings()
	r.report.Untried = r.untried()
	r.reportGuests()
	r.report.conclude(recoveryBegan)

	r.report.Kept = r.Keep && ctx.Err() == nil
	if !r.report.Kept {
		r.report.fail(r.Log.Do("remove the drill", "", func() error { return r.remove(ctx) }))
	}
}

// recoverCopies finds the plan's guests, clones their directories, assigns them to hypervisors and boots them. The
// failure of a single guest is recorded with that guest, and is not returned as an error.
func (r *run) recoverCopies(ctx context.Context) error {
	if len(r.hosts) > 0 {
		if err := r.Log.Do("find the guests", "", func() error { return r.find(ctx) }); err != nil {
			return err
		}
	}
	if len(r.guests) > 0 {
		r.cloneAll(ctx)
		if err := r.Log.Do("place the guests and make networks", "", func() error { return r.place(ctx) }); err != nil {
			return err
		}
	}
	r.boot(ctx)
	return nil
}

// reportGuests adds the guests to the report, in the plan's order. For a guest that was never started, Detail says why.
func (r *run) reportGuests() {
	for _, group := range r.plan.Order(slices.Collect(maps.Keys(r.guests))) {
		for _, name := range group.Guests {
			g := r.guests[name].Guest
			g.Group = group.Name
			if len(g.Problems) == 0 {
				g.Detail = cmp.Or(g.Detail, "the drill ended before its start")
			} else {
				g.Detail = cmp.Or(g.Detail, g.Problems[0])
			}
			r.report.Guests = append(r.report.Guests, g)
		}
	}
}

// boot starts and checks the guests that have a hypervisor, and runs the drill's hooks.
func (r *run) boot(ctx context.Context) {
	p := *r.plan // a copy of the plan, with the checks that the drill has chosen
	p.Drill.Checks = map[string]plan.Check{}
	for name, g := range r.guests {
		if g.host != nil {
			p.Drill.Checks[name] = g.chooseCheck(r.plan)
		}
	}
	names := slices.Sorted(maps.Keys(p.Drill.Checks))
	if len(names) == 0 {
		return
	}

	starter := plan.Starter{Plan: &p, Action: plan.Drill, Site: r.site.Name, Log: r.Log, Start: r.start, Checked: r.photograph}
	results, err := starter.Run(ctx, names)
	for _, result := range results {
		r.guests[result.Guest].Result = result
		if !result.State.OK() {
			err = nil // the error would only repeat this result
		}
	}
	if ctx.Err() != nil {
		return
	}
	r.report.fail(err)
	r.crossCheck(ctx, starter, results)
	if !r.Keep {
		r.report.fail(starter.BeforeStop(ctx, names))
	}
}

// crossCheck makes sure that the guests' check commands have tested the drill's copies, and not the real guests. A
// guest gets a problem if its command also succeeds for a domain that does not exist (see [plan.Starter.CrossCheck]).
// This runs after all groups have started, so that it adds nothing to the recovery time.
func (r *run) crossCheck(ctx context.Context, starter plan.Starter, results []plan.Result) {
	starter.Plan = r.plan // only the original plan tells which checks were written for drills
	var all sync.WaitGroup
	for _, result := range results {
		all.Go(func() {
			if err := starter.CrossCheck(ctx, result); err != nil {
				r.guests[result.Guest].problem("%v", err)
			}
		})
	}
	all.Wait()
}

// remove removes all that drills of the plan have made. It goes on after a failure.
func (r *run) remove(ctx context.Context) (err error) {
	ctx = context.WithoutCancel(ctx)
	for _, h := range r.hosts {
		err = errors.Join(err, h.removeAllOf(ctx, r.owner))
	}
	ctx, cancel := context.WithTimeout(ctx, removalTimeout)
	defer cancel()
	_, siteErr := r.Site.Client.RemoveDrillClones(ctx, r.plan.Name)
	if err := errors.Join(err, siteErr); err != nil {
		return fmt.Errorf("parts of a drill remain until the next one, or `drill --clean`: %w", err)
	}
	return nil
}

// publish saves the report, and has the site record the drill's result. A failure to save is included in the result
// that the site gets. If the site cannot record the result, the report is saved again with that failure.
func (r *run) publish(ctx context.Context) {
	r.report.Ended = time.Now()
	r.report.Steps = r.Log.Steps()
	saveErr := r.Save(r.report)
	r.report.fail(saveErr)

	siteKnowsPlan := slices.ContainsFunc(r.site.Drills, func(p api.PlanDrills) bool { return p.Plan == r.report.Plan })
	mayBeMistyped := r.plan == nil && !siteKnowsPlan // a mistyped file name must not become a plan that has failed
	if r.site.UUID == "" || mayBeMistyped {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), r.Site.Timeout)
	defer cancel()
	end := api.DrillEndRequest{Plan: r.report.Plan, DrillResult: r.report.result()}
	if site, _ := api.SiteInfo.Call(ctx, r.Site.Client, api.Nothing{}); site.Level < events.LevelDrilledGuests {
		end.Each = nil
	}
	if err := api.DrillEnd.Do(ctx, r.Site.Client, end); err != nil {
		r.report.fail(fmt.Errorf("the site has not recorded the result: %w", err))
		if saveErr == nil {
			r.report.fail(r.Save(r.report))
		}
	}
}
