// Package client lets a Go program use Tidemark's images without NBD, with the guarantees that a gateway gives its
// guests.
//
// A request waits while the owner of its directory restarts or is replaced, and is executed exactly once. The client
// retains each answered request in its data folder until it is safe. If the owner has lost it, after a power loss or a
// forced promotion, the client replays it, and the versions of objects and names decide whether it still applies. If it
// does not, the writes are saved in a conflict image, and the client is evicted: see [Evicted].
//
// A call whose context ends, or that exceeds [Config.Patience], may still have taken effect. It is not sent again.
//
// All methods may be called concurrently.
package client

import (
	"context"
	"log/slog"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/gateway"
)

// Site is the address of a site, with the credentials for it.
type Site struct {
	URL   string // of its NATS server; separate the servers of a cluster with commas
	Creds string // file with a user's seed, or .creds; empty: none
	CA    string // PEM file with the trusted certificate authorities; empty: the system's
}

// Config configures a client. Data and one site are required.
type Config struct {
	// Data is the folder with the client's identity and its front logs. One client uses it at a time.
	Data string
	// Sites are searched in order for the primary of a directory.
	Sites []Site
	// Name is what `tidemark client list` shows. Default: the host name and the folder.
	Name string
	// Patience is the request timeout: how long a request waits for an owner. Default: 5 minutes.
	Patience time.Duration
	// Writeback answers writes from the front log while the client is an image's only writer.
	Writeback bool
	// Log receives messages about pauses and refused requests. Default: nothing is logged.
	Log *slog.Logger
}

// Client is a writer with an identity that survives restarts.
type Client struct{ client *gateway.Client }

// Open starts a client. It at once begins to deliver the requests that an earlier client left in the folder. No site
// has to be reachable.
func Open(cfg Config) (*Client, error) {
	config := gateway.Config{Data: cfg.Data, Name: cfg.Name, Patience: cfg.Patience, Writeback: cfg.Writeback, Log: cfg.Log}
	for _, s := range cfg.Sites {
		config.Sites = append(config.Sites, gateway.Site(s))
	}
	c, err := gateway.Open(config)
	if err != nil {
		return nil, err
	}
	return &Client{c}, nil
}

// ID returns the identifier under which directories record the client.
func (c *Client) ID() string { return c.client.ID().String() }

// Directory returns a handle for a directory, such as vms/prod/db. If the directory does not exist, the first request
// fails.
func (c *Client) Directory(ctx context.Context, name string) (*Directory, error) {
	parsed, err := events.ParseDirectory(name)
	if err != nil {
		return nil, fault.New(fault.Usage, "%w", err)
	}
	d, err := c.client.Directory(ctx, parsed)
	if err != nil {
		return nil, err
	}
	return &Directory{d}, nil
}

// Close stops the client. Close its images and directories first. It returns an error if one is still open, or if
// requests are undelivered when ctx ends. Those requests stay in the folder for the next [Open].
func (c *Client) Close(ctx context.Context) error { return c.client.Close(ctx) }

// Code returns the code of an error as the command line reports it, such as not_found, exists, busy or timeout. It
// returns "" for nil.
func Code(err error) string { return string(fault.CodeOf(err)) }

// Evicted reports whether an error means that an answered request is missing from the directory, or that the client has
// lost its right to an image. That image returns the error until it is closed, and the directory returns it once.
func Evicted(err error) bool { return fault.CodeOf(err) == fault.VersionMismatch }
