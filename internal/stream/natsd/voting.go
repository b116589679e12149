package natsd

import (
	"fmt"
	"maps"
	"slices"
)

// standing is what a member tells the others of its store. Releases up to 0.2.0 tell nothing.
type standing struct {
	stampNote
	// Witnessed is the stamp that the file outside the data folder had at the start.
	Witnessed stamp `json:"witnessed,omitempty"`
	// Withheld says that the server runs without JetStream, and so neither votes nor stores.
	Withheld bool `json:"withheld,omitempty"`
	// Unproven says that it has not stamped its store since its start.
	Unproven bool `json:"unproven,omitempty"`
	// Empty says that it began without streams, and has not followed a leader yet.
	Empty bool `json:"empty,omitempty"`
	// Restored are the nodes with which it was restored together, itself included, and the stamps that they had.
	Restored map[string]stamp `json:"restored,omitempty"`
	// Aside are the stores that it has moved aside.
	Aside []string `json:"aside,omitempty"`
}

// doubt is why a store must not vote.
type doubt string

const (
	noDoubt doubt = ""
	// older: the node has run since its folder was copied.
	older doubt = "older"
	// diverged: another node has voted with an older folder meanwhile, so this store may hold entries that it takes for
	// committed and the others lack. NATS never repairs that: the server stays behind, or serves them.
	diverged doubt = "diverged"
)

// roll is the reports of all members that answer.
type roll []report

// doubt judges the store of one of them, and says why.
func (all roll) doubt(r report) (doubt, string) {
	if r.Empty || slices.ContainsFunc(all, func(o report) bool { s, ok := o.Restored[r.Node]; return ok && s == r.Stamp }) {
		return noDoubt, ""
	}
	if later := max(r.Witnessed, all.seen(r.Node)); later > r.Stamp && r.Unproven {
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
	renew   // it moves the store aside and starts empty: NATS counts an empty server's vote only if all have voted
	restore // it votes although it is in doubt, because no better majority exists
)

// verdict is a step with its reasons.
type verdict struct {
	step    step
	doubt   doubt
	reason  string
	doubted map[string]stamp
}

// judge decides for one member.
func (all roll) judge(self report) verdict {
	var v verdict
	if v.doubt, v.reason = all.doubt(self); v.doubt == noDoubt {
		if self.Withheld && !self.Empty && len(all) < 2 { // nobody could have told it
			return v
		}
		return verdict{step: vote}
	}
	v.doubted = map[string]stamp{}
	sound, storing, led, size := 0, 0, false, max(Replicas, len(self.Members)+1)
	for _, r := range all {
		if d, _ := all.doubt(r); d != noDoubt {
			v.doubted[r.Node] = r.Stamp
		} else if r.Stamp == 0 || len(r.Members) > 0 { // else it has never followed a leader, and its vote does not count
			sound, storing = sound+1, storing+one(!r.Withheld)
			if r.Leader {
				led, size = true, len(r.Peers)+1
			}
		}
	}
	switch quorum, outdated := size/2+1, all.outdated(); {
	case led && storing >= quorum:
		v.step = renew
	case sound >= quorum:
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

// outdated returns the older nodes that another one saw later, and so has a newer store, even if that was restored too.
// It returns none if a stream could lose all its replicas with them.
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
