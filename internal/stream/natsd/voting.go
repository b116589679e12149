package natsd

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/stream/natsd/jsfile"
)

// Raft assumes that a server never forgets what it has acknowledged. A server that starts from an older copy of its
// folder breaks that assumption, and its vote can elect a leader that lacks acknowledged writes. So each member stamps
// its store while it follows a leader, and the newest stamp is also kept in two other places: by the other members, and
// in a file outside the data folder. A stamp is durable in the store before either gets it, so only an older folder
// ever has an earlier stamp.
const stampFile = "stamp.json" // in Config.Dir: a stampRecord

// stamp is a time in Unix milliseconds that never goes back in one store. No decision compares the stamps of two nodes.
type stamp int64

func (s stamp) String() string { return time.UnixMilli(int64(s)).UTC().Format(time.RFC3339) }

// stampRecord holds a store's own stamps, and those that it has seen of the other members.
type stampRecord struct {
	Stamp   stamp            `json:"stamp"`
	Gaps    gaps             `json:"restarts,omitempty"`
	Seen    map[string]stamp `json:"seen,omitempty"`    // by node
	Members []string         `json:"members,omitempty"` // the [jsfile.PeerID] of each other server
	// HeardGaps holds the gaps of all nodes. A member votes as soon as one other member replies, so that one must tell it
	// whether a third has gone back.
	HeardGaps map[string]gaps `json:"heard_restarts,omitempty"`
}

// readStamp reads the store's stamp file, which holds the times by which an older copy of a member's store is detected.
// It returns the zero record if there is no such file, as in stores of releases up to 0.2.0.
func readStamp(cfg Config) (record stampRecord, err error) {
	file := filepath.Join(cfg.Dir, stampFile)
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return record, nil
	}
	if err != nil {
		return record, err
	}
	if json.Unmarshal(text, &record) != nil {
		return record, fault.New(fault.Corrupt, "%s is damaged: remove it, and this node copies the streams from the others", file)
	}
	return record, nil
}

// externalStamp is the content of [Cluster].ExternalStamp.
type externalStamp struct {
	Site  string `json:"site"`
	Node  string `json:"node"`
	Stamp stamp  `json:"stamp"`
	Era   era    `json:"era,omitzero"` // in which the node was a member
}

// readExternalStamp reads the copy of the store's stamp that is kept outside the data folder. The stamp is a time that
// the member keeps advancing, so the copy reveals a data folder that was replaced with an older one. The file is
// optional. If it is missing, unreadable or another node's, the result is the zero value.
func readExternalStamp(cfg Config) externalStamp {
	var record externalStamp
	text, err := os.ReadFile(cfg.Cluster.ExternalStamp)
	if err != nil || json.Unmarshal(text, &record) != nil {
		return externalStamp{}
	}
	if record.Site != cfg.Cluster.Name || record.Node != cfg.Name {
		return externalStamp{}
	}
	return record
}

// grownSince reports whether this node has run as a cluster member since the rescue e made it a single server. It asks
// the stamp file outside the data folder, so the answer holds even if the folder was replaced with an older copy.
func grownSince(cfg Config, e era) bool { return readExternalStamp(cfg).Era == e }

// writeExternalStamp copies the store's stamp s to the file outside the data folder, if one is configured. That copy
// later reveals a data folder that was replaced with an older one. The write need not be atomic or durable: a file that
// is outdated or torn after a power cut only lets an older folder go unnoticed.
func writeExternalStamp(cfg Config, s stamp) error {
	text, err := json.Marshal(externalStamp{Site: cfg.Cluster.Name, Node: cfg.Name, Stamp: s, Era: cfg.Cluster.era})
	if err != nil || cfg.Cluster.ExternalStamp == "" {
		return err
	}
	text = append(text, '\n')
	if overwrite(vfs.OS(), cfg.Cluster.ExternalStamp, text) {
		return nil
	}
	draft := cfg.Cluster.ExternalStamp + ".new"
	if err := os.WriteFile(draft, text, 0o600); err != nil {
		return err
	}
	return os.Rename(draft, cfg.Cluster.ExternalStamp)
}

// storeStatus is a member's report on its store.
type storeStatus struct {
	stampRecord
	// External is the stamp that the file outside the data folder had at the start.
	External stamp `json:"witnessed,omitempty"`
	// Heard holds the newest stamps that any member has remembered in a roll call. That member may be away since,
	// opening its streams.
	Heard map[string]stamp `json:"heard,omitempty"`
	// Withheld is set while the server runs without JetStream, and so neither votes nor stores.
	Withheld bool `json:"withheld,omitempty"`
	// Unproven is set until the member has stamped its store after its start, and again if it hears of a later stamp of its own.
	Unproven bool `json:"unproven,omitempty"`
	// Empty is set if the member began without streams, and has not followed a leader yet.
	Empty bool `json:"empty,omitempty"`
	// Restored are the nodes, this one included, that resumed voting together although in doubt, and their stamps at that
	// time.
	Restored map[string]stamp `json:"restored,omitempty"`
	// Quarantined are the folders of the stores that the member has quarantined.
	Quarantined []string `json:"aside,omitempty"`
	// LostRecords is set until the member votes or is renewed.
	jsfile.LostRecords
	// Reason and Advice are those of the last decision, if that was to withhold the vote.
	Reason string `json:"reason,omitempty"`
	Advice string `json:"advice,omitempty"`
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
	// damaged: the store has lost records, or the server cannot open it.
	damaged doubt = "damaged"
	// torn: a log may have lost its last record. That only delays the vote, so the other members do not doubt the store.
	torn doubt = "torn"
)

// ofHistory reports whether the store has another history than the site.
func (d doubt) ofHistory() bool { return d == older || d == diverged }

// roll is the reports of all members that answer.
type roll []report

// doubt returns the reason why r's member must not vote in Raft elections with its present store, and a text for the
// operator. The store may be an older copy, may have diverged from the others, or may be damaged. The result is noDoubt
// for a sound store, for an empty one, and for one that the members have decided to use anyway.
//
// The checks use stamps: each member keeps advancing a time in its store, and the other members and a file outside its
// data folder remember that time.
func (all roll) doubt(r report) (doubt, string) {
	if r.Empty || all.restores(r) {
		return noDoubt, ""
	}
	newestKnown := max(r.External, all.seen(r.Node), all.heard(r.Node)) // outside its data folder
	if r.Unproven && newestKnown > r.Stamp {                            // Unproven: r.Stamp is still the stamp that the store had at the start
		return older, fmt.Sprintf("its data folder is an older copy: the node has run until %v", newestKnown)
	}
	for _, node := range slices.Sorted(maps.Keys(r.Seen)) {
		// If r remembers a stamp that the node's present store has never had, the node has restarted from an older copy.
		if all.gapsOf(node).contain(r.Seen[node]) {
			return diverged, fmt.Sprintf(
				"node %s came back with an older data folder while it was away, so its streams may have diverged", node)
		}
	}
	if r.Damage != "" {
		return damaged, r.damageReason()
	}
	return noDoubt, ""
}

// shareHistory reports whether no replying member has a store that is older, or has diverged.
func (all roll) shareHistory() bool {
	return !slices.ContainsFunc(all, func(r report) bool {
		d, _ := all.doubt(r)
		return d.ofHistory()
	})
}

// restores reports whether any member has decided that r's store, although suspect, may vote because no better majority
// exists. That decision holds only for the stamp that the store had at the time.
func (all roll) restores(r report) bool {
	return slices.ContainsFunc(all, func(o report) bool {
		restoredAt, ok := o.Restored[r.Node]
		return ok && restoredAt == r.Stamp
	})
}

// seen returns the newest stamp of a node's store that any replying member has recorded on its disk.
func (all roll) seen(node string) (newest stamp) {
	for _, r := range all {
		newest = max(newest, r.Seen[node])
	}
	return newest
}

// heard returns the newest stamp of a node's store that any replying member has been told of by others. Unlike
// [roll.seen], that includes what members knew that are away now.
func (all roll) heard(node string) (newest stamp) {
	for _, r := range all {
		newest = max(newest, r.Heard[node])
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

// decision is a step with its reasons. doubted holds the stamps of the nodes that are in doubt. With the step vote, that
// is at most this node, if a member has decided to restore it.
type decision struct {
	step    step
	doubt   doubt
	reason  string
	advice  string // what the operator can do, if the site cannot go on by itself
	doubted map[string]stamp
}

// census counts the other members that can vote.
type census struct {
	healthy, storing int // storing are the healthy ones that vote now
	quorum           int
	led              bool
}

// count counts the cluster members other than self whose Raft vote counts, and those of them that are voting now. It
// also notes whether one of them leads the cluster, and the size of a quorum. The leader's report, if there is one,
// determines that size.
func (all roll) count(self report) census {
	c := census{quorum: groupQuorum(self, jsfile.MetaGroup)}
	for _, r := range all {
		if !all.isOtherVoter(self, r) {
			continue
		}
		c.healthy++
		if !r.Withheld {
			c.storing++
		}
		if r.Leader {
			c.led = true
			members := len(r.Peers) + 1
			c.quorum = members/2 + 1
		}
	}
	return c
}

// enough reports whether the counted members can elect a leader.
func (c census) enough() bool { return c.healthy >= c.quorum }

// serves reports whether the counted members have a leader, and a quorum of them votes.
func (c census) serves() bool { return c.led && c.storing >= c.quorum }

// decide returns, from the status reports of all members that replied, whether the member self may vote in Raft
// elections with its store. A sound store normally votes. A store that is damaged, is an older copy, has diverged or
// has lost the ends of its logs could elect a leader that lacks acknowledged writes. The member then withholds its
// vote, starts again with an empty store, or votes anyway if no better majority exists.
func (all roll) decide(self report) decision {
	d, reason := all.doubt(self)
	alone := len(all) < 2 // no other member has replied
	switch {
	case d == damaged:
		return all.decideDamaged(self)
	case d != noDoubt:
		return all.decideOlder(self, d, reason)
	case self.Damage != "" && !all.complete(self):
		// A damaged member may vote anyway only when it knows what all other members have.
		return all.decideDamaged(self)
	case all.restores(self) && (!self.Withheld || !alone):
		// A member has decided that this suspect store votes anyway. This member must remember that itself, because it
		// may reach no other member next time.
		return decision{step: vote, doubted: map[string]stamp{self.Node: self.Stamp}}
	case len(self.Torn) > 0:
		return all.decideTorn(self)
	case self.Withheld && !self.Empty && alone:
		// Only another member could reveal that the folder is an older copy.
		return decision{step: withhold}
	}
	return decision{step: vote}
}

// decideOlder decides what a member does whose store is an older copy or has diverged. The parameter why says which of
// the two is the case, and reason describes it for the operator.
//
// If the other members have a leader and a quorum without it, the member gives up its store and starts empty (the step
// renew). If all members have replied and too few have sound stores, it votes anyway (the step restore), unless another
// member is known to have a newer store, in which case it starts empty too. So does a diverged member if no other keeps
// a store that is in doubt, because the others then hold the history with which the site has continued. In all other cases it
// withholds its vote, which is the zero value of step.
func (all roll) decideOlder(self report, why doubt, reason string) decision {
	result := decision{doubt: why, reason: reason, doubted: map[string]stamp{}}
	for _, r := range all {
		if d, _ := all.doubt(r); d.ofHistory() {
			result.doubted[r.Node] = r.Stamp
		}
	}

	census := all.count(self)
	outdated := all.outdated()
	staysInDoubt := func(r report) bool {
		return r.Node != self.Node && !all.trusts(r) && !slices.Contains(outdated, r.Node)
	}
	emptyAfterRenewal := len(all) - census.healthy
	superseded := why == diverged && !slices.ContainsFunc(all, staysInDoubt) && emptyAfterRenewal < Replicas
	switch {
	case census.serves():
		result.step = renew
	case census.enough():
		result.reason += "; it votes again when the other nodes have elected a leader"
	case !all.complete(self):
		result.reason += "; it votes again when a majority of the other nodes runs without it, or all nodes run"
		result.advice = adviseEmptyFolder + "the writes that only it and this node's newer folder held are then lost"
		if why == diverged {
			result.advice = adviseEmptyFolder + "the writes that only it held are then lost, and those that only this node has become conflict images"
		}
	case slices.Contains(outdated, self.Node), superseded:
		result.step = renew
	default:
		result.step = restore
		maps.DeleteFunc(result.doubted, func(node string, _ stamp) bool { return slices.Contains(outdated, node) })
	}
	return result
}

// outdated returns the nodes that should give up their stores when too few members have a sound one. Such a node runs
// on an older copy of its folder, and another member's store records a later stamp of it. That other store is therefore
// the newer one, even if it is an older copy too. outdated returns nil if there are so many such nodes that emptying
// them all could lose every replica of a stream.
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

// complete reports whether every member of the cluster that self knows of has replied or is known to be removed, and
// there are at least [Replicas] replies.
func (all roll) complete(self report) bool {
	accounted := map[string]bool{} // the ids of the members that have answered, or were removed
	for _, r := range all {
		accounted[jsfile.PeerID(r.Node)] = true
		for _, node := range r.Removed {
			accounted[jsfile.PeerID(node)] = true
		}
	}
	for _, id := range self.Members {
		if !accounted[id] {
			return false
		}
	}
	return len(all) >= Replicas
}
