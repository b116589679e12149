// Package server runs the long-lived processes: one process of a site (`tidemark serve`, [Run]), and a gateway
// (`tidemark gateway`, [Gateway]).
//
// Start with config.go, which defines and validates the flags of serve, and process.go, which lists the steps of
// startup. Once they have succeeded, the parts of the process run as actors (actors.go), which stop in a fixed order.
// If a step fails, the earlier steps are undone in reverse order.
package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/internal/admin"
	"tidemark/internal/auth/certificate"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/memory"
	"tidemark/internal/base/processors"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/daemon/memorylimit"
	"tidemark/internal/daemon/restoreguard"
	"tidemark/internal/daemon/telemetry"
	"tidemark/internal/feature/backup"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/detour"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
	"tidemark/services/notifier/dashboard"
)

// Run runs one process of a site until ctx ends, and prints the ready line to out.
//
// The command `tidemark cluster rescue` turns one node of a cluster into a single server. Despite its cluster flags,
// that node then runs alone until the other nodes exist. An empty node that connects to a rescued node must take the
// cluster's new name. A running NATS server cannot rename its cluster, so Run starts the empty node again. It also
// starts a node again that returns to a site with another history.
func Run(ctx context.Context, cfg Config, log *slog.Logger, out io.Writer) (err error) {
	if cfg.memory, err = memorylimit.Adopt("serve", memory.ServeMin, log); err != nil {
		return err
	}
	if cluster := cfg.natsCluster(); cluster != nil {
		standIn, err := natsd.StandIn(ctx, natsd.Config{
			Name: cfg.node, Dir: site.Node{Data: cfg.data}.NATSDir(), Cluster: cluster, Log: log.With("part", "nats"),
			LocalUsers: cfg.admission.natsRule(),
		})
		if errors.Is(err, context.Canceled) {
			return nil // stopped during startup
		}
		if err != nil {
			return err
		}
		if standIn != nil {
			defer standIn.Stop()
			log.Warn("this node was rescued, and runs alone: to grow, start the other nodes of --cluster-join with empty folders and new names, then restart this one")
			cfg.cluster.listen = ""
			cfg.cluster.join = nil
			cfg.durability = durabilitySync
		}
	}
	for {
		err := serve(ctx, cfg, log, out)
		switch {
		case errors.Is(err, natsd.ErrNewEra):
			log.Info("the site was rescued: this empty node starts again to join it")
		case !errors.Is(err, errOtherHistory):
			return err
		}
	}
}

// natsCluster returns the cluster configuration of the embedded server, or nil. It must be called after examine.
func (p *process) natsCluster() *natsd.Cluster {
	cluster := p.cfg.natsCluster()
	if cluster != nil {
		cluster.Joined = p.evidence.Founded()
	}
	return cluster
}

// process is one process of a site, put together from the bottom to the top:
//
//	                    NBD clients        HTTP
//	                         │               │
//	journal  replayer  ── exports        telemetry
//	policy   notifier
//	    └──── bus ───────────┐
//	          NATS: embedded, or --nats-url
type process struct {
	cfg     Config
	log     *slog.Logger
	metrics *prometheus.Registry
	nats    *natsd.Server // nil with --nats-url
	bus     *bus.Bus
	node    site.Node
	dataID  string // of the data folder

	evidence site.Evidence // what that folder records about its site

	guestbook    *restoreguard.Guard      // nil if the process needs none
	permitted    <-chan struct{}          // closed once NATS gives the process the permissions of this release
	stopIdentity func()                   // stops telling which site this is
	monitored    atomic.Pointer[[]string] // the names of the external NATS servers that answer at --nats-monitor

	repositories *backup.Repositories

	services  []namedService
	dashboard *dashboard.Service // nil without the notifier or HTTP
	exports   exportsMux
	nbd       []net.Listener
	nbdActors []actor
	nbdTLS    *certificate.Certificate // nil if not configured
	creds     credentials
	http      net.Listener // nil if not configured

	primariesReady  chan struct{} // closed when the wait for the node's primaries has ended
	replicasReady   chan struct{} // closed when the wait for its replicas has ended
	gatewaySettled  chan struct{} // closed when the gateway of --host-gateway runs here, or is found not to
	stopLogRequests func()        // stops serving requests about the embedded server

	localURL  string   // with --listen, where this host's commands connect; empty if they cannot
	stopRelay func()   // closes the listener at --nats-listen; nil if there is none
	listeners []func() // each closes another listener of openListeners

	clusterWait clusterWait
	// cancel stops the process from within: with an error during startup, or cleanly with nil.
	cancel context.CancelCauseFunc

	locks *locks
	// undo holds the cleanups for a failed startup. They run in reverse order.
	undo []func()
}

// serve runs the startup steps, and then the long-running parts of the process until ctx ends or a part fails. If a
// step fails, serve undoes the earlier steps. It is one attempt of [Run].
func serve(ctx context.Context, cfg Config, log *slog.Logger, out io.Writer) error {
	p := &process{cfg: cfg, log: log, metrics: telemetry.NewRegistry(Version().Version)}
	ctx, p.cancel = context.WithCancelCause(ctx)
	defer p.cancel(nil)
	p.repositories = p.cfg.openRepositories(log)
	p.reloadOnHangup(ctx)
	p.primariesReady = make(chan struct{})
	p.replicasReady = make(chan struct{})
	defer func() { p.locks.release() }()

	steps := []func(context.Context) error{
		p.checkMounted, p.open, p.serveNBD, p.examine, p.startNATS, p.awaitSite, p.awaitCluster, p.connect, p.join, p.openGuestbook,
		p.createServices,
	}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			for _, undo := range slices.Backward(p.undo) {
				undo()
			}
			// If p.cancel has ended the start, its cause says more than the step's error.
			if refused, ok := errors.AsType[*fault.Error](context.Cause(ctx)); ok {
				return refused
			}
			if ctx.Err() != nil && errors.Is(err, context.Canceled) {
				return nil // stopped during startup
			}
			return err
		}
	}
	p.clusterWait.stopHTTP()
	if err := runActors(ctx, log, p.actors(out)); err != nil || !errors.Is(context.Cause(ctx), errOtherHistory) {
		return err
	}
	return errOtherHistory
}

// open locks the data folder and opens the NBD and HTTP listeners, which fails if another process holds any of them. It
// also loads the credentials and, in a cluster, starts answering HTTP probes.
func (p *process) open(ctx context.Context) error {
	if err := os.MkdirAll(p.cfg.data, 0o700); err != nil {
		return fmt.Errorf("prepare the data folder: %w", err)
	}
	parts := p.cfg.services
	if p.cfg.NATSURL == "" {
		parts = append([]string{"nats"}, parts...)
	}
	var err error
	if p.locks, err = lockParts(p.cfg.data, parts); err != nil {
		return err
	}
	probeFileSystems(p.log, p.cfg.data, parts[0])

	if p.nbdTLS, err = p.cfg.nbdTLS.open(); err != nil {
		return err
	}
	if p.creds, err = openCredentials(&p.cfg); err != nil {
		return err
	}

	for _, address := range p.cfg.nbd {
		l, err := listen(ctx, address)
		if err != nil {
			return err
		}
		p.nbd = append(p.nbd, l)
		// The listener is closed here only after a failed startup, so the error of Close does not matter.
		p.undo = append(p.undo, func() { _ = l.Close() })
	}
	if p.cfg.http != "" {
		if p.http, err = listen(ctx, p.cfg.http); err != nil {
			return err
		}
		// The same holds for the HTTP listener's Close.
		p.undo = append(p.undo, func() { _ = p.http.Close() })
	}
	return p.serveStartupProbes(ctx)
}

// startNATS starts the embedded NATS server, unless the process uses an external one.
func (p *process) startNATS(ctx context.Context) error {
	if p.cfg.NATSURL != "" {
		return nil
	}
	addresses, err := p.startAddresses(ctx)
	if err != nil {
		return err
	}
	natsd.TimeElections(p.cfg.failureTimeout())
	server, err := growAndStart(ctx, natsd.Config{
		Name:   p.cfg.node,
		Dir:    p.natsDir(),
		Listen: addresses.bound,
		Sync:   p.cfg.syncMode(),
		Fsync:  processors.Fsync(),
		Auth:   p.cfg.requiresAuth(),
		TLS:    p.creds.natsTLS.Config(),
		Log:    p.log.With("part", "nats"),

		Cluster: p.natsCluster(), Advertise: p.cfg.gossipAddress(), Outbound: p.cfg.memory.Budget().Outbound,

		LocalUsers:   p.cfg.admission.natsRule(),
		UsersPending: true, // syncUsers supplies the users later
	}, p.cfg.data)
	if err != nil {
		return err
	}
	p.nats = server
	p.undo = append(p.undo, server.Stop)

	if err := p.openListeners(ctx, addresses); err != nil {
		return err
	}
	if p.member() == nil {
		return nil
	}
	p.watchCluster(ctx)
	return p.offerKeys(p.evidence.Founded())
}

// connect connects to NATS and chooses the syncer, which makes the journals' messages durable. With an external NATS
// server, it also checks the process's permissions and adopts the site's durability.
func (p *process) connect(ctx context.Context) error {
	disks := p.disks()
	cfg := bus.Config{
		// Under another name, a policy service of release 0.6.0 would take the node for an older one.
		Name: "tidemark serve/" + p.cfg.node, URL: p.cfg.NATSURL, Creds: p.cfg.Creds, CA: p.cfg.NATSCA,
		Log: p.log.With("part", "bus"), Space: disks,
	}
	cfg.Replicas = p.cfg.replicas()
	cfg.Memory = p.cfg.memory
	if p.nats != nil {
		cfg.Key = p.nats.Key()
		cfg.CA = ""
		cfg.Creds = ""
		cfg.Syncer = p.nats
		cfg.Dial = p.nats.Dial
		cfg.Options = append(cfg.Options, p.nats.InProcess())
	} else {
		cfg.Options = append(cfg.Options, detour.Allow(bus.ProbeLeader))
		cfg.Pin = &bus.Pin{ReadsPools: true}
	}
	b, err := admin.ConnectRetry(ctx, cfg, p.cfg.ConnectTimeout)
	if err != nil {
		return err
	}
	p.bus = b
	p.undo = append(p.undo, b.Close)

	if p.nats == nil {
		// A server that does not tell its site may have none yet, or have lost it. join finds out which.
		if err := p.evidence.Refuse(p.streamsLocation(), b.Site()); err != nil {
			return err
		}
		go detour.Keep(ctx, b.Conn())
		if err := p.checkPermissions(ctx, cfg); err != nil {
			return err
		}
		if err := p.adoptSiteDurability(ctx, b); err != nil {
			return err
		}
		if cfg.Replicas != p.cfg.replicas() { // the site has more replicas than the flags imply
			b.Close()
			return p.connect(ctx)
		}
		syncer, err := externalSyncer(ctx, p.cfg, b)
		if err != nil {
			return err
		}
		b.SetSyncer(syncer)
		b.WatchStore(disks)
		return nil
	}
	if p.member() != nil {
		return nil // join calls serveLogRequests, once the node has the site's key
	}
	return p.serveLogRequests(ctx)
}

// serveLogRequests starts answering requests about the embedded NATS server (the "log"), such as queries for its
// settings. It first writes the certificate of the site's certificate authority into the data folder. The node must
// have the site's key already, because the authority and the answers depend on that key.
func (p *process) serveLogRequests(ctx context.Context) (err error) {
	if err := p.storeAuthority(); err != nil {
		return err
	}
	if p.cfg.public.configured() {
		p.nats.SetEndpoint(p.ownEndpoint())
	}
	// The site's other processes need these answers until they have stopped, so this process's stop signal must not end
	// them.
	handlers := p.nats.Handlers(p.creds.dialer.Public())
	p.stopLogRequests, err = rpc.Serve(context.WithoutCancel(ctx), p.bus.Conn(), p.log, handlers...)
	if err != nil {
		return fmt.Errorf("answer requests about the log: %w", err)
	}
	p.undo = append(p.undo, p.stopLogRequests)
	return nil
}

// disks returns the disks that this process writes to: that of the images and, if it embeds NATS, that of the journals.
// For an external server see [bus.Bus.WatchStore].
func (p *process) disks() *diskspace.Disks {
	disks := diskspace.Watch()
	if p.nats != nil {
		disks = diskspace.Watch(p.natsDir())
	}
	disks.AddImages(site.Node{Data: p.cfg.data}.ReplicaDir(""))
	return disks
}

// join makes the process a node of its site, and creates the site if there is none.
func (p *process) join(ctx context.Context) error {
	if err := p.checkNodeName(ctx); err != nil {
		return err
	}
	var identity site.Site
	enter := func(ctx context.Context) (err error) {
		if identity, err = p.joinSite(ctx); err != nil {
			return err
		}
		return p.checkSiteKey(ctx)
	}
	if p.cfg.replicas() == 1 {
		if err := enter(ctx); err != nil {
			return err
		}
	} else {
		if err := p.retryAcrossElections(ctx, enter); err != nil {
			return err
		}
		if p.member() != nil { // the node has the site's key only now
			if err := p.serveLogRequests(ctx); err != nil {
				return err
			}
		}
	}

	if pin := p.bus.Pin(); pin != nil {
		pin.Set(api.Identity{UUID: identity.UUID, Name: identity.Name})
	}

	incarnation, err := site.NewID()
	if err != nil {
		return err
	}
	endpoint := p.endpoint(ctx)
	p.node = site.Node{
		Site: identity, Name: p.cfg.node, Zone: p.cfg.cluster.zone, Incarnation: incarnation, Data: p.cfg.data, DataID: p.dataID,
		URL: endpoint.URL, Auth: endpoint.Auth, Authority: endpoint.Authority,
		FailureTimeout: p.cfg.failureTimeout(), AdmitsQemu: p.admitsQemu,
	}
	p.log.Info("joined the site", "site", identity.Name, "uuid", identity.UUID, "node", p.node.Name, "incarnation", incarnation)
	return nil
}

// natsURL returns where commands at this host reach the site.
func (p *process) natsURL() string {
	if p.cfg.public.configured() {
		return cmp.Or(p.localURL, p.publicURL())
	}
	if p.nats != nil {
		return p.nats.URL()
	}
	return p.cfg.NATSURL
}

// actors returns the long-running parts of the process, in the order in which they are stopped. The ready line is
// printed to out.
func (p *process) actors(out io.Writer) []actor {
	actors := []actor{{"announcement", func(ctx context.Context) error { return p.announce(ctx, out) }, p.cfg.Timeouts.OtherStop}}
	if p.cfg.hostGateway != "" {
		p.gatewaySettled = make(chan struct{})
		actors = append(actors, actor{"gateway", p.hostGateway, p.cfg.Timeouts.ServiceStop})
	}
	actors = append(actors, p.nbdActors...)
	for _, s := range p.services {
		actors = append(actors, actor{s.name, s.Run, p.cfg.Timeouts.ServiceStop})
	}
	if p.dashboard != nil {
		actors = append(actors, actor{"dashboard", p.dashboard.Run, p.cfg.Timeouts.OtherStop})
	}
	if p.http != nil {
		actors = append(actors, actor{"HTTP", p.serveHTTP, p.cfg.Timeouts.OtherStop})
	}
	if shown := p.certificates(); len(shown) > 0 {
		certificate.Register(p.metrics, shown)
		actors = append(actors, actor{"certificates", p.watchCertificates, p.cfg.Timeouts.OtherStop})
	}
	actors = append(actors, actor{"checks of NATS", p.watchNATS, p.cfg.Timeouts.OtherStop})
	if p.guestbook != nil {
		actors = append(actors, actor{"guestbook", p.keepGuestbook, p.cfg.Timeouts.OtherStop})
	}
	if p.nats != nil && p.cfg.requiresAuth() {
		actors = append(actors, actor{"gate", p.syncUsers, p.cfg.Timeouts.OtherStop})
	}
	if p.nats != nil {
		actors = append(actors, actor{"answers about the log", atEnd(p.stopLogRequests), p.cfg.Timeouts.OtherStop})
	}
	actors = append(actors, actor{"identity", atEnd(p.stopIdentity), p.cfg.Timeouts.OtherStop})
	actors = append(actors, actor{"bus", atEnd(p.bus.Close), p.cfg.Timeouts.OtherStop})
	if p.cfg.public.configured() {
		actors = append(actors, actor{"further listeners", atEnd(p.closeListeners), p.cfg.Timeouts.OtherStop})
	}
	if p.nats != nil {
		actors = append(actors, actor{"NATS", atEnd(p.nats.Stop), p.cfg.Timeouts.ServiceStop})
	}
	return actors
}

// atEnd returns the run function of a part that runs by itself and only needs to be stopped.
func atEnd(stop func()) func(context.Context) error {
	return func(ctx context.Context) error {
		<-ctx.Done()
		stop()
		return nil
	}
}

// announce prints the ready line once the services and the node's directories are ready, notifies the service manager,
// and waits until ctx ends. The listeners are open by then.
func (p *process) announce(ctx context.Context, out io.Writer) error {
	for _, s := range p.services {
		if !wait.Receive(ctx, s.Ready()) {
			return nil
		}
	}
	p.awaitDirectories(ctx)
	close(p.replicasReady)
	if p.gatewaySettled != nil { // with --host-gateway, give the gateway time to move into this process
		moving, cancel := context.WithTimeout(ctx, p.cfg.Timeouts.NBDStop)
		wait.Receive(moving, p.gatewaySettled)
		cancel()
	}
	if _, err := fmt.Fprintln(out, p.readyLine()); err != nil {
		return fmt.Errorf("print the ready line: %w", err)
	}
	notifyReady(p.log)
	<-ctx.Done()
	return nil
}

func (p *process) readyLine() string {
	line := []string{"ready", "site=" + quoted(p.node.Site.Name), "node=" + quoted(p.node.Name), "nats=" + redact.URL(p.natsURL())}
	if p.cfg.public.configured() {
		line = append(line, "listen="+p.publicURL())
	}
	if len(p.nbd) > 0 {
		line = append(line, "nbd="+addresses(p.nbd))
	}
	if p.http != nil {
		line = append(line, "http="+p.http.Addr().String())
	}
	if listeners := p.refusedCertificates(); listeners != "" {
		line = append(line, "expired="+listeners)
	}
	return strings.Join(line, " ")
}

// quoted quotes a string that is not a single word.
func quoted(s string) string {
	if strings.ContainsAny(s, " \"\t") {
		return fmt.Sprintf("%q", s)
	}
	return s
}

// natsHealth reports NATS problems that a restart of this process would fix. An unresponsive external server is not
// one, because the connection recovers by itself.
func (p *process) natsHealth() error {
	if p.bus.Conn().IsClosed() {
		return errors.New("the connection has ended for good: were the credentials refused?")
	}
	if p.nats != nil {
		return p.nats.Healthy()
	}
	return nil
}

// checkConnected fails if NATS is unreachable, in which case nothing can be served.
func (p *process) checkConnected() error {
	if !p.bus.Conn().IsConnected() {
		return errors.New("NATS does not answer")
	}
	return nil
}
