package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"tidemark/internal/auth/certificate"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/textfile"
	"tidemark/internal/daemon/usersync"
	"tidemark/internal/mirror/peers"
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
	f.BoolVar(&a.required, "auth", false, "require a key from DATA/*.nk or a peer's key at the embedded NATS server (implied by --nats-tls-cert beyond loopback)")
	f.StringVar(&a.siteKey, "site-key", "", "`file` with this site's key for its peers, the same at all its nodes (default: DATA/site.nk, made if missing)")
	f.StringVar(&a.guestbook, "guestbook", "", "`file` that records who has access, to detect a restored backup (default: DATA.guests)")
	f.StringVar(&a.httpToken, "http-token-file", "", "`file` with the token that HTTP requires for everything but health checks")
	f.StringArrayVar(&a.httpNames, "http-name", nil, "`name` under which HTTP answers without token or TLS, besides localhost and addresses; may be repeated")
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
func (cfg *serveConfig) httpNames() []string {
	names := slices.Clone(cfg.auth.httpNames)
	if host, err := SplitAddress(cfg.http); err == nil && host != "" {
		names = append(names, host)
	}
	for i, name := range names {
		names[i] = strings.ToLower(strings.TrimSuffix(name, "."))
	}
	return names
}

// authenticated reports whether the embedded NATS server requires a user's key. That is so with --auth, and with TLS on
// an address beyond loopback.
func (cfg *serveConfig) authenticated() bool {
	if cfg.NATSURL != "" {
		return false
	}
	host, err := SplitAddress(cfg.natsListen)
	return cfg.auth.required || err == nil && !isLoopback(host) && cfg.auth.natsTLS.configured()
}

// credentials are what a process needs to authenticate its clients, and itself to its peers.
type credentials struct {
	natsTLS, httpTLS *certificate.Certificate // nil if not configured
	httpToken        string
	dialer           peers.Dialer
	own              map[string]*keys.Key // the keys of the site's own users at the embedded server, by name
}

// readCredentials reads the files that the flags name. It creates nothing.
func readCredentials(cfg *serveConfig) (c credentials, err error) {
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

// openCredentials is readCredentials, and also creates the missing keys in the data folder.
func openCredentials(cfg *serveConfig) (c credentials, err error) {
	if c, err = readCredentials(cfg); err != nil {
		return c, err
	}
	if c.dialer.Key, err = openSiteKey(cfg); err != nil {
		return c, err
	}
	if cfg.authenticated() {
		c.own, err = ownKeys(cfg.data)
	}
	return c, err
}

func openSiteKey(cfg *serveConfig) (*keys.Key, error) {
	if cfg.auth.siteKey == "" {
		return keys.Keep(filepath.Join(cfg.data, siteKey+keyExtension))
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

// ownKeys returns the keys of the site's own users at its embedded server. Their seeds are in the data folder, where
// operators find them.
func ownKeys(data string) (map[string]*keys.Key, error) {
	own := map[string]*keys.Key{}
	for _, name := range append(grants.Services(), grants.Node, userOperator, userMonitor, userGateway) {
		key, err := keys.Keep(filepath.Join(data, name+keyExtension))
		if err != nil {
			return nil, fmt.Errorf("key of %s: %w", name, err)
		}
		own[name] = key
	}
	return own, nil
}

func readHTTPToken(file string) (string, error) {
	return readWord("http-token-file", file, "token", httpTokenBytesMin, httpTokenBytesMax)
}

// readWord returns the secret in the file that a flag names, which must be one word. It returns "" if the flag is not
// set.
func readWord(flag, file, what string, bytesMin, bytesMax int) (string, error) {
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
	var own []grants.User
	for name, key := range p.creds.own {
		grant, err := GrantOf(p.node.Site.Name, name)
		if err != nil {
			return err
		}
		own = append(own, grant.User(key.Public()))
	}
	return usersync.Keep(ctx, p.bus, p.nats, p.node.Site.Name, own, p.log.With("part", "gate"))
}
