package server

// This file has the flag --listen, which opens NATS to other hosts with TLS and keys. authority.go has the certificates.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"tidemark/internal/admin/localsite"
	"tidemark/internal/base/fault"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
)

// publicFlags are the value of --listen, and its parts once it is checked.
type publicFlags struct {
	given      string
	host, port string // host is empty without --listen
	// localGiven is set if --nats-listen was given. Its default may belong to another site on this host.
	localGiven bool
}

func (f publicFlags) configured() bool { return f.given != "" }

// parseListen splits HOST[:PORT]. An IPv6 address needs brackets only if a port follows.
func parseListen(given, defaultPort string) (host, port string, err error) {
	host = given
	port = defaultPort
	if h, p, err := net.SplitHostPort(given); err == nil {
		host = h
		port = p
	} else if strings.HasPrefix(given, "[") && strings.HasSuffix(given, "]") {
		host = given[1 : len(given)-1]
	}
	number, portErr := strconv.ParseUint(port, 10, 16)
	ip, ipErr := netip.ParseAddr(host)
	isIP := ipErr == nil

	switch {
	case strings.Contains(given, "://"):
		return "", "", errors.New("it is a host, not a URL")
	case portErr != nil:
		return "", "", errors.New("its port is no number up to 65535")
	case isIP && ip.Zone() != "":
		return "", "", errors.New("other hosts cannot use an address with a zone")
	case isIP:
		return ip.Unmap().String(), fmt.Sprint(number), nil
	case !isHostName(host):
		return "", "", errors.New("it names no host")
	default:
		return strings.ToLower(host), fmt.Sprint(number), nil
	}
}

// isHostName reports whether host has the form of a DNS name. Digits and dots alone are no name.
func isHostName(host string) bool {
	const label = `[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?`
	if len(host) > 253 || strings.Trim(host, "0123456789.") == "" {
		return false
	}
	return regexp.MustCompile(`(?i)^(` + label + `\.)*` + label + `\.?$`).MatchString(host)
}

func isWildcard(host string) bool { return host == "" || net.ParseIP(host).IsUnspecified() }

// checkPublic validates --listen, together with the flags that it depends on. It also stores the host and the port of
// --listen in cfg.public.
func (cfg *Config) checkPublic() (err error) {
	f := &cfg.public
	f.given = strings.TrimSpace(f.given)
	if !f.configured() {
		return nil
	}
	if cfg.NATSURL != "" {
		return fault.New(fault.Usage, "--listen opens the embedded NATS server, --nats-url uses an outside one: give one of them")
	}
	// These arguments check only the address's syntax. Whether other hosts may reach it is checked below.
	if err := checkListener("nats-listen", cfg.natsListen, "", true); err != nil {
		return err
	}

	localHost, localPort, _ := net.SplitHostPort(cfg.natsListen) // just checked
	if f.host, f.port, err = parseListen(f.given, localPort); err != nil {
		return fault.New(fault.Usage, "--listen %q: %w: write it like east.example.org, 10.0.0.1:4222 or [fd00::1]:4222", f.given, err)
	}
	if isWildcard(f.host) && cfg.advertise == "" {
		return fault.New(fault.Usage,
			"--listen %s is every address of this host, and a token must name one: give the name or address at which others reach it, or add --advertise tls://HOST:%s", f.given, f.port)
	}
	sameAddress := localPort == f.port && (localHost == f.host || isWildcard(localHost))
	if !sameAddress && !isLoopback(localHost) {
		return fault.New(fault.Usage, "--nats-listen %s: with --listen it is only for this host: leave it out, or give an address like %s", cfg.natsListen, defaultNATSListen)
	}
	for _, host := range cfg.advertisedHosts() {
		if _, _, err := parseListen(host, "0"); err != nil || isWildcard(host) {
			return fault.New(fault.Usage, "--advertise: other hosts cannot connect to %q: write it like tls://east.example.org:%s", host, f.port)
		}
	}
	return nil
}

// advertisedHosts returns the hosts of --advertise.
func (cfg *Config) advertisedHosts() (hosts []string) {
	if cfg.advertise == "" {
		return nil
	}
	for _, address := range peers.Addresses(cfg.advertise) {
		if u, err := url.Parse(address); err == nil { // checked with the other flags
			hosts = append(hosts, u.Hostname())
		}
	}
	return hosts
}

// natsAddresses say where the embedded server's clients connect.
type natsAddresses struct {
	bound string // HOST:PORT of the server's own listener
	// relayed is the HOST:PORT of a second listener for this host; empty if the first one takes those clients too.
	relayed string
	// offline is why bound is not the address of --listen; nil if it is.
	offline error
}

// planAddresses decides where the embedded NATS server listens with --listen. resolved has the addresses that the host
// of --listen resolves to. In the result, bound is the server's own listener. relayed is a second listener at
// --nats-listen for the clients on this host, and is empty if the first listener accepts those clients too.
func (cfg *Config) planAddresses(resolved []netip.Addr) natsAddresses {
	f := cfg.public
	localHost, localPort, _ := net.SplitHostPort(cfg.natsListen) // checked with the flags
	host := f.host
	if _, err := netip.ParseAddr(host); err != nil {
		host = bindHost(host, resolved)
	}
	if isWildcard(localHost) {
		host = localHost
	}
	plan := natsAddresses{bound: net.JoinHostPort(host, f.port), relayed: cfg.natsListen}

	sameHost := strings.Replace(localHost, "localhost", "127.0.0.1", 1) == host
	boundTakesLocalClients := localPort == f.port && (sameHost || isWildcard(host))
	if !isLoopback(localHost) || boundTakesLocalClients {
		plan.relayed = ""
	}
	return plan
}

// bindHost returns the address at which to listen for a host name, given the addresses that the name resolves to. Many
// systems resolve their own name to a loopback address such as 127.0.1.1, while other hosts get the real address. The
// real address is then unknown here, so bindHost returns "", which means all addresses.
func bindHost(name string, resolved []netip.Addr) string {
	if name == "localhost" {
		return "127.0.0.1"
	}
	var best netip.Addr
	for _, ip := range resolved {
		ip = ip.Unmap()
		better := !best.IsValid() || (ip.Is4() && !best.Is4()) // the first address wins, but IPv4 goes before IPv6
		if ip.IsGlobalUnicast() && better {
			best = ip
		}
	}
	if !best.IsValid() {
		return ""
	}
	return best.String()
}

// natsAddresses returns where the embedded NATS server is to listen, and checks that those addresses are free. It
// resolves the host of --listen if that flag is given.
func (p *process) natsAddresses(ctx context.Context) (plan natsAddresses, err error) {
	f := p.cfg.public
	if !f.configured() {
		return natsAddresses{bound: p.cfg.natsListen}, checkAddressFree(ctx, p.cfg.natsListen)
	}
	if plan, err = p.resolvePublic(ctx); err != nil {
		return plan, err
	}
	ctx = context.WithoutCancel(ctx) // the deadline of ctx limits only the name lookup above
	if err := checkAddressFree(ctx, plan.bound); err != nil {
		return plan, f.explain(plan.bound, err)
	}
	// The second listener's address must be free only if --nats-listen was given. If the default address is taken,
	// openLocal merely warns.
	if plan.relayed != "" && f.localGiven {
		return plan, checkAddressFree(ctx, plan.relayed)
	}
	return plan, nil
}

// resolvePublic looks up the host of --listen, and decides where to listen.
func (p *process) resolvePublic(ctx context.Context) (plan natsAddresses, err error) {
	f := p.cfg.public
	var resolved []netip.Addr
	if net.ParseIP(f.host) == nil && f.host != "localhost" {
		if resolved, err = net.DefaultResolver.LookupNetIP(ctx, "ip", f.host); err != nil {
			return plan, fault.New(fault.Usage, "--listen %s: %w: give a name that this host knows, or its address", f.given, err)
		}
		if bindHost(f.host, resolved) == "" {
			p.log.Info("the name of --listen leads to loopback at this host, so NATS listens on all addresses", "name", f.host, "addresses", resolved)
		}
	}
	return p.cfg.planAddresses(resolved), nil
}

// explain adds advice to the error of listening at an address that this host does not have.
func (f publicFlags) explain(address string, err error) error {
	if !errors.Is(err, syscall.EADDRNOTAVAIL) {
		return err
	}
	return fault.New(fault.Usage, "--listen %s: this host does not have the address %s; if a router forwards it here, say --listen 0.0.0.0 --advertise tls://%s",
		f.given, address, net.JoinHostPort(f.host, f.port))
}

// gossipAddress returns the HOST:PORT of this node that the cluster announces to its clients, so that a client can move
// here when its own node fails. The host must be one that the node's certificate names. The result is empty without
// --listen.
func (cfg *Config) gossipAddress() string {
	f := cfg.public
	if !f.configured() {
		return ""
	}
	if !isWildcard(f.host) {
		return net.JoinHostPort(f.host, f.port)
	}
	u, _ := url.Parse(peers.Addresses(cfg.advertise)[0]) // checked with the flags
	return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "4222"))
}

// openListeners opens the additional listeners of a process with --listen, through which the commands and the gateway
// on this host connect. If the address of --listen was not available at the start, it also keeps trying that address in
// the background.
func (p *process) openListeners(ctx context.Context, plan natsAddresses) error {
	if !p.cfg.public.configured() {
		return nil
	}
	p.undo = append(p.undo, p.closeListeners)
	if err := p.openLocal(ctx, plan); err != nil {
		return err
	}
	p.openShortcuts(ctx)
	p.listeners = append(p.listeners, p.keepListening(ctx, plan))
	return nil
}

func (p *process) closeListeners() {
	for _, stop := range slices.Backward(p.listeners) {
		stop()
	}
	p.closeRelay() // last, because keepListening may replace it
}

// openRelay listens at --nats-listen, and relays the connections to the embedded NATS server. It returns the listener's
// address, with the port that the system may have chosen.
func (p *process) openRelay(ctx context.Context) (address string, _ error) {
	l, err := listen(ctx, p.cfg.natsListen)
	if err != nil {
		return "", err
	}
	p.stopRelay = p.nats.Relay(l)
	return l.Addr().String(), nil
}

func (p *process) closeRelay() {
	if p.stopRelay != nil {
		p.stopRelay()
		p.stopRelay = nil
	}
}

// openLocal lets this host's commands connect without flags. It opens the listener at --nats-listen if the plan has a
// separate one. It also announces, to the commands on this host, where the operator's key is and which certificate to
// trust.
func (p *process) openLocal(ctx context.Context, plan natsAddresses) error {
	host, _, _ := net.SplitHostPort(p.cfg.natsListen) // checked with the flags
	if isWildcard(host) {
		host = "127.0.0.1"
	}
	address := net.JoinHostPort(host, p.natsPort())
	if plan.relayed != "" {
		relayed, err := p.openRelay(ctx)
		if err != nil && !p.cfg.public.localGiven { // the default address may belong to another site on this host
			p.log.Warn("commands at this host need --nats-url and --creds, unless --nats-listen names a free address", "error", err)
			return nil
		} else if err != nil {
			return err
		}
		address = relayed
	}

	key, err := filepath.Abs(filepath.Join(p.cfg.data, userOperator+keyExtension))
	stopAnnouncing := func() {}
	if err == nil {
		stopAnnouncing, err = localsite.Announce(ctx, address, func() localsite.Announcement {
			trusted, name := p.creds.natsTLS.Anchor()
			return localsite.Announcement{Key: key, Trusted: trusted, ServerName: name}
		})
	}
	if err != nil {
		p.log.Warn("commands at this host need --creds", "error", err)
	}
	p.localURL = "nats://" + address
	p.listeners = append(p.listeners, stopAnnouncing)
	return nil
}

// natsPort returns the port of --listen, which the system may have chosen.
func (p *process) natsPort() string {
	if port := p.cfg.public.port; port != "0" {
		return port
	}
	address := p.nats.URL()
	return address[strings.LastIndexByte(address, ':')+1:]
}

// publicURL returns the URL of --listen.
func (p *process) publicURL() string {
	return "tls://" + net.JoinHostPort(p.cfg.public.host, p.natsPort())
}

// ownEndpoint returns how other hosts reach the NATS server that this process embeds.
func (p *process) ownEndpoint() api.Endpoint {
	if !p.cfg.public.configured() {
		return api.Endpoint{URL: p.cfg.advertised(p.nats.URL()), Auth: p.cfg.requiresAuth()}
	}
	address := withTLS(cmp.Or(p.cfg.advertise, p.publicURL()))
	return api.Endpoint{URL: address, Auth: true, Authority: p.creds.authority.PEM()}
}

// withTLS replaces nats:// by tls:// in a comma-separated list of URLs, so that clients insist on TLS.
func withTLS(list string) string {
	all := peers.Addresses(list)
	for i, address := range all {
		if rest, plain := strings.CutPrefix(address, "nats://"); plain {
			all[i] = "tls://" + rest
		}
	}
	return strings.Join(all, ",")
}

// endpoint returns how other hosts reach this process's NATS server. A process without an embedded server asks the
// process that embeds the server, which knows the answer only if it runs with --listen. Without an answer, the result
// is derived from --advertise or --nats-url.
func (p *process) endpoint(ctx context.Context) api.Endpoint {
	if p.nats != nil {
		return p.ownEndpoint()
	}
	ctx, cancel := context.WithTimeout(ctx, p.cfg.ConnectTimeout)
	defer cancel()
	info, err := api.LogInfo.Call(ctx, api.ToSite(p.bus.Conn()), api.Nothing{})
	if err != nil || info.Endpoint.URL == "" { // an outside server does not answer
		return api.Endpoint{URL: p.cfg.advertised(p.cfg.NATSURL), Auth: p.cfg.Creds != ""}
	}
	info.Endpoint.URL = withTLS(cmp.Or(p.cfg.advertise, info.Endpoint.URL))
	return info.Endpoint
}
