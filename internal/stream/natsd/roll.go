package natsd

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/natsd/jsfile"
)

const (
	rollSubject = "tidemark.member.roll"
	// A replica is current while its leader has had contact with it within contactTimeout, and it lacks at most lagMax
	// entries: under writes the slower of two followers always lacks some.
	contactTimeout = 3 * time.Second
	lagMax         = 64
)

// rollCall is a member's request for the status of all members.
type rollCall struct {
	Removed []string `json:"removed,omitempty"`
	// Streams requests counts of the streams, which takes a while if there are thousands.
	Streams bool `json:"streams,omitempty"`
	// Logs requests the ends of the Raft logs.
	Logs bool `json:"logs,omitempty"`
	// Removing is set if the caller takes a step of a removal.
	Removing bool `json:"removing,omitempty"`
	// Stamped is set if the caller has stamped its store for the first time since its start.
	Stamped bool `json:"stamped,omitempty"`
	// Seen are the stamps that the caller remembers. It may leave to open its streams as soon as it has a reply.
	Seen map[string]stamp `json:"seen,omitempty"`
}

// report is a member's reply to a roll call. Only the leader of a group has the state of its followers.
type report struct {
	Node    string   `json:"node"`
	Zone    string   `json:"zone,omitempty"`
	Removed []string `json:"removed,omitempty"`
	Leader  bool     `json:"leader,omitempty"` // of the meta group
	Current bool     `json:"current,omitempty"`
	// Peers are the other servers of the meta group: names, which may be empty, by [jsfile.PeerID].
	Peers map[string]string `json:"peers,omitempty"`
	// Led counts the streams that the reporting server leads, by the [jsfile.PeerID] of each server with a replica. Short counts
	// those of them with too few current replicas, and Leaderless the server's streams that have no leader.
	Led        map[string]tally `json:"led,omitempty"`
	Short      int              `json:"short,omitempty"`
	Leaderless int              `json:"leaderless,omitempty"`
	// Stuck counts, by [jsfile.PeerID], the groups that it leads in which a server does not catch up.
	Stuck map[string]int `json:"stuck,omitempty"`
	// Unsound is why it cannot rely on its store, although it votes.
	Unsound string `json:"unsound,omitempty"`
	// Logs are the ends of its Raft logs. It is nil unless they were requested.
	Logs jsfile.LogEnds `json:"logs,omitzero"`
	storeStatus

	// Only the member itself has these.
	goals jsfile.LogEnds // see [roll.goals]
	data  string         // its data folder
}

// fresh reports whether a member has started without streams and has never followed a leader, so that its Raft vote
// does not count. A member learns the list in Members only when it follows a leader. A store of a release up to 0.2.0
// has neither that list nor a stamp, and is not fresh.
func (r report) fresh() bool { return r.Stamp != 0 && len(r.Members) == 0 }

// tally counts the streams that one server keeps.
type tally struct {
	Streams int `json:"streams"`
	Short   int `json:"short"`  // with fewer than [Replicas] current replicas
	Moving  int `json:"moving"` // on their way to other servers
}

// callRoll asks every connected cluster member for its status, and returns the reports of those that reply, including
// this member's. The request and the replies also spread two kinds of news: which servers were removed, and the latest
// stamp seen of each member. A stamp is a time that a member keeps advancing in its store, so that an older copy of the
// store can be detected.
func (m *Member) callRoll(ctx context.Context, r rollCall) ([]report, error) {
	reports, _, err := gather[report](ctx, m, rollSubject, m.withNews(r))
	for _, answered := range reports {
		m.hear(answered)
	}
	return reports, err
}

// withNews adds to a request what this member knows of the others.
func (m *Member) withNews(r rollCall) rollCall {
	r.Removed = append(r.Removed, m.removed()...)
	r.Seen = m.voter.currentStatus().Seen
	return r
}

// hear records the news in another member's report.
func (m *Member) hear(r report) {
	m.addRemoved(r.Removed)
	m.voter.hear(r.Seen)
	m.voter.hear(r.Heard)
	m.voter.hearGaps(r)
}

// answerRoll answers another member's request for this member's status. It first records the news in the request: the
// removed servers, and the latest stamps seen of each member (the times by which an older copy of a store is detected).
// The costly parts of the report are filled only if the request asks for them.
func (m *Member) answerRoll(request rollCall) report {
	m.addRemoved(request.Removed)
	m.voter.hear(request.Seen)
	if request.Removing { // a server is being removed, so the spreading of replicas over zones pauses
		now := time.Now()
		m.lastRemovalStep.Store(&now)
	}

	r := report{Node: m.cfg.Name, Zone: m.cfg.Cluster.Zone, Removed: m.removed(), storeStatus: m.voter.currentStatus()}
	if stuck := m.stuck.Load(); stuck != nil {
		r.Stuck = *stuck
	}
	if u := m.unsound.Load(); u != nil {
		r.Unsound = u.why
	}
	if request.Stamped { // the caller has just started and has written a new stamp, which this member should record soon
		m.voter.reviewSoon()
	}
	if request.Logs {
		r.Logs = m.voter.logEnds()
	}
	if !request.Streams {
		return r
	}

	r.Leader = m.srv().JetStreamIsLeader()
	r.Peers = map[string]string{}
	r.Led = map[string]tally{}
	r.Current = m.srv().Healthz(&server.HealthzOptions{}).Error == ""
	for id, peer := range m.meta().Peers {
		r.Peers[id] = peer.Name
	}
	for _, stream := range m.streams() {
		r.addStream(stream.Cluster)
	}
	return r
}

// streams returns the streams that this server keeps; none while JetStream is not running.
func (m *Member) streams() (all []server.StreamDetail) {
	if info, err := m.srv().Jsz(&server.JSzOptions{Account: jsfile.Account, Streams: true}); err == nil {
		for _, a := range info.AccountDetails {
			all = append(all, a.Streams...)
		}
	}
	return all
}

// addStream adds one stream of the reporting server to the counts in its report. group describes the stream's Raft
// group. Only the stream's leader knows which replicas are up to date. So only the leader counts the stream, once for
// each server that has a replica.
func (r *report) addStream(group *server.ClusterInfo) {
	if group == nil || group.Leader == "" {
		r.Leaderless++
		return
	}
	if group.Leader != r.Node {
		return
	}

	replicas := []string{jsfile.PeerID(r.Node)}
	current := 1
	for _, p := range group.Replicas {
		replicas = append(replicas, p.Peer)
		inContact := p.Active > 0 && p.Active < contactTimeout // zero: never
		if !p.Offline && !p.Pending && inContact && p.Lag <= lagMax {
			current++
		}
	}
	short := oneIf(current < Replicas)
	r.Short += short
	for _, id := range replicas {
		t := r.Led[id]
		t.Streams++
		t.Short += short
		t.Moving += oneIf(group.Desired != nil) // Desired is set while the stream moves to other servers
		r.Led[id] = t
	}
}

func oneIf(counts bool) int {
	if counts {
		return 1
	}
	return 0
}

// listHandler answers [api.ServerList]. It needs no quorum.
func (m *Member) listHandler() rpc.Handler {
	return api.ServerList.Handle(func(ctx context.Context, r api.ServerListRequest) (api.Servers, error) {
		if r.Troubles {
			return api.Servers{Troubles: m.Troubles()}, nil
		}
		return m.Servers(ctx)
	})
}

// ServeList answers [api.ServerList] for a member whose process cannot serve [Server.Handlers] yet, until stop is called.
func (s *Server) ServeList(ctx context.Context) (stop func(), err error) {
	nc, err := nats.Connect("", s.InProcess(), reconnecting)
	if err != nil {
		return nil, err
	}
	end, err := rpc.Serve(ctx, nc, s.cfg.Log, s.Member().listHandler())
	if err != nil {
		nc.Close()
		return nil, err
	}
	return func() { end(); nc.Close() }, nil
}

// Servers describes the cluster.
func (m *Member) Servers(ctx context.Context) (api.Servers, error) {
	return m.servers(ctx, rollCall{Streams: true})
}

// servers asks all members for their status with the request r, and merges the replies into a description of the
// cluster.
func (m *Member) servers(ctx context.Context, r rollCall) (api.Servers, error) {
	reports, err := m.callRoll(ctx, r)
	return serversOf(reports), m.retryIfStopping(err)
}

// retryIfStopping turns the cancellation that a stopping server causes into an error that makes the client retry at
// another server. Other errors pass unchanged.
func (m *Member) retryIfStopping(err error) error {
	if errors.Is(err, context.Canceled) {
		return fault.New(fault.NotReady, "node %s is stopping: ask again", m.cfg.Name)
	}
	return err
}

// serversOf merges the members' status reports into one description of the cluster. The report of the cluster's leader
// defines which servers are members. If there is no leader, every server named in any report counts as a member.
func serversOf(reports []report) api.Servers {
	all := api.Servers{Servers: []api.Server{}}
	members := map[string]string{} // only the keys count: the ids of the members
	names := map[string]string{}   // by id
	hasLeader := slices.ContainsFunc(reports, func(r report) bool { return r.Leader })
	for _, r := range reports {
		for _, node := range slices.Concat(slices.Collect(maps.Values(r.Peers)), r.Removed, []string{r.Node}) {
			names[jsfile.PeerID(node)] = node
		}
		if r.Leader || !hasLeader {
			maps.Copy(members, r.Peers)
			members[jsfile.PeerID(r.Node)] = r.Node
		}
		all.Removed = append(all.Removed, r.Removed...)
		all.Short += r.Short
		all.Leaderless = max(all.Leaderless, r.Leaderless)
	}
	slices.Sort(all.Removed)
	all.Removed = slices.Compact(all.Removed)

	for id := range members {
		s := api.Server{ID: id, Node: names[id]}
		for _, r := range reports {
			t := r.Led[id]
			s.Streams += t.Streams
			s.Short += t.Short
			s.Moving += t.Moving
			if r.Node == s.Node {
				s.Zone = r.Zone
				s.Online = true
				s.Current = r.Current
				s.Leader = r.Leader
			}
		}
		all.Servers = append(all.Servers, s)
	}
	slices.SortFunc(all.Servers, func(a, b api.Server) int { return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.ID, b.ID)) })
	return all
}

// stuckTimeout is how long a follower that lacks committed entries may store none before it is reported.
const stuckTimeout = 15 * time.Second

// follower is one server in one Raft group.
type follower struct{ group, peer string }

// stall records since when a follower that lacks committed entries has been at an index.
type stall struct {
	index uint64
	since time.Time
}

// stalls are the stalls in the groups that a server leads. Only the leader can detect them: a follower whose catch-up
// keeps failing has applied all that it knows to be committed, and reports itself healthy.
type stalls map[follower]stall

// next returns the followers that lack committed entries in the Raft groups that this server leads, each with the time
// since which it has made no progress. before is the result for the previous sample, and groups is the new sample.
func (before stalls) next(groups map[string]server.RaftzGroup, now time.Time) stalls {
	after := stalls{}
	for name, g := range groups {
		for id, peer := range g.Peers {
			if g.State != server.Leader.String() || peer.LastReplicatedIndex >= g.Committed {
				continue
			}
			f := follower{name, id}
			if s, ok := before[f]; ok && s.index == peer.LastReplicatedIndex {
				after[f] = s
			} else {
				after[f] = stall{index: peer.LastReplicatedIndex, since: now}
			}
		}
	}
	return after
}

// stuck returns, for each server by its peer id, the number of Raft groups in which it has lagged without progress for
// at least stuckTimeout.
func (before stalls) stuck(now time.Time) map[string]int {
	counts := map[string]int{}
	for f, s := range before {
		if now.Sub(s.since) >= stuckTimeout {
			counts[f.peer]++
		}
	}
	return counts
}

// watchFollowers periodically looks for servers that lag without progress in the Raft groups that this server leads,
// and stores their counts for this member's status reports. It runs until ctx ends.
func (m *Member) watchFollowers(ctx context.Context) {
	var stalled stalls
	for wait.Sleep(ctx, storeCheckInterval) {
		stalled = stalled.next(m.groups(), time.Now())
		stuck := stalled.stuck(time.Now())
		m.stuck.Store(&stuck)
	}
}

// Troubles returns the problems of the cluster's running servers, without making a request. For the other servers it
// uses the reports from the last periodic exchange of status. This server's own status is current.
func (m *Member) Troubles() []api.ServerTrouble {
	m.voter.mu.Lock()
	all := slices.Clone(m.voter.roll)
	m.voter.mu.Unlock()
	for i, r := range all {
		if r.Node == m.cfg.Name {
			all[i] = m.answerRoll(rollCall{})
		}
	}
	return all.troubles()
}

// troubles returns an entry for each cluster member that needs the operator's attention. Such a member withholds its
// Raft vote, cannot rely on its store, does not catch up with its leaders, or keeps a store that it has given up in its
// quarantine folder.
func (all roll) troubles() (found []api.ServerTrouble) {
	for _, r := range all {
		t := api.ServerTrouble{Node: r.Node, Unsound: r.Unsound}
		if r.Withheld {
			t.Withheld = r.Reason
			t.Advice = r.Advice
		} else {
			for _, leader := range all {
				t.Stuck += leader.Stuck[jsfile.PeerID(r.Node)]
			}
		}
		for _, folder := range r.Quarantined {
			switch {
			case isUnrepaired(folder):
				t.Unrepaired = folder
			case quarantinedAs(folder, diverged):
				t.Diverged = append(t.Diverged, folder)
			case quarantinedAs(folder, damaged):
				t.Damaged = append(t.Damaged, folder)
			default:
				t.Older = append(t.Older, folder)
			}
		}
		storeInTrouble := t.Withheld != "" || t.Unsound != ""
		if storeInTrouble || t.Stuck > 0 || len(r.Quarantined) > 0 {
			found = append(found, t)
		}
	}
	slices.SortFunc(found, func(a, b api.ServerTrouble) int { return strings.Compare(a.Node, b.Node) })
	return found
}
