package natsd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

func TestCrowded(t *testing.T) {
	zones := map[string]string{"a1": "a", "a2": "a", "b1": "b", "c1": "c", "x": "", "y": ""}
	for replicas, want := range map[string]string{
		"a1 b1 c1":   "",
		"b1 a2 a1":   "a2c",
		"a1 a2 away": "",
		"x y a1":     "",
	} {
		if node, free, found := findZoneMove(strings.Fields(replicas), zones); node+free != want || found != (want != "") {
			t.Errorf("%s: %q to %q", replicas, node, free)
		}
	}
	delete(zones, "c1")
	if node, _, found := findZoneMove([]string{"a1", "a2", "b1"}, zones); found {
		t.Errorf("%s is moved, with no zone to go to", node)
	}
}

func TestReplicasGoToDifferentZones(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	servers := members(t, "Left", "Left", "Middle", "Right")
	js := must(connectLocal(servers[0]))(t).js
	cfg := jetstream.StreamConfig{Name: "S", Replicas: Replicas, Placement: &jetstream.Placement{Tags: []string{"!" + nodeTag("n4")}}}
	var made time.Time
	until(t, "the stream is made without the third zone", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
		defer cancel()
		s, err := js.CreateStream(ctx, cfg)
		if err == nil {
			made = s.CachedInfo().Created
		}
		return err
	})
	cfg.Placement = nil
	until(t, "it has a message, and may be anywhere", func(ctx context.Context) error {
		if _, err := js.Publish(ctx, "S", nil, jetstream.WithMsgID("once")); err != nil {
			return err
		}
		_, err := js.UpdateStream(ctx, cfg)
		return err
	})
	until(t, "it is in three zones", func(ctx context.Context) error {
		var replicas []string
		for _, s := range servers {
			s.Member().spread(ctx)
			if held := s.Member().streams(); len(held) == 1 && held[0].State.Msgs == 1 && held[0].Created.Equal(made) {
				replicas = append(replicas, s.cfg.Cluster.Zone)
			}
		}
		if !slices.Equal(replicas, []string{"Left", "Middle", "Right"}) {
			return fmt.Errorf("it is kept in %v", replicas)
		}
		return nil
	})
	leaver := servers[Replicas]
	until(t, "the server that is to leave leads, and so is not expelled while it runs", func(ctx context.Context) error {
		if leaver.srv().JetStreamIsLeader() {
			return nil
		}
		to := server.JSApiLeaderStepdownRequest{Placement: &server.Placement{Preferred: "n4"}}
		return errors.Join(errors.New("another leads"), leaver.Member().requestLeader(ctx, server.JSApiLeaderStepDown, to))
	})
	until(t, "the only server of a zone can leave", func(ctx context.Context) error {
		left, err := servers[0].Member().Remove(ctx, api.ServerRemoval{Node: "n4"})
		for _, s := range servers[:Replicas] {
			s.Member().spread(ctx)
		}
		select {
		case <-leaver.Member().Removed():
			leaver.Stop() // as its process does
		default:
		}
		if !left.Done {
			all, unlisted := servers[0].Member().Servers(ctx)
			return errors.Join(fmt.Errorf("%+v is left, and the servers stand so: %+v", left, all), err, unlisted)
		}
		return nil
	})
}
