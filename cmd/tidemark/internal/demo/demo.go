// Package demo runs scenarios that need child processes: `tidemark demo` ([Run]), which kills sites or nodes under load
// and checks their data, and `tidemark bench compare` ([Compare]), which measures Tidemark against other servers.
package demo

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/harness/workload"
	"tidemark/internal/nbd/nbdclient"
)

const (
	// DefaultSize is the default of [Options.Size].
	DefaultSize = 256 << 20
	sizeMin     = 4 << 20
	sizeMax     = 64 << 30 // the state of each block is kept in memory
	demoPool    = "demo"
	demoImages  = 2
	// writeBlocksMax bounds a write to one journal entry, which is either complete or absent.
	writeBlocksMax = 16
	pollInterval   = 50 * time.Millisecond
)

// Options configure [Run].
type Options struct {
	Data    string        // the folder for the sites, which is kept; empty: a temporary one
	Size    uint64        // the bytes to write; with three nodes, the size of the image
	Nodes   int           // 1: two sites of one node each; 3: one site of three nodes
	Timeout time.Duration // for one step
}

// Run runs the demo and prints its result. It returns an error if a check of the data fails.
func Run(ctx context.Context, c *term.Console, o Options) error {
	switch {
	case o.Size < sizeMin || o.Size > sizeMax:
		return fault.New(fault.Usage, "size: at least %s, and at most %s", quantity.Size(sizeMin), quantity.Size(sizeMax))
	case o.Nodes == 1:
		return runScenario(ctx, c, o, []string{"east", "west"}, runMirror)
	case o.Nodes == 3:
		return runScenario(ctx, c, o, []string{"n1", "n2", "n3"}, runCluster)
	}
	return fault.New(fault.Usage, "--nodes %d: it is 1 for two sites of one node, or 3 for one site of three", o.Nodes)
}

// runner holds the state that both demos share: a folder, the processes, and the progress display.
type runner struct {
	timeout    time.Duration
	progress   *term.Progress
	folder     string
	executable string
	size       uint64
	sites      []*site
}

// outcome is the result of either demo.
type outcome interface {
	table(*term.Table)
	failure() error
}

// runScenario creates a site with its own folder for each name, runs the scenario, stops the processes and prints the
// result.
func runScenario(
	ctx context.Context, c *term.Console, o Options, names []string, scenario func(context.Context, *runner) (outcome, error),
) error {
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
		r.sites = append(r.sites, &site{name: name, dir: filepath.Join(folder, name), executable: r.executable})
	}
	outcome, err := scenario(ctx, r)
	stopErr := r.stop()
	if err := cmp.Or(ctx.Err(), err, stopErr); err != nil {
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

// stop stops all processes concurrently. If they were stopped one by one, the last node of a cluster would wait for the
// nodes that are gone.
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
	return workload.New(workload.Config{Seed: rand.Uint64(), Images: images, ImageBytes: perImage, BlocksMax: writeBlocksMax}), perImage
}

// demoFolder creates the folder for the demo's sites, and returns its absolute path. If data is empty, the folder is a
// temporary one, which cleanUp removes. Otherwise the folder is data, which is kept, and must not yet contain a site
// with one of the names.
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

// observe reads one image through conn, and feeds its content to the verifier. image is the image's index, and images
// is the total number of images, for the progress display.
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

func newDataCheck(v workload.Result, err error) dataCheck {
	c := dataCheck{
		OK: err == nil, PresentWrites: v.Present,
		MissingEntries: v.Missing, MissingBytes: v.MissingBytes, MissingFlushed: v.MissingFlushed,
		MissingMilliseconds: float64(v.MissingSpan.Microseconds()) / 1000,
	}
	if err != nil {
		c.Error = err.Error()
	}
	return c
}

func checkText(c dataCheck, good string) string {
	if c.OK {
		return good
	}
	return "WRONG: " + c.Error
}

func demoImage(i int) string { return fmt.Sprintf("disk%d", i) }
