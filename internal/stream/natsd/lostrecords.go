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

// holders returns the ends of a group's log at the other members whose stores are not in doubt.
func (all roll) holders(self report, group string) (ends []jsfile.LogEnd) {
	for _, r := range all {
		if end, has := r.Logs[group]; has && r.Node != self.Node && all.trusts(r) && !r.fresh() {
			ends = append(ends, end)
		}
	}
	return ends
}

func (all roll) trusts(r report) bool { d, _ := all.doubt(r); return d == noDoubt }

// groupQuorum returns the majority of a group that a member is in.
func groupQuorum(self report, group string) int {
	if group == jsfile.MetaGroup {
		return max(Replicas, len(self.Members)+1)/2 + 1
	}
	return Replicas/2 + 1
}

// atRisk returns the groups in which a member may have lost records. A damaged store is given up as a whole.
func (r report) atRisk() []string {
	if r.Damage != "" {
		return slices.Concat(slices.Collect(maps.Keys(r.Logs)), r.Torn)
	}
	return r.Torn
}

// goals adds to a member's goals those of the groups for which enough members have replied: one of them has each
// committed entry. A goal never moves, or it could not be reached under load.
func (all roll) goals(self report) jsfile.LogEnds {
	goals := jsfile.LogEnds{}
	maps.Copy(goals, self.goals)
	complete := all.complete(self)
	for _, group := range self.atRisk() {
		ends := all.holders(self, group)
		if _, set := goals[group]; !set && (complete || len(ends) >= groupQuorum(self, group)) {
			goals[group] = slices.MaxFunc(append(ends, jsfile.LogEnd{}), jsfile.LogEnd.Compare)
		}
	}
	return goals
}

// exposed returns the groups in which a member's vote could still cost a committed entry.
func (all roll) exposed(self report) []string {
	census := all.count(self)
	goals := all.goals(self)
	complete := all.complete(self)
	if all.lacksLogs() {
		if census.serves() && census.leaderless == 0 {
			return nil
		}
		return self.atRisk()
	}
	return slices.DeleteFunc(slices.Clone(self.atRisk()), func(group string) bool {
		ends := all.holders(self, group)
		own, has := self.Logs[group]
		if len(ends) == 0 && ((census.serves() && complete) || (!has && len(all) > 1)) { // its stream was deleted
			return true
		}
		goal, set := goals[group]
		// An empty log catches up only after an election, in which NATS counts its vote only if all members take part.
		reached := slices.DeleteFunc(ends, func(end jsfile.LogEnd) bool { return end.Before(goal) && end.Index > 0 })
		return set && (len(reached) >= groupQuorum(self, group) || (self.Damage == "" && !own.Before(goal)))
	})
}

// lacksLogs reports whether a member runs a release up to 0.3.0, which does not report its logs.
func (all roll) lacksLogs() bool {
	return slices.ContainsFunc(all, func(r report) bool { return r.Logs == nil })
}

// spares reports whether the others can elect leaders without a member, in each group that is exposed.
func (all roll) spares(self report) bool {
	complete := all.complete(self)
	return all.count(self).enough() && (all.lacksLogs() || !slices.ContainsFunc(all.exposed(self), func(group string) bool {
		holders := len(all.holders(self, group))
		return holders < groupQuorum(self, group) && (holders > 0 || !complete)
	}))
}

// decideTorn decides for a member whose only fault is an incomplete record at the end of some logs. It keeps its store.
func (all roll) decideTorn(self report) decision {
	exposed := all.exposed(self)
	if len(exposed) == 0 || (all.complete(self) && all.waitsInstead(self)) {
		return decision{step: vote}
	}
	result := decision{doubt: torn, reason: fmt.Sprintf("the end of its Raft log %s is missing, as after a power cut, and may have held an acknowledged write", slices.Min(exposed))}
	if all.spares(self) {
		result.reason += "; it votes again when the other nodes have caught up with each other"
	} else {
		result.reason += "; it votes again when the other nodes run"
		result.advice = adviseEmptyFolder + "a write that only it and this node's missing record held is then lost"
	}
	return result
}

// waitsInstead reports whether another member stays out of the elections that a torn one waits for. They then need its
// vote, and its vote is harmless: of three members, the two that vote include the one with the latest log.
func (all roll) waitsInstead(self report) bool {
	if !all.spares(self) && slices.ContainsFunc(all, func(r report) bool { return !all.trusts(r) || r.fresh() }) {
		return true
	}
	var waiting roll
	for _, r := range all {
		if r.Withheld && all.trusts(r) && len(all.exposed(r)) > 0 {
			waiting = append(waiting, r)
		}
	}
	// After a power cut several are torn. One waits: if possible one that does not alone have the latest of another's logs.
	slices.SortFunc(waiting, func(a, b report) int { return strings.Compare(a.Node, b.Node) })
	dispensable := slices.IndexFunc(waiting, func(candidate report) bool {
		return !slices.ContainsFunc(waiting, func(r report) bool {
			return r.Node != candidate.Node && slices.ContainsFunc(all.exposed(r), func(group string) bool { return all.leads(candidate, group) })
		})
	})
	return waiting[max(dispensable, 0)].Node != self.Node
}

// leads reports whether a member's log of a group ends later than those of all others.
func (all roll) leads(r report, group string) bool {
	return !slices.ContainsFunc(all.holders(r, group), func(end jsfile.LogEnd) bool { return !end.Before(r.Logs[group]) })
}

// decideDamaged decides for a member with a damaged store. It is renewed when the others have all that it had.
func (all roll) decideDamaged(self report) decision {
	result := decision{doubt: damaged, reason: self.damageReason(), doubted: map[string]stamp{}}
	census := all.count(self)
	replaceable, inDoubt := true, 0
	for _, r := range all {
		d, _ := all.doubt(r)
		if inDoubt += oneIf(d != noDoubt); d == damaged {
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
		result.advice = "stop the site, and compare what `" + hints.Command("cluster", "rescue", "--data", self.data) +
			"` shows at node " + self.Node + " with what it shows at the others. It asks before it goes on with one node alone; the writes that the chosen node lacks are then lost"
		if replaceable {
			result.advice = adviseEmptyFolder + "the writes that only it and this node's damaged store held are then lost"
		} else if !complete {
			result.advice = "start the nodes that are away. If one is lost for good, " + result.advice
		}
	}
	return result
}

// adviseEmptyFolder is continued by what that costs.
const adviseEmptyFolder = "start the nodes that are away. If one is lost for good, start it with an empty --data under its old name; "

// covers reports whether trusted members have logs that reach as far as those of a damaged one are known to have.
func (all roll) covers(r report) bool {
	for group, had := range r.Logs {
		if had.Index > 0 && !slices.ContainsFunc(all.holders(r, group), func(end jsfile.LogEnd) bool { return !end.Before(had) }) {
			return false
		}
	}
	return true
}

// replaces reports whether a member may give up one damaged group, because whole logs at other members have each
// committed entry. Those members may be damaged in other groups.
func (all roll) replaces(self report, group string) bool {
	whole, covered := 0, false
	for _, r := range all {
		d, _ := all.doubt(r)
		suspect := d == older || d == diverged || slices.Contains(r.DamagedGroups, group) || slices.ContainsFunc(r.Quarantined, isUnrepaired)
		if end := r.Logs[group]; end.Index > 0 && !suspect {
			whole += oneIf(!slices.Contains(r.Torn, group))
			covered = covered || !end.Before(self.Logs[group])
		}
	}
	return covered || whole >= groupQuorum(self, group)
}
