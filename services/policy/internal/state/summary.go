package state

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// Summary describes the directories that need attention, and counts the others.
func (s *State) Summary(now events.Instant) api.Summary {
	out := api.Summary{Unusual: []api.Directory{}, Held: []api.Held{}}
	held := map[Key]int{}
	for id := range s.Directories {
		d := s.Describe(id, now)
		if d.State != "mapped" || d.Error != "" || d.Cluster != nil && !d.Cluster.Whole() {
			out.Unusual = append(out.Unusual, d)
			continue
		}
		held[Key{d.Node, events.ServiceOf(d.Role)}]++
	}
	for k, n := range held {
		out.Held = append(out.Held, api.Held{Node: k.Node, Service: k.Service, Directories: n})
	}
	slices.SortFunc(out.Held, func(a, b api.Held) int {
		return cmp.Or(strings.Compare(a.Node, b.Node), strings.Compare(a.Service, b.Service))
	})
	slices.SortFunc(out.Unusual, func(a, b api.Directory) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// Counts are the figures of the map for metrics.
type Counts struct {
	States map[string]int // directories in each state of the API
	Pools  []api.Pool
	Old    map[string]OldCopies // by node
	// For directories with a cluster: how many have each outcome, and how many seats are in each state.
	Outcomes, Seats map[string]int
}

// OldCopies is the number and approximate size of the copies that a node retains without a seat.
type OldCopies struct {
	Copies int
	Bytes  uint64
}

// Count computes the figures for metrics. States without any directory are included as zero.
func (s *State) Count(at events.Instant) Counts {
	out := Counts{
		States:   map[string]int{"mapped": 0, "mapping": 0, "shuffling": 0, "unmapping": 0, "fencing": 0, "stalled": 0},
		Old:      map[string]OldCopies{},
		Outcomes: map[string]int{"agreed": 0, "absent": 0, "wait": 0, "no_quorum": 0, "error": 0},
		Seats:    map[string]int{"sound": 0, "absent": 0, "faulty": 0, "pending": 0, "gone": 0},
	}
	for k := range s.Instances {
		if k.Service == events.ServiceReplayer {
			out.Old[k.Node] = OldCopies{} // report zero too
		}
	}
	for id := range s.Directories {
		v := newView(s, id, at, "")
		out.States[apiState(v.decide())]++
		if v.cluster != nil {
			out.Outcomes[string(v.cluster.quorumResult().Outcome)]++
			for _, m := range v.cluster.members {
				out.Seats[string(m.state)]++
			}
		}
		for _, c := range v.oldCopies() {
			of := out.Old[c.Node]
			out.Old[c.Node] = OldCopies{of.Copies + 1, of.Bytes + c.Bytes}
		}
	}
	out.Pools = s.PoolList()
	return out
}
