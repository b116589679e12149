package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/cmd/tidemark/internal/compare"
	"tidemark/cmd/tidemark/internal/server"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/auth/certificate"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
	"tidemark/internal/daemon/insite"
	"tidemark/internal/harness/freeport"
	"tidemark/internal/harness/workload"
	"tidemark/internal/proto/api"
)

const (
	comparePool = "bench"
	// Before each snapshot, 1/snapshotPart of the image is overwritten, with snapshotDepth writes in flight.
	snapshotPart  = 200
	snapshotDepth = 32
)

var errFlagsRefused = errors.New("serve refuses its flags")

// product is the Tidemark of one column in one state: a site, and perhaps a replica or a gateway.
type product struct {
	bed      *testbed
	column   Column
	state    compare.State
	server   compare.Server
	nodes    []node        // of the site that fio writes to
	site     *admin.Client // of that site
	images   []events.ImageName
	inSite   string            // the folder of the gateway that runs in the node's process; empty if there is none
	imports  int               // how many have begun
	imported *events.ImageName // the image of the last one, until it is removed
}

// node is a process of `tidemark serve`.
type node struct {
	name, socket, nats, data string
	process                  *child
}

// key returns the file of a role's built-in key, and authority that of the site's certificate authority.
func (n *node) key(role string) string { return filepath.Join(n.data, role+".nk") }

func (n *node) authority() string { return filepath.Join(n.data, certificate.AuthorityFile) }

// startProduct starts one Tidemark build or configuration, which is a column of the benchmark's result, with empty
// images in the set-up that state describes. It returns a server for each way in which the images are reached. The
// first is the set-up's main path. With state.BothPaths, the second is the same site through a gateway. With
// state.Guest, a third has the gateway in the site's process, unless the column is another build.
func (b *testbed) startProduct(ctx context.Context, column Column, state compare.State) (_ []compare.Server, err error) {
	var inSite string
	if column.Build == "" && state.Guest { // an empty Build is this program; another build may lack --in-site
		inSite = filepath.Join(b.data(), inSiteName(column.Name))
		if state.Replica {
			inSite = filepath.Join(b.data(), column.Name)
		}
		if len(insite.Socket(inSite)) > server.UnixPathMax {
			return nil, fault.New(fault.Usage, "the rows guest-* need a --dir with a shorter path, for a gateway's socket")
		}
	}
	if column.Build == "" {
		if column.Build, err = os.Executable(); err != nil {
			return nil, fmt.Errorf("find this program: %w", err)
		}
	}

	p := &product{bed: b, column: column, state: state, inSite: inSite, server: compare.Server{Name: column.Name}}
	first := len(b.children)
	ctx, cancel := context.WithTimeout(ctx, 2*b.timeout)
	defer cancel()
	if err := p.start(ctx); err != nil {
		return nil, err
	}
	p.server.Settle = p.settle
	p.server.Explain = b.explainSince(first)
	p.server.Import = p.importCommand
	p.server.RemoveImport = p.removeImport
	if state.Snapshots > 0 {
		p.server.Complete = p.takeSnapshots
		p.server.Restore = p.rollBack
	}
	if !state.BothPaths {
		return []compare.Server{p.server}, nil
	}

	second, err := p.startPath(ctx, gatewayName(column.Name), demoImage(1))
	second.Explain = b.explainSince(first)
	if err != nil || inSite == "" {
		return []compare.Server{p.server, second}, err
	}
	third, err := p.startPath(ctx, inSiteName(column.Name), demoImage(2), "--in-site", "--data", inSite)
	third.Explain = b.explainSince(first)
	return []compare.Server{p.server, second, third}, err
}

// startMirrored starts the set-up of the KVM guide: a site that runs its gateway in its own process, and a second site
// that mirrors it. It does not reuse the site of the column's other servers, because mirroring adds keys and TLS, which
// would change the figures of those servers.
func (b *testbed) startMirrored(ctx context.Context, column Column, state compare.State) (compare.Server, error) {
	column.Name = mirroredName(column.Name)
	state.Replica = true
	state.BothPaths = false
	servers, err := b.startProduct(ctx, column, state)
	if err != nil {
		return compare.Server{}, err
	}
	return servers[0], nil
}

// mirrorsGuest reports whether the product is that of [testbed.startMirrored].
func (p *product) mirrorsGuest() bool { return p.state.Guest && p.state.Replica }

// startPath starts a gateway with the default cache, and returns it as a further server to measure. The gateway serves
// a new image in the same directory as the site's first image, so both images have the same owner and journal. The two
// servers cannot share one image: fio disconnects without closing the image, and the gateway would then keep the right
// to write it.
func (p *product) startPath(ctx context.Context, name, image string, flags ...string) (compare.Server, error) {
	second := *p
	second.images = nil
	second.server = compare.Server{Name: name, PIDs: slices.Clone(p.server.PIDs), Settle: second.settle}
	if err := second.createImages(ctx, image); err != nil {
		return compare.Server{}, err
	}
	socket, err := second.startGateway(ctx, flags...)
	second.export(socket)
	return second.server, err
}

// start starts the site and creates its images. It then adds what the benchmark's set-up (p.state) needs: masters, a
// gateway, a retained history or a replica.
func (p *product) start(ctx context.Context) (err error) {
	if p.nodes, p.site, err = p.startSite(ctx, "bench", max(p.state.Masters, 1), p.hostGatewayFlags()...); err != nil {
		return err
	}
	if err := p.createImages(ctx, demoImage(0)); err != nil {
		return err
	}

	socket := p.nodes[0].socket
	if p.state.Masters > 0 {
		if socket, err = p.addMasters(ctx); err != nil {
			return err
		}
	}
	if p.state.Gateway {
		if socket, err = p.startGateway(ctx, "--cache", "writeback"); err != nil {
			return err
		}
	}
	if p.mirrorsGuest() {
		n := &p.nodes[0]
		socket, err = p.startGateway(ctx, "--in-site", "--data", p.inSite, "--creds", n.key("gateway"), "--nats-ca", n.authority())
		if err != nil {
			return err
		}
	}
	if p.state.Guest {
		if err := api.PastSet.Do(ctx, p.site.HostOf(p.images[0].DirectoryName), api.PastSetRequest{Keep: new(time.Hour)}); err != nil {
			return err
		}
	}
	if p.state.Replica {
		if err := p.startReplica(ctx); err != nil {
			return err
		}
	}
	p.export(socket)
	return nil
}

// createImages creates an image of the given name in each directory of the benchmark's set-up (p.state), and adds the
// images to p.images.
func (p *product) createImages(ctx context.Context, name string) error {
	for i := range p.state.Images() {
		image := events.ImageName{Pool: comparePool, Path: "/d" + strconv.Itoa(i), Image: name}
		if _, err := p.site.CreateImage(ctx, image, p.state.ImageBytes(p.bed.size), 0); err != nil {
			return fmt.Errorf("create image %s: %w", image, err)
		}
		p.images = append(p.images, image)
	}
	return nil
}

// export chooses the socket at which fio finds the images.
func (p *product) export(socket string) {
	for _, image := range p.images {
		p.server.Images = append(p.server.Images, compare.Export{Socket: socket, Name: image.String()})
	}
}

// startSite starts a site of size nodes with an empty pool, and returns its nodes and a client. more has additional
// flags for `tidemark serve`.
func (p *product) startSite(ctx context.Context, name string, size int, more ...string) ([]node, *admin.Client, error) {
	nodes := make([]node, size)
	flags := make([][]string, size)
	var err error
	if size > 1 {
		if flags, err = clusterFlags(ctx, size); err != nil {
			return nil, nil, err
		}
	}
	// With --listen, the site requires keys and TLS, as in the set-up of the KVM guide.
	if p.mirrorsGuest() {
		address, err := freeport.Reserve(ctx)
		if err != nil {
			return nil, nil, err
		}
		more = append(more, "--listen", address)
	}

	for i := range nodes {
		n := &nodes[i]
		n.name = fmt.Sprintf("%s-%d", name, i+1)
		n.process, n.socket, err = p.bed.launch(&p.server, p.column.Build, func(socket, data string) []string {
			n.data = data
			defaults := []string{"serve", "--nats-listen", "127.0.0.1:0", "--http", "", "--log-level", "warn"}
			own := []string{"--data", data, "--site", name, "--node", n.name, "--nbd", server.UnixPrefix + socket}
			return slices.Concat(defaults, p.serveFlags(), flags[i], more, own)
		})
		if err != nil {
			return nil, nil, err
		}
	}
	for i := range nodes {
		if err := nodes[i].awaitReady(ctx); err != nil {
			return nil, nil, err
		}
	}

	config := clientConfig(nodes[0].nats)
	if p.mirrorsGuest() {
		config.Creds = nodes[0].key("operator")
		config.CA = nodes[0].authority()
	}
	site := admin.New(config)
	p.bed.clients = append(p.bed.clients, site)
	if err := api.PoolCreate.Do(ctx, site, api.Pool{Pool: comparePool}); err != nil {
		return nil, nil, fmt.Errorf("create the pool: %w", err)
	}
	return nodes, site, nil
}

// serveFlags returns the additional flags for `tidemark serve`: those that the user gave for this server, and then the
// journal limit of the benchmark's set-up. The limit comes last, so that it overrides the user's.
func (p *product) serveFlags() []string {
	flags := slices.Clip(p.column.Flags)
	limit := p.state.JournalBytes
	if p.state.Guest {
		limit = guestJournalBytes
	}
	if limit != 0 {
		flags = append(flags, "--journal-max-bytes", strconv.FormatUint(limit, 10))
	}
	return flags
}

// hostGatewayFlags returns the flags with which the first site takes its gateway into its process.
func (p *product) hostGatewayFlags() []string {
	if p.inSite == "" {
		return nil
	}
	return []string{"--host-gateway", p.inSite}
}

// awaitReady waits for the node's ready line, and records its NATS address. It returns errFlagsRefused if serve has ended
// with a usage error.
func (n *node) awaitReady(ctx context.Context) error {
	const usageExitCode = 2
	values, err := n.process.awaitReady(ctx)
	if err != nil && wait.Fired(n.process.ended) {
		var exit *exec.ExitError
		if errors.As(n.process.err, &exit) && exit.ExitCode() == usageExitCode {
			return fault.New(fault.Usage, "%w: %s", errFlagsRefused, n.process.logTail())
		}
	}
	n.nats = values["nats"]
	return err
}

// addMasters gives the directory a master at every node, and returns the socket of its owner.
func (p *product) addMasters(ctx context.Context) (string, error) {
	directory := p.images[0].DirectoryName
	settings := api.ClusterSettings{DirectoryName: directory, Masters: &p.state.Masters}
	for { // the request is refused until all nodes have registered
		err := api.ClusterSet.Do(ctx, p.site, settings)
		if err == nil {
			break
		}
		if !wait.Sleep(ctx, pollInterval) {
			return "", fmt.Errorf("add masters: %w", err)
		}
	}

	status, err := awaitMasters(ctx, p.site, directory, p.state.Masters)
	for _, n := range p.nodes {
		if n.name == status.Owner {
			return n.socket, err
		}
	}
	return "", cmp.Or(err, fmt.Errorf("%s has no owner", directory))
}

// startGateway starts a gateway to the site, and returns its socket.
func (p *product) startGateway(ctx context.Context, flags ...string) (string, error) {
	urls := lists.Map(p.nodes, func(n node) string { return n.nats })
	process, socket, err := p.bed.launch(&p.server, p.column.Build, func(socket, data string) []string {
		return append([]string{
			"gateway", "--data", data, "--nats-url", strings.Join(urls, ","), "--nbd", server.UnixPrefix + socket, "--log-level", "warn",
		}, flags...)
	})
	if err == nil {
		_, err = process.awaitReady(ctx)
	}
	if err != nil {
		return "", fmt.Errorf("gateway: %w", err)
	}
	p.server.GatewayPIDs = []int{process.process.Pid}
	return socket, nil
}

// startReplica starts a second site, and returns when that site's replica follows the directory. Unless the set-up is
// that of a guest, it also creates a small image, the probe, whose writes are timed to measure the replica's lag.
func (p *product) startReplica(ctx context.Context) error {
	image := events.ImageName{DirectoryName: p.images[0].DirectoryName, Image: "probe"}
	if !p.state.Guest {
		if _, err := p.site.CreateImage(ctx, image, compare.ProbeBytes, 0); err != nil {
			return fmt.Errorf("create image %s: %w", image, err)
		}
	}
	nodes, replica, err := p.startSite(ctx, "replica", 1)
	if err == nil {
		err = follow(ctx, p.site, replica, image.DirectoryName)
	}
	if err != nil {
		return fmt.Errorf("replica: %w", err)
	}
	p.server.ReplicaPIDs = []int{nodes[0].process.process.Pid}
	if !p.state.Guest {
		p.server.Probe = &compare.Probe{
			Primary: compare.Export{Socket: p.nodes[0].socket, Name: image.String()},
			Replica: compare.Export{Socket: nodes[0].socket, Name: image.String()},
		}
	}

	for {
		states, err := replica.MirrorStates(ctx, []string{image.DirectoryName.String()})
		if err == nil && states[0].State == "replaying" {
			return nil
		}
		if !wait.Sleep(ctx, pollInterval) {
			return fault.New(fault.Timeout, "the replica does not follow: %s", nodes[0].process.logTail())
		}
	}
}

// takeSnapshots takes the snapshots that the benchmark's set-up needs, and overwrites scattered blocks of the image
// before each snapshot. The random seed is fixed, so every measured server gets the same blocks.
func (p *product) takeSnapshots(ctx context.Context) error {
	conn, err := p.server.Images[0].Dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	source := rand.NewChaCha8([32]byte{})
	data := make([]byte, workload.BlockSize)
	random := rand.New(source)
	blocks := conn.Size() / workload.BlockSize

	for n := range p.state.Snapshots {
		_, _ = source.Read(data) // never fails
		var writes errgroup.Group
		writes.SetLimit(snapshotDepth)
		for range blocks / snapshotPart {
			offset := random.Uint64N(blocks) * workload.BlockSize
			writes.Go(func() error { return conn.WriteAt(ctx, data, offset, false) })
		}
		if err := writes.Wait(); err != nil {
			return err
		}
		request := api.SnapCreateRequest{SnapRequest: p.snapshot(n + 1)}
		if err := api.SnapCreate.Do(ctx, p.site.HostOf(p.images[0].DirectoryName), request); err != nil {
			return fmt.Errorf("take a snapshot: %w", err)
		}
	}
	return nil
}

// rollBack rolls the image back to its newest snapshot after a run of writes. Otherwise the layer above that snapshot
// would fill up, and later runs would no longer reach the layers of the snapshots.
func (p *product) rollBack(ctx context.Context) error {
	if err := api.SnapRollback.Do(ctx, p.site.HostOf(p.images[0].DirectoryName), p.snapshot(p.state.Snapshots)); err != nil {
		return fmt.Errorf("roll back: %w", err)
	}
	return nil
}

func (p *product) snapshot(n int) api.SnapRequest {
	return api.SnapRequest{Image: p.images[0].Image, Snapshot: "s" + strconv.Itoa(n)}
}

// importCommand returns the command that imports a file into a new directory, which gets its masters from the pool.
func (p *product) importCommand(ctx context.Context, file string) *exec.Cmd {
	p.imports++
	directory := events.DirectoryName{Pool: comparePool, Path: "/import" + strconv.Itoa(p.imports)}
	p.imported = &events.ImageName{DirectoryName: directory, Image: demoImage(0)}
	return childCommand(ctx, p.column.Build, "image", "import", "--nats-url", p.nodes[0].nats, file, p.imported.String())
}

func (p *product) removeImport(ctx context.Context) error {
	image := *p.imported
	p.imported = nil
	err := p.site.RemoveImage(ctx, image)
	if err == nil {
		err = api.DirectoryRemove.Do(ctx, p.site, api.Removal{DirectoryName: image.DirectoryName})
	}
	if err != nil {
		return fmt.Errorf("remove %s: %w", image, err)
	}
	return nil
}

// settle flushes the images, and waits until every copy has a checkpoint of the writes. After an import, it waits for
// the copies of the imported image instead.
func (p *product) settle(ctx context.Context) error {
	if p.imported != nil { // the import command does not wait for the last copy
		if _, err := awaitMasters(ctx, p.site, p.imported.DirectoryName, p.state.Masters); err != nil {
			return err
		}
		return awaitCheckpoint(ctx, p.site, *p.imported)
	}
	if err := flushExports(ctx, p.server.Images...); err != nil {
		return err
	}
	var group errgroup.Group
	for _, image := range p.images {
		group.Go(func() error { return awaitCheckpoint(ctx, p.site, image) })
	}
	return group.Wait()
}

// awaitCheckpoint waits until every copy has a checkpoint of everything that the image's directory has logged. To get
// that checkpoint at once, it sets a metadata key of the image: every operation triggers a checkpoint at the owner,
// regardless of the site's limits for checkpoints.
func awaitCheckpoint(ctx context.Context, s *admin.Client, image events.ImageName) error {
	lags := func(c api.JournalFollower) bool { return c.Entries > 0 }
	for asked := false; ; asked = true {
		journal, err := api.JournalStatus.Call(ctx, s.HostOf(image.DirectoryName), api.Nothing{})
		if err == nil && !slices.ContainsFunc(journal.Followers, lags) {
			return nil
		}
		if err == nil && !asked {
			request := api.MetadataRequest{Image: image.Image, Key: "settled", Value: strconv.FormatUint(journal.Entries, 10)}
			err = api.MetadataSet.Do(ctx, s.HostOf(image.DirectoryName), request)
		}
		if err != nil || !wait.Sleep(ctx, pollInterval) {
			return fmt.Errorf("wait for the checkpoint: %w", cmp.Or(err, ctx.Err()))
		}
	}
}
