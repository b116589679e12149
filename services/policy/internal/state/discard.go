package state

import (
	"maps"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// OldCopies describes the copies at nodes that no longer have a seat, sorted by node.
func (v *view) oldCopies() (all []api.OldCopy) {
	if len(v.a.Copies) == 1 && v.a.Copies[v.owner.Node] > 0 {
		return nil // the common case
	}
	for _, node := range slices.Sorted(maps.Keys(v.a.Copies)) {
		if v.d.Mapping.hasSeat(node) {
			continue
		}
		_, alive := v.s.Instances[Key{node, events.ServiceReplayer}]
		old := api.OldCopy{
			Node: node, Lives: alive, Bytes: v.s.NodeMeasures[v.d.ID][node].Bytes,
			Since: api.UnixTime(float64(v.owner.At) / float64(time.Second)),
		}
		if err := v.checkDiscard(node); err != nil {
			old.Needed = err.Error()
		}
		all = append(all, old)
	}
	return all
}

// checkDiscard returns an error if the state shows that a node's copy must stay. Otherwise the node makes the final
// decision, after it has queried the current host.
func (v *view) checkDiscard(node string) error {
	name := v.d.Name
	_, alive := v.s.Instances[Key{node, events.ServiceReplayer}]
	holds := v.owner.firstHost(func(o Occupant) bool { return o.Node == node }) != nil || v.copySeat(node).occupies(node)
	switch {
	case v.d.Mapping.hasSeat(node), holds:
		return fault.New(fault.Busy, "the copy of %s at node %s is the one in use", name, node)
	case v.a.Copies[node] == 0:
		return fault.New(fault.NotFound, "no copy of %s is known at node %q", name, node)
	case v.owner.Role != events.Slave:
		return fault.New(fault.Busy, "%s is primary here: its other copies stay", name)
	case !v.owner.settled():
		return fault.New(fault.NotReady, "%s is held by nobody, or on its way: the copy at node %s may be needed", name, node)
	case v.isIncompleteAt(v.owner.Node):
		return fault.New(fault.NotReady, "the copy of %s at node %s is not complete yet: the one at node %s may be needed", name, v.owner.Node, node)
	case !alive:
		return fault.New(fault.NotReady, "node %s does not run the replayer service: start it", node)
	}
	return nil
}

// DiscardRequest returns the release that deletes a node's old copy, or an error if the copy must stay.
func (s *State) DiscardRequest(id events.DirectoryID, node string, now events.Instant, operation string) (events.Fact, error) {
	v := newView(s, id, now, operation)
	if err := v.checkDiscard(node); err != nil {
		return nil, err
	}
	k := Key{node, events.ServiceReplayer}
	f := v.owner.release(Occupant{k.Node, k.Service, s.Instances[k].Incarnation}, events.Slave)
	f.Discard = true
	return f, nil
}
