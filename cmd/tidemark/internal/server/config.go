package server

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/memory"
	"tidemark/internal/base/redact"
	"tidemark/internal/cluster/site"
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
	// journalBytesMin is the smallest journal limit. A smaller journal could not be trimmed, because trimming removes only
	// whole blocks before the checkpoint.
	journalBytesMin = 64 << 20
)

// Config configures one process of a site. The caller sets the exported fields, and the flags of [Config.Register] set
// the others.
type Config struct {
	NATSURL        string        // empty: NATS is embedded and listens on natsListen
	Creds          string        // the credentials file for an external NATS server
	NATSCA         string        // the file with trusted CA certificates
	ConnectTimeout time.Duration // for an external NATS server
	Timeouts       Timeouts
	// BackupRepos reads the values of --backup-repo again from the configuration. It may be nil.
	BackupRepos func() ([]string, error)

	data, site, node string
	services         []string
	natsListen       string
	public           publicFlags
	natsMonitor      string
	nbd              []string
	http             string // empty: none
	advertise        string // empty: the NATS address that this site's own clients use
	durability       string
	journalBytesMax  flagvalue.Size
	journal          journalFlags
	nbdTLS           tlsFlags
	nbdConnections   int
	memory           *memory.Guard // set by [Run]; nil without a limit
	auth             authFlags
	cluster          clusterFlags
	webhooks         webhookFlags
	notify           notifyFlags
	backups          backupFlags
	freezer          freezerSocket
	hostGateway      string
	admission        admissionFlags
	newSite          bool
}

// Register defines the flags of serve.
func (cfg *Config) Register(f *pflag.FlagSet) {
	cfg.journalBytesMax = defaultJournalBytes
	f.StringVar(&cfg.data, "data", "", "`folder` for images, journals and keys")
	f.StringVar(&cfg.site, "site", "", "name of the site (default: its stored name)")
	f.BoolVar(&cfg.newSite, "new-site", false, "create a new site in an empty data folder, even if the guestbook shows that the folder once held a site")
	f.StringVar(&cfg.node, "node", "", "name of this node (default: the host's)")
	f.StringSliceVar(&cfg.services, "services", AllServices(), "services to run")
	f.StringVar(&cfg.public.given, "listen", "", "`HOST[:PORT]` at which other hosts reach NATS, with TLS and keys (default port: that of --nats-listen)")
	f.StringVar(&cfg.natsListen, "nats-listen", defaultNATSListen, "where the embedded NATS server listens; with --listen, its address for clients on this host")
	f.StringVar(&cfg.natsMonitor, "nats-monitor", "", "HTTP monitoring `URL` of an external NATS server, used to check that it syncs to disk; for a cluster, one for each server, with commas")
	f.StringArrayVar(&cfg.nbd, "nbd", []string{defaultNBD}, "`address` for NBD clients: HOST:PORT or unix:PATH, may be repeated")
	f.IntVar(&cfg.nbdConnections, "nbd-max-connections", nbd.ConnectionsDefault, "how many NBD connections may be open at a time: a disk may have several")
	f.StringVar(&cfg.http, "http", DefaultHTTP, "address for metrics, health checks and the dashboard; empty for none")
	f.StringVar(&cfg.advertise, "advertise", "", "NATS `URL` under which other sites reach this one, or several with commas (default: --listen, or where it listens)")
	f.StringVar(&cfg.durability, "durability", durabilitySync, "when a flush is answered: sync (once it is on this node's disk), quorum (on most nodes' disks) or relaxed (without waiting for a disk); in a cluster sync means quorum")
	f.Var(&cfg.journalBytesMax, "journal-max-bytes", "size limit of each directory's journal, at least 64MiB")
	cfg.journal.register(f)
	cfg.nbdTLS.register(f, listenerNBD)
	cfg.auth.register(f)
	cfg.cluster.register(f)
	cfg.webhooks.register(f)
	cfg.notify.register(f)
	cfg.backups.register(f)
	cfg.freezer.register(f)
	f.StringVar(&cfg.hostGateway, "host-gateway", "", "data `folder` of this host's 'gateway --in-site', which then runs in this process")
	cfg.admission.register(f)
}

// Validate completes and validates the configuration. flags has the parsed flags of [Config.Register]. Validate reads
// the files that they name, and writes none.
func (cfg *Config) Validate(flags *pflag.FlagSet) error {
	cfg.public.localGiven = flags.Changed("nats-listen")
	if err := cfg.check(); err != nil {
		return err
	}
	if err := cfg.checkUsed(flags); err != nil {
		return err
	}
	return cmp.Or(checkSiteSocket("host-gateway", cfg.hostGateway), cfg.checkFiles())
}

// check validates the flags' values, and fills in defaults such as the node's name.
func (cfg *Config) check() error {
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
	if err := cmp.Or(cfg.auth.check(), cfg.admission.check()); err != nil {
		return err
	}
	if err := cmp.Or(cfg.webhooks.check(), cfg.notify.check()); err != nil {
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
		if err := admin.CheckURL(cfg.NATSURL); err != nil {
			return fmt.Errorf("--nats-url: %w", err)
		}
	}
	if cfg.advertise != "" {
		if err := admin.CheckURL(cfg.advertise); err != nil {
			return fmt.Errorf("--advertise: %w", err)
		}
	}
	return cmp.Or(cfg.checkPublic(), cfg.checkAddresses())
}

func hostName() string {
	if name, err := os.Hostname(); err == nil && events.CheckName(name) == nil {
		return name
	}
	return "node"
}

// checkServices rejects unknown services, and sorts cfg.services into the order in which the services are stopped.
func (cfg *Config) checkServices() error {
	for i, s := range cfg.services {
		cfg.services[i] = strings.TrimSpace(s)
		if !slices.Contains(AllServices(), cfg.services[i]) {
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

func (cfg *Config) checkDurability() error {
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

// checkAddresses rejects malformed addresses, and unprotected addresses that other machines can reach. It clears
// cfg.nbd if the process hosts no directories.
func (cfg *Config) checkAddresses() error {
	if !cfg.hostsDirectories() {
		cfg.nbd = nil // the process has no images to serve
	}
	if cfg.NATSURL == "" && !cfg.public.configured() {
		allowed := cfg.admission.insecure || cfg.auth.natsTLS.configured()
		const protection = "--nats-tls-cert and --nats-tls-key, which also demand a user's key"
		if err := checkListener("nats-listen", cfg.natsListen, protection, allowed); err != nil {
			return fmt.Errorf("%w (--listen HOST opens NATS to other hosts, and makes certificates and keys itself)", err)
		}
	}
	if cfg.http != "" {
		allowed := cfg.admission.insecure || cfg.auth.httpToken != "" || cfg.auth.httpTLS.configured()
		if err := checkListener("http", cfg.http, "--http-token-file or --http-tls-cert and --http-tls-key", allowed); err != nil {
			return err
		}
	}
	for _, address := range cfg.nbd {
		if err := checkNBD(address, cfg.admission.nbdRule(cfg.nbdTLS)); err != nil {
			return err
		}
	}
	return nil
}

func (cfg *Config) serves(service string) bool { return slices.Contains(cfg.services, service) }

// hostsDirectories reports whether the process runs a service that keeps copies of directories.
func (cfg *Config) hostsDirectories() bool {
	return cfg.serves(serviceJournal) || cfg.serves(serviceReplayer)
}

// advertised returns the URL at which other sites reach this site's NATS. That is the value of --advertise, or else it
// is derived from listening, the URL that this site's own clients use. Both may be comma-separated lists.
func (cfg *Config) advertised(listening string) string {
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

// checkFiles checks that the certificates, keys and secrets are usable, and loads the cluster's secret.
func (cfg *Config) checkFiles() error {
	if _, err := cfg.nbdTLS.open(); err != nil {
		return err
	}
	if cfg.NATSURL != "" && cfg.Creds != "" {
		if _, err := keys.Credentials(cfg.Creds); err != nil {
			return fault.New(fault.Usage, "--creds: %w", err)
		}
	}
	if cfg.auth.siteKey != "" {
		if _, err := new(credentials).openSiteKey(cfg); err != nil {
			return err
		}
	}
	if err := cmp.Or(cfg.cluster.readSecret(), cfg.backups.check()); err != nil {
		return err
	}
	_, err := readCredentials(cfg)
	return err
}

// flagNeed is a precondition of some flags of serve. Without it the flags would be ignored, although the operator
// expects them to apply.
type flagNeed struct {
	flags []string // names; one that ends in "-" is a prefix
	met   func(cfg *Config) bool
	what  string // what is missing, and what to do about it
}

// flagNeeds lists the preconditions without which a flag would be ignored. A name that ends in "-" is a prefix, and
// only the first entry that matches a flag applies. --nbd has no entry: a process without images opens no NBD listener,
// and the line that it prints when ready shows that.
func flagNeeds() []flagNeed {
	runs := func(service string) func(*Config) bool {
		return func(cfg *Config) bool { return cfg.serves(service) }
	}
	servesOpenHTTP := func(cfg *Config) bool {
		return cfg.http != "" && cfg.auth.httpToken == "" && !cfg.auth.httpTLS.configured()
	}
	return []flagNeed{{
		flags: []string{"webhook-"},
		met:   func(cfg *Config) bool { return len(cfg.webhooks.urls) > 0 },
		what:  "there is no --webhook",
	}, {
		flags: []string{"webhook"},
		met:   runs(serviceNotifier),
		what:  "webhooks are sent by the notifier, which --services does not name: give it to the process that runs it",
	}, {
		flags: []string{"notify", "heartbeat"},
		met:   runs(serviceNotifier),
		what:  "this process does not run the notifier: give it to the one that does",
	}, {
		flags: []string{"journal-max-bytes", "nbd-tls-", "nbd-max-connections", "backup-repo"},
		met:   (*Config).hostsDirectories,
		what:  "this process runs neither journal nor replayer: give it to one that does",
	}, {
		flags: []string{"journal-", "freezer", "host-gateway"},
		met:   runs(serviceJournal),
		what:  "this process does not run the journal service: give it to the one that does",
	}, {
		flags: []string{"guestbook"},
		met:   runs(servicePolicy),
		what:  "this process does not run the policy service: give it to the one that does",
	}, {
		flags: []string{"http-name"},
		met:   servesOpenHTTP,
		what:  "with a token or TLS, HTTP answers under every name",
	}, {
		flags: []string{"http-"},
		met:   func(cfg *Config) bool { return cfg.http != "" },
		what:  "--http is empty: nothing is served by HTTP",
	}, {
		flags: []string{"nats-monitor"},
		met:   func(cfg *Config) bool { return cfg.NATSURL != "" },
		what:  "NATS is embedded: name the outside server with --nats-url",
	}, {
		flags: []string{"cluster-secret-file"},
		met:   func(cfg *Config) bool { return cfg.cluster.listen != "" },
		what:  "there is no --cluster-listen",
	}, {
		flags: []string{"failure-timeout"},
		met:   func(cfg *Config) bool { return cfg.cluster.listen != "" || cfg.durability == durabilityQuorum },
		what:  "it is for clusters, and there is neither --cluster-listen nor --durability quorum",
	}, {
		flags: []string{"auth", "nats-tls-"},
		met:   func(cfg *Config) bool { return cfg.NATSURL == "" },
		what:  "NATS is not embedded: the server at --nats-url authenticates its clients",
	}}
}

// checkUsed rejects given flags that this process would ignore.
func (cfg *Config) checkUsed(given *pflag.FlagSet) (err error) {
	given.VisitAll(func(f *pflag.Flag) {
		if err != nil || !f.Changed {
			return
		}
		for _, need := range flagNeeds() {
			if !need.matches(f.Name) {
				continue
			}
			if !need.met(cfg) {
				err = fault.New(fault.Usage, "--%s would be ignored: %s", f.Name, need.what)
			}
			return // only the first match applies
		}
	})
	return err
}

func (n flagNeed) matches(flag string) bool {
	for _, name := range n.flags {
		if flag == name || (strings.HasSuffix(name, "-") && strings.HasPrefix(flag, name)) {
			return true
		}
	}
	return false
}

// CheckStart predicts the errors that serve would meet during startup. Only `config check` calls it: serve reports them
// itself, with exit codes that scripts rely on.
func (cfg *Config) CheckStart() error {
	return cmp.Or(cfg.checkData(), cfg.checkMonitor())
}

// checkData rejects a data folder that belongs to another site than --site names.
func (cfg *Config) checkData() error {
	// An error is inconclusive: often only the service's user can read the folder.
	home, err := site.ReadHome(cfg.data)
	namesDiffer := cfg.site != "" && home.Name != "" && home.Name != cfg.site
	if err == nil && namesDiffer {
		return fault.New(fault.Usage, "--site %q: %s belongs to site %q", cfg.site, cfg.data, home.Name)
	}
	return nil
}

// lacksFolder reports whether a folder will still be missing once serve has created the data folder and its parents.
func (cfg *Config) lacksFolder(folder string) bool {
	if info, err := os.Stat(folder); !os.IsNotExist(err) {
		return err == nil && !info.IsDir()
	}
	data, _ := filepath.Abs(cfg.data) // fails only without a working directory
	folder, _ = filepath.Abs(folder)
	return !strings.HasPrefix(data+"/", folder+"/")
}

func (cfg *Config) checkMonitor() error {
	for _, monitor := range cfg.monitors() {
		u, err := url.Parse(monitor)
		isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
		if !isHTTP || u.Host == "" {
			return fault.New(fault.Usage, "--nats-monitor %q: write it like http://127.0.0.1:8222", redact.URL(cfg.natsMonitor))
		}
	}
	return nil
}
