package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

// rawEntries is how many blocks the raw baseline packs into one message.
const rawEntries = 32

// Append measures how fast a directory accepts writes, without NBD. It compares Tidemark with a baseline that only
// publishes messages of 32 blocks to JetStream, one at a time, whereas Tidemark also applies the writes to an image.
//
// It returns two results, in each of which both sides give the same guarantee. In "logged", an acknowledged write
// survives a crash of the process, and is synced soon after. In "safe", an acknowledged write survives a power loss.
func Append(ctx context.Context, o Options) ([]Result, error) {
	o, remove, err := makeWorkFolder(o)
	if err != nil {
		return nil, err
	}
	defer remove()
	p, err := newLocalSite(ctx, o, "product")
	if err != nil {
		return nil, err
	}
	defer p.stop()
	dev, err := p.open(ctx)
	if err != nil {
		return nil, err
	}
	var results []Result
	for _, safe := range []bool{false, true} {
		raw, stop, err := startBaseline(ctx, o, safe)
		if err != nil {
			return nil, err
		}
		name, what := "append, logged", "raw publish of 32 blocks a message, its log synced as often as the product's"
		if safe {
			name = "append, safe"
			what = "raw publish of 32 blocks a message, synced by the server (sync_always)"
		}
		product := func(ctx context.Context) (float64, error) { return submit(ctx, o, dev, safe) }
		r, err := runPaired(ctx, o, Result{Name: name, Unit: "writes/s", What: what}, product, raw)
		stop()
		if err != nil {
			return nil, err
		}
		results = append(results, r)
	}
	return results, dev.Close(ctx)
}

// startBaseline starts a NATS server for the baseline, which publishes blocks to JetStream without Tidemark. If safe is
// set, the server syncs every message. The first returned function runs one round and returns blocks per second, and
// the second stops the server.
func startBaseline(ctx context.Context, o Options, safe bool) (func(context.Context) (float64, error), func(), error) {
	mode := natsd.SyncFiles
	if safe {
		mode = natsd.SyncAlways
	}
	server, b, err := newServer(ctx, o, "raw-"+string(mode), mode)
	if err != nil {
		return nil, nil, err
	}
	stop := func() {
		b.Close()
		server.Stop()
	}
	log, err := b.OpenLog(ctx, events.Stream{Name: "RAW", Subjects: []string{"raw"}})
	if err != nil {
		stop()
		return nil, nil, err
	}

	var last uint64
	round := func(ctx context.Context) (float64, error) {
		ctx, cancel := context.WithCancel(ctx)
		syncing := make(chan error, 1)
		go func() { syncing <- syncOften(ctx, log) }()
		n, err := publish(ctx, o, log, &last)
		cancel()
		return float64(n*rawEntries) / o.Duration.Seconds(), errors.Join(err, <-syncing)
	}
	return round, stop, nil
}

// syncOften syncs a log as often as the applier does when clients never flush, until ctx ends.
func syncOften(ctx context.Context, log *bus.Log) error {
	for range wait.Every(ctx, applier.SyncDelayMax) {
		if err := log.Sync(ctx); err != nil && ctx.Err() == nil {
			return err
		}
	}
	return nil
}

// publish appends messages of rawEntries blocks to a log for o.Duration, one at a time, and returns how many it
// appended. It keeps the sequence number of the log's last message in *last.
func publish(ctx context.Context, o Options, log *bus.Log, last *uint64) (int, error) {
	msg := make([]byte, rawEntries*o.Block)
	n := 0
	for end := time.Now().Add(o.Duration); time.Now().Before(end); n++ {
		seq, err := log.Append(ctx, "raw", msg, *last)
		if err != nil {
			return n, err
		}
		*last = seq
	}
	return n, nil
}

// submit keeps o.Depth random writes in flight for o.Duration, and returns writes per second. If safe is set, each
// write is acknowledged only once it is durable.
func submit(ctx context.Context, o Options, dev nbd.Device, safe bool) (float64, error) {
	block := make([]byte, o.Block)
	blocks := o.Size / uint64(o.Block)
	slots := make(chan error, o.Depth) // a write takes a slot, and returns it with its result
	for range o.Depth {
		slots <- nil
	}
	var writes int
	for end := time.Now().Add(o.Duration); time.Now().Before(end); writes++ {
		if err := <-slots; err != nil {
			return 0, fmt.Errorf("write: %w", err)
		}
		dev.Write(ctx, block, rand.Uint64N(blocks)*uint64(o.Block), safe, func(err error) { slots <- err })
	}
	for range o.Depth { // the writes that are still in flight
		if err := <-slots; err != nil {
			return 0, fmt.Errorf("write: %w", err)
		}
	}
	return float64(writes) / o.Duration.Seconds(), nil
}

func createImage(ctx context.Context, b *bus.Bus, size uint64) error {
	return api.ImageCreate.Do(ctx, api.ToHost(b.Conn(), benchDirectory), api.ImageCreateRequest{Image: "disk0", Size: size})
}
