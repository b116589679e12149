package notifier

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// Report is a snapshot of the service.
type Report struct {
	Instances []api.Instance      `json:"instances"` // those alive, by node and service
	Waiting   []events.Assignment `json:"waiting"`   // not acknowledged, by seat, oldest first
}

// Report returns what the service knows now.
func (s *Service) Report() Report {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := Report{Instances: []api.Instance{}, Waiting: []events.Assignment{}}
	for k, i := range s.state.Instances {
		if i.Alive {
			r.Instances = append(r.Instances, api.Instance{Node: k.Node, Service: k.Service, Incarnation: i.Incarnation, Since: i.Since})
		}
	}
	slices.SortFunc(r.Instances, func(a, b api.Instance) int {
		return cmp.Or(strings.Compare(a.Node, b.Node), strings.Compare(a.Service, b.Service))
	})
	for _, waiting := range s.state.Waiting {
		for _, w := range waiting {
			r.Waiting = append(r.Waiting, w.Assignment)
		}
	}
	slices.SortStableFunc(r.Waiting, func(a, b events.Assignment) int { return compareSeats(a.Seat(), b.Seat()) })
	return r
}

func compareSeats(a, b events.SeatID) int {
	return cmp.Or(cmp.Compare(a.Directory, b.Directory), cmp.Compare(a.Node, b.Node))
}

// waitingDirectories counts those of which any seat has a request that is not acknowledged.
func (s *State) waitingDirectories() int {
	n, copies := 0, map[events.DirectoryID]bool{}
	for seat := range s.Waiting {
		if seat.Node == "" {
			n++
		} else if s.Waiting[events.SeatID{Directory: seat.Directory}] == nil {
			copies[seat.Directory] = true
		}
	}
	return n + len(copies)
}
