package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/workload"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// mirrorDemo is one run of the demo with two sites.
type mirrorDemo struct {
	*runner
	east, west *site
	directory  events.DirectoryName
	load       *workload.Workload
	result     mirrorResult
}

// mirrorResult is the result of the demo with two sites. Its JSON keys are a stable interface.
type mirrorResult struct {
	OK       bool            `json:"ok"`
	Size     uint64          `json:"size_bytes"`
	Images   int             `json:"images"`
	Writes   int             `json:"acknowledged_writes"`
	Bytes    int64           `json:"acknowledged_bytes"`
	Seconds  float64         `json:"writing_seconds"`
	CatchUp  float64         `json:"catch_up_seconds"`
	Promoted float64         `json:"promotion_seconds"` // from the kill to the first read at west
	Restart  float64         `json:"restart_seconds"`   // of east, to the first read
	West     dataCheck       `json:"west"`
	East     dataCheck       `json:"east"`
	Position events.Position `json:"west_position"`
}

// runMirror runs the demo with two sites. It kills the primary site, east, while a client writes, and promotes the
// replica site, west. It then checks the data of west, and that of east after a restart.
func runMirror(ctx context.Context, r *runner) (outcome, error) {
	r.progress.Begin(fmt.Sprintf("mirroring %s between two sites in %s", quantity.Size(r.size), r.folder))
	load, perImage := r.newLoad(demoImages)
	d := &mirrorDemo{
		runner: r, east: r.sites[0], west: r.sites[1], load: load,
		directory: events.DirectoryName{Pool: demoPool, Path: "/prod/db"}, result: mirrorResult{Size: r.size, Images: demoImages},
	}
	err := d.run(ctx, perImage)
	return d.result, err
}

// run runs all steps of the demo with two sites, and fills in d.result. east is the primary site, and west is its
// replica. perImage is the size of each image.
func (d *mirrorDemo) run(ctx context.Context, perImage uint64) error {
	if err := d.setUp(ctx, perImage); err != nil {
		return err
	}
	w, err := d.dialWriters(ctx)
	if err != nil {
		return err
	}
	defer w.close()

	beforeCatchUp := d.size - d.size/4
	d.progress.Begin("writing to east")
	if err := w.writeTo(ctx, beforeCatchUp); err != nil {
		return err
	}
	d.progress.Begin("waiting for west to catch up")
	if err := d.catchUp(ctx); err != nil {
		return err
	}
	d.progress.Begin("killing east in mid-write")
	if err := w.writeUntilKilled(ctx, d.size, d.east.kill); err != nil {
		return err
	}
	d.result.Seconds = w.writing.Seconds()
	d.result.Writes, d.result.Bytes = d.load.Written()

	if err := d.failOver(ctx); err != nil {
		return err
	}
	if err := d.restart(ctx); err != nil {
		return err
	}
	d.result.OK = d.result.West.OK && d.result.East.OK
	return nil
}

// setUp starts both sites, makes them peers, and makes west follow east's directory.
func (d *mirrorDemo) setUp(ctx context.Context, perImage uint64) error {
	ctx, cancel := context.WithTimeout(ctx, 2*d.timeout)
	defer cancel()
	for _, s := range []*site{d.east, d.west} {
		d.progress.Begin("starting site " + s.name)
		if err := s.start(ctx); err != nil {
			return err
		}
		if err := api.PoolCreate.Do(ctx, s.client, api.Pool{Pool: demoPool}); err != nil {
			return fmt.Errorf("%s: create the pool: %w", s.name, err)
		}
	}
	d.progress.Begin("creating two images at east, and their replicas at west")
	for i := range demoImages {
		name := events.ImageName{DirectoryName: d.directory, Image: demoImage(i)}
		if _, err := d.east.client.CreateImage(ctx, name, perImage, 0); err != nil {
			return fmt.Errorf("create image %s: %w", name, err)
		}
	}
	return follow(ctx, d.east.client, d.west.client, d.directory)
}

// follow makes two sites peers for a directory's pool, and makes the replica site mirror that directory. The pool must
// exist at both sites.
func follow(ctx context.Context, primary, replica *admin.Client, directory events.DirectoryName) error {
	for _, site := range []*admin.Client{primary, replica} {
		if err := api.MirrorEnable.Do(ctx, site, api.Pool{Pool: directory.Pool}); err != nil {
			return fmt.Errorf("enable mirroring: %w", err)
		}
	}
	token, err := api.PeerToken.Call(ctx, primary, api.PeerTokenRequest{Pool: directory.Pool, Expires: time.Hour})
	if err != nil {
		return fmt.Errorf("create a token: %w", err)
	}
	request := api.PeerImportRequest{Pool: directory.Pool, Token: token.Token, Direction: events.ReceiveAndSend}
	if err := api.PeerImport.Do(ctx, replica, request); err != nil {
		return fmt.Errorf("import the token: %w", err)
	}
	if err := api.MirrorAdd.Do(ctx, replica, api.Track{DirectoryName: directory}); err != nil {
		return fmt.Errorf("follow %s: %w", directory, err)
	}
	return nil
}

// catchUp waits until the replica site, west, has reached the journal position of the primary site, east. It fails if
// west makes no progress for d.timeout.
func (d *mirrorDemo) catchUp(ctx context.Context) error {
	began := time.Now()
	lastProgress := time.Now()
	var last overview.Mirror
	for {
		states, err := d.west.client.MirrorStates(ctx, []string{d.directory.String()})
		if err != nil {
			return fmt.Errorf("west: %w", err)
		}
		west := states[0]
		if west.State == "split_brain" {
			return prose.Errorf("west: %s: %s", west.State, west.Error)
		}
		if west.State == "replaying" && west.Entries == 0 { // west knows of no lag, but east may have newer entries
			source, err := d.east.client.MirrorStates(ctx, []string{d.directory.String()})
			if err != nil {
				return fmt.Errorf("east: %w", err)
			}
			if source[0].Position == west.Position {
				d.result.CatchUp = time.Since(began).Seconds()
				return nil
			}
		}

		progressed := west.Position != last.Position || west.State != last.State || west.Progress != nil
		if progressed {
			lastProgress = time.Now()
			last = west
		}
		if time.Since(lastProgress) > d.timeout {
			return fault.New(fault.Timeout, "west does not catch up: %s at %s, lagging by %d entries (%s)",
				west.State, west.Position, west.Entries, west.Error)
		}
		if !wait.Sleep(ctx, pollInterval) {
			return ctx.Err()
		}
	}
}

// failOver promotes the replica site, west, by force after the primary has been killed. It records how long that took,
// and whether west's images hold a prefix of the writes.
func (d *mirrorDemo) failOver(ctx context.Context) error {
	d.progress.Begin("promoting west")
	killed := time.Now()
	limited, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	if _, err := d.west.client.Promote(limited, d.directory, true); err != nil {
		return fmt.Errorf("promote west: %w", err)
	}
	states, err := d.west.client.MirrorStates(limited, []string{d.directory.String()})
	if err != nil {
		return fmt.Errorf("west: %w", err)
	}
	d.result.Position = states[0].Position
	found, opened, err := d.verify(ctx, d.west, true)
	if err != nil {
		return err
	}
	d.result.Promoted = opened.Sub(killed).Seconds()
	d.result.West = newDataCheck(found, found.Prefix())
	return nil
}

// restart starts the killed primary site, east, again. It records how long that took, and whether east's images hold
// every acknowledged write.
func (d *mirrorDemo) restart(ctx context.Context) error {
	d.progress.Begin("starting east again")
	began := time.Now()
	limited, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	if err := d.east.start(limited); err != nil {
		return err
	}
	found, opened, err := d.verify(ctx, d.east, false)
	if err != nil {
		return err
	}
	d.result.Restart = opened.Sub(began).Seconds()
	d.result.East = newDataCheck(found, found.Complete())
	return nil
}

func (r mirrorResult) failure() error {
	var all []error
	for _, site := range []struct {
		name  string
		check dataCheck
	}{{"west", r.West}, {"east", r.East}} {
		if !site.check.OK {
			all = append(all, fmt.Errorf("%s: %s", site.name, site.check.Error))
		}
	}
	return errors.Join(all...)
}

func (r mirrorResult) table(t *term.Table) {
	perSecond := uint64(float64(r.Bytes) / max(r.Seconds, 1e-3))
	t.Row("written to east:", fmt.Sprintf("%d writes, %s, in %.1fs (%s/s)",
		r.Writes, quantity.Size(uint64(r.Bytes)), r.Seconds, quantity.Size(perSecond)))
	t.Row("west caught up:", fmt.Sprintf("%.2fs after the first writes", r.CatchUp))
	t.Row("east killed, west promoted:", fmt.Sprintf("%.2fs until its images could be read, at position %s", r.Promoted, r.Position))
	t.Row("west holds:", checkText(r.West, "a prefix of what was written, both images at one position"))
	t.Row("west misses:", fmt.Sprintf("%d entries, %s, %.1fms of acknowledged writes",
		r.West.MissingEntries, quantity.Size(uint64(r.West.MissingBytes)), r.West.MissingMilliseconds))
	t.Row("east started again:", fmt.Sprintf("%.2fs until its images could be read", r.Restart))
	t.Row("east holds:", checkText(r.East, "everything that it had acknowledged"))
}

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
func (d *mirrorDemo) dial(ctx context.Context, s *site, image int) (*nbdclient.Conn, error) {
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
	err := w.awaitBytes(ctx, bytes, failed)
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
	err := w.awaitBytes(ctx, bytes, failed)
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

// write is the loop of one of an image's writers. It sends the workload's writes over conn, with a flush after every
// writesPerFlush writes, until w.stop is set or a request fails.
func (w *writers) write(ctx context.Context, image int, conn *nbdclient.Conn) error {
	load := w.demo.load
	buffer := make([]byte, writeBlocksMax*workload.BlockSize)
	for n := 1; !w.stop.Load(); n++ {
		next, ok := load.Begin(image)
		if !ok { // the workload has no write to begin at the moment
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

// awaitBytes waits until the given total of bytes is acknowledged. It returns early if a writer fails or progress stops.
func (w *writers) awaitBytes(ctx context.Context, bytes uint64, failed <-chan error) error {
	began := time.Now()
	lastProgress := time.Now()
	defer func() { w.writing += time.Since(began) }()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()

	last := int64(-1)
	for {
		_, written := w.demo.load.Written()
		w.demo.progress.Update(uint64(written), w.demo.size)
		if uint64(written) >= bytes {
			return nil
		}
		if written != last {
			last = written
			lastProgress = time.Now()
		}
		if time.Since(lastProgress) > w.demo.timeout {
			return fault.New(fault.Timeout, "east does not acknowledge writes any more, after %s", quantity.Size(uint64(written)))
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

// verify reads both images of a site, and checks them against the writes of the workload. If writable is set, it also
// fails for an image that is read-only. opened is the time at which the first image could be opened.
func (d *mirrorDemo) verify(ctx context.Context, s *site, writable bool) (found workload.Result, opened time.Time, err error) {
	verifier := d.load.Verify()
	for i := range demoImages {
		conn, err := d.dial(ctx, s, i)
		if err != nil {
			return found, opened, err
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
			return found, opened, fmt.Errorf("read %s at %s: %w", demoImage(i), s.name, err)
		}
	}
	return verifier.Result(), opened, nil
}
