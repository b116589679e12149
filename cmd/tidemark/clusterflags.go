package main

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/site"
	"tidemark/internal/stream/natsd"
)

// Any client that reaches a node sees a certificate derived from the secret, and can guess the secret offline.
const clusterSecretBytesMin, clusterSecretBytesMax = 32, 1 << 10

// clusterFlags join the embedded NATS servers of several nodes into a cluster.
type clusterFlags struct {
	listen     string // empty: no cluster
	join       []string
	zone       string
	secretFile string
	secret     string // read from ReadSecret

	failureTimeout time.Duration
}

func (c *clusterFlags) register(f *pflag.FlagSet) {
	f.StringVar(&c.listen, "cluster-listen", "", "`address` at which the other nodes reach this one's NATS server")
	f.StringSliceVar(&c.join, "cluster-join", nil, "the --cluster-listen `addresses` of all nodes, this one's too")
	f.StringVar(&c.secretFile, "cluster-secret-file", "", "`file` with a secret, the same at all nodes, from which they derive TLS for each other")
	DurationVar(f, &c.failureTimeout, "failure-timeout", events.FailureTimeoutDefault, "how long a node may be silent before the others go on without it, the same at all nodes")
	f.StringVar(&c.zone, "zone", "", "what fails together with this node, such as a rack: copies go to different zones")
}

// checkCluster validates the cluster's flags, and completes the site's name and the durability.
func (cfg *serveConfig) checkCluster() error {
	c := &cfg.cluster
	if c.zone != "" {
		if err := events.CheckName(c.zone); err != nil {
			return fault.New(fault.Usage, "--zone: %w", err)
		}
	}
	switch {
	case c.failureTimeout < events.FailureTimeoutDefault || c.failureTimeout > events.FailureTimeoutMax:
		return fault.New(fault.Usage, "--failure-timeout %s: it is %s to %s", c.failureTimeout, events.FailureTimeoutDefault, events.FailureTimeoutMax)
	case c.listen == "" && len(c.join) > 0:
		return fault.New(fault.Usage, "--cluster-join needs --cluster-listen: say at which address the other nodes reach this one")
	case c.listen == "":
		return nil
	case len(c.join) == 0:
		return fault.New(fault.Usage, "--cluster-listen needs --cluster-join: list the --cluster-listen addresses of all nodes, this one's too")
	case cfg.NATSURL != "":
		return fault.New(fault.Usage, "--cluster-listen joins the embedded NATS server to others, --nats-url uses an outside one: give one of them")
	case strings.Contains(cfg.node, " "):
		return fault.New(fault.Usage, "--node %q: the name of a node of a cluster has no blanks", cfg.node)
	}
	return cmp.Or(c.checkAddresses(), cfg.checkClusterSecret(), cfg.nameClusterSite(), cfg.raiseDurability())
}

func (c *clusterFlags) checkAddresses() error {
	if _, ok := nodeAddress(c.listen); !ok {
		return fault.New(fault.Usage, "--cluster-listen %q: write it like 127.0.0.1:6222, with a port that the other nodes know", c.listen)
	}
	var seen []string
	for i, given := range c.join {
		c.join[i] = strings.TrimSpace(given)
		address, ok := nodeAddress(c.join[i])
		host, _, _ := net.SplitHostPort(address) // address is valid or empty
		switch {
		case !ok || host == "" || net.ParseIP(host).IsUnspecified():
			return fault.New(fault.Usage, "--cluster-join: %q is no node's address: write the list like 10.0.0.1:6222,10.0.0.2:6222,10.0.0.3:6222", given)
		case slices.Contains(seen, address):
			return fault.New(fault.Usage, "--cluster-join names %s twice: list each node once", c.join[i])
		}
		seen = append(seen, address)
	}
	if len(seen) < natsd.Replicas-1 { // the two nodes that extend a site may list only each other: they create no site
		return fault.New(fault.Usage, "--cluster-join names %d of at least %d nodes: list all, this one too; fewer would not survive the loss of one", len(seen), natsd.Replicas)
	}
	return nil
}

// nodeAddress normalizes HOST:PORT for comparison.
func nodeAddress(address string) (string, bool) {
	host, port, err := net.SplitHostPort(strings.ToLower(address))
	number, bad := strconv.ParseUint(port, 10, 16)
	if err != nil || bad != nil || number == 0 || strings.ContainsAny(host, " \t/@") {
		return "", false
	}
	if host == "localhost" {
		host = "127.0.0.1"
	}
	return net.JoinHostPort(host, fmt.Sprint(number)), true
}

// checkClusterSecret requires a secret wherever NATS is protected, because a connection to a route has all permissions.
func (cfg *serveConfig) checkClusterSecret() error {
	const remedy = "give all nodes one --cluster-secret-file (`tidemark access key cluster.secret` makes one), or say --insecure"
	c := &cfg.cluster
	if c.secretFile != "" || cfg.insecure {
		return nil
	}
	for i, address := range append([]string{c.listen}, c.join...) {
		if host, err := SplitAddress(address); err == nil && !isLoopback(host) {
			return fault.New(fault.Usage, "--cluster-%s %s is beyond this host, and the nodes would speak without credentials or TLS: %s", []string{"listen", "join"}[min(i, 1)], address, remedy)
		}
	}
	if cfg.authenticated() {
		return fault.New(fault.Usage, "--cluster-listen %s would let in without a key whom NATS asks for one: %s", c.listen, remedy)
	}
	return nil
}

// nameClusterSite determines the site's name, which the servers need before they can connect to each other.
func (cfg *serveConfig) nameClusterSite() error {
	home, _ := site.ReadHome(cfg.data) // startup reports an unreadable file
	if cfg.site = cmp.Or(cfg.site, home.Name); cfg.site == "" {
		return fault.New(fault.Usage, "--cluster-listen needs --site at a node's first start: give all nodes the same name")
	}
	if home.Name != "" && home.Name != cfg.site {
		return fault.New(fault.Usage, "--site %q: %s belongs to site %q", cfg.site, cfg.data, home.Name)
	}
	return nil
}

func (c *clusterFlags) readSecret() (err error) {
	c.secret, err = readWord("cluster-secret-file", c.secretFile, "secret", clusterSecretBytesMin, clusterSecretBytesMax)
	return err
}

// natsCluster returns the cluster configuration of the embedded server, or nil without a cluster.
func (cfg *serveConfig) natsCluster() *natsd.Cluster {
	c := cfg.cluster
	if c.listen == "" {
		return nil
	}
	cluster := &natsd.Cluster{Name: cfg.site, Listen: c.listen, Routes: c.join, Zone: c.zone, Secret: c.secret, FailureTimeout: cfg.failureTimeout()}
	if book, err := cfg.guestbookFile(); err == nil { // the stamp must also stay out of backups
		cluster.Witness = book + ".stamp"
	}
	return cluster
}

// failureTimeout returns zero unless the site's log is replicated.
func (cfg *serveConfig) failureTimeout() events.FailureTimeout {
	if cfg.replicas() == 1 {
		return 0
	}
	return events.FailureTimeout(cfg.cluster.failureTimeout)
}

// replicas returns how many servers store each stream.
func (cfg *serveConfig) replicas() int {
	if cfg.durability == durabilityQuorum {
		return natsd.Replicas
	}
	return 1
}
