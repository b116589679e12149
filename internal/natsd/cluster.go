package natsd

import (
	"fmt"
	"net"
	"net/url"
	"strconv"

	"github.com/nats-io/nats-server/v2/server"
)

// Cluster makes a server one of several that replicate a site's streams.
type Cluster struct {
	Name   string // the same at all servers
	Listen string // HOST:PORT for the other servers
	// Advertise is the HOST:PORT that the others tell each other of, where that is not Listen.
	Advertise string
	// Routes are where all servers listen, this one too. The first election waits for as many as are listed.
	Routes []string
}

// nodeTag is the tag by which a stream is placed at one server.
func nodeTag(name string) string { return "node:" + name }

func (c *Cluster) configure(opts *server.Options) error {
	opts.Cluster.Advertise = c.Advertise
	host, port, err := net.SplitHostPort(c.Listen)
	if err != nil {
		return fmt.Errorf("cluster address %q: %w", c.Listen, err)
	}
	opts.Cluster.Name, opts.Cluster.Host = c.Name, host
	if opts.Cluster.Port, err = strconv.Atoi(port); err != nil {
		return fmt.Errorf("cluster address %q: %w", c.Listen, err)
	}
	for _, address := range c.Routes {
		opts.Routes = append(opts.Routes, &url.URL{Scheme: "nats-route", Host: address})
	}
	opts.Tags.Add(nodeTag(opts.ServerName))
	return nil
}
