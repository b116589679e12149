package bus

import (
	"context"
	"errors"
	"math"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

const (
	// storeTime bounds the question how much room a server has: who asks waits for it.
	storeTime = 500 * time.Millisecond
	// storePause is for how long a server that did not answer is not asked again.
	storePause = 5 * time.Second
	// storeSilence is the same for one that never has: its users may not ask, perhaps.
	storeSilence = 10 * time.Minute
)

// WatchStore adds the storage of a server to disks that another process runs. A Tidemark
// process tells how much its disk has free. Any other server tells what the account may store,
// and no more: of its disk, or of a limit for all accounts, nothing is known before it refuses.
func (b *Bus) WatchStore(disks *diskspace.Disks) {
	s := &store{bus: b}
	disks.AddLog(b.storeName(), s.look)
}

// serverName names the server for a person.
func (b *Bus) serverName() string { return "the NATS server at " + b.nc.ConnectedUrlRedacted() }

// storeName names the place where the server keeps streams.
func (b *Bus) storeName() string { return "the storage of " + b.serverName() }

// store is what is known of a server's room. It is used by one at a time.
type store struct {
	bus      *Bus
	limits   []diskspace.Limit // as last told
	answered bool
	next     time.Time // when it may be asked
}

// look never fails: whoever cannot tell is found out by an append.
func (s *store) look() ([]diskspace.Limit, error) {
	if now := time.Now(); !now.Before(s.next) {
		ctx, cancel := context.WithTimeout(context.Background(), storeTime)
		defer cancel()
		limits, err := s.ask(ctx)
		switch {
		case err == nil:
			s.limits, s.answered = limits, true
		case s.answered || !errors.Is(err, context.DeadlineExceeded):
			s.next = now.Add(storePause)
		default:
			s.next = now.Add(storeSilence)
		}
	}
	return s.limits, nil
}

func (s *store) ask(ctx context.Context) ([]diskspace.Limit, error) {
	info, err := rpc.Call[api.LogInfoReply](ctx, s.bus.nc, api.LogInfo, api.Nothing{})
	switch {
	case err == nil && len(info.Limits) > 0:
		return info.Limits, nil
	case err == nil && info.DiskBytes > 0: // the second release reports only bytes
		return []diskspace.Limit{{Unit: diskspace.Bytes, Free: info.DiskFree, Total: info.DiskBytes}}, nil
	case err == nil: // the first release does not report its disk
		return nil, nil
	case !rpc.Nobody(err):
		return nil, err
	}
	account, err := s.bus.js.AccountInfo(ctx)
	if err != nil {
		return nil, err
	}
	free, total := roomOf(account, s.bus.Replicas())
	return []diskspace.Limit{{Unit: diskspace.Bytes, Free: free, Total: total}}, nil
}

// roomOf returns how much an account may store in streams of so many replicas. What it has used counts every replica,
// and so does its limit, unless it has one for each number of replicas (a tier).
func roomOf(account *jetstream.AccountInfo, replicas int) (free, total uint64) {
	used, limit := account.Store, account.Limits.MaxStore/int64(replicas)
	if tier, ok := account.Tiers["R"+strconv.Itoa(replicas)]; ok {
		used, limit = tier.Store, tier.Limits.MaxStore
	}
	if limit <= 0 {
		return math.MaxInt64, 0
	}
	return uint64(limit) - min(used/uint64(replicas), uint64(limit)), uint64(limit)
}
