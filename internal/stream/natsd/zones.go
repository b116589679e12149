package natsd

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

// NATS can demand that the replicas of a stream lie in different zones (JetStreamUniqueTag), but then makes no stream
// where there are too few zones, which no node knows when it starts. So it places streams as it likes, and the leader
// of each moves what shares a zone. A replica is given up only when its successor has caught up.
const (
	spreadEvery = 10 * time.Second
	// movesMax is how many of the streams that one server leads are on their way at a time.
	movesMax = 8
	// removalQuiet is how long nothing is spread after a step of a removal: it would go back to the server that leaves.
	removalQuiet = 30 * time.Second
)

func zoneTag(zone string) string { return "zone:" + zone }

// crowded returns the first keeper of a stream that shares its zone with another, and a zone that has none. zones
// are those of the servers that run, by name: nothing is moved while a keeper is away.
func crowded(keepers []string, zones map[string]string) (node, free string, found bool) {
	held := map[string]int{}
	for _, keeper := range keepers {
		zone, runs := zones[keeper]
		if !runs {
			return "", "", false
		}
		held[zone]++
	}
	i := slices.IndexFunc(keepers, func(keeper string) bool { return zones[keeper] != "" && held[zones[keeper]] > 1 })
	for zone := range maps.Values(zones) { // in no order, so that the streams go to all that are free
		if i >= 0 && zone != "" && held[zone] == 0 {
			return keepers[i], zone, true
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
	if asked := m.removalAsked.Load(); err != nil || asked != nil && time.Since(*asked) < removalQuiet {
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
		var keepers []string
		for _, p := range s.Cluster.Replicas {
			keepers = append(keepers, p.Name)
		}
		node, zone, found := crowded(append(keepers, m.cfg.Name), zones) // a follower goes: that needs no election
		if !found || s.Cluster.Desired != nil || moves >= movesMax {
			continue
		}
		moves++
		move := server.JSApiMetaServerStreamMoveRequest{Server: node, Tags: []string{zoneTag(zone)}}
		if err := m.askLeader(ctx, fmt.Sprintf(server.JSApiServerStreamMoveT, account, s.Name), move); err != nil {
			m.cfg.Log.Warn("two replicas of a stream stay in one zone for now", "stream", s.Name, "zone", zones[node], "error", err)
			return
		}
	}
}
