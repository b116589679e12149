package plan

import (
	"cmp"
	"slices"
)

// Demand is what a guest needs of a hypervisor.
type Demand struct {
	Guest string
	// Memory is in bytes.
	Memory uint64
	// Hosts are the indexes of the hypervisors that could run it, if they had the memory.
	Hosts []int
}

// Placement is the hypervisor of a guest.
type Placement struct {
	Host int
	// Short is the memory that the hypervisor lacks for it, beside its smaller guests. Guests rarely use all of theirs, so a
	// start may still succeed.
	Short uint64
}

// Place assigns a hypervisor to each guest, and returns the placements by guest name. free is the free memory of each
// hypervisor. It spreads the guests evenly, unless they fit only if they are packed tightly. A guest for which memory
// is short is placed all the same, with Short set. A guest without candidate Hosts is left out.
func Place(guests []Demand, free []uint64) map[string]Placement {
	guests = slices.DeleteFunc(slices.Clone(guests), func(d Demand) bool { return len(d.Hosts) == 0 })
	slices.SortStableFunc(guests, func(a, b Demand) int { // the hardest first
		return cmp.Or(cmp.Compare(len(a.Hosts), len(b.Hosts)), cmp.Compare(b.Memory, a.Memory))
	})
	spread, fits := place(guests, free, false)
	packed, fitsPacked := place(guests, free, true)
	if !fits && fitsPacked {
		return packed
	}
	return spread
}

// place assigns the guests, in order, to their candidate hypervisors. Each guest gets the hypervisor with the most free
// memory or, if pack is true, the fullest hypervisor that still has room for it. fits is false if some hypervisor is
// overcommitted.
func place(guests []Demand, free []uint64, pack bool) (placed map[string]Placement, fits bool) {
	placed = map[string]Placement{}
	fits = true
	used := make([]uint64, len(free))
	left := func(host int) int64 { return int64(free[host]) - int64(used[host]) }
	for _, g := range guests {
		best := slices.MaxFunc(g.Hosts, func(a, b int) int { return cmp.Compare(left(a), left(b)) })
		for _, host := range g.Hosts {
			if pack && left(host) >= int64(g.Memory) && left(host) < left(best) {
				best = host
			}
		}
		used[best] += g.Memory
		placed[g.Guest] = Placement{Host: best}
		fits = fits && left(best) >= 0
	}

	// Charge each hypervisor's shortage to its largest guests, so that the small ones do not seem too large.
	clear(used)
	for _, g := range SmallestFirst(guests) {
		host := placed[g.Guest].Host
		used[host] += g.Memory
		overdrawn := uint64(max(0, -left(host)))
		placed[g.Guest] = Placement{Host: host, Short: min(g.Memory, overdrawn)}
	}
	return placed, fits
}

// SmallestFirst returns a copy that is sorted by memory, and then by name.
func SmallestFirst(guests []Demand) []Demand {
	return slices.SortedFunc(slices.Values(guests), func(a, b Demand) int {
		return cmp.Or(cmp.Compare(a.Memory, b.Memory), cmp.Compare(a.Guest, b.Guest))
	})
}
