package overview

import (
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// withMembers adds the copies at this site's nodes that the directory's host does not list.
func withMembers(known []Copy, c *api.Cluster) []Copy {
	if c == nil {
		return known
	}
	for _, m := range c.Nodes {
		if i := slices.IndexFunc(known, func(k Copy) bool { return k.Node == m.Client || k.Node == m.Node }); i >= 0 {
			if m.Node != c.Owner { // the journal lists a copy as a follower, or with its former role as the owner
				known[i].Role = m.Role
			}
			continue
		}
		state := events.ClientDisconnected
		switch m.State {
		case api.MemberSound:
			state = events.ClientConnected
		case api.MemberAbsent, api.MemberPending:
			state = events.ClientSyncing
		case api.MemberFaulty, api.MemberGone:
		}
		known = append(known, Copy{Node: m.Client, Role: m.Role, State: state, Position: m.Position})
	}
	return known
}

// ShownQuorum returns the outcome and how many of the masters vote, or "-" for a directory without copies.
func (m Mirror) ShownQuorum() string {
	if m.Cluster == nil {
		return "-"
	}
	if m.Cluster.Outcome == events.OutcomeNoQuorum && m.Cluster.Reason == "" { // the log itself has no quorum, so the voters are unknown
		return string(m.Cluster.Outcome)
	}
	voters := 0
	for _, n := range m.Cluster.Nodes {
		if n.Role == events.Master && n.State == api.MemberSound {
			voters++
		}
	}
	return fmt.Sprintf("%s %d/%d", m.Cluster.Outcome, voters, m.Cluster.Masters)
}

// lacksMasters reports whether a directory with copies has too few that vote.
func (d Line) lacksMasters() bool {
	return d.Cluster != nil && d.Cluster.Reason != "" && len(d.Cluster.Nodes) > 1
}

// clusterWarnings reports problems with the directory's quorum and copies. The warning about a lost node is identical
// for all its directories, so that it is shown once.
func (d Line) clusterWarnings() (found []Warning) {
	c := d.Cluster
	if c == nil {
		return nil
	}
	look := hints.Command("cluster", "status", d.Directory)
	if d.lacksMasters() {
		do := "bring the masters back" + Or + "ask for fewer: " + hints.Command("cluster", "set", d.Directory, "--masters", "1")
		if c.Masters == 1 {
			do = "bring node " + c.Owner + " back" + Or + "if it is lost for good, have a slave take its place: " + hints.Command("cluster", "remove", c.Owner)
		}
		found = append(found, d.warning(Grave, do, "%s, so nothing is written: %s", c.Outcome, c.Reason))
	}
	for _, m := range c.Nodes {
		switch {
		case m.State == api.MemberGone:
			found = append(found, Warning{Broken, Attention{m.Node, "it is gone, and its copies are not updated", "start it" + Or + "remove it from the site"}})
		case m.State == api.MemberFaulty:
			found = append(found, d.warning(Broken, "look at node "+m.Node+": the copy is repaired automatically once that is possible", "its copy at node %s is faulty: %s", m.Node, m.Error))
		case m.State == api.MemberAbsent && m.Node != c.Owner:
			found = append(found, d.warning(Busy, look, "its copy at node %s is being made", m.Node))
		}
	}
	if len(found) == 0 && c.Pending != "" {
		found = append(found, d.warning(Moving, look, "%s", c.Pending))
	}
	return found
}
