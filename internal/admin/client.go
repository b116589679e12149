// Package admin is the client with which commands administer a site over NATS.
//
// A request goes either to the policy service ([Client.Send]) or to the host of a directory, which is the journal or replayer
// service that has it open ([Client.Host] and its variants). An unanswered request becomes an error that names the likely
// cause. The methods of [Client] are procedures of several requests, such as a promotion or a survey of the site. The
// package prints nothing.
package admin

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/auth/sshsigner"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/daemon/program"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

const (
	// DefaultURL is the NATS URL of a site on this machine with the default flags.
	DefaultURL = "nats://127.0.0.1:4222"
	// RetryDelay is the pause before a request is sent again.
	RetryDelay = 100 * time.Millisecond
	// InviteAdvice says how to get a site's key and authority.
	InviteAdvice = "get a token from `access invite` at the site, and store it with `tidemark context add NAME --token-file FILE`"
	// untilDeadline is a timeout so long that only the context limits the wait.
	untilDeadline = 24 * time.Hour
	// ConcurrentCallsMax bounds the directories that [CallHosts] queries at a time.
	ConcurrentCallsMax = 32
)

// Config describes how to reach a site.
type Config struct {
	URL      string // of the site's NATS servers, comma-separated
	Creds    string // the credentials file; may be empty
	CA       string // the file with trusted CA certificates; empty: the system's
	Options  []nats.Option
	Timeouts program.Timeouts
	// ReadState folds the control streams as policy does. If it is nil, queries fail while no policy service runs.
	ReadState func(context.Context, *bus.Bus) (api.SiteState, error)

	// Signer, if set, replaces Creds. The client closes it.
	Signer *sshsigner.Signer
	// Context names the stored context that URL, Creds and CA come from, or is empty.
	Context string
	// Unselected, if set, says that URL is the default because none of the stored contexts is selected.
	Unselected string
	// OnlyAt, if set, is the name or UUID that the site must have.
	OnlyAt string
	// Pin keeps all clients with this configuration at one site. If it is nil, each stays with the first that it reaches.
	Pin *bus.Pin
	// Err says why it is not known how to reach the site. A command that never connects does not notice it.
	Err error
}

// Pinned returns cfg with a pin, so that all its clients stay with the first site that one of them reaches.
func (cfg Config) Pinned() Config {
	cfg.Pin = cmp.Or(cfg.Pin, new(bus.Pin))
	return cfg
}

// Client sends requests to one site. It connects on first use, so that a command reports a malformed name before a
// connection error.
type Client struct {
	cfg Config
	bus *bus.Bus
	// borrowed is set if another client closes the connection.
	borrowed bool
	// fromLog is set once the client has folded the control streams itself, because policy did not answer.
	fromLog bool

	logInfoOnce  sync.Once
	logInfoReply api.LogInfoReply // cached by logInfo
}

// New returns a client that is not connected yet. The caller must close it.
func New(cfg Config) *Client { return &Client{cfg: cfg.Pinned()} }

// Borrow returns a client for another goroutine, which uses this one's connection and leaves it open.
func (c *Client) Borrow() *Client { return &Client{cfg: c.cfg, bus: c.bus, borrowed: c.bus != nil} }

// URL returns the site's NATS URL.
func (c *Client) URL() string { return c.cfg.URL }

// UsesSSH reports whether connecting begins with an ssh login.
func (c *Client) UsesSSH() bool { return c.cfg.Signer != nil }

// FromLog reports whether an earlier result was derived from the control streams, because policy did not answer.
func (c *Client) FromLog() bool { return c.fromLog }

// Close closes the connection, if there is one.
func (c *Client) Close() {
	if c.bus != nil && !c.borrowed {
		c.bus.Close()
	}
	if c.cfg.Signer != nil && !c.borrowed {
		c.cfg.Signer.Close()
	}
}

// Connect returns the connection to the site, and opens it if necessary.
func (c *Client) Connect() (*bus.Bus, error) {
	if c.bus != nil {
		return c.bus, nil
	}
	if err := cmp.Or(c.cfg.Err, CheckURL(c.cfg.URL)); err != nil {
		return nil, err
	}
	b, err := c.cfg.dial()
	if err != nil {
		if c.cfg.Context != "" {
			err = fmt.Errorf("context %s: %w", c.cfg.Context, err)
		} else if c.cfg.Unselected != "" {
			err = fmt.Errorf("%s; %w", c.cfg.Unselected, err)
		}
		return nil, err
	}
	if err := c.checkSite(b); err != nil {
		b.Close()
		return nil, err
	}
	c.bus = b
	return b, nil
}

// CheckURL validates a comma-separated list of NATS URLs.
func CheckURL(list string) error {
	for one := range strings.SplitSeq(list, ",") {
		u, err := url.Parse(strings.TrimSpace(one))
		if err != nil || u.Host == "" || !slices.Contains([]string{"nats", "tls", "ws", "wss"}, u.Scheme) {
			// The error shows the whole list, redacted, and not the single URL. A comma in a password would have split that
			// URL, and redaction would then miss the password's pieces.
			hint := ""
			if strings.Count(redact.URL(list), ",") < strings.Count(list, ",") {
				hint = ", and a comma in a password as %2C"
			}
			return fault.New(fault.Usage, "NATS URL %q: write it like %s%s", redact.URL(list), DefaultURL, hint)
		}
	}
	return nil
}

// connectError turns a failed connection attempt into an error that names the likely cause. Its code is Denied or Usage
// for a problem with credentials or certificates, and Timeout otherwise.
func connectError(address, creds string, err error) error {
	var file *keys.FileError
	var untrusted *tls.CertificateVerificationError
	switch {
	case errors.As(err, new(*bus.RefusalError)):
		return fault.New(fault.Denied, "NATS refuses the connection: %w", err)
	case errors.Is(err, bus.ErrOtherSite), errors.Is(err, bus.ErrUnknownSite):
		return err
	case errors.Is(err, nats.ErrAuthorization), errors.Is(err, nats.ErrAuthExpired), errors.Is(err, nats.ErrNkeysNotSupported):
		if creds != "" {
			creds = " in " + creds
		}
		return fault.New(fault.Denied, "NATS at %s refuses the credentials%s: give others with --creds, or %s",
			redact.URL(address), creds, InviteAdvice)
	case errors.As(err, &untrusted):
		return fault.New(fault.Denied, "NATS at %s shows a certificate that is not trusted (%w): name its CA with --nats-ca, or %s",
			redact.URL(address), err, InviteAdvice)
	case errors.As(err, &file):
		return fault.New(fault.Usage, "%w", err)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, fs.ErrPermission):
		return fault.New(fault.Usage, "credentials file: %w", err)
	}
	if refused := rejectionReason(err); refused != "" {
		return fault.New(fault.Timeout, "NATS at %s %s", redact.URL(address), refused)
	}
	return fault.New(fault.Timeout,
		"no NATS server answers at %s: is that the site's address, and is `tidemark serve` running there?", redact.URL(address))
}

// diagnose turns the error of a failed connection to NATS into one that names the likely cause. With several URLs, the
// client library tries them in random order and returns only the last error. A server that is down can thus hide
// another server that listens but rejects the connection. diagnose therefore tries each server separately if err shows
// no rejection.
func diagnose(cfg bus.Config, err error) error {
	general := connectError(cfg.URL, cfg.Creds, err)
	addresses := strings.Split(cfg.URL, ",")
	if len(addresses) == 1 || fault.CodeOf(general) != fault.Timeout || rejectionReason(err) != "" {
		return general
	}
	rejections := make([]error, len(addresses))
	var asking sync.WaitGroup
	for i, address := range addresses {
		one := cfg
		one.URL = strings.TrimSpace(address)
		asking.Go(func() {
			if b, err := bus.Connect(one); err == nil {
				b.Close()
			} else if rejectionReason(err) != "" {
				rejections[i] = connectError(one.URL, one.Creds, err)
			}
		})
	}
	asking.Wait()
	firstRejection := cmp.Or(rejections...)
	return cmp.Or(firstRejection, general)
}

// rejectionReason explains why a listening server rejected a connection. It returns "" if no server listens.
func rejectionReason(err error) string {
	var broken *net.OpError
	switch {
	case strings.Contains(err.Error(), nats.MAX_CONNECTIONS_ERR): // the client library has no error for it here
		return "takes no more connections: all that it may have are in use (its log says how many)"
	case bus.Hangup(err):
		return "ends the connection at once: it is starting, waiting for other nodes or stopping, or all its connections may be in use (its log says which)"
	case errors.As(err, &broken) && broken.Op == "read" && broken.Timeout():
		return "does not respond: its process hangs, or may open no more files (its log says so)"
	}
	return ""
}

// deniedRetriesMax is how often a denied connection is retried, once a second. A server that is started or reloaded
// together with this process may not have its user yet.
const deniedRetriesMax = 8

// ConnectRetry connects to NATS, and retries for up to timeout while no server listens: the processes of a site are
// often started together.
func ConnectRetry(ctx context.Context, cfg bus.Config, timeout time.Duration) (*bus.Bus, error) {
	deadline := time.Now().Add(timeout)
	refused := 0
	for {
		b, err := bus.Connect(cfg)
		if err == nil {
			return b, nil
		}
		err = connectError(cfg.URL, cfg.Creds, err)
		if errors.Is(err, bus.ErrOtherSite) {
			return nil, err
		}
		switch fault.CodeOf(err) {
		case fault.Denied:
			refused++
			if refused > deniedRetriesMax {
				return nil, err
			}
		case fault.Timeout: // no server listens yet
		default:
			return nil, err
		}
		if time.Now().After(deadline) {
			return nil, err
		}
		cfg.Log.Info("waiting for NATS", "error", err)
		if !wait.Sleep(ctx, time.Second) {
			return nil, ctx.Err()
		}
	}
}

// ExpandURL returns the value of --nats-url, or the URLs in FILE if the value is @FILE.
func ExpandURL(given string) (string, error) {
	file, ok := strings.CutPrefix(given, "@")
	if !ok {
		return given, nil
	}
	text, err := fileio.ReadSecret(file)
	if err != nil {
		return given, fault.New(fault.Usage, "--nats-url @%s: %w", file, err)
	}
	return strings.Join(strings.Fields(text), ","), nil
}

// InEmbeddedCluster reports whether the client is connected to the embedded server of a cluster node.
func (c *Client) InEmbeddedCluster() bool {
	return c.bus != nil && strings.HasPrefix(c.bus.Conn().ConnectedClusterName(), events.EmbeddedCluster)
}
