package drill

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/prose"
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
		g.Detail = prose.Of(err)
	}
}

func (g *candidate) problem(format string, args ...any) {
	g.Problems = appendNew(g.Problems, prose.Sprintf(format, args...))
}

func (g *candidate) note[T prose.String](text T) { g.Notes = appendNew(g.Notes, prose.Of(text)) }

// assessRecord checks the guest's record, as the clone has it, and parses the guest's definition. It returns an error
// if the guest cannot be started. A disk that the record lacks is noted as a problem, which fails the drill but does
// not prevent the start.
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
	// Note whether the real guest uses its disks as mapped block devices.
	g.mapped = strings.Contains(stored.Definition, "dev='"+device.LinksDefault+"/")
	return nil
}

// chooseCheck returns the check that shows whether the guest has booted in the drill. If no check could show that, it
// records a problem, which fails the drill, but the guest is started all the same.
func (g *candidate) chooseCheck(p *plan.Plan) plan.Check {
	c, err := p.DrillCheck(g.source.Name, g.definition)
	if err != nil {
		g.problem("%v", err)
	}
	return c
}

// placeTogether assigns a hypervisor to each guest, and returns the placements by guest name. free is the free memory
// of each hypervisor. It prefers one hypervisor for all guests, because the drill's isolated network does not span two
// hypervisors. If no single hypervisor fits, it spreads the guests as a fail-over does.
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

// placeFitting assigns hypervisors to as many guests as fit into free, the free memory of each hypervisor. It returns
// the placements by guest name, and the guests that do not fit. A fail-over may overcommit a hypervisor, but a drill
// must not put the real guests there at risk. A guest that does not fit stays off, and takes no memory from the other
// guests.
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

	// placeTogether does not find every way to fit. So give each of the other guests the host with the most memory left,
	// if that is enough.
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
		placed[d.Guest] = plan.Placement{Host: host}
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
