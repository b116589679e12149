package bus

import (
	"math"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func TestVouched(t *testing.T) {
	t.Parallel()
	const lately, long, never = time.Millisecond, 2 * time.Second, 0
	for name, c := range map[string]struct {
		replicas int
		leader   string
		others   map[string]time.Duration
		want     bool
	}{
		"one replica":            {1, "n1", nil, true},
		"all follow":             {3, "n1", map[string]time.Duration{"n2": lately, "n3": lately}, true},
		"one is away":            {3, "n1", map[string]time.Duration{"n2": long, "n3": lately}, true},
		"a dead one is replaced": {3, "n1", map[string]time.Duration{"n2": long, "n3": lately, "n4": never}, true},
		"cut off":                {3, "n1", map[string]time.Duration{"n2": long, "n3": long}, false},
		"never heard of them":    {3, "n1", map[string]time.Duration{"n2": never, "n3": never}, false},
		"no leader":              {3, "", map[string]time.Duration{"n2": lately, "n3": lately}, false},
		"a follower answers":     {3, "n2", map[string]time.Duration{"n2": lately, "n3": lately}, false},
	} {
		info := &jetstream.StreamInfo{Config: jetstream.StreamConfig{Replicas: c.replicas}, Cluster: &jetstream.ClusterInfo{Leader: c.leader}}
		for other, active := range c.others {
			info.Cluster.Replicas = append(info.Cluster.Replicas, &jetstream.PeerInfo{Name: other, Active: active})
		}
		if got := fromCurrentLeader(info); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestRoomOfAnAccount(t *testing.T) {
	t.Parallel()
	limited := jetstream.Tier{Store: 300, Limits: jetstream.AccountLimits{MaxStore: 900}}
	for name, c := range map[string]struct {
		account  jetstream.AccountInfo
		replicas int
		free     uint64
	}{
		"no limit":       {jetstream.AccountInfo{Tier: jetstream.Tier{Limits: jetstream.AccountLimits{MaxStore: -1}}}, 3, math.MaxInt64},
		"one replica":    {jetstream.AccountInfo{Tier: limited}, 1, 600},
		"three replicas": {jetstream.AccountInfo{Tier: limited}, 3, 200},
		"their own tier": {jetstream.AccountInfo{Tiers: map[string]jetstream.Tier{"R3": limited}}, 3, 800},
	} {
		if free, _ := accountSpace(&c.account, c.replicas); free != c.free {
			t.Errorf("%s: %d free, want %d", name, free, c.free)
		}
	}
}
