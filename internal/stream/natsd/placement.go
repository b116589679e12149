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

// nextRemovalStep returns the next step in removing node, and the work that remains. It refuses an unknown node, and a
// removal without a leader or that would leave too few servers.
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
		return awaitRemoval, left, fault.New(fault.NotFound, "the site has no NATS server called %q: see `tidemark cluster nodes`", node)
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

// expel, on the meta leader, takes removed servers out of the meta group, including one that has rejoined it. NATS
// moves their streams to other servers. A leader is not among its own peers, so a removed leader has to stop (see
// [Member.Removed]), and its successor expels it.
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

// requestRemoval has the meta leader evacuate or remove a server.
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

// findZoneMove returns the first of a stream's servers that shares its zone with another, and a zone without a replica
// to move it to. zones maps the running servers to their zones: nothing is found while one of the stream's servers is
// down.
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

// spread starts to move replicas that share a zone into zones without one, for the streams that this server leads.
func (m *Member) spread(ctx context.Context) {
	if m.srv().NumRemotes() < Replicas { // every server has a replica of every stream
		return
	}
	reports, err := m.callRoll(ctx, rollCall{})
	if err != nil {
		return
	}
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
		moves += oneIf(s.Cluster.Desired != nil)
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
