package plan

import (
	"cmp"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/spelling"
	"tidemark/internal/guest"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/proto/api"
)

// LocalHypervisor is the libvirt on the machine of the command.
const LocalHypervisor = hypervisor.DefaultURI

// lastGroup has the guests that no group names.
const lastGroup = "others"

// Action is what a plan is used for.
type Action string

// The actions.
const (
	Failover Action = "failover"
	Failback Action = "failback"
	Drill    Action = "drill"
)

// Plan is a plan file. Guests are named by their directories, as POOL/DIR.
type Plan struct {
	// Name is by default that of the file, without its extension.
	Name string
	// File is an absolute path. Programs run in its folder.
	File   string
	Scope  admin.Scope
	Sites  map[string]Site
	Groups []Group
	// Volumes are the parts of the scope that need not hold a guest, as [Plan.Part] reads them.
	Volumes []string
	// Check is for the guests that Checks lacks.
	Check  Check
	Checks map[string]Check
	// StopTimeout is how long a guest may take to shut down. After that it is left alone, unless PowerOff is set.
	StopTimeout time.Duration
	PowerOff    bool
	Hooks       Hooks
	Drill       DrillSettings
	Targets     Targets
	// Host is not in the file. It replaces [LocalHypervisor] as the default for the site that takes over.
	Host string
}

// Site says where guests run at one site.
type Site struct {
	// Hypervisors are libvirt URIs.
	Hypervisors []string
	// Gateway is the path of the NBD socket on each of them, or empty for the default.
	Gateway string
	// Networks maps the networks and bridges that stored definitions name to those of this site.
	Networks map[string]string
	// Replace does the same for machine types and CPUs.
	Replace guest.Replacements
}

// Group is guests that start together.
type Group struct {
	Name   string
	Guests []string
	// Before and After run around the group's start, but not in drills.
	Before, After Command
}

// Hooks are the programs that run around all groups.
type Hooks struct {
	BeforeStop, BeforeStart, AfterStart Command
	Timeout                             time.Duration
}

// DrillSettings say how a drill differs from a fail-over.
type DrillSettings struct {
	// Every is how often a drill is expected, or zero if the plan does not say.
	Every time.Duration
	// Networks maps the networks of stored definitions to those that a drill may use. All others are isolated.
	Networks map[string]string
	// Checks replace those of the plan.
	Checks map[string]Check
	// Hooks are the only ones that a drill runs: those of a fail-over change real things, such as DNS.
	Hooks Hooks
}

// Targets are what the plan is meant to achieve. Zero is no target.
type Targets struct {
	DataAge, RecoveryTime time.Duration
}

// At returns the settings of the site at which the command runs, with at least one hypervisor.
func (p *Plan) At(site string) Site { return p.Sites[site].orAt(cmp.Or(p.Host, LocalHypervisor)) }

func (s Site) orAt(uri string) Site {
	if len(s.Hypervisors) == 0 {
		s.Hypervisors = []string{uri}
	}
	return s
}

// Order arranges the given guests in the plan's groups, in the order in which they start. Guests that no group names
// form a last group. Groups without any of the guests are left out.
func (p *Plan) Order(guests []string) []Group {
	var groups []Group
	others := slices.Sorted(slices.Values(guests))
	for _, g := range p.Groups {
		g.Guests = slices.DeleteFunc(slices.Clone(g.Guests), func(name string) bool { return !slices.Contains(guests, name) })
		others = slices.DeleteFunc(others, func(name string) bool { return slices.Contains(g.Guests, name) })
		groups = append(groups, g)
	}
	groups = append(groups, Group{Name: lastGroup, Guests: others})
	return slices.DeleteFunc(groups, func(g Group) bool { return len(g.Guests) == 0 })
}

// Named returns the guests that the file names, sorted.
func (p *Plan) Named() []string {
	names := slices.AppendSeq(slices.Collect(maps.Keys(p.Checks)), maps.Keys(p.Drill.Checks))
	for _, g := range p.Groups {
		names = append(names, g.Guests...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Missing returns an error for each guest that the file names, and that is not among those which exist.
func (p *Plan) Missing(existing []string) map[string]error {
	missing := map[string]error{}
	for _, name := range p.Named() {
		if slices.Contains(existing, name) {
			continue
		}
		advice := ""
		if nearest := spelling.Nearest(name, existing); nearest != "" {
			advice = " (did you mean " + nearest + "?)"
		}
		missing[name] = fault.New(fault.NotFound, "the plan names it, but this site has no such guest%s", advice)
	}
	return missing
}

// Resolve returns the directory of a guest that is written as POOL/DIR, or relative to the scope.
func (p *Plan) Resolve(guest string) (events.DirectoryName, error) {
	for _, prefix := range []string{"", p.Scope.Pool + "/", p.Scope.DirectoryName.String() + "/"} {
		name, err := admin.ParseDirectory(prefix + guest)
		if err == nil && p.Scope.Has(name) && name.Path != "/" {
			return name, nil
		}
		if strings.HasPrefix(guest, p.Scope.Pool+"/") { // a full name is not tried as a relative one
			break
		}
	}
	return events.DirectoryName{}, fault.New(fault.Usage, "guest %.100q is no directory within the scope %s", guest, p.Scope)
}

// Part parses the name of a part of the plan's scope: one guest's directory, or a tree. The name may be a full name, or
// relative to the scope.
func (p *Plan) Part(text string) (admin.Scope, error) {
	if s, err := admin.ParsePoolScope(text); err == nil && p.covers(s) {
		return s, nil
	}
	text, tree := strings.CutSuffix(text, "/...")
	name, err := p.Resolve(text)
	return admin.Scope{DirectoryName: name, Tree: tree && p.Scope.Tree}, err
}

// Directories returns the full names of directories that are written as POOL/DIR, or relative to the plan's scope. The
// bare name of the pool means its root directory.
func (p *Plan) Directories(written []string) (names []string, _ error) {
	for _, text := range written {
		if strings.TrimSuffix(text, "/") == p.Scope.Pool {
			names = append(names, p.Scope.Pool)
			continue
		}
		name, err := p.Resolve(text)
		if err != nil {
			return nil, err
		}
		names = append(names, name.String())
	}
	return names, nil
}

func (p *Plan) covers(s admin.Scope) bool {
	return p.Scope.Has(s.DirectoryName) && (p.Scope.Tree || !s.Tree)
}

// installedFiles matches the plans of tidemark-drill@.service.
const installedFiles = "/etc/tidemark/plans/*ml"

// Find returns the first plan of a name among the files before, this machine's installed plans and the files after, or nil.
func Find(name string, before, after []string) *Plan {
	installed, _ := filepath.Glob(installedFiles) // the pattern is valid
	for _, file := range slices.Concat(before, installed, after) {
		if p, err := Read(file); err == nil && p.Name == name {
			return p
		}
	}
	return nil
}

// InstalledFor returns [FileFor] for the installed plans that a site has drilled.
func InstalledFor(drills []api.PlanDrills) func(scope string) string {
	var plans []*Plan
	for _, d := range drills {
		if p := Find(d.Plan, nil, nil); p != nil {
			plans = append(plans, p)
		}
	}
	return func(scope string) string { return FileFor(plans, scope) }
}

// FileFor returns the file of the narrowest plan that covers a scope, or "".
func FileFor(plans []*Plan, scope string) string {
	s, err := admin.ParsePoolScope(scope)
	if err != nil {
		return ""
	}
	best := new(Plan)
	for _, p := range plans {
		if p.covers(s) && (best.File == "" || !p.covers(best.Scope)) {
			best = p
		}
	}
	return best.File
}

// KeepsOff reports whether a guest is moved and defined, but not started.
func (p *Plan) KeepsOff(guest string) bool { return p.Checks[guest].off }

// IsVolume reports whether a directory need not hold a guest.
func (p *Plan) IsVolume(name events.DirectoryName) bool {
	return slices.ContainsFunc(p.Volumes, func(text string) bool {
		part, err := p.Part(text)
		return err == nil && part.Has(name)
	})
}

// CheckOf returns how to tell that a guest is up.
func (p *Plan) CheckOf(guest string, action Action) Check {
	c := p.Checks[guest].or(p.Check)
	if action != Drill {
		return c
	}
	// A drill drops the fail-over's port check. The real guest has the same address as the drill's copy, and would
	// answer in its place.
	c.portSkipped = c.Port != ""
	c.Port = ""
	return p.Drill.Checks[guest].or(c)
}

func (p *Plan) hooksOf(action Action) Hooks {
	if action != Drill {
		return p.Hooks
	}
	h := p.Drill.Hooks
	h.Timeout = cmp.Or(h.Timeout, p.Hooks.Timeout)
	return h
}

// commands returns the programs that an action may run.
func (p *Plan) commands(action Action) []Command {
	h := p.hooksOf(action)
	all := lists.Map(p.Named(), func(guest string) Command { return p.CheckOf(guest, action).Command })
	all = append(all, p.Check.Command, h.BeforeStop, h.BeforeStart, h.AfterStart)
	if action != Drill {
		for _, g := range p.Groups {
			all = append(all, g.Before, g.After)
		}
	}
	return slices.DeleteFunc(all, func(c Command) bool { return len(c) == 0 })
}
