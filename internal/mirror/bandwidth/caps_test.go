package bandwidth

import (
	"context"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/base/wait"
)

// Each pair of numbers is a node's feeds and syncs, in percent of the cap.
func TestShares(t *testing.T) {
	const all = 1e6
	for name, c := range map[string]struct{ demand, want []float64 }{
		"feeds alone":         {[]float64{all, 0}, []float64{100, 0}},
		"syncs alone":         {[]float64{0, all}, []float64{0, 100}},
		"both":                {[]float64{all, all}, []float64{75, 25}},
		"feeds come first":    {[]float64{60, all}, []float64{60, 40}},
		"a slow sync":         {[]float64{all, 10}, []float64{90, 10}},
		"at different nodes":  {[]float64{all, 0, 0, all, 0, all}, []float64{75, 0, 0, 12.5, 0, 12.5}},
		"a node needs little": {[]float64{all, 0, all, 0, 10, 0}, []float64{45, 0, 45, 0, 10, 0}},
	} {
		synctest.Test(t, func(t *testing.T) {
			for i, got := range shares(t.Context(), c.demand) {
				if math.Abs(got-c.want[i]) > 2 {
					t.Errorf("%s: lane %d gets %.1f%%, want %v", name, i, got, c.want)
				}
			}
		})
	}
}

// A node with three busy directories gets three times as much as a node with one.
func TestNodesShareByTheirFeeds(t *testing.T) {
	one, three := report{Used: rates{Feeds: 100}, Queued: 1}, report{Used: rates{Feeds: 100}, Queued: 3}
	light := report{Used: rates{Feeds: 20}}
	if a, b := allot(120, one, []report{three, light}), allot(120, three, []report{light, one}); a.Feeds != 25 || b.Feeds != 75 {
		t.Errorf("they get %v and %v", a.Feeds, b.Feeds)
	}
}

func shares(ctx context.Context, demand []float64) (percent []float64) {
	const limit, part, seconds = 1 << 20, 32 << 10, 60
	ctx, cancel := context.WithTimeout(ctx, seconds*time.Second)
	defer cancel()
	var nodes []*Caps
	var lanes []*Lane
	for i := range len(demand) / 2 {
		nodes = append(nodes, New(fmt.Sprint("node", i), func() map[string]uint64 { return map[string]uint64{"east": limit} }))
		feeds, syncs := nodes[i].Lanes("east")
		lanes = append(lanes, feeds, syncs)
	}
	got := make([]atomic.Int64, len(lanes))
	var running sync.WaitGroup
	for i, lane := range lanes {
		running.Go(func() {
			for began := time.Now(); demand[i] > 0 && lane.Take(ctx, part) == nil; {
				due := float64(got[i].Add(part)) / (limit * demand[i] / 100)
				wait.Sleep(ctx, time.Duration(due*float64(time.Second))-time.Since(began))
			}
		})
	}
	for range wait.Every(ctx, interval) {
		for _, from := range nodes {
			reports, _ := from.adjust()
			for _, to := range nodes {
				for _, r := range reports {
					to.record(r)
				}
			}
		}
	}
	running.Wait()
	for i := range got {
		percent = append(percent, 100*float64(got[i].Load())/seconds/limit)
	}
	return percent
}

// A resync reserves a whole part for each object, and most objects bring few bytes.
func TestRefund(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lane, began := NewLane(1000), time.Now()
		for range 100 {
			if err := lane.Take(t.Context(), 100); err != nil {
				t.Fatal(err)
			}
			lane.Refund(90)
		}
		if took := time.Since(began).Round(step); took != time.Second {
			t.Errorf("1000 bytes have taken %s", took)
		}
	})
}
