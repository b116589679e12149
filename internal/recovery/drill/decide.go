package drill

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/recovery/plan"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
)

// candidate is a guest on its way through a drill. Each step sets the next of its fields, or excludes it.
type candidate struct {
	Guest
	excluded bool
	// reportedDisks are unprotected by the word of its host, which may not have been able to store that.
	reportedDisks string

	source     api.Directory
	clone      events.DirectoryName
	definition *definition.Definition
	host       *host
	domain     *hypervisor.Domain
}

func newCandidate(source api.Directory) *candidate {
	return &candidate{source: source, Guest: Guest{Result: plan.Result{Guest: source.Name, State: plan.NotStarted}}}
}

// exclude gives up on the guest, unless err is nil.
func (g *candidate) exclude(err error) {
	if err != nil {
		g.excluded, g.Detail = true, err.Error()
	}
}

func (g *candidate) problem(format string, args ...any) {
	g.Problems = append(g.Problems, fmt.Sprintf(format, args...))
}

// assessReplica fails a guest whose copy at this site is not being kept current. It is started all the same.
func (g *candidate) assessReplica(s api.Status, targets plan.Targets, now time.Time) {
	if left := overview.LeftProtection(s.Guest.GuestHolder); left != "" {
		g.problem("%s: see `%s`", left, hints.Command("status"))
	}
	g.reportedDisks = s.Guest.Unprotected
	if flaw := targets.ReplicaFlaw(g.source, s, now); flaw != "" {
		g.problem("%s: see `%s`", flaw, hints.Command("mirror", "status", g.source.Name))
	} else if s.Role == events.Master {
		g.Notes = append(g.Notes, "this site is its primary, so the drill shows nothing about a replica")
	}
}

// assessRecord fails a guest that lacks a disk, and returns an error for one that cannot be started.
func (g *candidate) assessRecord(stored record.Record) (err error) {
	if stored.Phase != record.Protected {
		return fmt.Errorf("its disks may lack writes, because its state is %q and not %q", stored.Phase, record.Protected)
	}
	if g.definition, err = definition.Parse(stored.Definition); err != nil {
		return err
	}
	missing := stored.Unprotected()
	for _, disk := range g.definition.Disks {
		if !disk.Removable && !slices.ContainsFunc(stored.Disks, func(d record.Disk) bool { return d.Target == disk.Target }) {
			missing = append(missing, disk.Target)
		}
	}
	g.assessDisks(missing)
	return nil
}

// assessDisks fails a guest that lacks these disks, or those that its host has reported.
func (g *candidate) assessDisks(missing []string) {
	if disks := cmp.Or(strings.Join(missing, ", "), g.reportedDisks); disks != "" {
		g.problem("not all of its disks are protected: it lacks %s", disks)
	}
}

// chooseCheck fails a guest of which no check could show that it has booted. It is started all the same.
func (g *candidate) chooseCheck(p *plan.Plan) plan.Check {
	c, err := p.DrillCheck(g.source.Name, g.definition)
	if err != nil {
		g.problem("%v", err)
	}
	return c
}

// placeTogether prefers one hypervisor for all guests, because an isolated network does not span two.
func placeTogether(demands []plan.Demand, free []uint64) map[string]plan.Placement {
	for host, left := range free {
		placed := map[string]plan.Placement{}
		for _, d := range demands {
			if d.Memory <= left && slices.Contains(d.Hosts, host) {
				placed[d.Guest], left = plan.Placement{Host: host}, left-d.Memory
			}
		}
		if len(placed) == len(demands) {
			return placed
		}
	}
	return plan.Place(demands, free)
}
