package server

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/natsd"
)

// The secret must be long: any client that reaches a node sees a certificate derived from it, and can guess it offline.
const clusterSecretBytesMin, clusterSecretBytesMax = 32, 1 << 10

// clusterFlags join the embedded NATS servers of several nodes into a cluster.
type clusterFlags struct {
	listen     string // empty: no cluster
	join       []string
	zone       string
	secretFile string
	secret     string // the content of secretFile, set by readSecret

	failureTimeout time.Duration
}

func (c *clusterFlags) register(f *pflag.FlagSet) {
	f.StringVar(&c.listen, "cluster-listen", "", "`address` at which the other nodes reach this one's NATS server")
	f.StringSliceVar(&c.join, "cluster-join", nil, "the --cluster-listen `addresses` of all nodes, this one's too")
	f.StringVar(&c.secretFile, "cluster-secret-file", "", "`file` with a secret, the same at all nodes, from which they derive TLS for each other")
	flagvalue.DurationVar(f, &c.failureTimeout, "failure-timeout", events.FailureTimeoutDefault, "how long a node may be silent before the others go on without it, the same at all nodes")
	f.StringVar(&c.zone, "zone", "", "name of a group of nodes that can fail together, such as a rack; copies go to different zones")
}

// checkCluster validates the cluster's flags. For a cluster node it also fills in the site's name and the durability.
func (cfg *Config) checkCluster() error {
	c := &cfg.cluster
	if c.zone != "" {
		if err := events.CheckName(c.zone); err != nil {
			return fault.New(fault.Usage, "--zone: %w", err)
		}
	}
	switch {
	case c.failureTimeout < events.FailureTimeoutDefault || c.failureTimeout > events.FailureTimeoutMax:
		return fault.New(fault.Usage, "--failure-timeout %s: it is %s to %s",
			c.failureTimeout, events.FailureTimeoutDefault, events.FailureTimeoutMax)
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
	if err := cmp.Or(c.checkAddresses(), cfg.checkClusterSecret()); err != nil {
		return err
	}
	if err := cfg.nameClusterSite(); err != nil {
		return err
	}
	return cfg.raiseDurability()
}

// checkAddresses validates the addresses of --cluster-listen and --cluster-join, and trims the blanks around those of
// --cluster-join.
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
	// Two addresses are accepted, because the two nodes that join an existing single node may list only each other.
	if len(seen) < natsd.Replicas-1 {
		return fault.New(fault.Usage, "--cluster-join names %d of at least %d nodes: list all, this one too; fewer would not survive the loss of one", len(seen), natsd.Replicas)
	}
	return nil
}

// nodeAddress normalizes HOST:PORT for comparison. It returns false if the address is malformed or has port 0.
func nodeAddress(address string) (string, bool) {
	host, port, err := net.SplitHostPort(strings.ToLower(address))
	number, portErr := strconv.ParseUint(port, 10, 16)
	validPort := portErr == nil && number != 0
	if err != nil || !validPort || strings.ContainsAny(host, " \t/@") {
		return "", false
	}
	if host == "localhost" {
		host = "127.0.0.1"
	}
	return net.JoinHostPort(host, fmt.Sprint(number)), true
}

// checkClusterSecret requires --cluster-secret-file if an address of the cluster is beyond this host, or if NATS
// requires keys of its clients. Without a secret, any program can connect to the port for the other nodes, and such a
// connection has all permissions. --insecure waives the requirement.
func (cfg *Config) checkClusterSecret() error {
	const remedy = "give all nodes one --cluster-secret-file (`tidemark access key cluster.secret` makes one), or say --insecure"
	c := &cfg.cluster
	if c.secretFile != "" || cfg.admission.insecure {
		return nil
	}
	for i, address := range append([]string{c.listen}, c.join...) {
		if host, err := SplitAddress(address); err == nil && !isLoopback(host) {
			flag := "join"
			if i == 0 {
				flag = "listen"
			}
			return fault.New(fault.Usage, "--cluster-%s %s is beyond this host, and the nodes would speak without credentials or TLS: %s",
				flag, address, remedy)
		}
	}
	if cfg.requiresAuth() {
		return fault.New(fault.Usage, "--cluster-listen %s would bypass the keys that NATS requires: %s", c.listen, remedy)
	}
	return nil
}

// nameClusterSite sets cfg.site to the value of --site, or else to the name that the data folder records. The site's
// name is also the name of the NATS cluster, so the servers need it before they can connect to each other.
func (cfg *Config) nameClusterSite() error {
	home, _ := site.ReadHome(cfg.data) // startup reports an unreadable file
	cfg.site = cmp.Or(cfg.site, home.Name)
	if cfg.site == "" {
		return fault.New(fault.Usage, "--cluster-listen needs --site at a node's first start: give all nodes the same name")
	}
	if home.Name != "" && home.Name != cfg.site {
		return fault.New(fault.Usage, "--site %q: %s belongs to site %q", cfg.site, cfg.data, home.Name)
	}
	return nil
}

func (c *clusterFlags) readSecret() (err error) {
	c.secret, err = readSecretWord("cluster-secret-file", c.secretFile, "secret", clusterSecretBytesMin, clusterSecretBytesMax)
	return err
}

// natsCluster returns the cluster configuration of the embedded server, or nil without a cluster.
func (cfg *Config) natsCluster() *natsd.Cluster {
	c := cfg.cluster
	if c.listen == "" {
		return nil
	}
	cluster := &natsd.Cluster{
		Name: cfg.site, Listen: c.listen, Routes: c.join, Zone: c.zone, Secret: c.secret,
		FailureTimeout: cfg.failureTimeout(),
	}
	// The stamp is a file that reveals that the data folder was replaced by an older copy, so it must stay out of
	// backups. It is kept next to the guestbook, the file of admitted users, which lies outside the data folder too.
	if book, err := cfg.guestbookFile(); err == nil {
		cluster.ExternalStamp = book + ".stamp"
	}
	return cluster
}

// failureTimeout returns --failure-timeout, or zero if the site's streams are not replicated.
func (cfg *Config) failureTimeout() events.FailureTimeout {
	if cfg.replicas() == 1 {
		return 0
	}
	return events.FailureTimeout(cfg.cluster.failureTimeout)
}

// replicas returns how many servers store each stream.
func (cfg *Config) replicas() int {
	if cfg.durability == durabilityQuorum {
		return natsd.Replicas
	}
	return 1
}

const (
	// A wait is logged when its reason changes, and every waitLogInterval.
	waitLogInterval  = 15 * time.Second
	waitPollInterval = 250 * time.Millisecond
	// firstAttemptTimeout bounds the first attempt at a step, because a request sent during an election is lost. Each
	// timeout adds a second for the next attempt.
	firstAttemptTimeout = 3 * time.Second
	// notReadyGrace is how long a step that fails with NotReady is retried: a stream's replica may be lagging.
	notReadyGrace = 10 * time.Second
)

// member returns the embedded server's membership in its cluster, or nil if the process embeds no server of a cluster.
func (p *process) member() *natsd.Member {
	if p.nats == nil {
		return nil
	}
	return p.nats.Member()
}

// clusterWait is the state of a starting cluster node, which waits for as long as other nodes are down.
type clusterWait struct {
	hasLeader chan struct{} // closed when the embedded server follows a leader
	stopHTTP  func()
}

// errOtherHistory ends one attempt of [Run]: see [natsd.Member.MustRestart].
var errOtherHistory = fault.New(fault.NotReady, "the site has continued with another history than this node's")

// watchCluster starts a goroutine that logs which other nodes the embedded NATS server is waiting for, and closes
// p.clusterWait.hasLeader when the wait is over. The goroutine stops the process if waiting cannot succeed, or if the
// node is later removed from its site. Another starts the process again if the site turns out to have another history.
func (p *process) watchCluster(ctx context.Context) {
	m := p.member()
	p.clusterWait.hasLeader = make(chan struct{})
	go func() {
		var stopExplaining func()
		logWait := p.waitLogger("waiting for other nodes: a site's first start needs all of them, a later one a majority")
		for {
			awaited, err := m.Awaited(ctx)
			// While the wait may need an operator, commands can ask this node for the reason.
			stuck := len(awaited) > 0 && slices.ContainsFunc(m.Troubles(), hasAdvice)
			if stuck && stopExplaining == nil {
				stopExplaining, _ = p.explainWait(ctx) // this fails while the server is replaced; the next round retries
			} else if !stuck && stopExplaining != nil {
				stopExplaining()
				stopExplaining = nil
			}

			if err != nil {
				p.cancel(err)
				return
			}
			if len(awaited) == 0 {
				break
			}
			logWait(strings.Join(awaited, "; "))
			wait.Sleep(ctx, waitPollInterval) // Awaited checks ctx
		}

		close(p.clusterWait.hasLeader)
		if wait.Receive(ctx, m.Removed()) {
			p.log.Warn("this node was removed from its site for good, and stops")
			p.cancel(nil)
		}
	}()
	go func() {
		if wait.Receive(ctx, m.MustRestart()) {
			p.cancel(errOtherHistory)
		}
	}()
}

func hasAdvice(t api.ServerTrouble) bool { return t.Advice != "" }

// explainWait lets commands ask this starting node why its cluster has not elected a leader, a wait that can last until
// an operator acts. It admits the site's own users to the embedded NATS server, and answers their requests for the list
// of servers until stop is called.
func (p *process) explainWait(ctx context.Context) (stop func(), err error) {
	own, err := p.ownUsers(p.cfg.site)
	if err != nil {
		return nil, err
	}
	if err := p.nats.SetFirstUsers(own); err != nil {
		return nil, err
	}
	return p.nats.ServeList(ctx)
}

// waitLogger returns a function that logs message with the reason for a wait. The function logs an unchanged reason at
// most once in each waitLogInterval.
func (p *process) waitLogger(message string) func(reason string) {
	var last string
	var at time.Time
	return func(reason string) {
		if reason != last || time.Since(at) >= waitLogInterval {
			last = reason
			at = time.Now()
			p.log.Info(message, "for", reason) //nolint:sloglint // each caller gives a literal
		}
	}
}

// awaitCluster waits until the embedded server has a leader.
func (p *process) awaitCluster(ctx context.Context) error {
	if p.member() == nil {
		return nil
	}
	wait.Receive(ctx, p.clusterWait.hasLeader)
	return ctx.Err()
}

// retryAcrossElections repeats a startup step that uses the site's replicated streams, which do not answer while they
// elect their leaders. It returns when the step succeeds, the step fails permanently, or ctx ends.
func (p *process) retryAcrossElections(ctx context.Context, step func(context.Context) error) error {
	logWait := p.waitLogger("waiting for the site's streams")
	limit := firstAttemptTimeout
	began := time.Now()
	for {
		try, cancel := context.WithTimeout(ctx, limit)
		err := step(try)
		cancel()

		code := fault.CodeOf(err)
		mayBeLagging := code == fault.NotReady && time.Since(began) < notReadyGrace
		transient := code == fault.Timeout || code == fault.NoQuorum || code == fault.Internal || mayBeLagging
		if !transient {
			return err
		}
		if ctx.Err() == nil {
			logWait(err.Error())
		}
		if !wait.Sleep(ctx, waitPollInterval) {
			return ctx.Err()
		}
		if code == fault.Timeout {
			limit += time.Second
		}
	}
}
