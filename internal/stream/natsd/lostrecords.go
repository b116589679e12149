package natsd

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"tidemark/internal/proto/hints"
	"tidemark/internal/stream/natsd/jsfile"
)

// A server that has lost records of a Raft log may have acknowledged them. An entry that it alone shared with the leader
// is then on no majority, and its vote can elect a leader that lacks the entry. So it withholds its vote until that
// cannot happen. For each group it notes a goal, the latest end among the other members' logs, and waits until a
// majority has reached that goal. The functions here are pure; [inspectStore] finds the lost records.

func (r report) damageReason() string { return "its NATS store is damaged: " + r.Damage }

// holders returns how far the log of one Raft group reaches at each cluster member other than self. It leaves out the
// members that have no such log, and those whose vote does not count because their store is suspect or still empty.
func (all roll) holders(self report, group string) (ends []jsfile.LogEnd) {
	for _, r := range all {
		end, has := r.Logs[group]
		if has && all.isOtherVoter(self, r) {
			ends = append(ends, end)
		}
	}
	return ends
}

// trusts reports whether there is no reason to keep r's member from voting: its store is not an older copy, has not
// diverged, and is not damaged.
func (all roll) trusts(r report) bool {
	d, _ := all.doubt(r)
	return d == noDoubt
}

// isOtherVoter reports whether r comes from a member other than self whose vote counts in a Raft election. The vote
// does not count if the member's store is suspect, or if the member started empty and has never followed a leader.
func (all roll) isOtherVoter(self, r report) bool {
	return r.Node != self.Node && all.trusts(r) && !r.fresh()
}

// anyReaches reports whether one of the logs ends at goal or later.
func anyReaches(ends []jsfile.LogEnd, goal jsfile.LogEnd) bool {
	return slices.ContainsFunc(ends, func(end jsfile.LogEnd) bool { return !end.Before(goal) })
}

// groupQuorum returns how many servers form a majority in a Raft group of the member self. All servers belong to the
// meta group, while a stream's group has [Replicas] servers.
func groupQuorum(self report, group string) int {
	if group == jsfile.MetaGroup {
		members := max(Replicas, len(self.Members)+1) // Members lacks the member itself
		return members/2 + 1
	}
	return Replicas/2 + 1
}

// atRisk returns the Raft groups in which the reporting member may have lost records. Those are the groups whose log
// has a torn end. If the store is damaged, they are all its groups, because such a store is given up as a whole.
func (r report) atRisk() []string {
	if r.Damage != "" {
		return slices.Concat(slices.Collect(maps.Keys(r.Logs)), r.Torn)
	}
	return r.Torn
}

// goals returns a goal for each Raft group in which the member self may have lost records. The goal is a log position
// that a majority must reach before self may safely vote again: the latest end among the other members' logs.
//
// A group gets its goal only once enough members have replied that one of them must have every committed entry. A goal
// that was set earlier is kept, because under load a moving goal would never be reached.
func (all roll) goals(self report) jsfile.LogEnds {
	goals := jsfile.LogEnds{}
	maps.Copy(goals, self.goals)
	complete := all.complete(self)
	for _, group := range self.atRisk() {
		if _, set := goals[group]; set {
			continue
		}
		ends := all.holders(self, group)
		if complete || len(ends) >= groupQuorum(self, group) {
			goals[group] = slices.MaxFunc(append(ends, jsfile.LogEnd{}), jsfile.LogEnd.Compare) // zero without a holder
		}
	}
	return goals
}

// exposed returns the Raft groups in which it is not yet safe for the member self to vote. self may have acknowledged
// records that it has since lost, and its vote could then elect a leader that lacks a committed entry.
//
// A group gets a goal, the latest log end of the other members, once enough of them have replied. The group is safe
// once other members that form a majority of the group have reached the goal, or self's own log has and its store is
// not damaged, or the group no longer exists.
func (all roll) exposed(self report) []string {
	census := all.count(self)
	goals := all.goals(self)
	complete := all.complete(self)
	isSafe := func(group string) bool {
		ends := all.holders(self, group)
		own, hasOwn := self.Logs[group]
		if len(ends) == 0 {
			// The group's stream was deleted if the whole cluster runs without it, or if others have replied and this member
			// lacks its log too. The logs of members that are in doubt or fresh do not count.
			clusterLacksIt := census.serves() && complete
			noLogLeft := !hasOwn && len(all) > 1
			if clusterLacksIt || noLogLeft {
				return true
			}
		}

		goal, set := goals[group]
		if !set {
			return false
		}
		// An empty log counts as having reached the goal. It can catch up only after an election, and it is harmless in
		// one, because NATS counts its vote only if all members take part.
		reached := slices.DeleteFunc(ends, func(end jsfile.LogEnd) bool { return end.Before(goal) && end.Index > 0 })
		majorityReached := len(reached) >= groupQuorum(self, group)
		ownReached := self.Damage == "" && !own.Before(goal)
		return majorityReached || ownReached
	}
	return slices.DeleteFunc(slices.Clone(self.atRisk()), isSafe)
}

// spares reports whether the other members can elect leaders without the vote of self. They must be able to do so in
// the cluster as a whole, and in each Raft group in which self has lost records and may not vote yet.
func (all roll) spares(self report) bool {
	if !all.count(self).enough() {
		return false
	}

	complete := all.complete(self)
	for _, group := range all.exposed(self) {
		holders := len(all.holders(self, group))
		needsNoLeader := holders == 0 && complete // all members have replied, and no other voter has a log of the group
		if holders < groupQuorum(self, group) && !needsNoLeader {
			return false
		}
	}
	return true
}

// decideTorn decides whether a member may vote whose only fault is that some of its Raft logs have lost their last
// record, as after a power cut. The member keeps its store either way. It votes if the lost records cannot matter any
// more, or if all members have replied and another one stays out of the elections instead. Otherwise it withholds its
// vote, and the decision says why.
func (all roll) decideTorn(self report) decision {
	exposed := all.exposed(self)
	if len(exposed) == 0 || (all.complete(self) && all.waitsInstead(self)) {
		return decision{step: vote}
	}

	reason := fmt.Sprintf("the end of its Raft log %s is missing, as after a power cut, and may have held an acknowledged write",
		slices.Min(exposed))
	result := decision{doubt: torn, reason: reason}
	if all.spares(self) {
		result.reason += "; it votes again when the other nodes have caught up with each other"
	} else {
		result.reason += "; it votes again when the other nodes run"
		result.advice = adviseEmptyFolder + "a write that only it and this node's missing record held is then lost"
	}
	return result
}

// waitsInstead reports whether self should vote although its Raft logs have lost their last records, because another
// member stays out of the elections instead. The elections then need the vote of self. That vote is harmless: of three
// members, the two that vote include the one with the latest log. The caller has checked that all members have replied.
func (all roll) waitsInstead(self report) bool {
	// If the others cannot elect without self, and one of them cannot vote anyway, that member is the one that stays out.
	cannotVote := func(r report) bool { return !all.trusts(r) || r.fresh() }
	if !all.spares(self) && slices.ContainsFunc(all, cannotVote) {
		return true
	}

	var waiting roll
	for _, r := range all {
		if r.Withheld && all.trusts(r) && len(all.exposed(r)) > 0 {
			waiting = append(waiting, r)
		}
	}

	// After a power cut, several members may have lost records, and only one of them can be left waiting. If possible,
	// that is a member that the others do not need. A member is needed if it alone has the latest log of a group in which
	// another waiting member may not vote yet.
	isDispensable := func(candidate report) bool {
		leadsGroup := func(group string) bool { return all.leads(candidate, group) }
		for _, r := range waiting {
			if r.Node != candidate.Node && slices.ContainsFunc(all.exposed(r), leadsGroup) {
				return false
			}
		}
		return true
	}
	slices.SortFunc(waiting, func(a, b report) int { return strings.Compare(a.Node, b.Node) })
	chosen := max(slices.IndexFunc(waiting, isDispensable), 0)
	return waiting[chosen].Node != self.Node
}

// leads reports whether the log of a Raft group at r's member ends later than that group's log at every other member
// whose vote counts.
func (all roll) leads(r report, group string) bool {
	return !anyReaches(all.holders(r, group), r.Logs[group])
}

// decideDamaged decides what a member with a damaged NATS store does. It gives up the store and starts empty (the step
// renew) once the other members are known to have all that it had. It votes with the damaged store (the step restore)
// if all members have replied and several have suspect stores, each of which may hold what another lacks. Otherwise it
// withholds its vote, and the decision says what it waits for.
func (all roll) decideDamaged(self report) decision {
	result := decision{doubt: damaged, reason: self.damageReason(), doubted: map[string]stamp{}}
	census := all.count(self)
	replaceable := true // trusted members have all that each damaged member had
	inDoubt := 0
	for _, r := range all {
		d, _ := all.doubt(r)
		if d != noDoubt {
			inDoubt++
		}
		if d == damaged {
			result.doubted[r.Node] = r.Stamp
			replaceable = replaceable && all.covers(r)
		}
	}

	complete := all.complete(self)
	switch {
	case census.serves() && len(all.exposed(self)) == 0:
		result.step = renew
	case all.spares(self):
		result.reason += "; it copies the streams of the other nodes when those have caught up with each other"
	case complete && replaceable:
		result.step = renew
	case complete && inDoubt > 1 && !slices.ContainsFunc(all, report.fresh): // each may have what another lacks
		result.step = restore
	default:
		result.reason += "; it copies the streams of the other nodes when a majority runs without it"
		result.advice = "stop the site, and compare what `" + hints.Command("cluster", "rescue", "--data", self.data).String() +
			"` shows at node " + self.Node + " with what it shows at the others. It asks before it goes on with one node alone; the writes that the chosen node lacks are then lost"
		if replaceable {
			result.advice = adviseEmptyFolder + "the writes that only it and this node's damaged store held are then lost"
		} else if !complete {
			result.advice = "start the nodes that are away. If one is lost for good, " + result.advice
		}
	}
	return result
}

// adviseEmptyFolder begins an advice, which the caller continues with the writes that are then lost.
const adviseEmptyFolder = "start the nodes that are away. If one is lost for good, start it with an empty --data under its old name; "

// covers reports whether other members can replace all Raft logs of the damaged member r. For each group, a member with
// a sound store must have a log that reaches at least as far as r's log is known to have reached.
func (all roll) covers(r report) bool {
	for group, had := range r.Logs {
		if had.Index > 0 && !anyReaches(all.holders(r, group), had) {
			return false
		}
	}
	return true
}

// replaces reports whether the member self may give up its damaged copy of one Raft group, because the other members
// have every committed entry of that group. That is certain if another member's log is not suspect and reaches as far
// as the damaged log did, or if a majority of the group has intact logs. Those members may be damaged in other groups.
func (all roll) replaces(self report, group string) bool {
	whole := 0       // logs that are neither suspect nor torn
	covered := false // a log that is not suspect reaches as far as the damaged one did
	for _, r := range all {
		d, _ := all.doubt(r)
		suspectStore := d.ofHistory() || slices.ContainsFunc(r.Quarantined, isUnrepaired)
		end := r.Logs[group]
		if end.Index == 0 || suspectStore || slices.Contains(r.DamagedGroups, group) {
			continue
		}
		if !slices.Contains(r.Torn, group) {
			whole++
		}
		if !end.Before(self.Logs[group]) {
			covered = true
		}
	}
	return covered || whole >= groupQuorum(self, group)
}
