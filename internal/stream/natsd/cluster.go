package natsd

import (
	"fmt"
	"net"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/events"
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
	// routeRetries is how often, once a second, the server dials a peer that is not listed and that it knows only by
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
	// Secret is the same at all servers. Without one the routes are plain text, and any server that reaches Listen can
	// join.
	Secret string
	// ExternalStamp is a file outside the data folder, by which an older copy of the folder is detected; empty for none.
	Witness string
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

func (c *Cluster) configure(opts *server.Options) error {
	opts.Cluster.Advertise = c.Advertise
	host, port, err := net.SplitHostPort(c.Listen)
	if err != nil {
		return fmt.Errorf("cluster address %q: %w", c.Listen, err)
	}
	opts.Cluster.Name, opts.Cluster.Host = clusterName(c.Name)+c.era.suffix(), host
	if opts.Cluster.Port, err = strconv.Atoi(port); err != nil {
		return fmt.Errorf("cluster address %q: %w", c.Listen, err)
	}
	opts.Cluster.PingInterval, opts.Cluster.MaxPingsOut, opts.Cluster.ConnectRetries = c.FailureTimeout.Scale(routePingInterval), routePingsLost, routeRetries
	opts.JetStreamMaxCatchup = catchUpBytes
	var user *url.Userinfo
	if c.Secret != "" {
		if opts.Cluster.TLSConfig, err = routeTLS(c.Secret, opts.ServerName); err != nil {
			return err
		}
		opts.Cluster.TLSTimeout, opts.Cluster.AuthTimeout = tlsTimeout.Seconds(), tlsTimeout.Seconds()
		opts.Cluster.Username, opts.Cluster.Password = routeUser, routePassword(c.Secret)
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
