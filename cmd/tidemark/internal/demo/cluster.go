package demo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/freeport"
	"tidemark/internal/harness/workload"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
)

const (
	// clusterWriteInterval keeps the journal small: the demo measures pauses, not speed.
	clusterWriteInterval = 2 * time.Millisecond
	// writesPerStep is the number of acknowledged writes between two steps of the demo.
	writesPerStep = 200
)

// clusterDemo is one run of a site of three nodes, and its client.
type clusterDemo struct {
	*runner
	image events.ImageName
	load  *workload.Workload

	mu    sync.Mutex
	owner *site         // the node that acknowledged the last write
	pause time.Duration // the longest gap between acknowledgements since awaitWrites reset it
}

// clusterResult is the result of the demo with three nodes. Its JSON keys are a stable interface.
type clusterResult struct {
	OK           bool        `json:"ok"`
	Writes       int         `json:"acknowledged_writes"`
	Bytes        int64       `json:"acknowledged_bytes"`
	LongestPause float64     `json:"longest_pause_seconds"`
	Nodes        []*nodeKill `json:"nodes"` // in the order in which they were killed
}

// nodeKill records the effect of killing one node, and the final check of its data.
type nodeKill struct {
	Node  string  `json:"node"`
	Owner string  `json:"taken_over_by,omitempty"` // empty: it was not the owner
	Pause float64 `json:"pause_seconds"`
	dataCheck

	site *site
}

// runCluster runs the demo with three nodes. It kills and restarts each node once while a client writes, and then
// checks that every node has every acknowledged write.
func runCluster(ctx context.Context, r *runner) (outcome, error) {
	load, size := r.newLoad(1)
	d := &clusterDemo{runner: r, load: load}
	d.image = events.ImageName{Pool: demoPool, Path: "/prod/db", Image: demoImage(0)}
	if err := d.setUp(ctx, size); err != nil {
		return nil, err
	}

	var result clusterResult
	killed := make(chan struct{})
	group, inner := errgroup.WithContext(ctx)
	group.Go(func() error { return d.write(inner, killed) })
	group.Go(func() (err error) {
		defer close(killed)
		result.Nodes, err = d.killEach(inner)
		return err
	})
	if err := group.Wait(); err != nil {
		return nil, err
	}

	for _, node := range result.Nodes {
		found, err := d.verify(ctx, node.site)
		if err != nil {
			return nil, fmt.Errorf("read %s at %s: %w", d.image, node.Node, err)
		}
		node.dataCheck = newDataCheck(found, found.Complete())
		result.LongestPause = max(result.LongestPause, node.Pause)
	}
	result.Writes, result.Bytes = load.Written()
	result.OK = result.failure() == nil
	return result, nil
}

// setUp starts the nodes, and creates an image whose directory has a master at each node.
func (d *clusterDemo) setUp(ctx context.Context, size uint64) error {
	d.progress.Begin("starting three nodes in " + d.folder)
	flags, err := clusterFlags(ctx, len(d.sites))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*d.timeout)
	defer cancel()
	for i, s := range d.sites {
		s.flags = append(flags[i], "--site", "east", "--node", s.name)
		if err := s.launch(ctx); err != nil {
			return err
		}
	}
	for _, s := range d.sites {
		if err := s.awaitReady(ctx); err != nil {
			return err
		}
	}

	d.progress.Begin("creating an image with three masters")
	site := d.sites[0].client
	if err := api.PoolCreate.Do(ctx, site, api.Pool{Pool: demoPool}); err != nil {
		return fmt.Errorf("create the pool: %w", err)
	}
	if _, err := site.CreateImage(ctx, d.image, size, 0); err != nil {
		return fmt.Errorf("create image %s: %w", d.image, err)
	}
	_, err = awaitMasters(ctx, site, d.image.DirectoryName, len(d.sites))
	return err
}

// clusterFlags returns, for each node, the flags of serve that make them a cluster. Their ports are reserved until ctx
// ends.
func clusterFlags(ctx context.Context, nodes int) (flags [][]string, err error) {
	routes := make([]string, nodes)
	for i := range routes {
		if routes[i], err = freeport.Reserve(ctx); err != nil {
			return nil, err
		}
	}
	for _, route := range routes {
		flags = append(flags, []string{"--cluster-listen", route, "--cluster-join", strings.Join(routes, ",")})
	}
	return flags, nil
}

// awaitMasters waits until a directory has the given number of masters, all of them healthy. A new directory gains
// masters as the nodes register with the site.
func awaitMasters(ctx context.Context, site *admin.Client, directory events.DirectoryName, masters int) (api.Cluster, error) {
	for {
		status, err := api.ClusterStatus.Call(ctx, site, directory)
		if err == nil && status.Healthy() && status.Masters == masters {
			return status, nil
		}
		if !wait.Sleep(ctx, pollInterval) {
			return status, fault.New(fault.Timeout, "%s does not get %d healthy masters: see the logs of the nodes", directory, masters)
		}
	}
}

// killEach kills and restarts every node once while the client writes, and returns the effect of each kill. The next
// victim is always the directory's current owner, unless that node has been killed before.
func (d *clusterDemo) killEach(ctx context.Context) (kills []*nodeKill, err error) {
	for left := slices.Clone(d.sites); len(left) > 0; {
		owner, _, err := d.awaitWrites(ctx)
		if err != nil {
			return nil, err
		}
		at := max(slices.Index(left, owner), 0) // the owner, or else the first that is left
		victim := left[at]
		left = slices.Delete(left, at, at+1)

		d.progress.Begin(fmt.Sprintf("killing %s while a client writes at %s", victim.name, owner.name))
		victim.kill()
		successor, pause, err := d.awaitWrites(ctx)
		if err != nil {
			return nil, err
		}
		kill := &nodeKill{Node: victim.name, Pause: pause.Seconds(), site: victim}
		if successor != owner {
			kill.Owner = successor.name
		}
		kills = append(kills, kill)

		if err := d.restart(ctx, victim); err != nil {
			return nil, err
		}
		_, pause, err = d.awaitWrites(ctx) // a node's return may stop writes too
		if err != nil {
			return nil, err
		}
		kill.Pause = max(kill.Pause, pause.Seconds())
	}
	return kills, nil
}

func (d *clusterDemo) restart(ctx context.Context, s *site) error {
	ctx, cancel := context.WithTimeout(ctx, 2*d.timeout)
	defer cancel()
	d.progress.Begin("starting " + s.name + " again")
	if err := s.start(ctx); err != nil {
		return err
	}
	_, err := awaitMasters(ctx, s.client, d.image.DirectoryName, len(d.sites))
	return err
}

// awaitWrites waits until writesPerStep more writes are acknowledged. It returns the node that acknowledged the last
// write, and the longest gap between two acknowledgements since the previous call.
func (d *clusterDemo) awaitWrites(ctx context.Context) (owner *site, pause time.Duration, err error) {
	before, _ := d.load.Written()
	for now := before; now < before+writesPerStep; now, _ = d.load.Written() {
		if !wait.Sleep(ctx, pollInterval) { // the writer cancels ctx when it gives up
			return nil, 0, ctx.Err()
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	pause = d.pause
	d.pause = 0
	return d.owner, pause, nil
}

// write runs the NBD client until the channel until is closed. It retries a failed write at whichever node accepts
// writes.
func (d *clusterDemo) write(ctx context.Context, until <-chan struct{}) error {
	began := time.Now()
	lastAck := began
	node := 0 // the index of the node that conn leads to
	var conn *nbdclient.Conn
	buffer := make([]byte, writeBlocksMax*workload.BlockSize)
	for wait.Sleep(ctx, clusterWriteInterval) {
		if wait.Fired(until) {
			return conn.Close(ctx)
		}
		next, _ := d.load.Begin(0) // always succeeds when no write is in flight
		data := buffer[:next.Bytes()]
		d.load.Data(next, data)

		// Try the nodes in turn until one takes the write.
		for conn == nil || conn.WriteAt(ctx, data, next.Offset(), false) != nil {
			if conn != nil {
				_ = conn.Close(ctx) // it has failed
			}
			if time.Since(lastAck) > d.timeout || !wait.Sleep(ctx, clusterWriteInterval) {
				if err := ctx.Err(); err != nil {
					return err
				}
				return fault.New(fault.Timeout, "no node has taken a write for %s", d.timeout)
			}
			node = (node + 1) % len(d.sites)
			conn = d.openWritable(ctx, d.sites[node])
		}

		d.load.Acknowledge(next, time.Since(began))
		d.mu.Lock()
		d.owner = d.sites[node]
		d.pause = max(d.pause, time.Since(lastAck))
		lastAck = time.Now()
		d.mu.Unlock()
	}
	return ctx.Err()
}

// openWritable opens the image at a node. It returns nil unless that node accepts writes.
func (d *clusterDemo) openWritable(ctx context.Context, s *site) *nbdclient.Conn {
	// Give up soon, because another node may accept writes earlier than this one.
	ctx, cancel := context.WithTimeout(ctx, 2*pollInterval)
	defer cancel()
	conn, err := nbdclient.Dial(ctx, "unix", s.socket(), d.image.String())
	if err == nil && conn.ReadOnly() {
		_ = conn.Close(ctx) // nothing was written
		return nil
	}
	return conn
}

// verify reads the image at a node and checks it against the workload.
func (d *clusterDemo) verify(ctx context.Context, s *site) (workload.Result, error) {
	d.progress.Begin("checking " + s.name)
	conn, err := nbdclient.Dial(ctx, "unix", s.socket(), d.image.String())
	if err != nil {
		return workload.Result{}, err
	}
	verifier := d.load.Verify()
	err = errors.Join(d.observe(ctx, verifier, 0, 1, conn), conn.Close(ctx))
	return verifier.Result(), err
}

func (r clusterResult) failure() error {
	var all []error
	for _, node := range r.Nodes {
		if !node.OK {
			all = append(all, fmt.Errorf("%s: %s", node.Node, node.Error))
		}
	}
	return errors.Join(all...)
}

func (r clusterResult) table(t *term.Table) {
	t.Row("written:", fmt.Sprintf("%d writes, %s", r.Writes, quantity.Size(uint64(r.Bytes))))
	for _, node := range r.Nodes {
		what := "the owner went on"
		if node.Owner != "" {
			what = node.Owner + " took over"
		}
		t.Row(node.Node+" killed:", fmt.Sprintf("%s after %.2fs", what, node.Pause))
	}
	for _, node := range r.Nodes {
		t.Row(node.Node+" holds:", checkText(node.dataCheck, "every acknowledged write"))
	}
	t.Row("longest pause:", fmt.Sprintf("%.2fs", r.LongestPause))
}
