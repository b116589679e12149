package check

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"tidemark/e2e/sim/world"
	"tidemark/internal/nbd/nbdclient"
)

const (
	// What the manual promises a directory that writes less than an equal share of the link.
	lightLagMax   = 5 * time.Second
	lightFlushMax = time.Second
	// A trickle overwrites one place, which the model does not know. Each write begins with its number.
	trickleOffset   = 256 << 10
	trickleBytesMax = 16 << 10
	trickleInterval = 100 * time.Millisecond // or less, if the rate needs that
)

// Trickle is a light load: small writes with FUA, which do not compress.
type Trickle struct {
	From *world.Host // serves the images
	To   *world.Site // has their replicas
	Rate uint64      // bytes per second, to each image
	For  time.Duration
}

// trickler writes to one image, and watches its replica.
type trickler struct {
	Trickle

	image      string
	first      uint64      // the number of its first write
	answered   []time.Time // when each write was
	lag, flush time.Duration
}

// Trickle starts a trickle to each image of a scope. The result waits for their end, and reports if a write took too long
// to be flushed or to reach the replica.
func (c *Checker) Trickle(scope string, load Trickle) (finish func() error) {
	var all []*trickler
	var running sync.WaitGroup
	var errs []error
	for _, im := range c.imagesIn(scope) {
		t := &trickler{Trickle: load, image: im.name, first: uint64(c.world.Now().UnixNano())}
		all = append(all, t)
		running.Go(func() {
			err := t.run()
			errs = append(errs, err)
		})
	}
	return func() error {
		running.Wait()
		if len(all) == 0 {
			return fmt.Errorf("%s has no image", scope)
		}
		var lag, flush time.Duration
		for _, t := range all {
			lag = max(lag, t.lag)
			flush = max(flush, t.flush)
		}
		found := fmt.Sprintf("the trickle to %s has lagged by up to %s, and a flush has taken up to %s",
			scope, lag.Round(10*time.Millisecond), flush.Round(10*time.Millisecond))
		if lag > lightLagMax || flush > lightFlushMax {
			c.fail(unshared, "%s", found)
		}
		c.world.Logf("checker", "%s", found)
		return errors.Join(errs...)
	}
}

func (t *trickler) run() error {
	ctx, cancel := context.WithTimeout(context.Background(), t.For+StepTimeout)
	defer cancel()
	disk, err := t.From.Dial(ctx, world.NBD, t.image)
	if err != nil {
		return err
	}
	defer disconnect(disk)
	replica, err := t.dialReplica(ctx)
	if err != nil {
		return err
	}
	defer disconnect(replica)
	end := time.Now().Add(t.For)
	watched := make(chan error, 1)
	go func() { watched <- t.watch(ctx, replica, end) }()
	return errors.Join(t.write(ctx, disk, end), <-watched)
}

func (t *trickler) dialReplica(ctx context.Context) (replica *nbdclient.Conn, err error) {
	err = errDown
	for _, node := range t.To.RunningNodes() {
		if err != nil {
			replica, err = node.Dial(ctx, world.NBD, t.image)
		}
	}
	return replica, err
}

func (t *trickler) write(ctx context.Context, disk *nbdclient.Conn, end time.Time) error {
	data := make([]byte, min(max(t.Rate/uint64(time.Second/trickleInterval), 8), trickleBytesMax))
	interval := time.Duration(len(data)) * time.Second / time.Duration(t.Rate)
	for time.Sleep(rand.N(interval)); time.Now().Before(end); {
		for i := range data {
			data[i] = byte(rand.Uint32())
		}
		binary.BigEndian.PutUint64(data, t.first+uint64(len(t.answered)))
		began := time.Now()
		if err := disk.WriteAt(ctx, data, trickleOffset, true); err != nil {
			return err
		}
		t.answered = append(t.answered, time.Now())
		t.flush = max(t.flush, time.Since(began))
		time.Sleep(interval - time.Since(began))
	}
	return nil
}

// watch measures the lag by reading the replica, so it does not depend on what the site says.
func (t *trickler) watch(ctx context.Context, replica *nbdclient.Conn, end time.Time) error {
	for number := make([]byte, 8); time.Now().Before(end); time.Sleep(trickleInterval) {
		if err := replica.ReadAt(ctx, number, trickleOffset); err != nil {
			return err
		}
		arrived := max(binary.BigEndian.Uint64(number)+1, t.first) - t.first
		if arrived < uint64(len(t.answered)) {
			t.lag = max(t.lag, time.Since(t.answered[arrived]))
		}
	}
	return nil
}
