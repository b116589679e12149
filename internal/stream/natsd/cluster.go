package natsd

import (
	"bufio"
	"context"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
	_ "unsafe" // for go:linkname

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/stream/natsd/jsfile"
)

// Replicas is how many servers of a cluster keep each stream.
const Replicas = 3

const (
	routeUser = "node"
	// A route is closed when routePingsLost pings in a row went unanswered: after 2.5 to 3 s. That stops the heartbeats of
	// a leader that can send but not receive, which would otherwise prevent an election.
	routePingInterval = 500 * time.Millisecond
	routePingsLost    = 5
	// catchUpBytes bounds the bytes in flight to replicas that catch up. Pings, votes and lease renewals queue after them:
	// for 0.2 s at 40 Mbit/s, where the server's default of 64 MiB takes 13 s.
	catchUpBytes = 1 << 20
	// routeRetries is how many times, once a second, the server dials a peer that is not listed and that it knows only by
	// gossip.
	routeRetries = 24 * 60 * 60
)

// Cluster makes a server one of several that replicate a site's streams.
type Cluster struct {
	Name   string // of the site: the same at all servers
	Listen string // HOST:PORT for the other servers
	// Advertise is the HOST:PORT that the other servers pass on to each other, if it differs from Listen.
	Advertise string
	// Routes are where all servers listen, this one too. The first election waits for as many as are listed.
	Routes []string
	Zone   string
	// Secret is the same at all servers. Without one the routes are plain text, and [Config].LocalUsers decides which servers can
	// join.
	Secret string
	// ExternalStamp is a file outside the data folder, by which an older copy of the folder is detected; empty for none.
	ExternalStamp string
	// FailureTimeout lengthens the timeouts for a silent route and a hanging disk. See also [TimeElections].
	FailureTimeout events.FailureTimeout
	// Joined is set if the node has been part of its site, even if it stores no stream.
	Joined bool

	era  era      // see [Config.withEra]
	lost []string // nodes that rescues have removed
}

// IsEmbeddedCluster reports whether a cluster name belongs to servers that this package runs. All of them sync each
// message.
func IsEmbeddedCluster(name string) bool { return strings.HasPrefix(name, events.EmbeddedCluster) }

// clusterName escapes the characters that are valid in a site's name and not in a cluster's.
func clusterName(site string) string { return events.EmbeddedCluster + url.PathEscape(site) }

// nodeTag is the tag by which a stream is placed at one server.
func nodeTag(name string) string { return "node:" + name }

// configure sets a NATS server's options for the cluster: the routes (its connections to the other servers), their
// encryption and password, and the tags by which streams are placed on servers.
func (c *Cluster) configure(opts *server.Options) error {
	opts.Cluster.Advertise = c.Advertise
	host, port, err := net.SplitHostPort(c.Listen)
	if err != nil {
		return fmt.Errorf("cluster address %q: %w", c.Listen, err)
	}
	opts.Cluster.Name = clusterName(c.Name) + c.era.suffix()
	opts.Cluster.Host = host
	if opts.Cluster.Port, err = strconv.Atoi(port); err != nil {
		return fmt.Errorf("cluster address %q: %w", c.Listen, err)
	}
	opts.Cluster.PingInterval = c.FailureTimeout.Scale(routePingInterval)
	opts.Cluster.MaxPingsOut = routePingsLost
	opts.Cluster.ConnectRetries = routeRetries
	opts.JetStreamMaxCatchup = catchUpBytes

	var user *url.Userinfo
	if c.Secret != "" {
		if opts.Cluster.TLSConfig, err = routeTLS(c.Secret, opts.ServerName); err != nil {
			return err
		}
		opts.Cluster.TLSTimeout = tlsTimeout.Seconds()
		opts.Cluster.AuthTimeout = tlsTimeout.Seconds()
		opts.Cluster.Username = routeUser
		opts.Cluster.Password = routePassword(c.Secret)
		user = url.UserPassword(opts.Cluster.Username, opts.Cluster.Password)
	}
	for _, address := range c.Routes {
		opts.Routes = append(opts.Routes, &url.URL{Scheme: "nats-route", Host: address, User: user})
	}

	opts.Tags.Add(nodeTag(opts.ServerName))
	if c.Zone != "" {
		opts.Tags.Add(zoneTag(c.Zone))
	}
	return nil
}

// The server has no option for its election timeouts, so this links to its variables.
//
//nolint:gochecknoglobals // they are not ours
var (
	//go:linkname minElectionTimeout github.com/nats-io/nats-server/v2/server.minElectionTimeout
	minElectionTimeout time.Duration
	//go:linkname maxElectionTimeout github.com/nats-io/nats-server/v2/server.maxElectionTimeout
	maxElectionTimeout time.Duration
	//go:linkname leaderHeartbeat github.com/nats-io/nats-server/v2/server.hbInterval
	leaderHeartbeat time.Duration
	//go:linkname lostQuorumInterval github.com/nats-io/nats-server/v2/server.lostQuorumInterval
	lostQuorumInterval time.Duration
	//go:linkname lostQuorumCheck github.com/nats-io/nats-server/v2/server.lostQuorumCheck
	lostQuorumCheck time.Duration
)

// electionsShortened is set before any server can run, because servers read the variables without a lock. A single
// server holds no elections.
var electionsShortened = shortenElections() //nolint:gochecknoglobals // set once, before main

// shortenElections lowers the NATS server's Raft timeouts, and reports whether it did. A dead leader is then replaced
// after about 2 s instead of 5. A partitioned leader, which serves stale data, steps down after 5 s instead of 20.
//
// The timeouts are private variables of the server, reached through go:linkname. If they do not hold the known defaults
// of this server version, the link cannot be trusted, and nothing is changed.
func shortenElections() bool {
	knownDefaults := minElectionTimeout == 4*time.Second &&
		maxElectionTimeout == 9*time.Second &&
		leaderHeartbeat == time.Second &&
		lostQuorumInterval == 10*time.Second &&
		lostQuorumCheck == 10*time.Second
	if !knownDefaults {
		return false
	}
	// The interval should be long, because heartbeats are most of an idle cluster's work. But a leader skips the
	// heartbeat after a write, so two intervals and any delay must fit into the shortest election timeout.
	leaderHeartbeat = 500 * time.Millisecond
	lostQuorumCheck = time.Second
	// Zero stands for the default failure timeout of 3 s. Election timeouts are then 1.5 to 3 s, and a leader counts its
	// quorum as lost after 4 s.
	setElections(0)
	return true
}

// setElections derives the NATS server's election timeouts from a failure timeout; zero stands for the default.
func setElections(f events.FailureTimeout) {
	minElectionTimeout = f.Duration() / 2
	maxElectionTimeout = f.Duration()
	lostQuorumInterval = f.Scale(4 * time.Second)
}

// TimeElections adapts the election timeouts to a failure timeout. They are global to the process, so no server may be
// running when the timeout changes.
func TimeElections(f events.FailureTimeout) {
	if electionsShortened && maxElectionTimeout != f.Duration() {
		setElections(f)
	}
}

// routeHost is the name in each server's certificate. A certificate proves that its server has the secret, not where it
// runs.
const routeHost = "node.tidemark.invalid"

// derive derives 32 bytes from a secret, different for each purpose. Servers of all versions must agree on them.
func derive(secret, purpose string) []byte {
	// hkdf fails only for a longer key.
	key, _ := hkdf.Key(sha256.New, []byte(secret), []byte("tidemark cluster"), purpose, ed25519.SeedSize)
	return key
}

func routePassword(secret string) string { return hex.EncodeToString(derive(secret, "route password")) }

// routeTLS returns the mutual TLS configuration for the connections between the cluster's servers. Each server derives
// the same certificate authority from the shared secret, and uses it to sign a new certificate for itself at each
// start. Certificates are validated at a fixed instant, so wrong clocks do not matter.
func routeTLS(secret, node string) (*tls.Config, error) {
	instant := time.Date(2001, time.January, 1, 0, 0, 0, 0, time.UTC)
	signer := ed25519.NewKeyFromSeed(derive(secret, "route authority"))
	sign := func(c, by *x509.Certificate, key any) (*x509.Certificate, error) {
		c.NotBefore = instant.Add(-time.Hour)
		c.NotAfter = instant.Add(time.Hour)
		der, err := x509.CreateCertificate(rand.Reader, c, by, key, signer)
		if err != nil {
			return nil, fmt.Errorf("make a certificate for the cluster: %w", err)
		}
		return x509.ParseCertificate(der)
	}

	root := &x509.Certificate{
		Subject:               pkix.Name{Organization: []string{"Tidemark cluster"}},
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	authority, err := sign(root, root, signer.Public())
	if err != nil {
		return nil, err
	}

	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	own, err := sign(&x509.Certificate{
		Subject:     pkix.Name{CommonName: node},
		DNSNames:    []string{routeHost},
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, authority, public)
	if err != nil {
		return nil, err
	}

	trusted := x509.NewCertPool()
	trusted.AddCert(authority)
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		ServerName:   routeHost,
		Time:         func() time.Time { return instant },
		Certificates: []tls.Certificate{{Certificate: [][]byte{own.Raw}, PrivateKey: private, Leaf: own}},
		RootCAs:      trusted,
		ClientCAs:    trusted,
		ClientAuth:   tls.RequireAndVerifyClientCert,
	}, nil
}

// infoTimeout bounds the check of one address.
const infoTimeout = time.Second

// neighbour is the server at an address of [Cluster].Routes. NATS reports neither the address nor the cause of a failed
// route, and would let two servers of one name vote as one. So the addresses are checked here.
type neighbour struct {
	address  string
	id, name string // of its server; empty if it sent no INFO
	problem  string // why there can be no route to it; empty if there can
	foreign  bool   // it is set up for another cluster: waiting does not help
	era      era    // set only if it belongs to this site and is in another era
}

// neighbours contacts each cluster address listed in c.Routes, which includes this node's own, and describes the NATS
// server that answers there, or why none can be reached. node is this node's name, for its certificate.
func (c *Cluster) neighbours(ctx context.Context, node string) ([]neighbour, error) {
	var secure *tls.Config
	if c.Secret != "" {
		var err error
		if secure, err = routeTLS(c.Secret, node); err != nil {
			return nil, err
		}
	}
	all := make([]neighbour, len(c.Routes))
	var asking sync.WaitGroup
	for i, address := range c.Routes {
		asking.Go(func() {
			info, err := readInfo(ctx, address, secure)
			all[i] = c.neighbourOf(address, info, err)
		})
	}
	asking.Wait()
	return all, ctx.Err()
}

var (
	errSilent  = errors.New("takes the connection and says nothing")
	errNoRoute = errors.New("is not the --cluster-listen address of a node")
)

// readInfo connects to a NATS server's cluster address, and returns the INFO line with which the server introduces
// itself. secure is nil for a cluster without TLS. It returns errSilent if no line arrives in time, and errNoRoute if
// the address is not a cluster port.
func readInfo(ctx context.Context, address string, secure *tls.Config) (info server.Info, err error) {
	conn, err := (&net.Dialer{Timeout: infoTimeout}).DialContext(ctx, "tcp", address)
	if err != nil {
		return info, err
	}
	defer func() { _ = conn.Close() }() // only read
	if err := conn.SetDeadline(time.Now().Add(infoTimeout)); err != nil {
		return info, err
	}
	if secure != nil {
		conn = tls.Client(conn, secure)
	}

	line, err := bufio.NewReader(conn).ReadSlice('\n')
	var netErr net.Error
	if errors.As(err, &netErr) && netErr.Timeout() {
		return info, errSilent
	}
	if err != nil {
		return info, err
	}
	text, isInfo := strings.CutPrefix(string(line), "INFO ")
	if !isInfo || json.Unmarshal([]byte(text), &info) != nil {
		return server.Info{}, errNoRoute
	}
	if info.CID != 0 { // only the client port sends a client id
		return server.Info{}, errNoRoute
	}
	return info, nil
}

// neighbourOf describes the server at a cluster address, given the INFO that it sent or the error of the attempt. If
// this node cannot form a cluster with that server, problem says why. foreign is set if the server is configured for
// another cluster, so that waiting will not help.
func (c *Cluster) neighbourOf(address string, info server.Info, err error) neighbour {
	n := neighbour{address: address, foreign: true}
	cluster, era := splitEra(info.Cluster)
	switch {
	case errors.As(err, new(*tls.CertificateVerificationError)):
		n.problem = "has another secret: give all nodes the same --cluster-secret-file"
	case errors.As(err, new(tls.RecordHeaderError)):
		n.problem = "has no secret: give all nodes the same --cluster-secret-file"
	case errors.Is(err, errNoRoute):
		n.problem = err.Error()
	case errors.Is(err, errSilent) && c.Secret == "":
		n.problem = err.Error() + ": it hangs, or has a --cluster-secret-file and this node has none"
		n.foreign = false
	case err != nil:
		n.problem = "does not answer"
		n.foreign = false
	case cluster != clusterName(c.Name):
		site, _ := url.PathUnescape(strings.TrimPrefix(cluster, events.EmbeddedCluster)) // only shown
		n.problem = fmt.Sprintf("is of site %q, not of %q: give all nodes the same --site", site, c.Name)
	case era != c.era: // each rescue of a site begins a new era, which is part of the cluster's name
		n.problem = "has no part in the same rescue of the site: it joins only with an empty --data"
		n.foreign = false
		n.era = era
	default:
		n.id = info.ID
		n.name = info.Name
		n.foreign = false
	}
	return n
}

// checkNeighbours returns an error if this node cannot join the servers at the listed cluster addresses. That is so if
// another server already has the node's name, or if most of the servers are configured for another cluster. If only a
// minority is configured differently, the mistake is taken to be theirs. name and id identify this node's server; id is
// empty if it does not run yet.
func checkNeighbours(all []neighbour, name, id string) error {
	var foreign []neighbour
	for _, n := range all {
		if n.name == name && n.id != id {
			return fault.New(fault.Busy, "the node at %s is called %q too: give each node its own name with --node", n.address, name)
		}
		if n.foreign {
			foreign = append(foreign, n)
		}
	}
	if 2*len(foreign) > len(all) {
		return fault.New(fault.Usage, "--cluster-join: %s %s", foreign[0].address, foreign[0].problem)
	}
	return nil
}

// unreachable returns a line, with the address and the reason, for each server with which this node cannot form a
// cluster connection.
func unreachable(all []neighbour) []string {
	var lines []string
	for _, n := range all {
		if n.problem != "" {
			lines = append(lines, n.address+" "+n.problem)
		}
	}
	return lines
}

// Route returns the address at which the other servers of the cluster reach this server. It returns "" outside a
// cluster. It also returns "" if the server listens on all addresses and none of the configured cluster addresses
// belongs to this host.
func (s *Server) Route(ctx context.Context) string {
	bound := s.srv().ClusterAddr()
	if bound == nil {
		return ""
	}
	if !bound.IP.IsUnspecified() {
		return bound.String()
	}

	// The server listens on all addresses, so look for a route that names an address of this host.
	own, _ := net.InterfaceAddrs() // without them nothing matches
	for _, route := range s.cfg.Cluster.Routes {
		host, _, _ := net.SplitHostPort(route)
		addresses, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // a name that does not resolve is another node's
		for _, address := range addresses {
			address = address.Unmap()
			isOwn := func(a net.Addr) bool {
				prefix, err := netip.ParsePrefix(a.String())
				return err == nil && prefix.Addr() == address
			}
			if !address.IsLoopback() && slices.ContainsFunc(own, isOwn) {
				return netip.AddrPortFrom(address, bound.AddrPort().Port()).String()
			}
		}
	}
	return ""
}

// OthersDown reports whether all other servers of the cluster are certainly stopped: each of them actively refuses a
// connection, which a frozen or partitioned server does not do. route returns the cluster address of a named server.
// OthersDown dials only while no other server is connected, so it hardly ever disturbs a running server.
func (s *Server) OthersDown(ctx context.Context, route func(name string) string) bool {
	if s.srv().NumRoutes() > 0 {
		return false
	}
	names, known := s.otherMembers()
	mayBeUp := func(name string) bool { return !refuses(ctx, route(name)) }
	return known && !slices.ContainsFunc(names, mayBeUp)
}

// otherMembers names the other servers that have a vote in the cluster, connected or not. all is false if the list may
// be incomplete.
func (s *Server) otherMembers() (names []string, all bool) {
	accounts := s.srv().Raftz(&server.RaftzOptions{GroupFilter: jsfile.MetaGroup})
	if accounts == nil {
		return nil, false
	}
	for _, groups := range *accounts {
		meta := groups[jsfile.MetaGroup]
		for id, peer := range meta.Peers {
			if id != meta.ID {
				names = append(names, peer.Name)
			}
		}
		return names, len(names) > 0 && len(names) >= meta.Size-1
	}
	return nil, false
}

// refuses reports whether a connection to an address is actively refused.
func refuses(ctx context.Context, address string) bool {
	if address == "" {
		return false
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}
