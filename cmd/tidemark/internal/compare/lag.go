package compare

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/internal/base/wait"
	"tidemark/internal/nbd/nbdclient"
)

const (
	// ProbeBytes is the size of a probe's image.
	ProbeBytes = smallBlock
	// A probe writes every probeWriteInterval, and reads every probeReadInterval.
	probeWriteInterval = 10 * time.Millisecond
	probeReadInterval  = 2 * time.Millisecond
)

// Probe is a small image in the directory that fio writes to, at the primary and at a replica.
//
// It holds a counter. A replica applies writes in order, so the value there tells which of them have arrived. The
// writes do not wait for the replica: a stall of one second then counts as a second's samples, not as one.
type Probe struct{ Primary, Replica Export }

// measure writes to the probe's image at the primary until ended is closed. It returns how long each write took to
// appear at the replica, in ascending order.
func (p Probe) measure(ctx context.Context, ended <-chan struct{}) ([]time.Duration, error) {
	primary, err := p.Primary.Dial(ctx)
	if err != nil {
		return nil, fmt.Errorf("measure the lag: %w", err)
	}
	defer primary.Close(ctx)
	replica, err := p.Replica.Dial(ctx)
	if err != nil {
		return nil, fmt.Errorf("measure the lag: %w", err)
	}
	defer replica.Close(ctx)
	lags, err := measureLags(ctx, primary, replica, ended)
	if err != nil {
		return nil, fmt.Errorf("measure the lag: %w", err)
	}
	return lags, nil
}

// measureLags writes an increasing counter to an image at the primary until ended is closed. Meanwhile it reads the
// same image at the replica, until the replica shows the last value. For each write, it returns the time from the
// acknowledgement to the value's appearance at the replica, in ascending order.
func measureLags(ctx context.Context, primary, replica *nbdclient.Conn, ended <-chan struct{}) ([]time.Duration, error) {
	start, err := readCounter(ctx, primary)
	if err != nil {
		return nil, err
	}

	var acknowledged, seen []time.Time // for each write
	var writes atomic.Int64            // their number, set after the last one
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		block := make([]byte, ProbeBytes)
		for more := true; more; more = wait.Sleep(ctx, probeWriteInterval) && !wait.Fired(ended) {
			binary.BigEndian.PutUint64(block, start+uint64(len(acknowledged))+1)
			if err := primary.WriteAt(ctx, block, 0, false); err != nil {
				return err
			}
			acknowledged = append(acknowledged, time.Now())
		}
		writes.Store(int64(len(acknowledged)))
		return nil
	})
	group.Go(func() error {
		for wait.Sleep(ctx, probeReadInterval) {
			counter, err := readCounter(ctx, replica)
			if err != nil {
				return err
			}
			now := time.Now()
			for start+uint64(len(seen)) < counter {
				seen = append(seen, now)
			}
			if total := writes.Load(); total > 0 && int64(len(seen)) >= total {
				return nil
			}
		}
		return ctx.Err()
	})
	if err := group.Wait(); err != nil {
		return nil, err
	}

	lags := make([]time.Duration, len(acknowledged))
	for i := range lags {
		lags[i] = max(0, seen[i].Sub(acknowledged[i]))
	}
	slices.Sort(lags)
	return lags, nil
}

func readCounter(ctx context.Context, conn *nbdclient.Conn) (uint64, error) {
	var counter [8]byte
	err := conn.ReadAt(ctx, counter[:], 0)
	return binary.BigEndian.Uint64(counter[:]), err
}
