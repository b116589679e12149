package drill

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/device"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/recovery/plan"
)

// candidate is a guest on its way through a drill. Each step sets the next of its fields, or excludes it.
type candidate struct {
	Guest
	excluded bool
	mapped   bool // its real disks are devices

	source     api.Directory
	clone      events.DirectoryName
	definition *definition.Definition
	host       *host
	domain     *hypervisor.Domain
}

// exclude gives up on the guest, unless err is nil.
func (g *candidate) exclude(err error) {
	if err != nil {
		g.excluded = true
		g.Detail = err.Error()
	}
}

func (g *candidate) problem(format string, args ...any) {
	g.Problems = appendNew(g.Problems, fmt.Sprintf(format, args...))
}

func (g *candidate) note(text string) { g.Notes = appendNew(g.Notes, text) }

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
		isStored := slices.ContainsFunc(stored.Disks, func(d record.Disk) bool { return d.Target == disk.Target })
		if !disk.Removable && !stored.Skips(disk.Target) && !isStored {
			missing = append(missing, disk.Target)
		}
	}
	if len(missing) > 0 {
		g.problem("%s", plan.LacksDisks(strings.Join(missing, ", ")))
	}
	g.mapped = strings.Contains(stored.Definition, "dev='"+device.LinksDefault+"/")
	return nil
}

// chooseCheck returns the guest's check. If no check could show that the guest has booted, that fails the drill, but the
// guest is started all the same.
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
				placed[d.Guest] = plan.Placement{Host: host}
				left -= d.Memory
			}
		}
		if len(placed) == len(demands) {
			return placed
		}
	}
	return plan.Place(demands, free)
}

// misfit is a guest that no hypervisor has the memory for.
type misfit struct {
	plan.Demand
	host int    // the one of its Hosts that has the most left
	left uint64 // beside the guests that are placed there
}

// placeFitting places as many guests as fit into the free memory. Unlike a fail-over, a drill is no reason to risk a
// host's real guests. A guest that stays off takes no memory from the others.
func placeFitting(demands []plan.Demand, free []uint64) (placed map[string]plan.Placement, misfits []misfit) {
	if all := placeTogether(demands, free); fits(all) {
		return all, nil
	}

	// Admit the guests one by one, the smallest first, as long as all of them fit.
	placed = map[string]plan.Placement{}
	var admitted, others []plan.Demand
	for _, d := range plan.SmallestFirst(demands) {
		with := append(slices.Clone(admitted), d)
		if trial := placeTogether(with, free); fits(trial) {
			admitted = with
			placed = trial
		} else {
			others = append(others, d)
		}
	}

	// Give each of the others the host with the most memory left, if that is enough.
	left := slices.Clone(free)
	for _, d := range admitted {
		left[placed[d.Guest].Host] -= d.Memory
	}
	for _, d := range others {
		host := slices.MaxFunc(d.Hosts, func(a, b int) int { return cmp.Compare(left[a], left[b]) })
		if d.Memory > left[host] {
			misfits = append(misfits, misfit{Demand: d, host: host, left: left[host]})
			continue
		}
		placed[d.Guest] = plan.Placement{Host: host} // Place does not find every way to fit
		left[host] -= d.Memory
	}
	return placed, misfits
}

func fits(placed map[string]plan.Placement) bool {
	for _, p := range placed {
		if p.Short > 0 {
			return false
		}
	}
	return true
}
