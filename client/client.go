// Package client lets a Go program use Tidemark's images without NBD, with what a gateway gives its guests.
//
// A request waits while the owner of its directory restarts or is replaced, and is carried out once. What was answered
// is kept in the client's data folder until it is safe. If the owner has lost it, after a power loss or a forced
// promotion, the client replays it, and the versions of objects and names decide whether it still fits. If it does not,
// writes are kept in a conflict image, and the client is evicted: see [Evicted].
//
// A call whose context ends, or whose patience is used up, may have taken effect all the same. It is not sent again.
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

// Site says how to reach a site.
type Site struct {
	URL   string // of its NATS server; of several in one cluster with commas
	Creds string // file with a user's seed, or .creds; empty: none
	CA    string // PEM file with whom to trust; empty: whom the system does
}

// Config is what a client needs. Data and one site are required.
type Config struct {
	// Data is the folder with its identity and its front logs. One client uses it at a time.
	Data string
	// Sites are asked in turn for the primary of a directory.
	Sites []Site
	// Name is what `tidemark client list` shows. Default: the host's name and the folder.
	Name string
	// Patience is how long a request waits for an owner. Default: 5 minutes.
	Patience time.Duration
	// Writeback has writes answered from the front log, while the client is an image's only writer.
	Writeback bool
	// Log is told of pauses and refusals. Default: nobody is.
	Log *slog.Logger
}

// Client is a writer with an identity that survives restarts.
type Client struct{ client *gateway.Client }

// Open starts a client, which at once begins to deliver what an earlier one on its folder has left. No site has to
// answer.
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

// ID returns what directories know the client by.
func (c *Client) ID() string { return c.client.ID().String() }

// Directory begins to use a directory, such as vms/prod/db. Whether that exists shows with the first request.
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

// Close ends the client, after its images and directories were closed. It returns an error if something is not
// delivered when ctx ends, or is still open. That stays in the folder for the next [Open].
func (c *Client) Close(ctx context.Context) error { return c.client.Close(ctx) }

// Code returns the code of an error as the command line has it, such as not_found, exists, busy or timeout; empty
// for nil.
func Code(err error) string { return string(fault.CodeOf(err)) }

// Evicted reports whether an error says that something which was answered is not in the directory, or that the client
// has lost its right to an image. That image returns the error until it is closed, and the directory does once.
func Evicted(err error) bool { return fault.CodeOf(err) == fault.VersionMismatch }
