package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/spf13/pflag"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/auth/certificate"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/privatefile"
	"tidemark/internal/base/textfile"
	"tidemark/internal/daemon/usersync"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

const (
	// keyExtension is the extension of seed files. siteKey is the name of the site's own key.
	keyExtension = ".nk"
	siteKey      = "site"

	httpTokenBytesMin, httpTokenBytesMax = 16, 1 << 10
)

// authFlags configure authentication at NATS and HTTP, and the site's identity at its peers.
type authFlags struct {
	required  bool
	natsTLS   tlsFlags
	siteKey   string // file; empty: in the data folder
	httpTLS   tlsFlags
	httpToken string // file
	guestbook string // file; empty: beside the data folder
	httpNames []string
}

func (a *authFlags) register(f *pflag.FlagSet) {
	f.BoolVar(&a.required, "auth", false, "require a key from DATA/*.nk or a peer's key at the embedded NATS server (implied by --listen, and by --nats-tls-cert beyond loopback)")
	f.StringVar(&a.siteKey, "site-key", "", "`file` with this site's key for its peers, the same at all its nodes (default: DATA/site.nk, made if missing)")
	f.StringVar(&a.guestbook, "guestbook", "", "`file` that records which users have access, to detect a restored backup (default: DATA.guests)")
	f.StringVar(&a.httpToken, "http-token-file", "", "`file` with the token that HTTP requires for everything but health checks")
	f.StringArrayVar(&a.httpNames, "http-name", nil, "host `name` that HTTP requests may use, besides localhost and IP addresses, when there is no token or TLS; may be repeated")
	a.natsTLS.register(f, "nats")
	a.httpTLS.register(f, "http")
}

func (a *authFlags) check() error {
	if err := a.natsTLS.check(); err != nil {
		return err
	}
	for _, name := range a.httpNames {
		if name == "" || strings.ContainsAny(name, ":/[] \t") {
			return fault.New(fault.Usage, "--http-name %q: give a host's name alone, like east.example", name)
		}
	}
	return a.httpTLS.check()
}

// httpNames returns the host names under which HTTP answers without authentication: those of --http-name, and the
// listen address.
func (cfg *Config) httpNames() []string {
	names := slices.Clone(cfg.auth.httpNames)
	if host, err := SplitAddress(cfg.http); err == nil && host != "" {
		names = append(names, host)
	}
	for i, name := range names {
		names[i] = strings.ToLower(strings.TrimSuffix(name, "."))
	}
	return names
}

// requiresAuth reports whether the embedded NATS server requires a user's key: with --auth or --listen, or with TLS
// on a non-loopback address.
func (cfg *Config) requiresAuth() bool {
	if cfg.NATSURL != "" {
		return false
	}
	host, err := SplitAddress(cfg.natsListen)
	servesTLSBeyondHost := err == nil && !isLoopback(host) && cfg.auth.natsTLS.configured()
	return cfg.auth.required || cfg.public.configured() || servesTLSBeyondHost
}

// credentials are what a process needs to authenticate its clients, and itself to its peers.
type credentials struct {
	natsTLS, httpTLS *certificate.Certificate // nil if not configured
	httpToken        string
	dialer           peers.Dialer
	own              map[string]*keys.Key // the keys of the site's own users at the embedded server, by name
	// proposed names the keys that are only in memory, because the other nodes of the cluster may have them already.
	proposed  map[string]bool
	authority *certificate.Authority // nil unless it has signed natsTLS
	// replaced are the public keys that the site's own users have had before, and renewed those of them that a restore
	// had brought back.
	replaced []string
	renewed  []api.Principal
}

// readCredentials reads the files that the flags name. It creates nothing.
func readCredentials(cfg *Config) (c credentials, err error) {
	if c.natsTLS, err = cfg.auth.natsTLS.open(); err != nil {
		return c, err
	}
	if c.httpTLS, err = cfg.auth.httpTLS.open(); err != nil {
		return c, err
	}
	if c.httpToken, err = readHTTPToken(cfg.auth.httpToken); err != nil {
		return c, err
	}
	if cfg.NATSCA != "" {
		if c.dialer.Trust, err = keys.Trust(cfg.NATSCA); err != nil {
			return c, fault.New(fault.Usage, "--nats-ca: %w", err)
		}
	}
	return c, nil
}

// openCredentials reads the certificates and tokens that the flags name, and loads the site's keys. It creates the keys
// that the data folder lacks.
func openCredentials(cfg *Config) (c credentials, err error) {
	if c, err = readCredentials(cfg); err != nil {
		return c, err
	}
	c.proposed = map[string]bool{}
	c.dialer.Pins = new(sync.Map)
	if c.dialer.Key, err = c.openSiteKey(cfg); err != nil {
		return c, err
	}
	if cfg.requiresAuth() {
		if err := c.dropReplacedKeys(cfg); err != nil {
			return c, err
		}
		c.own = map[string]*keys.Key{}
		for _, name := range ownUsers() {
			if c.own[name], err = c.openKey(cfg, name, cfg.cluster.listen != ""); err != nil {
				return c, fmt.Errorf("key of %s: %w", name, err)
			}
		}
	}
	return c, c.deriveAuthority(cfg, "")
}

// openSiteKey returns the site's key for its peers: the file of --site-key, or else the key in the data folder.
func (c *credentials) openSiteKey(cfg *Config) (*keys.Key, error) {
	if cfg.auth.siteKey == "" {
		return c.openKey(cfg, siteKey, cfg.cluster.listen != "")
	}
	key, err := keys.Load(cfg.auth.siteKey)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fault.New(fault.Usage, "--site-key: %w: make one with `tidemark access key %s`", err, cfg.auth.siteKey)
	}
	if err != nil {
		return nil, fault.New(fault.Usage, "--site-key: %w", err)
	}
	return key, nil
}

// openKey loads the named key from the data folder, where operators find it, or creates the key there. propose is set
// for a node of a cluster, whose other nodes may have the key already. A missing key is then generated only in memory,
// and is marked in c.proposed.
func (c *credentials) openKey(cfg *Config, name string, propose bool) (*keys.Key, error) {
	file := filepath.Join(cfg.data, name+keyExtension)
	key, err := keys.Load(file)
	missing := errors.Is(err, fs.ErrNotExist)
	switch {
	case missing && propose:
		c.proposed[name] = true
		return keys.New()
	case missing:
		return keys.LoadOrCreate(file)
	case err == nil || errors.As(err, new(*fs.PathError)):
		return key, err
	}

	// The file exists, but holds no usable key.
	if propose {
		return nil, fmt.Errorf("%w; remove %s, and this node takes the key from the others", err, file)
	}
	return nil, fmt.Errorf("%w; restore it from a backup, or remove it to get a new key, which no peer or client knows", err)
}

// ownUsers names the site's own users at its embedded server.
func ownUsers() []string {
	return append(grants.Services(), grants.Node, userOperator, userMonitor, userGateway)
}

func readHTTPToken(file string) (string, error) {
	return readSecretWord("http-token-file", file, "token", httpTokenBytesMin, httpTokenBytesMax)
}

// readSecretWord returns the secret in a file, which must be one word of bytesMin to bytesMax bytes. It returns "" if
// no file is named. flag and what are for error messages: the flag that named the file, and a noun for the secret.
func readSecretWord(flag, file, what string, bytesMin, bytesMax int) (string, error) {
	if file == "" {
		return "", nil
	}
	text, err := textfile.File(file, int64(bytesMax))
	if err != nil {
		return "", fault.New(fault.Usage, "--%s: %w", flag, err)
	}
	word, err := textfile.Word(text)
	if err == nil && len(word) < bytesMin {
		err = fmt.Errorf("it has %d bytes", len(word))
	}
	if err != nil {
		return "", fault.New(fault.Usage, "--%s %s: %w: a %s is one word of at least %d bytes", flag, file, err, what, bytesMin)
	}
	return word, nil
}

// syncUsers keeps the embedded server's users current until ctx ends: the site's own users and the peer users.
func (p *process) syncUsers(ctx context.Context) error {
	own, err := p.ownUsers(p.node.Site.Name)
	if err != nil {
		return err
	}
	cfg := usersync.Config{Bus: p.bus, Log: p.log.With("part", "gate"), Site: p.node.Site.Name, Own: own, Guestbook: p.guestbook}
	return usersync.RunEmbedded(ctx, cfg, p.nats, p.node.Name)
}

// ownUsers returns the users whose keys are in the data folder.
func (p *process) ownUsers(site string) (own []grants.User, err error) {
	for name, key := range p.creds.own {
		grant, err := GrantOf(site, name)
		if err != nil {
			return nil, err
		}
		own = append(own, grant.User(key.Public()))
	}
	return own, nil
}

// The site's own users, besides its services.
const (
	userOperator = "operator"
	userMonitor  = "monitor"
	userGateway  = "gateway"
	userGate     = "gate"
)

// GrantOf returns the permissions of one of a site's own users.
func GrantOf(site, user string) (grants.Grant, error) {
	if grant, known := grants.Role(site, user); known {
		return grant, nil
	}
	if user == userGate {
		return grants.UserSync(site), nil
	}
	if names := append(grants.Services(), grants.Node); !slices.Contains(names, user) {
		names = append(names, userOperator, userMonitor, userGate, userGateway, grants.RoleDriver, grants.RoleDrill)
		return grants.Grant{}, fault.New(fault.Usage, "user %q: the users are %s", user, strings.Join(names, ", "))
	}
	return grants.Service(site, user), nil
}

// keyring returns, by name, the keys that all nodes must share: the site's key for its peers, and the keys of its own
// users, which may connect to any node.
func (c *credentials) keyring() map[string]*keys.Key {
	all := map[string]*keys.Key{siteKey: c.dialer.Key}
	maps.Copy(all, c.own)
	return all
}

// offerKeys makes this node's keys available to the other nodes of the cluster. inUse is set if this node already
// belongs to the site. Such a node offers a key that it has only generated in memory as a mere proposal, because
// another node may have the key that the site really uses.
func (p *process) offerKeys(inUse bool) error {
	ring := natsd.Keyring{Node: p.cfg.node, Seeds: map[string]string{}, InUse: inUse, Given: p.cfg.auth.siteKey != ""}
	ring.Proposed = map[string]string{}
	ring.Authority = p.creds.authority.PEM()
	for name, key := range p.creds.keyring() {
		seed, err := key.Seed()
		if err != nil {
			return fmt.Errorf("key of %s: %w", name, err)
		}
		if inUse && p.creds.proposed[name] {
			ring.Proposed[name] = seed
		} else {
			ring.Seeds[name] = seed
		}
	}
	p.member().Offer(ring)
	return nil
}

// adoptSiteKeys replaces the keys that this cluster node has generated with the keys that its site uses, and stores
// them in the data folder. A node generates keys when it joins, when it requires keys for the first time, or when it
// has lost their files. A key that differs from the site's is kept, with a warning, if this node has used it before or
// --site-key names it.
func (p *process) adoptSiteKeys(ctx context.Context) error {
	ring, err := p.member().SiteKeyring(ctx)
	if err != nil {
		return err
	}
	for name, own := range p.creds.keyring() {
		seed, known := ring.Seeds[name]
		if !known {
			continue
		}
		key, err := keys.Parse([]byte(seed))
		givenByFlag := name == siteKey && p.cfg.auth.siteKey != ""
		switch {
		case err != nil:
			return fmt.Errorf("key of %s at node %s: %w", name, ring.Node, err)
		case name != siteKey && slices.Contains(p.creds.replaced, key.Public()): // that node has a restored key
			key = own
			if seed, err = own.Seed(); err != nil {
				return fmt.Errorf("key of %s: %w", name, err)
			}
		case p.creds.proposed[name]: // this node's key has no file yet, so the site's key replaces it
		case key.Public() == own.Public():
			continue
		case p.evidence.Founded() || givenByFlag:
			p.log.Warn("this node has another key than the others, so servers that know only theirs refuse it: give all the same file",
				"key", name+keyExtension, "other_node", ring.Node)
			continue
		}

		if err := privatefile.Replace(filepath.Join(p.cfg.data, name+keyExtension), seed+"\n"); err != nil {
			return fmt.Errorf("keep the site's key of %s: %w", name, err)
		}
		if name == siteKey {
			p.creds.dialer.Key = key
		} else {
			p.creds.own[name] = key
		}
	}

	clear(p.creds.proposed)
	if err := p.creds.deriveAuthority(&p.cfg, ring.Authority); err != nil {
		return err
	}
	return p.offerKeys(true)
}

// storeProposedKeys writes the keys that exist only in memory into the data folder. A node with the flags of a cluster
// generates missing keys in memory, because it expects to get the site's keys from the other nodes. If it runs alone
// after all, as after a rescue, its generated keys become the site's.
func (p *process) storeProposedKeys() error {
	for name := range p.creds.proposed {
		seed, err := p.creds.keyring()[name].Seed()
		if err == nil {
			err = privatefile.Replace(filepath.Join(p.cfg.data, name+keyExtension), seed+"\n")
		}
		if err != nil {
			return fmt.Errorf("keep the key of %s: %w", name, err)
		}
	}
	clear(p.creds.proposed)
	return nil
}

// checkPermissions fails if the process's NATS credentials lack the permissions that its services need. Without this
// check, NATS would deny the services' operations one by one, and requests would time out with no sign of the cause.
// The check uses a connection of its own, whose denials are not logged.
func (p *process) checkPermissions(ctx context.Context, cfg bus.Config) error {
	cfg.Log = slog.New(slog.DiscardHandler)
	cfg.Pin = nil // its question, if denied, would hide the denials that are looked for
	b, err := admin.ConnectRetry(ctx, cfg, p.cfg.ConnectTimeout)
	if err != nil {
		return err
	}
	defer b.Close()
	ctx, cancel := context.WithTimeout(ctx, p.cfg.ConnectTimeout)
	defer cancel()
	for _, service := range p.cfg.services {
		may, err := maySubscribe(ctx, b.Conn(), p.exclusiveSubject(service))
		if err != nil {
			return err
		}
		if may {
			continue
		}
		role := grants.Node
		if len(p.cfg.services) == 1 {
			role = service
		}
		return fault.New(fault.Denied,
			"the user of %s may not run the %s service: give --creds the key of the user %s (%s%s in the data folder of the process that embeds NATS, if one does)",
			cmp.Or(p.cfg.Creds, "--nats-url"), service, role, role, keyExtension)
	}
	return nil
}

// exclusiveSubject returns a subject that only the given service may subscribe to.
func (p *process) exclusiveSubject(service string) string {
	switch service {
	case servicePolicy:
		return api.SiteInfo.Subject()
	case serviceNotifier:
		return api.WebhookDead.Subject()
	}
	return events.ControlSubject(p.cfg.node, service)
}

// maySubscribe reports whether the server permits a subscription. The server sends a denial before it answers the
// flush.
func maySubscribe(ctx context.Context, nc *nats.Conn, subject string) (bool, error) {
	sub, err := nc.SubscribeSync(subject)
	if err != nil {
		return false, fmt.Errorf("listen at %s: %w", subject, err)
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only if the connection does
	if err := nc.FlushWithContext(ctx); err != nil {
		return false, fmt.Errorf("listen at %s: %w", subject, err)
	}
	lastErr := nc.LastError()
	denied := errors.Is(lastErr, nats.ErrPermissionViolation) && strings.Contains(lastErr.Error(), strconv.Quote(subject))
	return !denied, nil
}

// checkSiteKey fails if this process has a different key than the one with which its site authenticates to peers. The
// peers would refuse the process, so the replication of its directories would stop. The site's key is that of the
// process that embeds NATS. The check passes if there is no such process, or if no peer requires a key.
func (p *process) checkSiteKey(ctx context.Context) error {
	usesPeers := p.cfg.serves(serviceReplayer) || p.cfg.serves(serviceJournal) || p.cfg.serves(servicePolicy)
	if p.nats != nil || !usesPeers {
		return nil
	}
	info, err := api.LogInfo.Call(ctx, api.ToSite(p.bus.Conn()), api.Nothing{})
	if err != nil || info.SiteKey == "" || info.SiteKey == p.creds.dialer.Public() {
		// The keys match, or there is no site key to compare with.
		return nil //nolint:nilerr // an outside server does not answer
	}
	site, err := peerWithAuth(ctx, p.bus)
	if err != nil || site == "" {
		return err
	}
	own := cmp.Or(p.cfg.auth.siteKey, filepath.Join(p.cfg.data, siteKey+keyExtension))
	return fault.New(fault.Denied,
		"%s is not the key with which this site authenticates to its peers, such as %s: name a copy of the site's own with --site-key (site.nk in the data folder of the process that embeds NATS)", own, site)
}

// peerWithAuth returns the name of a peer that requires a key, or "".
func peerWithAuth(ctx context.Context, b *bus.Bus) (string, error) {
	withAuth := map[[2]string]string{} // names, by pool and UUID
	err := b.ReadFacts(ctx, events.StreamPools, func(seq uint64, fact events.Fact) {
		for _, fact := range events.Expand(seq, fact) {
			switch f := fact.(type) {
			case *events.PeerAdded:
				delete(withAuth, [2]string{f.Pool, f.Peer})
				if f.Auth {
					withAuth[[2]string{f.Pool, f.Peer}] = f.Site
				}
			case *events.PeerRemoved:
				delete(withAuth, [2]string{f.Pool, f.Peer})
			}
		}
	})
	if err != nil {
		return "", fmt.Errorf("read the site's peers: %w", err)
	}
	for _, site := range withAuth {
		return site, nil
	}
	return "", nil
}

// tlsFlags configure TLS for one listener: nbd, nats or http.
type tlsFlags struct{ listener, cert, key, clientCA string }

func (t *tlsFlags) register(f *pflag.FlagSet, listener string) {
	t.listener = listener
	also := ""
	if listener == listenerNBD {
		also = ", except on unix sockets"
		f.StringVar(&t.clientCA, listener+"-tls-client-ca", "", "PEM `file` with CA certificates; clients need a certificate signed by one of them")
	}
	f.StringVar(&t.cert, listener+"-tls-cert", "", "PEM `file` with this server's certificate: "+strings.ToUpper(listener)+" clients must use TLS"+also)
	f.StringVar(&t.key, listener+"-tls-key", "", "PEM `file` with the certificate's key")
}

// listenerNBD is the only listener that can require client certificates.
const listenerNBD = "nbd"

func (t *tlsFlags) configured() bool { return t.cert != "" }

func (t *tlsFlags) check() error {
	if (t.cert == "") != (t.key == "") {
		return fault.New(fault.Usage, "--%[1]s-tls-cert and --%[1]s-tls-key belong together", t.listener)
	}
	if t.clientCA != "" && !t.configured() {
		return fault.New(fault.Usage, "--%[1]s-tls-client-ca needs --%[1]s-tls-cert", t.listener)
	}
	return nil
}

// open reads the files. It returns nil if TLS is not configured.
func (t *tlsFlags) open() (*certificate.Certificate, error) {
	if !t.configured() {
		return nil, nil //nolint:nilnil // no TLS is a configuration
	}
	c, err := certificate.Open(t.listener, certificate.Files{Certificate: t.cert, Key: t.key, ClientAuthorities: t.clientCA})
	if err != nil {
		return nil, fault.New(fault.Usage, "--%s-tls-cert: certificate for %s clients: %w", t.listener, strings.ToUpper(t.listener), err)
	}
	return c, nil
}

// certificates returns the TLS certificates of the process's listeners.
func (p *process) certificates() []*certificate.Certificate {
	return slices.DeleteFunc([]*certificate.Certificate{p.creds.natsTLS, p.creds.httpTLS, p.nbdTLS},
		func(c *certificate.Certificate) bool { return c == nil })
}

// watchCertificates reloads the certificates when their files change, and answers requests about them, until ctx ends.
func (p *process) watchCertificates(ctx context.Context) error {
	log := p.log.With("part", "certificates")
	list := func(context.Context, api.Nothing) ([]api.Certificate, error) {
		var all []api.Certificate
		for _, c := range p.certificates() {
			reason, refused := c.Validity().Problem(time.Now())
			all = append(all, api.Certificate{
				Node: p.node.Name, Listener: c.Listener, Expires: events.InstantOf(c.Validity().Until), Reason: reason, Refused: refused,
			})
		}
		return all, nil
	}
	stop, err := rpc.Serve(ctx, p.bus.Conn(), log, api.Certificates.Handle(list))
	if err != nil {
		return fmt.Errorf("answer requests about certificates: %w", err)
	}
	defer stop()
	return certificate.Watch(ctx, log, p.certificates())
}

// refusedCertificates lists the listeners whose certificates clients would reject.
func (p *process) refusedCertificates() string {
	var listeners []string
	for _, c := range p.certificates() {
		if _, refused := c.Validity().Problem(time.Now()); refused {
			listeners = append(listeners, c.Listener)
		}
	}
	return strings.Join(listeners, ",")
}
