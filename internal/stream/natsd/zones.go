package natsd

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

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

// crowded returns the first server of a stream that shares its zone with another, and a zone without a replica. zones
// are those of the running servers, by name: nothing is moved while one of the stream's servers is down.
func crowded(replicas []string, zones map[string]string) (node, free string, found bool) {
	held := map[string]int{}
	for _, name := range replicas {
		zone, runs := zones[name]
		if !runs {
			return "", "", false
		}
		held[zone]++
	}
	i := slices.IndexFunc(replicas, func(name string) bool { return zones[name] != "" && held[zones[name]] > 1 })
	for zone := range maps.Values(zones) { // in random order, to spread the streams over all free zones
		if i >= 0 && zone != "" && held[zone] == 0 {
			return replicas[i], zone, true
		}
	}
	return "", "", false
}

// spread begins to move replicas of the streams that this server leads to zones that have none.
func (m *Member) spread(ctx context.Context) {
	if m.server.NumRemotes() < Replicas { // each server keeps everything
		return
	}
	reports, err := m.callRoll(ctx, rollCall{})
	if request := m.lastRemovalStep.Load(); err != nil || request != nil && time.Since(*request) < removalGrace {
		return
	}
	zones := map[string]string{}
	for _, r := range reports {
		if !slices.Contains(r.Removed, r.Node) {
			zones[r.Node] = r.Zone
		}
	}
	led := slices.DeleteFunc(m.streams(), func(s server.StreamDetail) bool { return s.Cluster == nil || s.Cluster.Leader != m.cfg.Name })
	moves := 0
	for _, s := range led {
		moves += one(s.Cluster.Desired != nil)
	}
	for _, s := range led {
		var replicas []string
		for _, p := range s.Cluster.Replicas {
			replicas = append(replicas, p.Name)
		}
		node, zone, found := crowded(append(replicas, m.cfg.Name), zones) // prefer to move a follower: that needs no election
		if !found || s.Cluster.Desired != nil || moves >= movesMax {
			continue
		}
		moves++
		move := server.JSApiMetaServerStreamMoveRequest{Server: node, Tags: []string{zoneTag(zone)}}
		if err := m.requestLeader(ctx, fmt.Sprintf(server.JSApiServerStreamMoveT, account, s.Name), move); err != nil {
			m.cfg.Log.Warn("two replicas of a stream stay in one zone for now", "stream", s.Name, "zone", zones[node], "error", err)
			return
		}
	}
}
