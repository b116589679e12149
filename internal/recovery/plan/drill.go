package plan

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// crossCheckTimeout ends a command that waits for a domain which does not exist.
const crossCheckTimeout = 30 * time.Second

// CrossCheck makes sure that a check command that was written for the fail-over has tested the drill's copy of a guest.
// If the guest r has passed such a command, CrossCheck runs the command again for a domain that does not exist. If it
// still succeeds, the command may have asked the real guest, and CrossCheck returns an error.
func (s Starter) CrossCheck(ctx context.Context, r Result) error {
	c := s.Plan.CheckOf(r.Guest, Drill)
	hasDrillCheck := !s.Plan.Drill.Checks[r.Guest].implicit()
	if r.State != Up || len(c.Command) == 0 || hasDrillCheck {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, crossCheckTimeout)
	defer cancel()
	r.Domain = "no-such-domain"
	if _, err := c.Command.run(ctx, filepath.Dir(s.Plan.File), s.environmentOf(r)); err == nil {
		return fmt.Errorf("its check %q also succeeds without the drill's copy, so the real guest may have answered: "+
			"let it find the guest by $TIDEMARK_DOMAIN, or give the guest a check under drill.guests", c.Command[0])
	}
	return nil
}

// Dialer is a [Probe] that has its own way to its guest's ports, as in a drill's isolated network.
type Dialer interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// dial connects to a TCP address of a guest. It uses the probe if that has its own way to the guest, as in a drill's
// isolated network.
func dial(ctx context.Context, probe Probe, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	dialer, own := probe.(Dialer)
	if !own {
		dialer = new(net.Dialer)
	}
	return dialer.DialContext(ctx, "tcp", address)
}

// WithoutAgent reports whether the plan says `agent = false`.
func (c Check) WithoutAgent() bool { return c.agentSet && !c.Agent }

// Waived reports whether the plan says that the guest needs no check.
func (c Check) Waived() bool { return c.Empty() && c.WithoutAgent() && !c.portSkipped }

// UntriedByDrill names the hooks and checks of a fail-over of these guests that a drill does not run.
func (p *Plan) UntriedByDrill(guests []string) (parts []string) {
	hooks := []Command{p.Hooks.BeforeStop, p.Hooks.BeforeStart, p.Hooks.AfterStart}
	for _, g := range p.Groups {
		hooks = append(hooks, g.Before, g.After)
	}
	if len(slices.Concat(hooks...)) > 0 {
		parts = append(parts, "running the fail-over's hooks")
	}
	replaced := slices.DeleteFunc(slices.Clone(guests), func(name string) bool {
		usual := p.CheckOf(name, Failover)
		drilled := p.CheckOf(name, Drill)
		agentTried := !usual.Agent || drilled.Agent
		commandTried := len(usual.Command) == 0 || slices.Equal(usual.Command, drilled.Command)
		return usual.Port == "" && agentTried && commandTried // a drill never tries the fail-over's port
	})
	if len(replaced) > 0 {
		parts = append(parts, "the fail-over's own check of "+strings.Join(replaced, ", "))
	}
	return parts
}
