package natsd

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/stream/natsd/jsfile"
)

// removalStep is the next step in the removal of a server. It follows from the cluster's state, so any node can resume
// an interrupted removal.
type removalStep int

const (
	awaitRemoval removalStep = iota // NATS is still working
	evacuate                        // move its streams away while it still serves them
	dismiss                         // have all members record its removal; the leader then expels it
	removalDone
)

// nextRemovalStep returns the next step in removing a node's NATS server from the cluster, and the work that remains. A
// running server is first evacuated: its streams move to other servers. It is then dismissed: all members record its
// removal. awaitRemoval means that there is nothing to do but wait. nextRemovalStep returns an error if the node is
// unknown, the cluster has no leader, or too few servers would remain.
func nextRemovalStep(all api.Servers, node string) (removalStep, api.Removing, error) {
	var leaving *api.Server // nil if node is no member, or not any more
	others := 0             // the other servers that run
	othersCurrent := true
	moving := 0
	for _, s := range all.Servers {
		if s.ID == jsfile.PeerID(node) {
			leaving = &s
		} else if s.Online {
			others++
			othersCurrent = othersCurrent && s.Current
			moving = max(moving, s.Moving)
		}
	}
	dismissed := slices.Contains(all.Removed, node)
	left := api.Removing{Short: max(all.Short+all.Leaderless, moving)}
	if leaving != nil {
		left.Streams = leaving.Streams
	}

	switch {
	case !slices.ContainsFunc(all.Servers, func(s api.Server) bool { return s.Leader }):
		return awaitRemoval, left, fault.New(fault.NoQuorum,
			"the site's nodes have no leader: a majority of them must run for one to be removed")
	case leaving == nil && !dismissed:
		return awaitRemoval, left, fault.New(fault.NotFound, "the site has no NATS server called %q: see `%s`", node, hints.Command("cluster", "nodes"))
	case leaving == nil && left.Short == 0 && othersCurrent:
		left.Done = true
		return removalDone, left, nil
	case dismissed:
		return awaitRemoval, left, nil
	case others < Replicas:
		return awaitRemoval, left, fault.New(fault.Busy,
			"without %s the site has %d nodes that run, and needs %d: first start another with a new --node, an empty --data and the --cluster-join of the others",
			node, others, Replicas)
	case !leaving.Online: // it cannot be evacuated
		return dismiss, left, nil
	case leaving.Streams == 0 && all.Leaderless == 0 && othersCurrent: // its evacuation is complete
		return dismiss, left, nil
	case leaving.Moving < leaving.Streams:
		return evacuate, left, nil
	}
	return awaitRemoval, left, nil
}

// Remove takes the next step of a server's removal, and returns what is left to do.
func (m *Member) Remove(ctx context.Context, r api.ServerRemoval) (api.Removing, error) {
	all, err := m.servers(ctx, rollCall{Streams: true, Removing: true})
	if err != nil {
		return api.Removing{}, err
	}
	step, left, err := nextRemovalStep(all, r.Node)
	switch {
	case err != nil || r.Check: // take no step
	case step == evacuate:
		err = m.requestRemoval(ctx, server.JSApiEvacuateServer, r.Node)
	case step == dismiss:
		_, err = m.callRoll(ctx, rollCall{Removed: []string{r.Node}})
	}
	return left, m.retryIfStopping(err) // this server stops if it is the one that was dismissed
}

// expel takes the servers that are recorded as removed out of the cluster's Raft membership, even if one has rejoined
// since. NATS then moves their streams to other servers. Only the cluster's leader acts here, and it cannot expel
// itself. So a removed leader has to stop (see [Member.Removed]), and the next leader expels it.
func (m *Member) expel(ctx context.Context) {
	for _, node := range m.removed() {
		_, isMember := m.meta().Peers[jsfile.PeerID(node)]
		if !isMember || !m.srv().JetStreamIsLeader() {
			continue
		}
		if err := m.requestRemoval(ctx, server.JSApiRemoveServer, node); err != nil {
			m.cfg.Log.Debug("a removed node is still a member", "node", node, "error", err)
		}
	}
}

// requestRemoval asks the cluster's leader to evacuate a node's server or to remove it, depending on subject.
func (m *Member) requestRemoval(ctx context.Context, subject, node string) error {
	if err := m.requestLeader(ctx, subject, map[string]string{"peer_id": jsfile.PeerID(node)}); err != nil {
		return fault.New(fault.Timeout, "the leader of the site's nodes has not released %s: %w", node, err)
	}
	return nil
}

// requestLeader sends a request to the meta leader.
func (m *Member) requestLeader(ctx context.Context, subject string, request any) error {
	data, err := json.Marshal(request)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	msg, err := m.system.RequestWithContext(ctx, subject, data)
	if err != nil {
		return err
	}
	var reply server.ApiResponse
	if err := json.Unmarshal(msg.Data, &reply); err != nil {
		return err
	}
	return reply.ToError()
}

// NATS can require that the replicas of a stream lie in different zones (JetStreamUniqueTag), but then creates no
// stream if there are too few zones, which no node knows when it starts. So NATS places streams freely, and each
// stream's leader moves the replicas that share a zone. A replica is dropped only when its successor has caught up.
const (
	spreadInterval = 10 * time.Second
	// movesMax is how many of the streams that one server leads move at a time.
	movesMax = 8
	// removalGrace is how long nothing is spread after a step of a removal: replicas would move back to the leaving
	// server.
	removalGrace = 30 * time.Second
)

func zoneTag(zone string) string { return "zone:" + zone }

// findZoneMove looks for a way to spread a stream over more zones. replicas names the stream's servers, and zones maps
// each running server to its zone. It returns the first of the stream's servers that shares its zone with another of
// them, and a zone that has no replica yet. found is false if there is no such pair, or if one of the stream's servers
// is down.
func findZoneMove(replicas []string, zones map[string]string) (node, free string, found bool) {
	held := map[string]int{}
	for _, name := range replicas {
		zone, runs := zones[name]
		if !runs {
			return "", "", false
		}
		held[zone]++
	}

	sharesZone := func(name string) bool { return zones[name] != "" && held[zones[name]] > 1 }
	i := slices.IndexFunc(replicas, sharesZone)
	if i < 0 {
		return "", "", false
	}
	for zone := range maps.Values(zones) { // in random order, to spread the streams over all free zones
		if zone != "" && held[zone] == 0 {
			return replicas[i], zone, true
		}
	}
	return "", "", false
}

// spread improves the placement of the streams that this server leads. If two replicas of a stream share a zone and
// another zone has none, it starts to move one replica there. At most movesMax streams move at a time.
func (m *Member) spread(ctx context.Context) {
	if m.srv().NumRemotes() < Replicas { // every server has a replica of every stream
		return
	}
	reports, err := m.callRoll(ctx, rollCall{})
	if err != nil {
		return
	}
	// While a server is being removed, spreading would move replicas back to it.
	if lastStep := m.lastRemovalStep.Load(); lastStep != nil && time.Since(*lastStep) < removalGrace {
		return
	}

	zones := map[string]string{}
	for _, r := range reports {
		if !slices.Contains(r.Removed, r.Node) {
			zones[r.Node] = r.Zone
		}
	}

	notLedHere := func(s server.StreamDetail) bool { return s.Cluster == nil || s.Cluster.Leader != m.cfg.Name }
	led := slices.DeleteFunc(m.streams(), notLedHere)
	moves := 0 // in progress
	for _, s := range led {
		moves += oneIf(s.Cluster.Desired != nil) // Desired is set while a stream moves to other servers
	}

	for _, s := range led {
		replicas := lists.Map(s.Cluster.Replicas, func(p *server.PeerInfo) string { return p.Name })
		node, zone, found := findZoneMove(append(replicas, m.cfg.Name), zones) // prefer to move a follower: that needs no election
		if !found || s.Cluster.Desired != nil || moves >= movesMax {
			continue
		}
		moves++
		move := server.JSApiMetaServerStreamMoveRequest{Server: node, Tags: []string{zoneTag(zone)}}
		if err := m.requestLeader(ctx, fmt.Sprintf(server.JSApiServerStreamMoveT, jsfile.Account, s.Name), move); err != nil {
			m.cfg.Log.Warn("two replicas of a stream stay in one zone for now", "stream", s.Name, "zone", zones[node], "error", err)
			return
		}
	}
}
