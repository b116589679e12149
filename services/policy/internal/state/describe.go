package state

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/redact"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// SiteInfo describes the site and its instances as recorded in the log.
func (s *State) SiteInfo() api.Site {
	return api.Site{
		Name: s.Site.Name, UUID: s.Site.UUID, Number: s.Site.Number, Level: s.Level(),
		Instances: instanceList(s.Instances), Excluded: s.Exclusions(),
		Silent: slices.DeleteFunc(instanceList(s.Silent), func(i api.Instance) bool { return s.Retired[i.Node] }),
	}
}

// instanceList lists instances, sorted by node and service.
func instanceList(instances map[Key]Instance) []api.Instance {
	out := make([]api.Instance, 0, len(instances))
	for k, i := range instances {
		out = append(out, api.Instance{
			Node: k.Node, Service: k.Service, Incarnation: i.Incarnation, Since: i.Since, FailureTimeout: i.FailureTimeout,
		})
	}
	slices.SortFunc(out, func(a, b api.Instance) int {
		return cmp.Or(strings.Compare(a.Node, b.Node), strings.Compare(a.Service, b.Service))
	})
	return out
}

// PoolList describes the pools, sorted by name.
func (s *State) PoolList() []api.Pool {
	counts := map[string]int{}
	for _, d := range s.Directories {
		if d.isListed() {
			counts[d.Name.Pool]++
		}
	}
	out := []api.Pool{}
	for name, p := range s.Pools {
		out = append(out, api.Pool{
			Pool: name, Mirroring: p.Mirroring, Directories: counts[name], Peers: len(p.Peers),
			Masters: max(p.Settings.Masters, 1), ScrubEvery: new(events.PoolConfigured(p.Settings).ScrubInterval().Seconds()),
		})
	}
	slices.SortFunc(out, func(a, b api.Pool) int { return strings.Compare(a.Pool, b.Pool) })
	return out
}

// DescribePool describes one pool. An unknown pool appears empty.
func (s *State) DescribePool(name string) api.Pool {
	for _, p := range s.PoolList() {
		if p.Pool == name {
			return p
		}
	}
	return api.Pool{Pool: name}
}

// DirectoryList describes the directories of a pool, or of all pools if pool is empty, sorted by name. It returns
// [fault.NotFound] if the pool does not exist.
func (s *State) DirectoryList(pool string, now events.Instant) ([]api.Directory, error) {
	if pool != "" && s.Pools[pool] == nil {
		return nil, NoPoolError(pool)
	}
	out := []api.Directory{}
	for id, d := range s.Directories {
		if d.isListed() && (pool == "" || d.Name.Pool == pool) {
			out = append(out, s.Describe(id, now))
		}
	}
	slices.SortFunc(out, func(a, b api.Directory) int {
		return cmp.Or(strings.Compare(a.Pool, b.Pool), strings.Compare(a.Path, b.Path))
	})
	return out, nil
}

// PeerList describes the peers of a pool, sorted by name. It returns [fault.NotFound] if the pool does not exist.
func (s *State) PeerList(pool string) ([]api.Peer, error) {
	p := s.Pools[pool]
	if p == nil {
		return nil, NoPoolError(pool)
	}
	out := []api.Peer{}
	for _, f := range p.Peers {
		out = append(out, APIPeer(f))
	}
	slices.SortFunc(out, func(a, b api.Peer) int {
		return cmp.Or(strings.Compare(a.Site, b.Site), strings.Compare(a.Peer, b.Peer))
	})
	return out, nil
}

// Describe describes a directory, which must exist.
func (s *State) Describe(id events.DirectoryID, now events.Instant) api.Directory {
	v := newView(s, id, now, "")
	decision := v.decide()
	out := api.Directory{
		ID: id, Pool: v.d.Name.Pool, Path: v.d.Name.Path, Name: v.d.Name.String(),
		Role: v.d.Intent.Role, Epoch: v.d.Mapping.Owner.Epoch, State: v.shownState(decision), MappedTo: v.d.Mapping.Owner.Node,
		Following: api.Following{
			Delay: v.d.Settings.Delay.Seconds(), TargetRPO: v.d.Settings.TargetRPO.Seconds(), Limit: v.d.Settings.SyncRate,
			Paused: v.d.Settings.Paused, AutoResync: v.d.Settings.AutoResync, KeepRemoved: v.d.Settings.KeepRemoved.Seconds(),
			Retain: max(v.d.Settings.Retain, 0).Seconds(),
		},
	}
	out.WhenAway = v.d.Journal.Synchronous
	out.SingleMaster = s.hasSingleMaster(v.d)
	out.Ended = v.d.End()
	out.ClonedFrom = v.d.ClonedFrom
	if v.d.IsDrill() {
		out.DrillSince = v.d.Created
	}
	if v.d.Mapping.Owner.Epoch > 0 {
		out.Role = v.d.Mapping.Owner.Role
		out.OldCopies = v.oldCopies()
	}
	if v.cluster != nil {
		out.Cluster = v.cluster.describe()
	}

	switch out.State {
	case "stalled":
		out.Reason = v.whyStalled()
	case "mapping":
	default:
		out.InstanceID = v.owner.incarnation()
		out.LastShuffled = api.UnixTime(float64(v.d.Mapping.Owner.At) / float64(time.Second))
	}

	// Another site promotes only if this directory is neither a primary nor Promoting, so there must be no gap between
	// the two. A promotion is proposed, then requested, and then given its seat. All three are facts of one stream, so no
	// gap appears, however far the stream of acknowledgements lags.
	becomingMaster := v.d.Intent.Role == events.Master && (v.changesRole() || v.isPromoting())
	out.Promoting = v.hasProposal() || becomingMaster
	if v.owner.hostAcquired() || decision.Status == Fencing {
		out.Node = v.d.Mapping.Owner.Node
	}

	out.Error = s.whyNameIsBlocked(v.d)
	if f := v.a.Owner.Failure; f != nil && (decision.Status != Associated || v.owner.failure() != nil) {
		out.Error, out.Diagnosis = hints.Decode(f.Code, f.Message, f.Diagnosis)
		if node := v.deadNodeWithNewestCopy(); node != "" {
			// Drop the failed node's hint. That node is unaware of the newest copy, and the replica that it suggests may have
			// less data.
			why := cmp.Or(out.Diagnosis.Cause, out.Error)
			out.Diagnosis = &hints.Diagnosis{Kind: string(f.Code)}
			out.Error = prose.Sprintf("%s; the newest copy is at node %s, which does not run its journal service: start it", why, node)
		}
	}
	return out
}

// deadNodeWithNewestCopy returns the node that has a primary's newest copy, if that node is down and the owner's seat
// is at another node. Otherwise it returns "". In that situation, a failure to open the directory concerns only an
// older or missing copy. The operator should start the returned node, and need not give up any data.
func (v *view) deadNodeWithNewestCopy() string {
	newest := v.d.Mapping.Owner.Node
	for node, rank := range v.a.Copies {
		if rank > v.a.Copies[newest] {
			newest = node
		}
	}
	_, alive := v.s.Instances[Key{newest, events.ServiceJournal}]
	if v.d.Mapping.Owner.Role != events.Master || newest == v.d.Mapping.Owner.Node || alive {
		return ""
	}
	return newest
}

// shownState returns the directory's state as the API names it, given the decision for the owner's seat. While the
// directory is being opened, the state is "resolving" if its node has hosted it before and has restarted, and "mapping"
// if the directory is new to the node.
func (v *view) shownState(d Decision) string {
	state := apiState(d)
	if state == "mapping" && v.owner.targetAlive() && v.owner.wasAcquired() {
		return "resolving"
	}
	return state
}

// wasAcquired reports whether any incarnation of the mapped instance has acquired the seat before.
func (v *seatView) wasAcquired() bool {
	for o, h := range v.occupancy.Hosts {
		if h.Acquired && (Key{o.Node, o.Service}) == v.key() {
			return true
		}
	}
	return false
}

// incarnation returns the ID of the incarnation (one run of a node's service) that should host the seat. If that
// service is not running, it returns the ID of the incarnation that received a request in the seat's current epoch, or
// "" if none did.
func (v *seatView) incarnation() string {
	if target, alive := v.target(); alive {
		return target.Incarnation
	}
	for _, r := range v.occupancy.Pending {
		if r.Assignment.Epoch == v.Epoch {
			return r.Assignment.Incarnation
		}
	}
	for _, h := range v.occupancy.Hosts {
		if h.Assignment.Epoch == v.Epoch {
			return h.Assignment.Incarnation
		}
	}
	return ""
}

// whyStalled explains why no live node can host the directory.
func (v *view) whyStalled() string {
	if v.s.isUnbuiltClone(v.d) {
		return noBuilderReason(v.d.ClonedFrom)
	}
	if v.cluster.placesOwner() {
		return "its owner at node " + v.owner.Node + " is gone, and no other master has a sound copy yet: start one of their nodes"
	}
	if v.primaryGraceEnd() > 0 {
		return "its only master is at node " + v.owner.Node + ", which fell silent: start it"
	}
	if v.nodeGraceEnd() > 0 {
		return "its primary is not heard, and its copy is at node " + v.owner.Node + ", which is gone: start it"
	}
	if _, alive := v.s.Instances[Key{v.originalNode(), events.ServiceReplayer}]; alive {
		return "its copy is at node " + v.owner.Node + ", which is gone, and the only other one has its original: start it, or remove this copy and add it again"
	}
	role := v.d.Intent.Role
	if v.mustDemote() { // a master must first end the ownership in the journal
		role = events.Master
	}
	return "no node runs the " + events.ServiceOf(role) + " service"
}

// apiState returns the API's name for a decision's status.
func apiState(d Decision) string {
	switch {
	case d.Stalled:
		return "stalled"
	case d.Status == Associated:
		return "mapped"
	case d.Status == Fencing:
		return "fencing"
	case d.Status == Shuffling:
		return "shuffling"
	case d.Status == Disassociating:
		return "unmapping"
	}
	return "mapping"
}

// APIPeer returns a peer in the form of the API.
func APIPeer(f events.PeerAdded) api.Peer {
	// A pairing key is a key that a site uses at only one peer, in place of its site key. PairingKeys is set if neither
	// site still logs in at the other with its site key.
	admitsOnlyPairingKey := f.PairingKeyOnly || f.Direction == events.ReceiveOnly
	dialsOnlyWithPairingKey := f.DialsWithPairingKey || f.Direction == events.SendOnly
	return api.Peer{
		Peer: f.Peer, Site: f.Site, URL: redact.URL(f.URL), Direction: f.Direction, Since: f.At,
		RemotePool: f.RemotePool, SameSite: f.SameSite, OwnAuthority: f.Authority != "", Bandwidth: f.Bandwidth,
		PairingKeys: admitsOnlyPairingKey && dialsOnlyWithPairingKey, Confined: f.Confined, AcceptRepairs: f.AcceptRepairs,
	}
}

// StallReason explains why no live node can host a directory.
func (s *State) StallReason(id events.DirectoryID, now events.Instant) string {
	return newView(s, id, now, "").whyStalled()
}

// DescribeCluster describes the copies of a directory, which need not have a cluster configuration.
func (s *State) DescribeCluster(id events.DirectoryID, now events.Instant) *api.Cluster {
	return s.clusterOf(id, now).describe()
}

// Summary returns an overview of the site's directories. It describes in full each directory that needs attention,
// because it is not being served normally, has an error or has unhealthy copies. The other directories are only
// counted, by node and service.
func (s *State) Summary(now events.Instant) api.Summary {
	out := api.Summary{Unusual: []api.Directory{}, Held: []api.Held{}, Copies: map[string]api.CopyCount{}}
	held := map[Key]int{}
	for id := range s.Directories {
		if !s.Directories[id].isListed() {
			continue
		}
		d := s.Describe(id, now)
		out.Copies[d.Pool] = out.Copies[d.Pool].Plus(d.CopyCount())
		if d.SingleMaster {
			out.SingleMasters = append(out.SingleMasters, d.Name)
		}
		clusterUnhealthy := d.Cluster != nil && !d.Cluster.Healthy()
		if d.State != "mapped" || d.Error != "" || clusterUnhealthy {
			out.Unusual = append(out.Unusual, d)
			continue
		}
		held[Key{d.Node, events.ServiceOf(d.Role)}]++
	}

	for k, n := range held {
		out.Held = append(out.Held, api.Held{Node: k.Node, Service: k.Service, Directories: n})
	}
	slices.SortFunc(out.Held, func(a, b api.Held) int {
		return cmp.Or(strings.Compare(a.Node, b.Node), strings.Compare(a.Service, b.Service))
	})
	slices.Sort(out.SingleMasters)
	slices.SortFunc(out.Unusual, func(a, b api.Directory) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// Counts are the figures of the map for metrics.
type Counts struct {
	States map[string]int // directories in each state of the API
	Pools  []api.Pool
	Old    map[string]OldCopies // by node
	// For directories with a cluster: how many have each outcome, and how many seats are in each state.
	Outcomes, Seats map[string]int
}

// OldCopies is the number and approximate size of the copies that a node retains without a seat.
type OldCopies struct {
	Copies int
	Bytes  uint64
}

// Count computes the figures for metrics. States without any directory are included as zero.
func (s *State) Count(at events.Instant) Counts {
	out := Counts{
		States:   map[string]int{"mapped": 0, "mapping": 0, "shuffling": 0, "unmapping": 0, "fencing": 0, "stalled": 0},
		Old:      map[string]OldCopies{},
		Outcomes: map[string]int{"agreed": 0, "absent": 0, "wait": 0, "no_quorum": 0, "error": 0},
		Seats:    map[string]int{"sound": 0, "absent": 0, "faulty": 0, "pending": 0, "gone": 0},
	}
	for k := range s.Instances {
		if k.Service == events.ServiceReplayer {
			out.Old[k.Node] = OldCopies{} // report zero too
		}
	}
	for id := range s.Directories {
		v := newView(s, id, at, "")
		out.States[apiState(v.decide())]++
		if v.cluster != nil {
			out.Outcomes[string(v.cluster.quorumResult().Outcome)]++
			for _, m := range v.cluster.members {
				out.Seats[string(m.state)]++
			}
		}
		for _, c := range v.oldCopies() {
			sum := out.Old[c.Node]
			out.Old[c.Node] = OldCopies{Copies: sum.Copies + 1, Bytes: sum.Bytes + c.Bytes}
		}
	}
	out.Pools = s.PoolList()
	return out
}
