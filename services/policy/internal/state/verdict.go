package state

import (
	"fmt"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/quorum"
	"tidemark/internal/proto/api"
)

// apiMembers returns the members in the form of the API.
func (c *clusterView) apiMembers() []api.Member {
	all := make([]api.Member, len(c.members))
	for i, m := range c.members {
		all[i] = api.Member{
			Node: m.node, Client: c.v.s.clientName(m.node), Zone: c.v.s.zone(m.node), Role: m.role,
			Position: m.position, State: m.state, Error: m.err, Leaving: m.leaving,
		}
	}
	return all
}

// describe describes the copies as recorded in the log.
func (c *clusterView) describe() *api.Cluster {
	configured := c.v.d.Cluster.OrSingle()
	out := &api.Cluster{
		Directory: c.v.d.Name.String(), Masters: configured.Masters, Slaves: configured.Slaves, SoftSlave: configured.SoftSlave, SoftMaster: configured.SoftMaster,
		Owner: c.v.owner.Node, Nodes: c.apiMembers(), Pending: c.pending(),
	}
	ResolveQuorum(out)
	return out
}

// ResolveQuorum applies the quorum rule to the nodes of a cluster, and stores the result in c.
//
// Only existing seats count as masters, so adding masters never costs the quorum. The rule does not see a master that
// cannot vote, so a surplus master or one that is being replaced does not raise the quorum.
func ResolveQuorum(c *api.Cluster) {
	nodes, seats := make([]quorum.Node, len(c.Nodes)), 0
	var silent, empty []string
	for i, m := range c.Nodes {
		n := quorum.Node{
			Role: m.Role, Position: m.Position, Absent: m.State == api.MemberAbsent, Pending: m.State == api.MemberPending,
			Faulty: m.State == api.MemberFaulty || m.State == api.MemberGone,
		}
		seats += boolToInt(m.Role == events.Master)
		switch {
		case m.Role == events.Master && n.Faulty:
			n.Role, silent = quorum.None, append(silent, m.Node+" is "+string(m.State))
		case m.Role == events.Master && n.Absent:
			empty = append(empty, m.Node)
		case m.Role.Soft() && m.Role != (Cluster{SoftSlave: c.SoftSlave, SoftMaster: c.SoftMaster}).softRole(m.Node): // a former soft copy that is about to change its role
			n.Role = quorum.None
		}
		nodes[i] = n
	}
	masters := min(c.Masters, seats)
	r, _ := quorum.Resolve(masters, nodes) // only a super-root makes a set impossible
	c.Outcome, c.Quorum, c.Flags = r.Outcome, r.Quorum, append([]quorum.Flag{}, r.Flags...)
	if seats < c.Masters { // a client that waits for this flag relies on all configured masters
		c.Flags = slices.DeleteFunc(c.Flags, func(f quorum.Flag) bool { return f == quorum.MastersSynced })
	}
	c.Reason, c.Position, c.Focus, c.SoftFocus = "", nil, nil, ""
	if r.SoftFocus >= 0 {
		c.SoftFocus = c.Nodes[r.SoftFocus].Node
	}
	switch {
	case r.Outcome == events.OutcomeAgreed:
		c.Position, c.Focus = &r.Position, &c.Nodes[r.Focus].Node
	case seats == 0, seats == 1 && len(empty) == 1: // the very first copy is being created
		c.Outcome, c.Flags = events.OutcomeWait, []quorum.Flag{}
	case r.Outcome == events.OutcomeAbsent:
		c.Reason = "a majority of the masters has no complete copy: there is none at " + strings.Join(empty, ", ")
	case r.Outcome == events.OutcomeNoQuorum:
		c.Reason = fmt.Sprintf("%d of %d masters must vote: %s", r.Quorum, masters, strings.Join(silent, ", "))
	}
}

// MarkNoQuorum marks a cluster whose log has no quorum: only a soft master is writable, whatever the copies agree on.
func MarkNoQuorum(c *api.Cluster) {
	c.Outcome, c.Position, c.Focus = events.OutcomeNoQuorum, nil, nil
	c.Flags = slices.DeleteFunc(c.Flags, func(f quorum.Flag) bool { return f != quorum.ReadSoft && f != quorum.WriteSoft })
}

func (c *clusterView) quorumResult() QuorumResult {
	now := api.Cluster{Masters: c.v.d.Cluster.OrSingle().Masters, SoftSlave: c.want.SoftSlave, Nodes: c.apiMembers()}
	ResolveQuorum(&now)
	return QuorumResult{now.Outcome, now.Reason}
}

// quorumChange returns the fact that informs the owner of a changed quorum, or nil. A single master needs none, because
// it determines itself whether it can accept writes.
func (c *clusterView) quorumChange() events.Fact {
	if c == nil {
		return nil
	}
	now, d := QuorumResult{Outcome: events.OutcomeAgreed}, c.v.d
	if d.Cluster.Masters > 1 && len(filter(c.members, (*member).isMaster)) > 1 {
		now = c.quorumResult()
	}
	if now == d.Quorum || now.Outcome == events.OutcomeWait || now.Outcome == events.OutcomeAgreed && d.Quorum.Outcome == "" {
		return nil
	}
	return &events.QuorumChanged{Directory: d.ID, Pool: d.Name.Pool, Outcome: now.Outcome, Reason: now.Reason, At: c.v.now}
}

// pending describes how the seats differ from the configuration.
func (c *clusterView) pending() string {
	configured := c.v.d.Cluster.OrSingle()
	has := func(role events.Role) int {
		return len(filter(c.members, func(m *member) bool { return m.role == role }))
	}
	soft := filter(c.members, c.isSoft)
	lacking := slices.DeleteFunc(configured.softNodes(), func(node string) bool {
		return slices.ContainsFunc(soft, func(m *member) bool { return m.node == node })
	})
	switch leaving := filter(c.members, func(m *member) bool { return m.leaving && !m.isBroken() }); {
	case has(events.Master) != configured.Masters || has(events.Slave) != configured.Slaves:
		return fmt.Sprintf("it has %s and %s, and is to have %d and %d",
			Plural(has(events.Master), "master", "masters"), Plural(has(events.Slave), "slave", "slaves"), configured.Masters, configured.Slaves)
	case len(lacking) > 0:
		return "node " + lacking[0] + " is to have a " + roleText(configured.softRole(lacking[0]))
	case has(events.SoftSlave)+has(events.SoftMaster) > len(soft):
		return "it has a soft copy too many"
	case len(leaving) > 0:
		return "the copy at node " + leaving[0].node + " is to be given up"
	}
	return ""
}
