package natsd

import (
	"fmt"
	"maps"
	"slices"
)

// storeStatus is a member's report on its store. Releases up to 0.2.0 send none.
type storeStatus struct {
	stampRecord
	// External is the stamp that the file outside the data folder had at the start.
	External stamp `json:"witnessed,omitempty"`
	// Withheld is set while the server runs without JetStream, and so neither votes nor stores.
	Withheld bool `json:"withheld,omitempty"`
	// Unproven is set until it has stamped its store after its start.
	Unproven bool `json:"unproven,omitempty"`
	// Empty is set if it began without streams, and has not followed a leader yet.
	Empty bool `json:"empty,omitempty"`
	// Restored are the nodes with which it was restored together, itself included, and the stamps that they had.
	Restored map[string]stamp `json:"restored,omitempty"`
	// Quarantined are the stores that it has quarantined.
	Quarantined []string `json:"aside,omitempty"`
}

// doubt is why a store must not vote.
type doubt string

const (
	noDoubt doubt = ""
	// older: the node has run since its folder was copied.
	older doubt = "older"
	// diverged: another node has voted with an older folder meanwhile, so this store may hold entries that it considers
	// committed and the others lack. NATS never repairs that: the server lags forever, or serves them.
	diverged doubt = "diverged"
)

// roll is the reports of all members that answer.
type roll []report

// doubt checks the store of one member, and returns the reason for any doubt.
func (all roll) doubt(r report) (doubt, string) {
	if r.Empty || slices.ContainsFunc(all, func(o report) bool { s, ok := o.Restored[r.Node]; return ok && s == r.Stamp }) {
		return noDoubt, ""
	}
	if later := max(r.External, all.seen(r.Node)); later > r.Stamp && r.Unproven {
		return older, fmt.Sprintf("its data folder is an older copy: the node has run until %v", later)
	}
	for _, o := range all {
		if o.skips(r.Seen[o.Node]) {
			return diverged, fmt.Sprintf("node %s came back with an older data folder while it was away, so its streams may have diverged", o.Node)
		}
	}
	return noDoubt, ""
}

// seen returns the newest stamp of a node that another one remembers.
func (all roll) seen(node string) (newest stamp) {
	for _, r := range all {
		newest = max(newest, r.Seen[node])
	}
	return newest
}

// step is what a member does with its store.
type step int

const (
	withhold step = iota // it runs without JetStream
	vote
	renew   // it quarantines the store and starts empty: NATS counts an empty server's vote only if all have voted
	restore // it votes although it is in doubt, because no better majority exists
)

// decision is a step with its reasons.
type decision struct {
	step    step
	doubt   doubt
	reason  string
	doubted map[string]stamp
}

// decide returns the decision for one member.
func (all roll) decide(self report) decision {
	var v decision
	if v.doubt, v.reason = all.doubt(self); v.doubt == noDoubt {
		if self.Withheld && !self.Empty && len(all) < 2 { // no other member has replied that could reveal an older copy
			return v
		}
		return decision{step: vote}
	}
	v.doubted = map[string]stamp{}
	healthy, storing, led, size := 0, 0, false, max(Replicas, len(self.Members)+1)
	for _, r := range all {
		if d, _ := all.doubt(r); d != noDoubt {
			v.doubted[r.Node] = r.Stamp
		} else if r.Stamp == 0 || len(r.Members) > 0 { // otherwise it has never followed a leader, and its vote does not count
			healthy, storing = healthy+1, storing+one(!r.Withheld)
			if r.Leader {
				led, size = true, len(r.Peers)+1
			}
		}
	}
	switch quorum, outdated := size/2+1, all.outdated(); {
	case led && storing >= quorum:
		v.step = renew
	case healthy >= quorum:
		v.reason += "; it votes again when the other nodes have elected a leader"
	case !all.complete(self):
		v.reason += "; it votes again when a majority of the other nodes runs without it, or all nodes run"
	case slices.Contains(outdated, self.Node):
		v.step = renew
	default:
		v.step = restore
		maps.DeleteFunc(v.doubted, func(node string, _ stamp) bool { return slices.Contains(outdated, node) })
	}
	return v
}

// outdated returns the older nodes of which another node has seen a later stamp. That node has a newer store, even if
// it was restored too. It returns none if a stream could lose all its replicas with them.
func (all roll) outdated() (nodes []string) {
	for _, r := range all {
		if d, _ := all.doubt(r); d == older && all.seen(r.Node) > r.Stamp {
			nodes = append(nodes, r.Node)
		}
	}
	if len(nodes) >= Replicas {
		return nil
	}
	return nodes
}

// complete reports whether all members of a store's cluster have answered.
func (all roll) complete(self report) bool {
	var accounted []string
	for _, r := range all {
		accounted = append(append(accounted, r.Node), r.Removed...)
	}
	missing := slices.ContainsFunc(self.Members, func(id string) bool {
		return !slices.ContainsFunc(accounted, func(node string) bool { return peerID(node) == id })
	})
	return !missing && len(all) >= Replicas
}
