package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/workload"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/status/overview"
)

const (
	writersPerImage = 8
	writesPerFlush  = 64
	readSize        = 1 << 20
)

// writers write the workload to east over NBD: one connection for each image, several
// writes in flight on each.
type writers struct {
	demo    *mirrorDemo
	conns   []*nbdclient.Conn
	began   time.Time
	writing time.Duration // total time spent writing
	stop    atomic.Bool   // tells the writers to return
	killed  atomic.Bool   // east has been killed, so errors are expected
}

func (d *mirrorDemo) dialWriters(ctx context.Context) (*writers, error) {
	w := &writers{demo: d, began: time.Now()}
	for i := range demoImages {
		conn, err := d.dial(ctx, d.east, i)
		if err != nil {
			w.close()
			return nil, err
		}
		w.conns = append(w.conns, conn)
	}
	return w, nil
}

// dial opens an image, and retries while its directory has no host.
func (d *mirrorDemo) dial(ctx context.Context, s *demoSite, image int) (*nbdclient.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	name := events.ImageName{DirectoryName: d.directory, Image: demoImage(image)}.String()
	for {
		conn, err := nbdclient.Dial(ctx, "unix", s.socket(), name)
		if err == nil {
			return conn, nil
		}
		if !wait.Sleep(ctx, pollInterval) {
			return nil, fault.New(fault.Timeout, "%s: %w", s.name, err)
		}
	}
}

func (w *writers) close() {
	gone, cancel := context.WithCancel(context.Background())
	cancel() // east was killed, so skip the NBD disconnect
	for _, c := range w.conns {
		_ = c.Close(gone)
	}
}

// writeTo writes until the given total of bytes is acknowledged, and then flushes.
func (w *writers) writeTo(ctx context.Context, bytes uint64) error {
	failed := w.start(ctx)
	err := w.watch(ctx, bytes, failed)
	w.stop.Store(true)
	for e := range failed {
		err = cmp.Or(err, e)
	}
	if err != nil {
		return err
	}
	for _, c := range w.conns {
		if err := w.flush(ctx, c); err != nil {
			return err
		}
	}
	return nil
}

// writeUntilKilled calls kill while the writers are still writing, once the given total of bytes is acknowledged.
func (w *writers) writeUntilKilled(ctx context.Context, bytes uint64, kill func()) error {
	failed := w.start(ctx)
	err := w.watch(ctx, bytes, failed)
	w.killed.Store(true)
	kill()
	for e := range failed { // until all writers have noticed
		err = cmp.Or(err, e)
	}
	return err
}

// start starts the writers. The returned channel carries their errors, and is closed when all have returned.
func (w *writers) start(ctx context.Context) <-chan error {
	w.stop.Store(false)
	failed := make(chan error, len(w.conns)*writersPerImage)
	var working sync.WaitGroup
	for image, conn := range w.conns {
		for range writersPerImage {
			working.Go(func() {
				if err := w.write(ctx, image, conn); err != nil && !w.killed.Load() {
					failed <- fmt.Errorf("write to %s at east: %w", demoImage(image), err)
				}
			})
		}
	}
	go func() {
		working.Wait()
		close(failed)
	}()
	return failed
}

// write is one of the writers of an image.
func (w *writers) write(ctx context.Context, image int, conn *nbdclient.Conn) error {
	load := w.demo.load
	buffer := make([]byte, demoBlocksMax*workload.BlockSize)
	for n := 1; !w.stop.Load(); n++ {
		next, ok := load.Begin(image)
		if !ok {
			if !wait.Sleep(ctx, time.Millisecond) {
				return ctx.Err()
			}
			continue
		}
		data := buffer[:next.Bytes()]
		load.Data(next, data)
		if err := conn.WriteAt(ctx, data, next.Offset(), false); err != nil {
			return err
		}
		load.Acknowledge(next, time.Since(w.began))
		if n%writesPerFlush == 0 {
			if err := w.flush(ctx, conn); err != nil {
				return err
			}
		}
	}
	return nil
}

func (w *writers) flush(ctx context.Context, conn *nbdclient.Conn) error {
	begun := w.demo.load.BeginFlush()
	if err := conn.Flush(ctx); err != nil {
		return err
	}
	// Writes on other connections count too, because a flush covers the whole directory.
	w.demo.load.EndFlush(begun)
	return nil
}

// watch waits until the given total of bytes is acknowledged. It returns early if a writer fails or progress stops.
func (w *writers) watch(ctx context.Context, bytes uint64, failed <-chan error) error {
	began, moved := time.Now(), time.Now()
	defer func() { w.writing += time.Since(began) }()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for last := int64(-1); ; {
		_, written := w.demo.load.Written()
		w.demo.progress.Update(uint64(written), w.demo.size)
		if uint64(written) >= bytes {
			return nil
		}
		if written != last {
			last, moved = written, time.Now()
		}
		if time.Since(moved) > w.demo.timeout {
			return fault.New(fault.Timeout, "east does not acknowledge writes any more, after %s", overview.Size(uint64(written)))
		}
		select {
		case err, open := <-failed:
			if open {
				return err
			}
			return errors.New("all writers have ended")
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
	}
}

// verify reads both images of a site and checks them against the workload. opened is when the first image became
// readable.
func (d *mirrorDemo) verify(ctx context.Context, s *demoSite, writable bool) (verdict workload.Verdict, opened time.Time, err error) {
	verifier := d.load.Verify()
	for i := range demoImages {
		conn, err := d.dial(ctx, s, i)
		if err != nil {
			return verdict, opened, err
		}
		if opened.IsZero() {
			opened = time.Now()
			d.progress.Begin("checking " + s.name)
		}
		err = d.observe(ctx, verifier, i, demoImages, conn)
		if err == nil && writable && conn.ReadOnly() {
			err = errors.New("it takes no writes")
		}
		if err = errors.Join(err, conn.Close(ctx)); err != nil {
			return verdict, opened, fmt.Errorf("read %s at %s: %w", demoImage(i), s.name, err)
		}
	}
	return verifier.Verdict(), opened, nil
}

// observe feeds the content of one image to the verifier. images is their total number, for the progress display.
func (r *runner) observe(ctx context.Context, verifier *workload.Verifier, image int, images uint64, conn *nbdclient.Conn) error {
	buffer := make([]byte, readSize)
	total := conn.Size() * images
	for offset := uint64(0); offset < conn.Size(); {
		part := buffer[:min(readSize, conn.Size()-offset)]
		if err := conn.ReadAt(ctx, part, offset); err != nil {
			return err
		}
		verifier.Observe(image, offset, part)
		offset += uint64(len(part))
		r.progress.Update(uint64(image)*conn.Size()+offset, total)
	}
	return nil
}
