package state

import (
	"maps"
	"slices"
	"strings"

	"tidemark/events"
)

// Cluster is the configured set of copies of a directory. The zero value means unconfigured: there is only the owner.
type Cluster struct {
	Masters, Slaves       int
	SoftSlave, SoftMaster string
}

func (c Cluster) isSet() bool { return c.Masters > 0 }

// OrSingle returns the effective configuration, which has at least one master.
func (c Cluster) OrSingle() Cluster {
	c.Masters = max(c.Masters, 1)
	return c
}

// nodes returns the number of nodes that the configuration needs.
func (c Cluster) nodes() int {
	return c.Masters + c.Slaves + len(c.softNodes())
}

// softNodes returns the nodes that are configured to have a soft copy.
func (c Cluster) softNodes() []string {
	return slices.DeleteFunc([]string{c.SoftMaster, c.SoftSlave}, func(node string) bool { return node == "" })
}

// softRole returns the soft role that is configured for a node, or "".
func (c Cluster) softRole(node string) events.Role {
	switch node {
	case "":
	case c.SoftMaster:
		return events.SoftMaster
	case c.SoftSlave:
		return events.SoftSlave
	}
	return ""
}

// roleText formats a role for messages.
func roleText(role events.Role) string { return strings.ReplaceAll(string(role), "_", " ") }

// QuorumResult is the outcome of the quorum rule for a directory's masters; see [events.QuorumChanged].
type QuorumResult struct {
	Outcome events.Outcome
	Reason  string
}

// Rescue is the effect of a site rescue on a directory; see [events.DirectoryRescued].
type Rescue struct {
	Above events.Tag
	Reset bool
}

// Report is a node's latest report on the condition of its copy; see [events.CopyReported].
type Report struct {
	Condition events.Condition
	Error     string
	At        events.Instant
	Epoch     uint64
}

// evolveCluster applies a fact about copies or their nodes.
func (s *State) evolveCluster(fact events.Fact) {
	switch f := fact.(type) {
	case *events.ClusterConfigured:
		s.Clustered = true
		s.changeDirectory(f.Directory, func(d *Directory) {
			d.Cluster = Cluster{max(f.Masters, 1), max(f.Slaves, 0), f.SoftSlave, f.SoftMaster}
			if f.SoftMaster != "" && !slices.Contains(d.SoftMasters, f.SoftMaster) {
				d.SoftMasters = append(slices.Clip(d.SoftMasters), f.SoftMaster)
			}
		})
	case *events.QuorumChanged:
		s.changeDirectory(f.Directory, func(d *Directory) { d.Quorum = QuorumResult{f.Outcome, f.Reason} })
	case *events.DirectoryRescued:
		s.changeDirectory(f.Directory, func(d *Directory) { d.Rescue = Rescue{f.Above, f.Reset} })
	case *events.CopyReported:
		setNested(s.Reports, f.Directory, f.Node, Report{f.Condition, f.Error, f.At, f.Epoch})
	case *events.PositionCommitted:
		setNested(s.Commits, f.Directory, f.Client, f.Mark.Position)
	case *events.NodeRetired:
		s.Retired[f.Node] = true
		for _, service := range hostServices() {
			s.changeShare(Key{f.Node, service}, func(h *Share) { h.Alive = false })
		}
	}
}

func setNested[T any](all map[events.DirectoryID]map[string]T, id events.DirectoryID, name string, value T) {
	if all[id] == nil {
		all[id] = map[string]T{}
	}
	all[id][name] = value
}

func hostServices() []string { return []string{events.ServiceJournal, events.ServiceReplayer} }

// ActiveNodes returns the sorted names of all nodes, alive or not, that have ever joined and are not retired.
func (s *State) ActiveNodes() []string {
	nodes := map[string]bool{}
	for k := range s.Traits {
		if !s.Retired[k.Node] {
			nodes[k.Node] = true
		}
	}
	return slices.Sorted(maps.Keys(nodes))
}

func (s *State) serviceAlive(node, service string) bool {
	_, alive := s.Instances[Key{node, service}]
	return alive
}

func (s *State) nodeAlive(node string) bool {
	return s.serviceAlive(node, events.ServiceJournal) || s.serviceAlive(node, events.ServiceReplayer)
}

// acceptsCopies reports whether a copy can be mapped to a node now.
func (s *State) acceptsCopies(node string) bool {
	return s.serviceAlive(node, events.ServiceReplayer) && s.Traits[Key{node, events.ServiceReplayer}].Seats && !s.Retired[node]
}

// nodeLacking returns the first live node whose version lacks a trait, or "".
func (s *State) nodeLacking(has func(events.Traits) bool) (node string) {
	for k := range s.Instances {
		if !has(s.Traits[k]) && (node == "" || k.Node < node) {
			node = k.Node
		}
	}
	return node
}

func (s *State) zone(node string) string {
	if t, known := s.Traits[Key{node, events.ServiceReplayer}]; known {
		return t.Zone
	}
	return s.Traits[Key{node, events.ServiceJournal}].Zone
}

// seatCount returns the number of a node's seats that are not being replaced.
func (s *State) seatCount(node string) int {
	return s.Spreads[events.ServiceJournal].share(node).Directories + s.Spreads[events.ServiceReplayer].share(node).Directories - s.Replaced[node]
}

// clientName returns a node's name as a client of a journal.
func (s *State) clientName(node string) string { return s.Site.Name + "." + node }
