package bus

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/memory"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Space is the disks that journals and images are written to: a [*diskspace.Disks].
type Space interface {
	// Check returns an error while there is no space for a use.
	Check(u diskspace.Use) error
	// CheckLog is Check for data that is written only to a log.
	CheckLog(u diskspace.Use) error
	// Fits returns an error if adding bytes to logs would leave too little space for data.
	Fits(bytes uint64) error
	// Account returns an account for one directory's bytes in flight; it may be nil.
	Account() *diskspace.Account
	// Wrote counts bytes that were written without being in an account.
	Wrote(bytes int)
	Sparing
}

// Sparing reports the spare disk space that a journal's history and background work may use.
type Sparing interface {
	// Spare returns how many more bytes history may use.
	Spare() uint64
	// SpareBackground returns how many bytes background work could still add to images.
	SpareBackground() uint64
	// FitsBackground returns an error unless background work may add the given number of bytes.
	FitsBackground(bytes uint64) error
	// Freed reports that space was freed.
	Freed()
}

// Resources are the disks and the memory of a process. Its logs and its images draw on the same ones.
type Resources struct {
	Space  Space            // its refusals match [ErrFull]
	Disks  *diskspace.Disks // what Space measures; nil if no disks are watched
	Memory *memory.Guard    // nil if there is no limit
}

// Resources returns what the bus was configured with, for a service that must share it.
func (b *Bus) Resources() Resources {
	disks, _ := b.cfg.Space.(*diskspace.Disks)
	return Resources{Space: b.space, Disks: disks, Memory: b.cfg.Memory}
}

// errFullSpace makes the refusals of a [Space] match [ErrFull], so that callers treat a full disk like a full log.
type errFullSpace struct{ Space }

func (s errFullSpace) Check(u diskspace.Use) error    { return asErrFull(s.Space.Check(u)) }
func (s errFullSpace) CheckLog(u diskspace.Use) error { return asErrFull(s.Space.CheckLog(u)) }
func (s errFullSpace) Fits(bytes uint64) error        { return asErrFull(s.Space.Fits(bytes)) }
func (s errFullSpace) FitsBackground(n uint64) error  { return asErrFull(s.Space.FitsBackground(n)) }

func asErrFull(err error) error {
	if err != nil {
		return fmt.Errorf("%w: %w", ErrFull, err)
	}
	return nil
}

// checkLogSpace returns [ErrFull] while a log's disk has no space even for recovery. Callers check it before they
// write, because JetStream stops storing messages after a write to a full disk, until it restarts.
func (b *Bus) checkLogSpace() error { return b.space.CheckLog(diskspace.Recovery) }

// checkPurgeSpace returns [ErrFull] if a single server in this process has no space for a purge. The server writes a
// record for each message that it drops from a block, and deadlocks if the disk takes only a part of them. The disks of
// other servers are not known here.
func (b *Bus) checkPurgeSpace() error {
	if _, embedded := b.syncer.(pinner); !embedded || b.clustered() {
		return nil
	}
	b.space.Freed() // makes the check below measure the free space again
	return b.checkLogSpace()
}

const (
	// spaceQueryTimeout bounds the request for a server's free space, which blocks the caller.
	spaceQueryTimeout = 500 * time.Millisecond
	// spaceRetryDelay is the wait after a server did not reply.
	spaceRetryDelay = 5 * time.Second
	// spaceDeniedDelay is the wait if the server has never replied: the user may lack the permission.
	spaceDeniedDelay = 10 * time.Minute
)

// WatchStore makes disks also track the free space of a NATS server that runs in another process. If a Tidemark process
// embeds that server, it reports the free space of its disk. Any other server reports only the limit of our account. A
// full disk there, or a limit shared by all accounts, shows only when the server refuses a write.
func (b *Bus) WatchStore(disks *diskspace.Disks) {
	s := &serverSpace{bus: b}
	disks.AddLog(b.storeName(), s.poll)
}

// serverName names the server in messages.
func (b *Bus) serverName() string { return "the NATS server at " + b.nc.ConnectedUrlRedacted() }

// storeName names the place where the server keeps streams.
func (b *Bus) storeName() string { return "the storage of " + b.serverName() }

// serverSpace caches a server's free space. It is not safe for concurrent use.
type serverSpace struct {
	bus      *Bus
	limits   []diskspace.Limit // as last reported
	answered bool
	next     time.Time // earliest time of the next request
}

// poll returns the NATS server's storage limits and free space. If the request fails, poll returns the last known
// values, and keeps doing so until the next attempt is due. It never returns an error: if the server is full without
// having reported that, an append will detect it.
func (s *serverSpace) poll() ([]diskspace.Limit, error) {
	if now := time.Now(); !now.Before(s.next) {
		ctx, cancel := context.WithTimeout(context.Background(), spaceQueryTimeout)
		defer cancel()
		limits, err := s.query(ctx)
		switch {
		case err == nil:
			s.limits = limits
			s.answered = true
		case s.answered || !errors.Is(err, context.DeadlineExceeded):
			s.next = now.Add(spaceRetryDelay)
		default: // the server has never replied, so this user may lack the permission to ask
			s.next = now.Add(spaceDeniedDelay)
		}
	}
	return s.limits, nil
}

// query requests the limits from the Tidemark process that embeds the server, or else those of the JetStream account.
func (s *serverSpace) query(ctx context.Context) ([]diskspace.Limit, error) {
	info, err := api.LogInfo.Call(ctx, api.ToSite(s.bus.nc), api.Nothing{})
	switch {
	case err == nil:
		return info.Limits, nil
	case !rpc.IsNoResponder(err):
		return nil, err
	}
	account, err := s.bus.js.AccountInfo(ctx)
	if err != nil {
		return nil, err
	}
	free, total := accountSpace(account, s.bus.Replicas())
	return []diskspace.Limit{{Unit: diskspace.Bytes, Free: free, Total: total}}, nil
}

// accountSpace returns the free and total bytes that a JetStream account has for streams with the given number of
// replicas, counted per replica. If there is no limit, total is zero and free is huge.
//
// The server counts every replica in the account's usage and in its general limit, so both are divided by the number of
// replicas. An account may instead have a tier, a separate limit for each number of replicas, which is not divided.
func accountSpace(account *jetstream.AccountInfo, replicas int) (free, total uint64) {
	used := account.Store
	limit := account.Limits.MaxStore / int64(replicas)
	if tier, ok := account.Tiers["R"+strconv.Itoa(replicas)]; ok {
		used = tier.Store
		limit = tier.Limits.MaxStore
	}
	if limit <= 0 {
		return math.MaxInt64, 0
	}
	usedPerReplica := used / uint64(replicas)
	total = uint64(limit)
	return total - min(usedPerReplica, total), total
}
