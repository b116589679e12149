package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/workload"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

const (
	// DefaultSize is the default of [Options.Size].
	DefaultSize = 256 << 20
	demoSizeMin = 4 << 20
	demoSizeMax = 64 << 30 // the state of each block is kept in memory
	demoPool    = "demo"
	demoImages  = 2
	// demoBlocksMax bounds a write to one journal entry, which is either complete or absent.
	demoBlocksMax = 16
	pollInterval  = 50 * time.Millisecond
)

func newDemo(c *cli) *cobra.Command {
	var data string
	var nodes int
	bytes := Size(DefaultSize)
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Run two sites, kill one, fail over and check the data",
		Long: `Runs two sites, east and west, as two processes with folders of their own. An NBD
client writes to two images of one directory at east while west follows. East is killed
in the middle of it and west is promoted: it must hold a prefix of what was written,
both images at one position. East is started again: it must hold all that it had
acknowledged. Exits with 0 only if both hold.

With --nodes 3 it runs one site of three processes instead. A client writes all the time
while one after the other is killed and started again. Exits with 0 only if every node
then holds every write that was acknowledged.`,
		Args: takes(0, 0),
		RunE: c.action(func(ctx context.Context, _ []string) error {
			return RunDemo(ctx, &c.Console, Options{Data: data, Size: uint64(bytes), Nodes: nodes, Timeout: c.timeout})
		}),
	}
	cmd.Flags().StringVar(&data, "data", "", "`folder` for the sites, kept (default: a temporary one)")
	cmd.Flags().Var(&bytes, "size", "how much is written; with three nodes, the size of the image")
	cmd.Flags().IntVar(&nodes, "nodes", 1, "3 shows a take-over inside one site")
	return cmd
}

// Options configure [Run].
type Options struct {
	Data    string        // the folder for the sites, which is kept; empty: a temporary one
	Size    uint64        // the bytes to write; with three nodes, the size of the image
	Nodes   int           // 1: two sites of one node each; 3: one site of three nodes
	Timeout time.Duration // for one step
}

// Run runs the demo and prints its result. It returns an error if a check of the data fails.
func RunDemo(ctx context.Context, c *Console, o Options) error {
	switch {
	case o.Size < demoSizeMin || o.Size > demoSizeMax:
		return fault.New(fault.Usage, "size: at least %s, and at most %s", overview.Size(demoSizeMin), overview.Size(demoSizeMax))
	case o.Nodes == 1:
		return runScenario(ctx, c, o, []string{"east", "west"}, runMirror)
	case o.Nodes == 3:
		return runScenario(ctx, c, o, []string{"n1", "n2", "n3"}, runCluster)
	}
	return fault.New(fault.Usage, "--nodes %d: it is 1 for two sites of one node, or 3 for one site of three", o.Nodes)
}

// mirrorDemo is one run of the demo with two sites.
type mirrorDemo struct {
	*runner
	east, west *demoSite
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

// dataCheck is the result of checking the data of one site or node.
type dataCheck struct {
	OK                  bool    `json:"ok"`
	Error               string  `json:"error,omitempty"`
	PresentWrites       int     `json:"present_writes"`
	MissingEntries      int     `json:"missing_entries"` // acknowledged writes: one entry each
	MissingBytes        int64   `json:"missing_bytes"`
	MissingMilliseconds float64 `json:"missing_milliseconds"`
	MissingFlushed      int     `json:"missing_flushed_entries"`
}

// runner holds the state that both demos share: a folder, the processes, and the progress display.
type runner struct {
	timeout    time.Duration
	progress   *Progress
	folder     string
	executable string
	size       uint64
	sites      []*demoSite
}

// outcome is the result of either demo.
type outcome interface {
	table(*Table)
	failure() error
}

// runScenario creates a site with its own folder for each name, runs the scenario, stops the processes and prints the
// result.
func runScenario(ctx context.Context, c *Console, o Options, names []string, scenario func(context.Context, *runner) (outcome, error)) error {
	folder, cleanUp, err := demoFolder(o.Data, names)
	if err != nil {
		return err
	}
	r := &runner{timeout: o.Timeout, progress: c.Progress(), folder: folder, size: o.Size}
	defer func() {
		if o.Data == "" {
			r.progress.Begin("removing " + folder)
		} else {
			r.progress.Begin("the sites' data and logs stay in " + folder)
		}
		cleanUp()
		r.progress.End()
	}()
	if r.executable, err = os.Executable(); err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	for _, name := range names {
		r.sites = append(r.sites, &demoSite{name: name, dir: filepath.Join(folder, name), executable: r.executable})
	}
	outcome, err := scenario(ctx, r)
	stopped := r.stop()
	if err := cmp.Or(ctx.Err(), err, stopped); err != nil {
		return err
	}
	if err := c.Show(outcome, outcome.table); err != nil {
		return err
	}
	if err := outcome.failure(); err != nil {
		return fmt.Errorf("the demo failed: %w", err)
	}
	return nil
}

// stop stops all processes concurrently, because the last node of a cluster would wait for the others.
func (r *runner) stop() error {
	r.progress.Begin("stopping")
	defer r.progress.End()
	var group errgroup.Group
	for _, site := range r.sites {
		group.Go(site.stop)
	}
	return group.Wait()
}

// newLoad returns a workload for the given number of images, which share the demo's size.
func (r *runner) newLoad(images int) (load *workload.Workload, perImage uint64) {
	perImage = r.size / uint64(images) / workload.BlockSize * workload.BlockSize
	return workload.New(workload.Config{Seed: rand.Uint64(), Images: images, ImageBytes: perImage, BlocksMax: demoBlocksMax}), perImage
}

// demoFolder returns the absolute path of the folder for all processes.
func demoFolder(data string, names []string) (folder string, cleanUp func(), err error) {
	if data == "" {
		folder, err = os.MkdirTemp("", "tidemark-demo-")
		return folder, func() { _ = os.RemoveAll(folder) }, err // a temporary folder: best effort
	}
	if folder, err = filepath.Abs(data); err != nil {
		return "", nil, err
	}
	for _, site := range names {
		if _, err := os.Lstat(filepath.Join(folder, site)); err == nil {
			return "", nil, fault.New(fault.Exists, "%s holds a site already: give the demo an empty folder", filepath.Join(folder, site))
		}
	}
	return folder, func() {}, os.MkdirAll(folder, 0o700)
}

// runMirror runs the demo with two sites.
func runMirror(ctx context.Context, r *runner) (outcome, error) {
	r.progress.Begin(fmt.Sprintf("mirroring %s between two sites in %s", overview.Size(r.size), r.folder))
	load, perImage := r.newLoad(demoImages)
	d := &mirrorDemo{
		runner: r, east: r.sites[0], west: r.sites[1], load: load,
		directory: events.DirectoryName{Pool: demoPool, Path: "/prod/db"}, result: mirrorResult{Size: r.size, Images: demoImages},
	}
	err := d.run(ctx, perImage)
	return d.result, err
}

// run runs all steps, from the first start to the last check.
func (d *mirrorDemo) run(ctx context.Context, perImage uint64) error {
	if err := d.setUp(ctx, perImage); err != nil {
		return err
	}
	w, err := d.dialWriters(ctx)
	if err != nil {
		return err
	}
	defer w.close()
	first := d.size - d.size/4
	d.progress.Begin("writing to east")
	if err := w.writeTo(ctx, first); err != nil {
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
	for _, s := range []*demoSite{d.east, d.west} {
		d.progress.Begin("starting site " + s.name)
		if err := s.start(ctx); err != nil {
			return err
		}
		if _, err := Call[api.Pool](ctx, s.client, api.PoolCreate, api.Pool{Pool: demoPool}); err != nil {
			return fmt.Errorf("%s: create the pool: %w", s.name, err)
		}
		if _, err := Call[api.Pool](ctx, s.client, api.MirrorEnable, api.Pool{Pool: demoPool}); err != nil {
			return fmt.Errorf("%s: enable mirroring: %w", s.name, err)
		}
	}
	d.progress.Begin("creating two images at east, and their replicas at west")
	for i := range demoImages {
		name := events.ImageName{DirectoryName: d.directory, Image: demoImage(i)}
		if _, err := d.east.client.CreateImage(ctx, name, perImage, 0); err != nil {
			return fmt.Errorf("create image %s: %w", name, err)
		}
	}
	token, err := Call[api.PeerTokenReply](ctx, d.east.client, api.PeerToken, api.PeerTokenRequest{Pool: demoPool, Expires: time.Hour})
	if err != nil {
		return fmt.Errorf("create a token: %w", err)
	}
	request := api.PeerImportRequest{Pool: demoPool, Token: token.Token, Direction: events.ReceiveAndSend}
	if _, err := Call[api.Peer](ctx, d.west.client, api.PeerImport, request); err != nil {
		return fmt.Errorf("import the token: %w", err)
	}
	if _, err := Call[api.Directory](ctx, d.west.client, api.MirrorAdd, d.directory); err != nil {
		return fmt.Errorf("follow %s: %w", d.directory, err)
	}
	return nil
}

func demoImage(i int) string { return fmt.Sprintf("disk%d", i) }

// catchUp waits until west has reached east's position. It fails if west makes no progress.
func (d *mirrorDemo) catchUp(ctx context.Context) error {
	began, moved := time.Now(), time.Now()
	var last overview.Mirror
	for {
		states, err := d.west.client.MirrorStates(ctx, []string{d.directory.String()})
		if err != nil {
			return fmt.Errorf("west: %w", err)
		}
		west := states[0]
		if west.State == "split_brain" {
			return fmt.Errorf("west: %s: %s", west.State, west.Error)
		}
		if west.State == "replaying" && west.Entries == 0 {
			source, err := d.east.client.MirrorStates(ctx, []string{d.directory.String()})
			if err != nil {
				return fmt.Errorf("east: %w", err)
			}
			if source[0].Position == west.Position {
				d.result.CatchUp = time.Since(began).Seconds()
				return nil
			}
		}
		if west.Position != last.Position || west.State != last.State || west.Progress != nil {
			moved, last = time.Now(), west
		}
		if time.Since(moved) > d.timeout {
			return fault.New(fault.Timeout, "west does not catch up: %s at %s, %d entries behind (%s)", west.State, west.Position, west.Entries, west.Error)
		}
		if !wait.Sleep(ctx, pollInterval) {
			return ctx.Err()
		}
	}
}

// failOver promotes west and checks its data.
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
	verdict, opened, err := d.verify(ctx, d.west, true)
	if err != nil {
		return err
	}
	d.result.Promoted = opened.Sub(killed).Seconds()
	d.result.West = newDataCheck(verdict, verdict.Prefix())
	return nil
}

// restart restarts east and checks its data.
func (d *mirrorDemo) restart(ctx context.Context) error {
	d.progress.Begin("starting east again")
	began := time.Now()
	limited, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	if err := d.east.start(limited); err != nil {
		return err
	}
	verdict, opened, err := d.verify(ctx, d.east, false)
	if err != nil {
		return err
	}
	d.result.Restart = opened.Sub(began).Seconds()
	d.result.East = newDataCheck(verdict, verdict.Complete())
	return nil
}

func newDataCheck(v workload.Verdict, err error) dataCheck {
	c := dataCheck{
		OK: err == nil, PresentWrites: v.Present,
		MissingEntries: v.Missing, MissingBytes: v.MissingBytes, MissingFlushed: v.MissingFlushed,
		MissingMilliseconds: float64(v.MissingTime.Microseconds()) / 1000,
	}
	if err != nil {
		c.Error = err.Error()
	}
	return c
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

func (r mirrorResult) table(t *Table) {
	t.Row("written to east:", fmt.Sprintf("%d writes, %s, in %.1fs (%s/s)", r.Writes, overview.Size(uint64(r.Bytes)), r.Seconds, overview.Size(uint64(float64(r.Bytes)/max(r.Seconds, 1e-3)))))
	t.Row("west caught up:", fmt.Sprintf("%.2fs after the first writes", r.CatchUp))
	t.Row("east killed, west promoted:", fmt.Sprintf("%.2fs until its images could be read, at position %s", r.Promoted, r.Position))
	t.Row("west holds:", checkText(r.West, "a prefix of what was written, both images at one position"))
	t.Row("west misses:", fmt.Sprintf("%d entries, %s, %.1fms of acknowledged writes", r.West.MissingEntries, overview.Size(uint64(r.West.MissingBytes)), r.West.MissingMilliseconds))
	t.Row("east started again:", fmt.Sprintf("%.2fs until its images could be read", r.Restart))
	t.Row("east holds:", checkText(r.East, "everything that it had acknowledged"))
}

func checkText(c dataCheck, good string) string {
	if c.OK {
		return good
	}
	return "WRONG: " + c.Error
}
