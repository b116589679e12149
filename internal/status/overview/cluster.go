package overview

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// withMembers completes known, the copies that a directory's host lists, from c, which is policy's view of the
// directory's copies at this site's nodes. It appends the copies that known lacks, and corrects the roles of the listed
// standbys in place. c is nil for a directory without standbys.
func withMembers(known []Copy, c *api.Cluster) []Copy {
	if c == nil {
		return known
	}
	for _, m := range c.Nodes {
		i := slices.IndexFunc(known, func(k Copy) bool { return k.Node == m.Follower || k.Node == m.Node })
		if i >= 0 {
			if m.Node != c.Owner { // the journal lists a copy as a follower, or with its former role as the owner
				known[i].Role = m.Role
			}
			continue
		}
		state := events.ClientDisconnected
		switch m.State {
		case api.MemberHealthy:
			state = events.ClientConnected
		case api.MemberAbsent, api.MemberPending:
			state = events.ClientSyncing
		case api.MemberFaulty, api.MemberGone:
		}
		known = append(known, Copy{Node: m.Follower, Role: m.Role, State: state, Position: m.Position})
	}
	return known
}

// ShownQuorum formats the quorum's outcome and how many of the masters vote. It returns "-" for a directory without
// standbys.
func (m Mirror) ShownQuorum() string {
	if m.Cluster == nil {
		return "-"
	}
	if m.Cluster.Outcome == events.OutcomeNoQuorum && m.Cluster.Reason == "" {
		// The NATS cluster has no quorum, so the voters are unknown.
		return string(m.Cluster.Outcome)
	}
	voters := lists.Count(m.Cluster.Nodes, func(n api.Member) bool { return n.Role == events.Master && n.State == api.MemberHealthy })
	return fmt.Sprintf("%s %d/%d", m.Cluster.Outcome, voters, m.Cluster.Masters)
}

// lacksMasters reports whether a directory with standbys has too few voters.
func (row Row) lacksMasters() bool {
	return row.Cluster != nil && row.Cluster.Reason != "" && len(row.Cluster.Nodes) > 1
}

// clusterWarnings reports problems with the directory's quorum and copies. The warning about a lost node is identical
// for all its directories, so that it is shown once.
func (row Row) clusterWarnings() (found []Warning) {
	c := row.Cluster
	if c == nil {
		return nil
	}
	show := hints.Here("cluster", "status", row.Directory)
	if row.lacksMasters() {
		do := hints.Do("bring the masters back; see which", show).
			Or("ask for fewer", hints.Here("cluster", "set", row.Directory, "--masters", "1"))
		switch {
		case slices.ContainsFunc(c.Nodes, func(m api.Member) bool { return m.Role == events.Master && m.Removed }):
			do = row.fewerCopiesHint()
		case c.Masters == 1:
			do = hints.Do("bring node "+c.Owner+" back; see what the other copies have", show).
				Or("if it is lost for good, have a slave take its place", hints.Here("cluster", "remove", c.Owner))
		}
		found = append(found, row.warning(condition.QuorumLost, row.ifChangeable(do), "%s, so nothing is written: %s", c.Outcome, c.Reason))
	}

	for _, m := range c.Nodes {
		switch {
		case m.State == api.MemberGone && m.Removed:
			do := row.ifChangeable(row.fewerCopiesHint())
			found = append(found, row.warning(condition.CopyFaulty, do,
				"node %s was removed from the site, and its copy is not replaced yet", m.Node))
		case m.State == api.MemberGone:
			do := hints.Do("start it; see the nodes", hints.Here("mirror", "daemons")).
				Or("if it is lost for good", hints.Here("cluster", "remove", m.Node))
			found = append(found, Warn(condition.CopyFaulty, Named(m.Node), "it is gone, and its copies are not updated", row.ifChangeable(do)))
		case m.State == api.MemberFaulty:
			do := hints.Do("look at node " + m.Node + ": the copy is repaired automatically once that is possible")
			w := row.warning(condition.CopyFaulty, do, "its copy at node %s is faulty: %s", m.Node, m.Error)
			found = append(found, w.because(m.Node))
		case m.State == api.MemberAbsent && m.Node != c.Owner:
			found = append(found, row.warning(condition.CopySyncing, hints.Do("", show), "its copy at node %s is being made", m.Node))
		}
	}
	if len(found) == 0 && c.Pending != "" {
		found = append(found, row.warning(condition.DirectoryMoving, hints.Do("", show), "%s", c.Pending))
	}
	return found
}

// regainQuorumHint is the remedy for a site whose NATS cluster has no quorum.
func regainQuorumHint() hints.Advice {
	return hints.Do("start the other nodes").Or("repair the network between them")
}

// ifChangeable returns hint, which is advice to change the site's settings or nodes. A site without a quorum cannot
// record such a change, so in that case it returns the advice to regain the quorum.
func (row Row) ifChangeable(hint hints.Advice) hints.Advice {
	if row.siteLacksQuorum {
		return regainQuorumHint()
	}
	return hint
}

// fewerCopiesHint returns the remedy for copies at nodes that were removed from the site.
func (row Row) fewerCopiesHint() hints.Advice {
	left := map[events.Role]int{}
	for _, m := range row.Cluster.Nodes {
		if !m.Removed {
			left[m.Role]++
		}
	}
	masters := min(max(left[events.Master], 1), row.Cluster.Masters)
	slaves := min(left[events.Slave], row.Cluster.Slaves)
	fewer := hints.Here("cluster", "set", row.Directory, "--masters", strconv.Itoa(masters), "--slaves", strconv.Itoa(slaves))
	return hints.Do("add a node to the site").Or("ask for fewer copies", fewer)
}

// ClientName formats a client's id and name.
func ClientName(c api.KnownClient) string { return fmt.Sprintf("%v (%s)", c.ID, c.Name) }

// GapText describes which requests of a client the journal may lack, or returns "".
func GapText(gap *api.Gap) string {
	if gap == nil {
		return ""
	}
	return fmt.Sprintf("requests from %d after %v", gap.FromRequest, gap.After)
}

// OpenImagesText lists the images that a client has open.
func OpenImagesText(open []api.OpenImage) string {
	names := lists.Map(open, func(o api.OpenImage) string { return o.Image + ":" + o.Mode })
	return strings.Join(names, ",")
}

// clientsNamed bounds how many clients a warning names.
const clientsNamed = 5

// clientWarnings reports a recovery and the clients that are not served, with one warning for each group of similar
// clients. None is critical: a recovery ends on its own, and a client's cached writes are not lost.
func (row Row) clientWarnings() (found []Warning) {
	if r := row.Recovery; r != nil {
		do := hints.Do("wait").Or("go on without those that are away", hints.Here("client", "evict", row.Directory))
		awaited := cmp.Or(describeClients(r.WaitingFor), "all have replayed")
		found = append(found, row.warning(condition.ClientAwaited, do,
			"recovery: requests wait for clients, %s more for those that are away and %s at most: %s",
			quantity.Seconds(r.SecondsLeft), quantity.Seconds(r.SecondsAtMost), awaited))
	}

	var order []absence
	alike := map[absence][]api.KnownClient{}
	for _, c := range row.AbsentClients {
		a := absenceOf(c)
		if alike[a] == nil {
			order = append(order, a)
		}
		alike[a] = append(alike[a], c)
	}
	for _, a := range order {
		clients := alike[a]
		subject := "client"
		if len(clients) > 1 {
			subject = fmt.Sprint(len(clients), " clients")
		}
		w := row.warning(a.condition, a.hint(row.Directory, clients), "%s %s: %s", subject, a.what, describeClients(clients))
		found = append(found, w.because(a.what))
	}
	return found
}

// absence has the texts of the warning for a client that is not served. The first remedy is repair, which is advice
// without a command and may be empty. The second is the command `client VERB`, which purpose introduces. verb is empty
// for an evicted client that still runs: if that client were cleared, it would join again and be evicted again. The
// command then clears its images instead.
type absence struct {
	condition                   condition.Name
	what, repair, purpose, verb string
}

// hint returns the remedies for clients of a directory that are absent in the same way. The commands run `client VERB`
// for each client. If the absence has no verb, they clear each image that the clients have lost instead.
func (a absence) hint(directory string, clients []api.KnownClient) (do hints.Advice) {
	var commands hints.Line
	for _, c := range clients {
		if a.verb != "" {
			// The command names the client's ID, because without an ID it would affect other clients too.
			commands = append(commands, hints.Here("client", a.verb, directory, c.ID.String()))
			continue
		}
		images := slices.Concat(c.EvictedFrom, c.Superseded)
		slices.Sort(images)
		for _, image := range slices.Compact(images) {
			commands = append(commands, hints.Here("client", "clear", imagePath(directory, image)))
		}
	}
	if a.repair != "" {
		do = hints.Do(a.repair)
	}
	if len(commands) > 0 {
		do = append(do, inTurn(a.purpose, commands))
	}
	return do
}

// absenceOf returns the condition, description and remedies for a client that is away or evicted. A client counts as
// superseded if other writers have taken over all the images that it has lost.
func absenceOf(c api.KnownClient) absence {
	// A client may be listed as away although it runs: a forced fail-over may have lost the record of its departure.
	const ifGone = "if it runs without these guests or is gone for good"
	const acceptLoss = "stop them, and accept the loss before they start again"
	hasWrites := c.Gap != nil || slices.ContainsFunc(c.Open, func(o api.OpenImage) bool { return o.Mode == events.Caching.String() })
	evicted := c.State == api.ClientEvicted
	running := c.SecondsAway == 0
	superseded := evicted && running && isSuperseded(c)

	switch {
	case superseded && c.Refused > 0:
		return absence{condition: condition.WritesRefused, what: "evicted by another writer, with refused writes", purpose: supersededHint}
	case superseded:
		return absence{condition: condition.ClientEvicted, what: "evicted by another writer", purpose: supersededHint}
	case evicted && c.Refused > 0 && running:
		return absence{
			condition: condition.WritesRefused, what: "evicted, with refused writes",
			repair: "look at the conflict image, then restart its guests", purpose: acceptLoss,
		}
	case evicted && c.Refused > 0:
		return absence{
			condition: condition.WritesRefused, what: "evicted, with refused writes",
			purpose: "look at the conflict image, then", verb: "clear",
		}
	case evicted && running:
		return absence{condition: condition.ClientEvicted, what: "evicted, and still running", repair: "restart its guests", purpose: acceptLoss}
	case evicted:
		return absence{condition: condition.ClientAway, what: "evicted", purpose: "if it is gone for good", verb: "clear"}
	case hasWrites:
		return absence{
			condition: condition.ClientAwaited, what: c.State + ", and may hold answered writes",
			repair: "start it", purpose: ifGone, verb: "evict",
		}
	case c.State == api.ClientDelayed && len(c.Open)+len(c.EvictedFrom) == 0:
		// A client announces its departure only once. If that request is lost, the client is listed as away although it runs.
		return absence{
			condition: condition.ClientAway, what: c.State + ", with nothing open",
			purpose: "it may be running, and only its departure was not recorded", verb: "clear",
		}
	}
	// The verb is not evict, because an evicted client would still be away.
	return absence{condition: condition.ClientAway, what: c.State, repair: "start it", purpose: ifGone, verb: "clear"}
}

func describeClients(clients []api.KnownClient) string {
	texts := make([]string, len(clients))
	for i, c := range clients {
		var facts []string
		if c.SecondsAway > 0 {
			facts = append(facts, "away for "+quantity.Seconds(math.Ceil(c.SecondsAway)))
		}
		if c.Gap != nil {
			facts = append(facts, "the journal may lack its "+GapText(c.Gap))
		}
		if c.State == api.ClientEvicted && c.Reason != "" {
			facts = append(facts, c.Reason)
		}
		texts[i] = ClientName(c)
		if facts != nil {
			texts[i] += " [" + strings.Join(facts, "; ") + "]"
		}
	}
	return Some(texts, clientsNamed)
}
