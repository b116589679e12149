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
	"strings"
	"time"

	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/admin"
	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/daemon/program"
	"tidemark/internal/daemon/telemetry"
	"tidemark/internal/gateway"
	"tidemark/internal/nbd"
)

// The values of --cache.
const (
	CacheNone      = "none"
	CacheWriteback = "writeback"
)

// gatewayHandshakesMax bounds the NBD handshakes that wait for an owner. All guests of a machine may connect at once.
const gatewayHandshakesMax = 1024

// Gateway is the process of `tidemark gateway`, as its flags configure it.
type Gateway struct {
	timeouts program.Timeouts

	data, name, cache, level string
	nbd, urls, creds         []string
	ownerTimeout             time.Duration
	nbdTLS                   tlsFlags
	insecure                 bool
}

// Register defines the flags of gateway.
func (cfg *Gateway) Register(f *pflag.FlagSet) {
	f.StringVar(&cfg.data, "data", "", "`folder` for the gateway's identity and front logs")
	f.StringVar(&cfg.name, "name", "", "what 'tidemark client list' calls it (default: host and folder)")
	f.StringArrayVar(&cfg.nbd, "nbd", nil, "`address` for NBD clients: HOST:PORT or unix:PATH, may be repeated (default: unix:DIR/nbd.sock)")
	f.StringArrayVar(&cfg.urls, "nats-url", nil, "a site's NATS `URL`, or @FILE that holds it; may be repeated (env TIDEMARK_NATS_URL, default "+admin.DefaultURL+")")
	f.StringArrayVar(&cfg.creds, "creds", nil, "NATS credentials `file`: one for all sites, or one for each (env TIDEMARK_CREDS)")
	flagvalue.DurationVar(f, &cfg.ownerTimeout, "patience", gateway.TimeoutDefault, "how long a request waits for an owner, or for an idle writer")
	f.StringVar(&cfg.cache, "cache", CacheNone, "none, or writeback to answer writes from the front log")
	f.StringVar(&cfg.level, "log-level", "info", "debug, info, warn or error")
	cfg.nbdTLS.register(f, listenerNBD)
	f.BoolVar(&cfg.insecure, "insecure", false, "allow listening beyond this host without TLS")
}

// Run validates the flags and serves until ctx ends. It prints the ready line to out. It uses the URL and credentials
// in defaults unless the gateway's own flags name others.
func (cfg *Gateway) Run(ctx context.Context, defaults admin.Config, newLogger func(slog.Level) *slog.Logger, out io.Writer) error {
	level, err := telemetry.ParseLevel(cfg.level)
	if err != nil {
		return fault.New(fault.Usage, "--log-level: %w", err)
	}
	client, err := cfg.clientConfig(defaults)
	if err != nil {
		return err
	}
	client.Log = newLogger(level)
	limitProcessors()
	cfg.timeouts = defaults.Timeouts
	return cfg.run(ctx, client, out)
}

// limitProcessors restricts a gateway to half of the processors, unless GOMAXPROCS is set. Its guests need the rest,
// and with more the scheduler wakes threads for work that is finished before they run.
func limitProcessors() {
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(max(1, runtime.GOMAXPROCS(0)/2))
	}
}

// clientConfig validates the flags, and returns the configuration for connecting to the sites.
func (cfg *Gateway) clientConfig(defaults admin.Config) (gateway.Config, error) {
	client := gateway.Config{Gateway: true, Data: cfg.data, Name: cfg.name, Timeout: cfg.ownerTimeout, Writeback: strings.EqualFold(cfg.cache, CacheWriteback)}
	if cfg.urls == nil {
		cfg.urls = []string{defaults.URL}
	}
	if cfg.creds == nil {
		cfg.creds = []string{defaults.Creds}
	}
	switch {
	case cfg.data == "":
		return client, fault.New(fault.Usage, "say where to keep the front logs: --data DIR")
	case !client.Writeback && !strings.EqualFold(cfg.cache, CacheNone):
		return client, fault.New(fault.Usage, "--cache %q: it is none or writeback", cfg.cache)
	case cfg.ownerTimeout <= 0:
		return client, fault.New(fault.Usage, "--patience %s: it must be more than zero", cfg.ownerTimeout)
	case len(cfg.creds) != 1 && len(cfg.creds) != len(cfg.urls):
		return client, fault.New(fault.Usage, "%d --creds for %d --nats-url: give one for all, or one for each", len(cfg.creds), len(cfg.urls))
	}
	for i, given := range cfg.urls {
		url, err := admin.ExpandURL(given)
		if err = cmp.Or(err, admin.CheckURL(url)); err != nil {
			return client, err
		}
		client.Sites = append(client.Sites, gateway.Site{URL: url, Creds: cfg.creds[i%len(cfg.creds)], CA: defaults.CA})
	}
	return client, cfg.nbdTLS.check()
}

// listen returns the sockets that the service manager passed, and opens those of --nbd.
func (cfg *Gateway) listen(ctx context.Context) (all []net.Listener, err error) {
	if all, err = passedListeners(); err == nil && len(all)+len(cfg.nbd) == 0 {
		cfg.nbd = []string{UnixPrefix + filepath.Join(cfg.data, "nbd.sock")}
	}
	for _, l := range all {
		if l.Addr().Network() != "unix" {
			err = cmp.Or(err, checkNBD(l.Addr().String(), cfg.insecure || cfg.nbdTLS.configured()))
		}
	}
	for _, address := range cfg.nbd {
		err = cmp.Or(err, checkNBD(address, cfg.insecure || cfg.nbdTLS.configured()))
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

func (cfg *Gateway) run(ctx context.Context, config gateway.Config, out io.Writer) error {
	certificate, err := cfg.nbdTLS.open()
	if err != nil {
		return err
	}
	client, err := gateway.Open(config)
	if err != nil {
		return err
	}
	defer closeGateway(ctx, client, config.Log)
	listeners, err := cfg.listen(ctx)
	if err != nil {
		return err
	}
	server := nbd.New(nbd.Config{
		Exports: client.Exports(), Log: config.Log.With("part", "nbd"), TLS: certificate.Config(), HangsUp: true,
		Limits: nbd.Limits{DrainTimeout: cfg.timeouts.NBDDrain, HandshakeTimeout: cfg.timeouts.GatewayOpen, Handshakes: gatewayHandshakesMax},
	})
	var actors []actor
	for _, l := range listeners {
		actors = append(actors, actor{"NBD on " + l.Addr().String(), func(ctx context.Context) error { return server.Serve(ctx, l) }, cfg.timeouts.NBDStop})
	}
	var sites []string
	for _, s := range config.Sites {
		sites = append(sites, "nats="+redact.URL(s.URL))
	}
	if _, err := fmt.Fprintf(out, "ready client=%v nbd=%s %s\n", client.ID(), addresses(listeners), strings.Join(sites, " ")); err != nil {
		return fmt.Errorf("print the ready line: %w", err)
	}
	if err := notifyReady(ctx, os.Getenv(notifySocket)); err != nil {
		config.Log.Warn("could not notify the service manager of readiness", "error", err)
	}
	return runActors(ctx, config.Log, actors)
}

// closeGateway closes the client. Undelivered writes stay in the front log, so they are not an error.
func closeGateway(ctx context.Context, client *gateway.Client, log *slog.Logger) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second) // each NBD session has already waited for its writes
	defer cancel()
	if err := client.Close(ctx); err != nil {
		log.Warn("not everything is delivered", "error", err)
	}
}
