package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/internal/auth/certificate"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/ioflusher"
	"tidemark/internal/base/memory"
	"tidemark/internal/base/sockio"
	"tidemark/internal/daemon/insite"
	"tidemark/internal/daemon/memorylimit"
	"tidemark/internal/daemon/program"
	"tidemark/internal/daemon/telemetry"
	"tidemark/internal/freezer"
	"tidemark/internal/gateway"
	"tidemark/internal/nbd"
)

// The values of --cache.
const (
	CacheNone      = "none"
	CacheWriteback = "writeback"
)

// Gateway is the process of `tidemark gateway`, as its flags configure it.
type Gateway struct {
	data, name, cache, level string
	nbd                      []string
	sites                    siteFlags
	ownerTimeout             time.Duration
	nbdTLS                   tlsFlags
	http                     gatewayHTTP
	freezer                  freezerSocket
	admission                admissionFlags
	inSite                   bool

	// Validate sets these.
	client         gateway.Config
	logLevel       slog.Level
	settings       insite.Settings
	nbdCertificate *certificate.Certificate // nil: none
}

// Register defines the flags of gateway.
func (cfg *Gateway) Register(f *pflag.FlagSet) {
	f.StringVar(&cfg.data, "data", "", "`folder` for the gateway's identity and front logs")
	f.StringVar(&cfg.name, "name", "", "what 'tidemark client list' calls it (default: host and folder)")
	f.StringArrayVar(&cfg.nbd, "nbd", nil, "`address` for NBD clients: HOST:PORT or unix:PATH, may be repeated (default: unix:DATA/nbd.sock)")
	cfg.sites.register(f)
	flagvalue.DurationVar(f, &cfg.ownerTimeout, "patience", gateway.TimeoutDefault, "how long a request waits for a node to serve its directory, or for an idle writer to give up the image")
	f.StringVar(&cfg.cache, "cache", CacheNone, "none, or writeback to answer writes from the front log")
	f.StringVar(&cfg.level, "log-level", "info", "debug, info, warn or error")
	cfg.nbdTLS.register(f, listenerNBD)
	cfg.http.register(f)
	cfg.freezer.register(f)
	f.BoolVar(&cfg.inSite, "in-site", false, "run in the process of this host's 'serve --host-gateway', which is faster; its restart then disconnects the clients")
	cfg.admission.register(f)
}

// Validate completes and validates the configuration. flags has the parsed flags of [Gateway.Register]. Validate reads
// the contexts and files that they name, and writes none.
func (cfg *Gateway) Validate(flags *pflag.FlagSet) (err error) {
	if cfg.logLevel, err = telemetry.ParseLevel(cfg.level); err != nil {
		return fault.New(fault.Usage, "--log-level: %w", err)
	}
	cfg.client = gateway.Config{
		Gateway: true, Data: cfg.data, Name: cfg.name, Timeout: cfg.ownerTimeout,
		Writeback: strings.EqualFold(cfg.cache, CacheWriteback),
	}
	switch {
	case cfg.data == "":
		return fault.New(fault.Usage, "say where to keep the front logs: --data DIR, or the key data in a configuration file")
	case !cfg.client.Writeback && !strings.EqualFold(cfg.cache, CacheNone):
		return fault.New(fault.Usage, "--cache %q: it is none or writeback", cfg.cache)
	case cfg.ownerTimeout <= 0:
		return fault.New(fault.Usage, "--patience %s: it must be more than zero", cfg.ownerTimeout)
	}
	if cfg.client.Sites, err = cfg.sites.resolve(); err != nil {
		return err
	}

	// The first error of the following checks is reported.
	err = cmp.Or(cfg.client.Check(), cfg.nbdTLS.check(), cfg.admission.check())
	if cfg.inSite {
		cfg.settings = cfg.settingsForSite(flags)
		err = cmp.Or(err, checkSiteSocket("in-site", cfg.data))
	}
	for _, address := range cfg.nbd {
		err = cmp.Or(err, checkNBD(address, cfg.admission.nbdRule(cfg.nbdTLS)))
	}
	if err = cmp.Or(err, cfg.http.check(flags, cfg.admission.insecure)); err != nil {
		return err
	}
	cfg.nbdCertificate, err = cfg.nbdTLS.open()
	return err
}

// Sites returns the sites that the flags name. It needs no [Gateway.Validate].
func (cfg *Gateway) Sites() ([]gateway.Site, error) { return cfg.sites.resolve() }

// LogLevel returns the level of --log-level, after [Gateway.Validate].
func (cfg *Gateway) LogLevel() slog.Level { return cfg.logLevel }

// limitProcessors restricts a gateway to half of the processors, unless GOMAXPROCS is set. The gateway's guests need
// the other half. Also, with more processors, Go's scheduler wakes threads for work that is finished before those
// threads run.
func limitProcessors() {
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(max(1, runtime.GOMAXPROCS(0)/2))
	}
}

// listen returns the sockets that the service manager passed, and opens those of --nbd. If there are neither, it opens
// DATA/nbd.sock. After an error it closes them all.
func (cfg *Gateway) listen(ctx context.Context) (all []net.Listener, err error) {
	all, err = passedListeners()
	if err == nil && len(all) == 0 && len(cfg.nbd) == 0 {
		cfg.nbd = []string{UnixPrefix + filepath.Join(cfg.data, "nbd.sock")}
		err = checkNBD(cfg.nbd[0], cfg.admission.rule)
	}
	for _, l := range all {
		if l.Addr().Network() != "unix" {
			err = cmp.Or(err, checkNBD(l.Addr().String(), cfg.admission.nbdRule(cfg.nbdTLS)))
		}
	}
	for i := 0; i < len(cfg.nbd) && err == nil; i++ {
		var l net.Listener
		if l, err = listen(ctx, cfg.nbd[i]); err == nil {
			all = append(all, l)
		}
	}
	if err != nil {
		for _, l := range all {
			_ = l.Close() // unused
		}
	}
	return all, err
}

// Run runs the gateway until ctx ends, and prints the ready line to out. With --in-site, it offers the gateway to the
// site's process on this host, which then runs it. [Gateway.Validate] must have been called.
func (cfg *Gateway) Run(ctx context.Context, timeouts program.Timeouts, log *slog.Logger, out io.Writer) error {
	limitProcessors()
	sockio.BypassScheduler()
	guard, err := memorylimit.Adopt("a gateway", memory.GatewayMin, log)
	if err != nil {
		return err
	}
	stay := insite.Stay{Ready: func(line string) error {
		if _, err := fmt.Fprintln(out, line); err != nil {
			return fmt.Errorf("print the ready line: %w", err)
		}
		notifyReady(log)
		return nil
	}}
	serve := func(ctx context.Context, stay insite.Stay) error { return cfg.serve(ctx, timeouts, log, guard, stay) }
	if cfg.inSite {
		return explainBusy(cfg.offerToSite(ctx, timeouts, log, stay, serve))
	}
	return serve(ctx, stay)
}

// serve runs the gateway in this process until ctx ends. This process is either the gateway's own or, with --in-site,
// the site's. stay has the callbacks for running in this process, and the NBD sockets if they are open already. If stay
// has no sockets, serve opens them.
func (cfg *Gateway) serve(ctx context.Context, timeouts program.Timeouts, log *slog.Logger, guard *memory.Guard, stay insite.Stay) error {
	cfg.client.Log = log
	cfg.client.Budget = guard.Budget()
	cfg.client.Separate = stay.Separate
	cfg.client.Apart = stay.Apart
	cfg.client.Freezer = freezer.At(string(cfg.freezer), cfg.data)
	listeners := stay.Listeners
	listening := make(chan struct{}) // a link with undelivered writes can ask before the listeners are open
	cfg.client.AdmitsQemu = func() bool {
		<-listening
		return cfg.admission.nbdAdmitsQemu(cfg.nbdTLS, listeners)
	}
	client, err := gateway.Open(cfg.client)
	if err != nil {
		return err
	}
	defer closeGateway(ctx, client, log)

	web, err := cfg.http.listen(ctx)
	if web != nil {
		// The HTTP server closes this listener itself. This call is for a failure before that server runs.
		defer func() { _ = web.Close() }()
	}
	if err == nil && listeners == nil {
		listeners, err = cfg.listen(ctx)
	}
	close(listening)
	if err != nil {
		return err
	}

	metrics := telemetry.NewRegistry(Version().Version)
	metrics.MustRegister(client.Collector())
	server := nbd.New(nbd.Config{
		Exports: client.Exports(), Log: log.With("part", "nbd"), Registerer: metrics,
		TLS: cfg.nbdCertificate.Config(), HangsUp: true, Memory: guard,
		Admit:   cfg.admission.nbdGuard(cfg.nbdTLS, log),
		Confine: cfg.admission.nbdScope(cfg.nbdTLS),
		Private: cfg.serveHelpers(client, log),
		Limits:  nbd.Limits{DrainTimeout: timeouts.NBDDrain, HandshakeTimeout: timeouts.GatewayOpen},
		Spool:   nbd.Spool{Folder: cfg.data},
	})
	var actors []actor
	for _, l := range listeners {
		serve := func(ctx context.Context) error { return server.Serve(ctx, l) }
		actors = append(actors, actor{name: "NBD on " + l.Addr().String(), run: serve, stopTimeout: timeouts.NBDStop})
	}
	certificates := []*certificate.Certificate{cfg.nbdCertificate, cfg.http.tls}
	certificates = slices.DeleteFunc(certificates, func(c *certificate.Certificate) bool { return c == nil })
	if len(certificates) > 0 {
		certificate.Register(metrics, certificates)
		watch := func(ctx context.Context) error {
			return certificate.Watch(ctx, log.With("part", "certificates"), certificates)
		}
		actors = append(actors, actor{name: "certificates", run: watch, stopTimeout: timeouts.OtherStop})
	}

	line := fmt.Sprintf("ready client=%v nbd=%s", client.ID(), addresses(listeners))
	for _, s := range client.Sites() {
		line += " nats=" + s.URL
	}
	if web != nil {
		line += " http=" + web.Addr().String()
		serve := func(ctx context.Context) error { return cfg.http.serve(ctx, web, client, metrics, log) }
		actors = append(actors, actor{name: "HTTP", run: serve, stopTimeout: timeouts.OtherStop})
	}
	if err := stay.Ready(line); err != nil {
		return err
	}
	return runActors(ctx, log, actors)
}

// serveHelpers returns the handler of requests from the helper processes that map images as the kernel's block devices.
// Once the gateway serves such a device, the kernel may write to the device to free memory. If the gateway then waited
// for memory, both would wait forever. The handler therefore marks the process as an I/O flusher, which prevents that.
func (cfg *Gateway) serveHelpers(client *gateway.Client, log *slog.Logger) func(context.Context, []byte) ([]byte, nbd.Device) {
	mark := sync.OnceFunc(func() {
		if err := ioflusher.Set(); err != nil {
			log.Warn(ioflusher.Warning, "error", err) //nolint:sloglint // a constant of another package
		}
	})
	return func(ctx context.Context, request []byte) ([]byte, nbd.Device) {
		reply, device := client.ServeHelper(ctx, request)
		if device != nil && !cfg.client.InSite { // a gateway in the site's process serves only read-only devices
			mark()
		}
		return reply, device
	}
}

// closeGateway closes the client. Undelivered writes stay in the front log, so they are not an error.
func closeGateway(ctx context.Context, client *gateway.Client, log *slog.Logger) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second) // each NBD session has already waited for its writes
	defer cancel()
	if err := client.Close(ctx); err != nil {
		log.Warn("not everything is delivered", "error", err)
	}
}
