package main

import (
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/daemon/telemetry"
	"tidemark/internal/nbd"
)

// The services, in the order in which they are stopped: first the hosts of directories, last the notifier, which
// records their departure.
const (
	serviceJournal  = events.ServiceJournal
	serviceReplayer = events.ServiceReplayer
	servicePolicy   = "policy"
	serviceNotifier = "notifier"
)

// AllServices returns the names of the services, in the order in which they are stopped.
func AllServices() []string {
	return []string{serviceJournal, serviceReplayer, servicePolicy, serviceNotifier}
}

const (
	defaultNATSListen = "127.0.0.1:4222"
	defaultNBD        = "127.0.0.1:10809"
	// DefaultHTTP is the default of --http.
	DefaultHTTP = "127.0.0.1:8080"
	// defaultJournalBytes bounds the journal of one directory, and so how far a replica may lag before writers must wait
	// for it.
	defaultJournalBytes = 16 << 30
	// journalBytesMin is the smallest journal limit. Trimming needs it, because it removes only whole blocks before the
	// checkpoint.
	journalBytesMin = 64 << 20
)

// Config configures one process of a site. The caller sets the exported fields, and the flags of [Config.Register] set
// the others.
type serveConfig struct {
	NATSURL        string        // empty: NATS is embedded and listens on natsListen
	Creds          string        // the credentials file for an external NATS server
	NATSCA         string        // the file with trusted CA certificates
	ConnectTimeout time.Duration // for an external NATS server
	Timeouts       Timeouts

	data, site, node string
	services         []string
	natsListen       string
	natsMonitor      string
	nbd              []string
	http             string // empty: none
	advertise        string // empty: the NATS address that this site's own clients use
	durability       string
	journalBytesMax  Size
	journal          journalFlags
	nbdTLS           tlsFlags
	nbdConnections   int
	auth             authFlags
	cluster          clusterFlags
	webhooks         webhookFlags
	insecure         bool
	newSite          bool
}

func newServe(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "serve --data DIR",
		Short: "Run a site, or some services of one",
		Long: `Runs the services, an NBD server for their images, a NATS server for them unless
--nats-url names one, and HTTP with /metrics, /healthz and /readyz. Prints one line
that starts with "ready" when all of it is serving.

Every flag can also be set in a --config file: see 'tidemark help config'.

SIGTERM or SIGINT stops it in order: no new NBD requests, then the services, then NATS.
When it exits with 0, everything that was acknowledged is safe. A part that does not
stop in time (NBD 15s, each service 30s, NATS 30s) is left behind, and the exit code
is 1. A second signal ends the process at once, with 1.`,
		Args: takes(0, 0),
	}
	s := newSettings(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := s.resolve(c, cmd, args); err != nil {
			return err
		}
		log := c.Logger(s.logLevel)
		for _, warning := range s.origins.Overrides() {
			log.Warn("the environment overrides the configuration file", "detail", warning)
		}
		s.cfg.Timeouts = c.timeouts
		return serveAcrossRescue(cmd.Context(), s.cfg, log, c.Out)
	}
	return cmd
}

// Register defines the flags of serve.
func (cfg *serveConfig) Register(f *pflag.FlagSet) {
	cfg.journalBytesMax = defaultJournalBytes
	f.StringVar(&cfg.data, "data", "", "`folder` for images, journals and keys")
	f.StringVar(&cfg.site, "site", "", "name of the site (default: its stored name)")
	f.BoolVar(&cfg.newSite, "new-site", false, "create a new site in an empty data folder, although one has been there before")
	f.StringVar(&cfg.node, "node", "", "name of this node (default: the host's)")
	f.StringSliceVar(&cfg.services, "services", AllServices(), "services to run")
	f.StringVar(&cfg.natsListen, "nats-listen", defaultNATSListen, "where the embedded NATS server listens")
	f.StringVar(&cfg.natsMonitor, "nats-monitor", "", "HTTP monitoring `URL` of an outside NATS server, which proves that it syncs; of each server of a cluster, with commas")
	f.StringArrayVar(&cfg.nbd, "nbd", []string{defaultNBD}, "`address` for NBD clients: HOST:PORT or unix:PATH, may be repeated")
	f.IntVar(&cfg.nbdConnections, "nbd-max-connections", nbd.ConnectionsDefault, "how many NBD connections may be open at a time: a disk may have several")
	f.StringVar(&cfg.http, "http", DefaultHTTP, "address for metrics, health checks and the dashboard; empty for none")
	f.StringVar(&cfg.advertise, "advertise", "", "NATS `URL` under which other sites reach this one, or several with commas (default: where it listens)")
	f.StringVar(&cfg.durability, "durability", durabilitySync, "when a flush is answered: sync, quorum or relaxed; in a cluster sync means quorum")
	f.Var(&cfg.journalBytesMax, "journal-max-bytes", "size limit of each directory's journal, at least 64MiB")
	cfg.journal.register(f)
	cfg.nbdTLS.register(f, listenerNBD)
	cfg.auth.register(f)
	cfg.cluster.register(f)
	cfg.webhooks.register(f)
	f.BoolVar(&cfg.insecure, "insecure", false, "allow listening beyond this host without credentials or TLS")
}

// Logger returns a logger that writes text to a terminal, and JSON otherwise.
func (c *Console) Logger(level slog.Level) *slog.Logger {
	format := telemetry.LogJSON
	if onTerminal(c.Messages) {
		format = telemetry.LogText
	}
	return telemetry.NewLogger(c.Messages, format, level)
}

// Validate completes and validates the configuration. flags has the parsed flags of [Config.Register]. It reads the
// files that they name, and changes nothing.
func (cfg *serveConfig) Validate(flags *pflag.FlagSet) error {
	if err := cfg.check(); err != nil {
		return err
	}
	if err := cfg.checkUsed(flags); err != nil {
		return err
	}
	return cfg.checkFiles()
}

func (cfg *serveConfig) check() error {
	if cfg.data == "" {
		return fault.New(fault.Usage, "say where to keep the data: --data DIR, or the key data in a configuration file")
	}
	if cfg.node == "" {
		cfg.node = hostName()
	}
	if err := events.CheckName(cfg.node); err != nil {
		return fault.New(fault.Usage, "--node: %w", err)
	}
	if cfg.site != "" {
		if err := events.CheckName(cfg.site); err != nil {
			return fault.New(fault.Usage, "--site: %w", err)
		}
	}
	if cfg.journalBytesMax < journalBytesMin {
		return fault.New(fault.Usage, "--journal-max-bytes is at least %d MiB: a smaller journal could not be trimmed", journalBytesMin>>20)
	}
	if cfg.nbdConnections < 1 {
		return fault.New(fault.Usage, "--nbd-max-connections %d: it is at least 1", cfg.nbdConnections)
	}
	if err := cfg.journal.check(); err != nil {
		return err
	}
	if err := cfg.nbdTLS.check(); err != nil {
		return err
	}
	if err := cfg.auth.check(); err != nil {
		return err
	}
	if err := cfg.webhooks.check(); err != nil {
		return err
	}
	if err := cfg.checkServices(); err != nil {
		return err
	}
	if err := cfg.checkDurability(); err != nil {
		return err
	}
	if err := cfg.checkCluster(); err != nil {
		return err
	}
	if cfg.NATSURL != "" {
		if err := CheckURL(cfg.NATSURL); err != nil {
			return fmt.Errorf("--nats-url: %w", err)
		}
	}
	if cfg.advertise != "" {
		if err := CheckURL(cfg.advertise); err != nil {
			return fmt.Errorf("--advertise: %w", err)
		}
	}
	return cfg.checkAddresses()
}

func hostName() string {
	if name, err := os.Hostname(); err == nil && events.CheckName(name) == nil {
		return name
	}
	return "node"
}

// checkServices rejects unknown services and sorts the others into stopping order.
func (cfg *serveConfig) checkServices() error {
	for i, s := range cfg.services {
		if cfg.services[i] = strings.TrimSpace(s); !slices.Contains(AllServices(), cfg.services[i]) {
			return fault.New(fault.Usage, "--services: unknown service %q: the services are %s", s, strings.Join(AllServices(), ", "))
		}
	}
	wanted := cfg.services
	cfg.services = slices.DeleteFunc(AllServices(), func(s string) bool { return !slices.Contains(wanted, s) })
	if len(cfg.services) == 0 {
		return fault.New(fault.Usage, "no service to run: --services takes some of %s", strings.Join(AllServices(), ", "))
	}
	return nil
}

func (cfg *serveConfig) checkDurability() error {
	switch cfg.durability {
	case durabilitySync, durabilityRelaxed:
	case durabilityQuorum:
		if cfg.NATSURL == "" && cfg.cluster.listen == "" && len(cfg.cluster.join) == 0 {
			return fault.New(fault.Usage, "--durability quorum needs a cluster of NATS servers: form one with --cluster-listen and --cluster-join, or name one with --nats-url")
		}
	default:
		return fault.New(fault.Usage, "--durability %q: it is sync, quorum or relaxed", cfg.durability)
	}
	return nil
}

// checkAddresses rejects malformed addresses, and unprotected addresses that other machines can reach.
func (cfg *serveConfig) checkAddresses() error {
	if !cfg.serves(serviceJournal) && !cfg.serves(serviceReplayer) {
		cfg.nbd = nil // the process has no images to serve
	}
	if cfg.NATSURL == "" {
		if err := checkListener("nats-listen", cfg.natsListen, "--nats-tls-cert and --nats-tls-key, which also demand a user's key", cfg.insecure || cfg.auth.natsTLS.configured()); err != nil {
			return err
		}
	}
	if cfg.http != "" {
		if err := checkListener("http", cfg.http, "--http-token-file or --http-tls-cert and --http-tls-key", cfg.insecure || cfg.auth.httpToken != "" || cfg.auth.httpTLS.configured()); err != nil {
			return err
		}
	}
	for _, address := range cfg.nbd {
		if err := checkNBD(address, cfg.insecure || cfg.nbdTLS.configured()); err != nil {
			return err
		}
	}
	return nil
}

func (cfg *serveConfig) serves(service string) bool { return slices.Contains(cfg.services, service) }

// advertised returns the URL at which other sites reach this site's NATS, given the listening URL.
func (cfg *serveConfig) advertised(listening string) string {
	if cfg.advertise != "" {
		return cfg.advertise
	}
	if first, rest, several := strings.Cut(listening, ","); several {
		return cfg.advertised(first) + "," + cfg.advertised(strings.TrimSpace(rest))
	}
	u, err := url.Parse(listening)
	if err != nil {
		return listening
	}
	u.User = nil // each site has its own credentials
	if ip := net.ParseIP(u.Hostname()); ip != nil && ip.IsUnspecified() {
		u.Host = net.JoinHostPort(hostName(), u.Port())
	}
	return u.String()
}
