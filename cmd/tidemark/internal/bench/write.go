package bench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"tidemark/internal/nbd"
	"tidemark/internal/nbd/nbdclient"
)

// Write measures writes through NBD over a unix socket: the rate with Depth in flight, and the latency of a single
// write with its flush. It has no baseline: NBD servers without a journal are external programs, which package compare
// measures.
func Write(ctx context.Context, o Options) ([]Result, error) {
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
	listener, err := net.Listen("unix", filepath.Join(o.Dir, "nbd"))
	if err != nil {
		return nil, err
	}
	serving, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		ended <- nbd.New(nbd.Config{Exports: p.journal.Exports(), Log: o.Log}).Serve(serving, listener)
	}()
	results, err := writeThrough(ctx, o, listener.Addr().String())
	stop()
	if serveErr := <-ended; err == nil {
		err = serveErr
	}
	return results, err
}

// writeThrough measures the rate and the latency of writes to the NBD server at a unix socket, and returns the medians
// of the rounds.
func writeThrough(ctx context.Context, o Options, socket string) ([]Result, error) {
	conn, err := nbdclient.Dial(ctx, "unix", socket, benchImage)
	if err != nil {
		return nil, err
	}
	var rates, latencies []float64
	for range o.Rounds {
		rate, err := writeRate(ctx, o, conn)
		if err != nil {
			return nil, err
		}
		latency, err := flushLatency(ctx, o, conn)
		if err != nil {
			return nil, err
		}
		rates = append(rates, rate)
		latencies = append(latencies, latency)
	}
	return []Result{
		{Name: fmt.Sprintf("write, %d in flight", o.Depth), Product: median(rates), Unit: "writes/s"},
		{Name: "write and flush, one at a time, median", Product: median(latencies), Unit: "us"},
	}, conn.Close(ctx)
}

// writeRate keeps Depth writes in flight for one round, and returns writes per second.
func writeRate(ctx context.Context, o Options, conn *nbdclient.Conn) (float64, error) {
	var wait sync.WaitGroup
	counts := make([]int, o.Depth)
	failures := make([]error, o.Depth)
	end := time.Now().Add(o.Duration)
	for worker := range o.Depth {
		wait.Go(func() {
			block := make([]byte, o.Block)
			for time.Now().Before(end) && failures[worker] == nil {
				failures[worker] = conn.WriteAt(ctx, block, o.randomOffset(), false)
				counts[worker]++
			}
		})
	}
	wait.Wait()
	total := 0
	for worker, err := range failures {
		if err != nil {
			return 0, err
		}
		total += counts[worker]
	}
	return float64(total) / o.Duration.Seconds(), nil
}

// flushLatency returns the median time of a write with its flush, in microseconds.
func flushLatency(ctx context.Context, o Options, conn *nbdclient.Conn) (float64, error) {
	block := make([]byte, o.Block)
	var times []float64
	for end := time.Now().Add(o.Duration); time.Now().Before(end); {
		start := time.Now()
		if err := conn.WriteAt(ctx, block, o.randomOffset(), false); err != nil {
			return 0, err
		}
		if err := conn.Flush(ctx); err != nil {
			return 0, err
		}
		times = append(times, float64(time.Since(start).Nanoseconds())/1e3)
	}
	slices.Sort(times)
	return times[len(times)/2], nil
}

// randomOffset returns the offset of a random block of the image.
func (o Options) randomOffset() uint64 {
	return rand.Uint64N(o.Size/uint64(o.Block)) * uint64(o.Block)
}
