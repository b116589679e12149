package plan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
)

// startsMax bounds the guests that are being defined and started at once: libvirtd takes five calls of one client at a
// time. Any number of guests may be booting.
const startsMax = 4

// State is what has become of a guest.
type State string

// The states.
const (
	Up          State = "up"           // it has passed its check
	Running     State = "running"      // its hypervisor runs it, and it has no check
	Off         State = "off"          // it is defined here, and the plan does not start it
	NotUp       State = "not_up"       // it was started, and has not passed its check
	NotStarted  State = "not_started"  // its start has failed, or was not tried
	NotRestored State = "not_restored" // it runs here already, but not from the moment that was asked for
	Stayed      State = "stayed"       // it has not moved, and runs where it did
	Down        State = "down"         // it has not moved, and was not seen to run
	Apart       State = "apart"        // it has migrated here, and its disks have not followed
	Undecided   State = "undecided"    // a host was lost during its migration
)

// KeptOff says why a guest is not started.
const KeptOff = "the plan says start = false"

// OK reports whether the guest has done all that the plan asks of it.
func (s State) OK() bool { return s == Up || s == Running || s == Off }

// Machine is a started guest.
type Machine struct {
	// Domain is its name at the hypervisor, and Hypervisor that one's URI.
	Domain, Hypervisor string
	Probe              Probe
	// Off is set if it was only defined.
	Off bool
}

// Result describes one guest of a run.
type Result struct {
	Guest      string `json:"guest"`
	Group      string `json:"group"`
	Domain     string `json:"domain,omitempty"`
	Hypervisor string `json:"hypervisor,omitempty"`
	State      State  `json:"state"`
	// Detail is the evidence for the state, or the cause of a failure.
	Detail prose.Text `json:"detail"`
	// Seconds is the time from the guest's start until UpAt, when it passed its check.
	Seconds float64   `json:"seconds,omitempty"`
	UpAt    time.Time `json:"up_at,omitzero"`
}

// Starter starts guests in the order of a plan.
type Starter struct {
	Plan   *Plan
	Action Action
	Site   string
	Log    *Log
	// Start starts a guest, or finds it running. It is called concurrently.
	Start func(ctx context.Context, guest string) (Machine, error)
	// Step names that in the log; default: start.
	Step string
	// Checked, if set, is called as soon as a started guest has passed or failed its check, also concurrently.
	Checked func(ctx context.Context, r Result)
}

// Run starts the guests group by group, in the plan's order, and returns a result for each guest in that order. A guest
// or a hook that fails does not keep the other guests down, but is reported in the error. The exception is the
// before-start hook of a drill. If it fails, no guest is started, because the hook may have been meant to isolate the
// drill.
func (s Starter) Run(ctx context.Context, guests []string) (results []Result, err error) {
	hooks := s.Plan.hooksOf(s.Action)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	err = s.hook(ctx, "before-start", hooks.BeforeStart, guests)
	if err != nil && s.Action == Drill {
		cancel(err)
	}

	for _, g := range s.Plan.Order(guests) {
		if s.Action == Drill {
			g.Before = nil
			g.After = nil
		}
		beforeErr := s.hook(ctx, "before "+g.Name, g.Before, g.Guests, "TIDEMARK_GROUP="+g.Name)
		started := s.startGroup(ctx, g)
		afterErr := s.hook(ctx, "after "+g.Name, g.After, g.Guests, "TIDEMARK_GROUP="+g.Name, failedVariable(started))
		results = append(results, started...)
		err = cmp.Or(err, beforeErr, afterErr)
	}
	afterErr := s.hook(ctx, "after-start", hooks.AfterStart, guests, failedVariable(results))
	return results, cmp.Or(failureOf(results), err, afterErr)
}

// BeforeStop runs the hook that comes before guests are stopped: the real ones in a move, their copies in a drill.
func (s Starter) BeforeStop(ctx context.Context, guests []string) error {
	return s.hook(ctx, "before-stop", s.Plan.hooksOf(s.Action).BeforeStop, guests)
}

// startGroup starts a group's guests, at most startsMax at a time, and waits for the checks of all of them.
func (s Starter) startGroup(ctx context.Context, g Group) []Result {
	results := make([]Result, len(g.Guests))
	turns := make(chan struct{}, startsMax)
	var all sync.WaitGroup
	for i, guest := range g.Guests {
		turns <- struct{}{}
		all.Go(func() {
			began := time.Now()
			m, err := s.start(ctx, guest)
			<-turns // the next guest need not wait for this one to boot

			r := &results[i]
			*r = Result{Guest: guest, Group: g.Name, Domain: m.Domain, Hypervisor: m.Hypervisor, State: NotStarted}
			if err != nil {
				r.Detail = prose.Of(err)
				return
			}
			if m.Off {
				r.State = Off
				r.Detail = KeptOff
				return
			}
			r.State, r.Detail = s.check(ctx, *r, m.Probe)
			if r.State.OK() {
				r.UpAt = time.Now()
				r.Seconds = time.Since(began).Seconds()
			}
			if s.Checked != nil {
				s.Checked(ctx, *r)
			}
		})
	}
	all.Wait()
	return results
}

func (s Starter) start(ctx context.Context, guest string) (m Machine, err error) {
	if err := context.Cause(ctx); err != nil {
		return m, err
	}
	err = s.Log.Do(cmp.Or(s.Step, "start"), guest, func() error {
		m, err = s.Start(ctx, guest)
		return err
	})
	return m, err
}

// check waits until a started guest passes its check, and returns its state with the evidence or the cause of a failure.
func (s Starter) check(ctx context.Context, r Result, probe Probe) (_ State, detail prose.Text) {
	c := s.Plan.CheckOf(r.Guest, s.Action)
	// If the plan does not say how to check, ask the guest agent, provided that the domain has a channel for it.
	if c.implicit() {
		hasChannel := !errors.Is(probe.Ping(ctx), ErrNoAgent)
		c = c.orAgent(hasChannel)
	}
	env := s.environmentOf(r)
	err := s.Log.doWithOutput("check", r.Guest, func() (string, error) { return c.await(ctx, probe, filepath.Dir(s.Plan.File), env) })
	switch {
	case err != nil:
		return NotUp, prose.Of(err)
	case c.Empty():
		return Running, prose.Plain(c.String())
	}
	return Up, prose.Plain(c.String())
}

// hook runs one of the plan's programs as a step of the log. An empty command does nothing.
func (s Starter) hook(ctx context.Context, name string, c Command, guests []string, env ...string) error {
	if len(c) == 0 || ctx.Err() != nil {
		return context.Cause(ctx)
	}
	timeout := s.Plan.hooksOf(s.Action).Timeout
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("killed after %s", timeout))
	defer cancel()
	env = s.environment(append(env, "TIDEMARK_GUESTS="+strings.Join(guests, "\n"))...)
	err := s.Log.doWithOutput("hook "+name, "", func() (string, error) { return c.run(ctx, filepath.Dir(s.Plan.File), env) })
	if err != nil {
		return fmt.Errorf("hook %s: %w", name, err)
	}
	return nil
}

func (s Starter) environment(more ...string) []string {
	return append(more, "TIDEMARK_PLAN_NAME="+s.Plan.Name, "TIDEMARK_ACTION="+string(s.Action), "TIDEMARK_TO_SITE="+s.Site)
}

func (s Starter) environmentOf(r Result) []string {
	return s.environment("TIDEMARK_GROUP="+r.Group, "TIDEMARK_GUEST="+r.Guest,
		"TIDEMARK_DOMAIN="+r.Domain, "TIDEMARK_HYPERVISOR="+r.Hypervisor)
}

func failed(results []Result) (all []Result) {
	for _, r := range results {
		if !r.State.OK() {
			all = append(all, r)
		}
	}
	return all
}

func failedVariable(results []Result) string {
	return "TIDEMARK_FAILED=" + strings.Join(lists.Map(failed(results), func(r Result) string { return r.Guest }), "\n")
}

// ErrNotUp is in the error that only sums up the guests which have not come up.
var ErrNotUp = errors.New("did not come up here")

func failureOf(results []Result) error {
	all := failed(results)
	if len(all) == 0 {
		return nil
	}
	return fault.New(fault.NotReady, "%d of %d guests %w; %s: %s", len(all), len(results), ErrNotUp, all[0].Guest, all[0].Detail)
}
