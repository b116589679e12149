package state

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// Cluster is the configured set of copies of a directory. Without masters it is unconfigured: there is only the owner.
type Cluster struct {
	Masters, Slaves       int
	SoftSlave, SoftMaster string
	// DefaultMasters is what the directory got from its pool, or zero if an operator chose Masters.
	DefaultMasters int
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
	case "": // must not match an unset field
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
	Damaged   bool
	Failing   string
}

// evolveCluster applies a fact about copies or their nodes.
func (s *State) evolveCluster(fact events.Fact) {
	switch f := fact.(type) {
	case *events.ClusterConfigured:
		s.Clustered = true
		s.changeDirectory(f.Directory, func(d *Directory) {
			d.Cluster = Cluster{
				Masters: max(f.Masters, 1), Slaves: max(f.Slaves, 0),
				SoftSlave: f.SoftSlave, SoftMaster: f.SoftMaster, DefaultMasters: f.DefaultMasters,
			}
			if f.SoftMaster != "" && !slices.Contains(d.SoftMasters, f.SoftMaster) {
				d.SoftMasters = append(slices.Clip(d.SoftMasters), f.SoftMaster)
			}
		})
	case *events.QuorumChanged:
		s.changeDirectory(f.Directory, func(d *Directory) { d.Quorum = QuorumResult{f.Outcome, f.Reason} })
	case *events.DirectoryRescued:
		s.changeDirectory(f.Directory, func(d *Directory) { d.Rescue = Rescue{f.Above, f.Reset} })
	case *events.CopyReported:
		setNested(s.Reports, f.Directory, f.Node, Report{f.Condition, f.Error, f.At, f.Epoch, f.Damaged, f.Failing})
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
	return s.serviceAlive(node, events.ServiceReplayer) && !s.Retired[node]
}

// Level returns the site's protocol level: the lowest of this process and of all live instances.
func (s *State) Level() events.Level {
	level := events.LevelNewest
	for k := range s.Instances {
		level = min(level, s.Traits[k].Level)
	}
	return level
}

// zone returns the zone that a node's replayer has last reported or, if it never ran one, its journal service.
func (s *State) zone(node string) string {
	if t, known := s.Traits[Key{node, events.ServiceReplayer}]; known {
		return t.Zone
	}
	return s.Traits[Key{node, events.ServiceJournal}].Zone
}

// seatCount returns the number of a node's seats that are not being replaced.
func (s *State) seatCount(node string) int {
	atJournal := s.Spreads[events.ServiceJournal].share(node).Directories
	atReplayer := s.Spreads[events.ServiceReplayer].share(node).Directories
	return atJournal + atReplayer - s.Replaced[node]
}

// followerName returns a node's name as a follower of a journal.
func (s *State) followerName(node string) string { return s.Site.Name + "." + node }

// Fact returns the fact that gives a directory this configuration.
func (c Cluster) Fact(d *Directory, at events.Instant) events.Fact {
	return &events.ClusterConfigured{
		Directory: d.ID, Pool: d.Name.Pool, Masters: c.Masters, Slaves: c.Slaves, SoftSlave: c.SoftSlave, SoftMaster: c.SoftMaster,
		DefaultMasters: c.DefaultMasters, At: at,
	}
}

// Warnings lists properties of the configuration that may surprise an operator. replicas is the number of servers that
// store the log.
func (c Cluster) Warnings(replicas int) (all []string) {
	if c.Masters == 2 {
		all = append(all, "with 2 masters both must vote: the death of either stops writes; 3 masters survive one")
	}
	if c.Masters > 1 && replicas < 2 {
		all = append(all, "the site's log is not replicated: its NATS server is still a single point of failure; see serve --durability quorum")
	}
	return all
}

// CheckCluster returns an error if the site cannot provide the configured copies.
func (s *State) CheckCluster(c Cluster) error {
	nodes := s.ActiveNodes()
	switch {
	case c.Masters < 1:
		return fault.New(fault.Usage, "%d masters: a directory has at least 1", c.Masters)
	case c.Slaves < 0:
		return fault.New(fault.Usage, "%d slaves: the number must be 0 or more", c.Slaves)
	case c.SoftSlave != "" && !slices.Contains(nodes, c.SoftSlave):
		return s.UnknownNodeError(c.SoftSlave)
	case c.SoftMaster != "" && !slices.Contains(nodes, c.SoftMaster):
		return s.UnknownNodeError(c.SoftMaster)
	case c.SoftMaster != "" && c.SoftMaster == c.SoftSlave:
		return fault.New(fault.Usage, "node %s cannot have both the soft master and the soft slave: drop one, with --soft-slave '' or --soft-master ''", c.SoftMaster)
	case c.nodes() == 1:
		return nil
	case max(c.Masters, c.Slaves, c.nodes()) > len(nodes): // also check each count, because the sum can overflow
		return tooFewNodesError(c, nodes)
	}
	return nil
}

func tooFewNodesError(c Cluster, nodes []string) error {
	return fault.New(fault.Usage, "%s need a node each, and the site has %d (%s): ask for fewer, or add nodes", c, len(nodes), strings.Join(nodes, ", "))
}

// String describes the configuration for messages.
func (c Cluster) String() string {
	parts := []string{Plural(c.Masters, "master", "masters")}
	if c.Slaves > 0 {
		parts = append(parts, Plural(c.Slaves, "slave", "slaves"))
	}
	for _, node := range c.softNodes() {
		parts = append(parts, "a "+roleText(c.softRole(node)))
	}
	last := len(parts) - 1
	if last == 0 {
		return parts[0]
	}
	return strings.Join(parts[:last], ", ") + " and " + parts[last]
}

// UnknownNodeError returns the error for a node that is not active at the site.
func (s *State) UnknownNodeError(node string) error {
	return fault.New(fault.NotFound, "the site has no node %q: it has %s", node, cmp.Or(strings.Join(s.ActiveNodes(), ", "), "none"))
}

// clusterOf returns the cluster view of any directory, even one without a configured cluster.
func (s *State) clusterOf(id events.DirectoryID, at events.Instant) *clusterView {
	return newClusterView(newView(s, id, at, ""))
}

// activeDirectories returns the directories that are not being removed, sorted by name.
func (s *State) activeDirectories() []*Directory {
	all := slices.DeleteFunc(slices.Collect(maps.Values(s.Directories)), func(d *Directory) bool { return d.Removing })
	slices.SortFunc(all, func(a, b *Directory) int { return strings.Compare(a.Name.String(), b.Name.String()) })
	return all
}

// CheckRetirable returns an error if a node can be retired (removed from the site for good) only by force. That is so
// if the node is configured for a soft copy, if too few nodes would remain for a directory's copies, or if the node is
// down and has a directory's only usable copy.
func (s *State) CheckRetirable(node string, at events.Instant) error {
	remaining := len(slices.DeleteFunc(s.ActiveNodes(), func(other string) bool { return other == node }))
	for _, d := range s.activeDirectories() {
		want := d.Cluster.fitDefault(remaining)
		c := s.clusterOf(d.ID, at)
		set := hints.Command("cluster", "set", d.Name.String())
		soundElsewhere := filter(c.members, func(m *member) bool {
			maybeHealthy := m.isHealthy() || (m.seat.Copy && m.state == api.MemberPending)
			return m.node != node && maybeHealthy
		})
		switch {
		case want.softRole(node) != "":
			return fault.New(fault.Busy, "node %s has the %s of %s: name another with `%s`, or use --force",
				node, roleText(want.softRole(node)), d.Name, set)
		case want.nodes() > remaining:
			return fault.New(fault.Busy, "%s is to have %s, and %s would be left: add a node first, ask for fewer with `%s`, or use --force",
				d.Name, want, Plural(remaining, "node", "nodes"), set)
		case !s.nodeAlive(node) && c.v.a.Copies[node] > 0 && len(soundElsewhere) == 0:
			return fault.New(fault.Busy, "node %s is gone, and no other has a sound copy of %s: start it, or give that copy up with --force", node, d.Name)
		}
	}
	return nil
}

// RetirementStatus reports the progress of a node's removal from the site: how many directories the node still has, and
// what the first blocked directory is waiting for. If the removal is forced and the node is down, it reports no
// directories, so there is nothing to wait for.
func (s *State) RetirementStatus(request api.Retirement, at events.Instant) api.Retiring {
	out := api.Retiring{Node: request.Node, Warning: s.shortageWarning()}
	if request.Force && !s.nodeAlive(request.Node) {
		return out
	}
	for _, d := range s.activeDirectories() {
		c := s.clusterOf(d.ID, at)
		hasSeat := d.Mapping.hasSeat(request.Node)
		if !hasSeat && !c.v.copySeat(request.Node).occupies(request.Node) && !c.v.owner.occupies(request.Node) {
			continue
		}
		why := c.retirementBlocker(request.Node)
		if why != "" && request.Force && len(s.ActiveNodes()) == 0 {
			continue // no node is left to move to
		}
		out.Directories++
		if out.Waiting == "" && why != "" && hasSeat {
			out.Waiting = fmt.Sprintf("%s: %s", d.Name, why)
		}
	}
	return out
}

// retirementBlocker returns what the removal of a retired node's copy is waiting for, or "" if nothing blocks it.
func (c *clusterView) retirementBlocker(node string) string {
	others := filter(c.members, func(m *member) bool { return m.node != node })
	if c.owner != nil && !c.owner.isHealthy() && c.owner.state != api.MemberPending {
		others = []*member{c.owner} // no copy is added or dropped until the owner is healthy
	}
	for _, m := range others {
		switch {
		case m.isBroken():
			return fmt.Sprintf("the copy at node %s is %s: %s", m.node, m.state, m.err)
		case m.state == api.MemberAbsent:
			return "the first sync at node " + m.node
		}
	}
	if staying := c.regular((*member).stays); len(staying) < c.copiesWanted() && c.bestFreeNode(staying) == "" {
		return "a live node that has no copy of it"
	}
	return ""
}

// SoftLog is a log that a node may have as a directory's soft master, with the node's report on it.
type SoftLog struct {
	api.SoftLog // empty if the node has none

	DirectoryName    events.DirectoryName
	Running, Replied bool // whether the node runs, and has replied
}

// MayHoldWrites reports whether the log may contain undelivered writes.
func (l SoftLog) MayHoldWrites() bool { return l.Writes > 0 || l.Unknown }

// SoftLogs returns an entry for each current or former soft master of a directory, because its node may have a log of
// writes that are not delivered to the owner yet. The entries do not have the nodes' reports on those logs yet. A node
// that is retired and has stopped is left out: its log is abandoned.
func (s *State) SoftLogs(d *Directory) (all []SoftLog) {
	for _, node := range d.SoftMasters {
		if runs := s.serviceAlive(node, events.ServiceReplayer); runs || !s.Retired[node] {
			all = append(all, SoftLog{Directory: d.ID, Node: node, DirectoryName: d.Name, Running: runs})
		}
	}
	return all
}

// SoftLogsAt returns an entry for each directory of which a node is or was the soft master, and so may have a log of
// undelivered writes.
func (s *State) SoftLogsAt(node string) (all []SoftLog) {
	for _, d := range s.activeDirectories() {
		all = append(all, s.SoftLogs(d)...)
	}
	return slices.DeleteFunc(all, func(l SoftLog) bool { return l.Node != node })
}
