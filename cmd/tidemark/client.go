package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/daemon/program"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
)

const (
	// DefaultURL is the NATS URL of a site on this machine with the default flags.
	DefaultURL = "nats://127.0.0.1:4222"
	// RetryDelay is the pause before a request is sent again.
	RetryDelay = 100 * time.Millisecond
	// untilDeadline is a timeout so long that only the context limits the wait.
	untilDeadline = 24 * time.Hour
	// ConcurrentCallsMax bounds the directories that [CallHosts] queries at a time.
	ConcurrentCallsMax = 32
)

// Config describes how to reach a site.
type ClientConfig struct {
	URL      string // of the site's NATS servers, with commas
	Creds    string // the credentials file; may be empty
	CA       string // the file with trusted CA certificates; empty: the system's
	Options  []nats.Option
	Timeouts program.Timeouts
}

// Client sends requests to one site. It connects on first use, so that a command reports a malformed name before a
// connection error.
type Client struct {
	cfg ClientConfig
	bus *bus.Bus
	// fromLog is set once the client has read policy's state from the log, because policy did not answer.
	fromLog bool

	logInfoOnce  sync.Once
	logInfoReply api.LogInfoReply // cached by logInfo
}

// New returns a client that is not connected yet. The caller must close it.
func NewClient(cfg ClientConfig) *Client { return &Client{cfg: cfg} }

// URL returns the site's NATS URL.
func (s *Client) URL() string { return s.cfg.URL }

// FromLog reports whether an earlier result came from the log, because policy did not answer.
func (s *Client) FromLog() bool { return s.fromLog }

// Close closes the connection, if there is one.
func (s *Client) Close() {
	if s.bus != nil {
		s.bus.Close()
	}
}

// Connect returns the connection to the site, and opens it if necessary.
func (s *Client) Connect() (*bus.Bus, error) {
	if s.bus != nil {
		return s.bus, nil
	}
	if err := CheckURL(s.cfg.URL); err != nil {
		return nil, err
	}
	b, err := bus.Connect(bus.Config{
		Name: "tidemark command", URL: s.cfg.URL, Creds: s.cfg.Creds, CA: s.cfg.CA, Options: s.cfg.Options, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return nil, connectError(s.cfg.URL, s.cfg.Creds, err)
	}
	s.bus = b
	return b, nil
}

// CheckURL validates a comma-separated list of NATS URLs.
func CheckURL(list string) error {
	for one := range strings.SplitSeq(list, ",") {
		u, err := url.Parse(strings.TrimSpace(one))
		if err != nil || u.Host == "" || !slices.Contains([]string{"nats", "tls", "ws", "wss"}, u.Scheme) {
			// The whole list is redacted: the comma may be part of a password.
			hint := ""
			if strings.Count(redact.URL(list), ",") < strings.Count(list, ",") {
				hint = ", and a comma in a password as %2C"
			}
			return fault.New(fault.Usage, "NATS URL %q: write it like %s%s", redact.URL(list), DefaultURL, hint)
		}
	}
	return nil
}

func connectError(address, creds string, err error) error {
	var file *keys.FileError
	var untrusted *tls.CertificateVerificationError
	switch {
	case errors.Is(err, nats.ErrAuthorization), errors.Is(err, nats.ErrAuthExpired), errors.Is(err, nats.ErrNkeysNotSupported):
		if creds != "" {
			creds = " in " + creds
		}
		return fault.New(fault.Denied, "NATS at %s refuses the credentials%s: give others with --creds", redact.URL(address), creds)
	case errors.As(err, &untrusted):
		return fault.New(fault.Denied, "NATS at %s shows a certificate that is not trusted (%w): name who signed it with --nats-ca", redact.URL(address), err)
	case errors.As(err, &file):
		return fault.New(fault.Usage, "%w", err)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, fs.ErrPermission):
		return fault.New(fault.Usage, "credentials file: %w", err)
	}
	if refused := refusedConnection(err); refused != "" {
		return fault.New(fault.Timeout, "NATS at %s %s", redact.URL(address), refused)
	}
	return fault.New(fault.Timeout, "no NATS server answers at %s: is `tidemark serve` running there, or does --nats-url name another?", redact.URL(address))
}

// noResponderError means that no service accepted a request, so it is safe to send it again.
type noResponderError struct{ error }

// Unwrap returns the error with its code.
func (e noResponderError) Unwrap() error { return e.error }

// IsNoResponder reports whether no service accepted the request that failed with err.
func IsNoResponder(err error) bool { return errors.As(err, new(noResponderError)) }

// Call sends a request to the policy service.
func Call[Reply any](ctx context.Context, s *Client, subject string, request any) (Reply, error) {
	var none Reply
	b, err := s.Connect()
	if err != nil {
		return none, err
	}
	reply, err := rpc.CallTaken[Reply](ctx, b.Conn(), subject, request)
	if err != nil {
		return none, s.policyError(ctx, subject, err)
	}
	return reply, nil
}

// policyError explains why a request to the policy service got no answer. It returns other errors unchanged.
func (s *Client) policyError(ctx context.Context, request string, err error) error {
	switch {
	case rpc.Nobody(err):
		return noResponderError{fault.New(fault.Timeout, "nobody answers %s at %s: is `tidemark serve` with the policy service running there?", request, redact.URL(s.URL()))}
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return unansweredError(request, err)
	}
	return err
}

// unansweredError reports a timeout, and whether the request may have been executed.
func unansweredError(request string, err error) error {
	if errors.Is(err, rpc.ErrTaken) {
		return fault.New(fault.Timeout, "no answer to %s in time: %w", request, rpc.ErrTaken)
	}
	return fault.New(fault.Timeout, "no answer to %s in time", request)
}

// CallHost sends a request to the host of a directory. It resends the request if the host exits before accepting it.
func CallHost[Reply any](ctx context.Context, s *Client, d api.Directory, request string, body any) (Reply, error) {
	var none Reply
	b, err := s.Connect()
	if err != nil {
		return none, err
	}
	reply, err := rpc.CallTaken[Reply](ctx, b.Conn(), api.HostSubject(d.ID, request), body)
	return reply, s.hostError(ctx, d, request, err)
}

// unhostedError uses policy's record of a directory to explain why a request got no answer.
func unhostedError(ctx context.Context, d api.Directory, request string, err error) error {
	switch {
	case rpc.Nobody(err) && d.NoQuorum:
		return noResponderError{fault.New(fault.NoQuorum, "nobody holds directory %s, and no node can take it over: %w", d.Name, bus.ErrNoQuorum)}
	case rpc.Nobody(err) && d.Error != "" && d.State != overview.Stalled:
		return noResponderError{fault.New(fault.NotReady, "directory %s has failed, and is tried again: %s", d.Name, strings.TrimPrefix(d.Error, "directory "+d.Name+": "))}
	case rpc.Nobody(err) && d.Error != "":
		return noResponderError{fault.New(fault.Timeout, "nobody holds directory %s: %s", d.Name, d.Error)}
	case rpc.Nobody(err):
		return noResponderError{fault.New(fault.Timeout, "nobody holds directory %s: is the journal or replayer service of a node running?", d.Name)}
	case err != nil && (errors.Is(ctx.Err(), context.DeadlineExceeded) || errors.Is(err, context.DeadlineExceeded)):
		return fmt.Errorf("directory %s: %w", d.Name, unansweredError(request, err))
	}
	return err
}

// CallLong is [CallHostRetry] for a request that may take hours. silence bounds the time between two progress reports.
func CallLong[Reply any](ctx context.Context, s *Client, d api.Directory, silence time.Duration, request string, body any, onProgress func(rpc.Progress)) (Reply, error) {
	return retry(ctx, s.cfg.Timeouts.Settle, func() (Reply, error) { return CallLongOnce[Reply](ctx, s, d, silence, request, body, onProgress) })
}

// CallLongOnce is [CallLong] without waiting for a host.
func CallLongOnce[Reply any](ctx context.Context, s *Client, d api.Directory, silence time.Duration, request string, body any, onProgress func(rpc.Progress)) (Reply, error) {
	var none Reply
	b, err := s.Connect()
	if err != nil {
		return none, err
	}
	reply, err := rpc.CallLong[Reply](ctx, b.Conn(), api.HostSubject(d.ID, request), body, silence, onProgress)
	explaining, cancel := context.WithTimeout(ctx, silence) // ctx has no deadline
	defer cancel()
	return reply, s.hostError(explaining, d, request, err)
}

// callHostFor is [CallHost] for a directory that may be moving to a node. It retries for at most timeout while there is
// no host or the host is not ready.
func callHostFor[Reply any](ctx context.Context, s *Client, d api.Directory, timeout time.Duration, request string, body any) (Reply, error) {
	return retry(ctx, timeout, func() (Reply, error) { return CallHost[Reply](ctx, s, d, request, body) })
}

// retry repeats call for at most timeout, while it fails with no responder or with [fault.NotReady].
func retry[Reply any](ctx context.Context, timeout time.Duration, call func() (Reply, error)) (Reply, error) {
	deadline := time.Now().Add(timeout)
	var previous error
	for {
		reply, err := call()
		if ctx.Err() != nil && previous != nil && err != nil {
			return reply, previous // the deadline passed during the last attempt
		}
		settling := IsNoResponder(err) || fault.CodeOf(err) == fault.NotReady
		if !settling || time.Now().After(deadline) {
			return reply, err
		}
		if !wait.Sleep(ctx, RetryDelay) {
			return reply, err
		}
		previous = err
	}
}

// Retry repeats call while the directory that it is about has no host or is not ready, for at most the settle timeout.
func Retry[Reply any](ctx context.Context, s *Client, call func() (Reply, error)) (Reply, error) {
	return retry(ctx, s.cfg.Timeouts.Settle, call)
}

// CallHostRetry is [CallHost], but retries as [Retry] does.
func CallHostRetry[Reply any](ctx context.Context, s *Client, d api.Directory, request string, body any) (Reply, error) {
	return callHostFor[Reply](ctx, s, d, s.cfg.Timeouts.Settle, request, body)
}

// CallHostUnlessStalled is [CallHostRetry], but does not retry for a stalled directory: no node can host it, and that
// does not change quickly.
func CallHostUnlessStalled[Reply any](ctx context.Context, s *Client, d api.Directory, request string, body any) (Reply, error) {
	if d.State == overview.Stalled {
		return callHostFor[Reply](ctx, s, d, 0, request, body)
	}
	return CallHostRetry[Reply](ctx, s, d, request, body)
}

// Resolve returns policy's record of a directory.
func (s *Client) Resolve(ctx context.Context, name events.DirectoryName) (api.Directory, error) {
	return Call[api.Directory](ctx, s, api.DirectoryResolve, name)
}

// CallByName resolves a directory's name and sends a request to its host.
func CallByName[Reply any](ctx context.Context, s *Client, name events.DirectoryName, request string, body any) (Reply, error) {
	d, err := s.Resolve(ctx, name)
	if err != nil {
		var none Reply
		return none, err
	}
	return CallHostRetry[Reply](ctx, s, d, request, body)
}

// Answer is the reply of one directory's host.
type Answer[Reply any] struct {
	Directory api.Directory
	Reply     Reply
	Err       error
}

// CallHosts sends a request without a body to the hosts of several directories concurrently. The answers are in the
// order of the directories.
func CallHosts[Reply any](ctx context.Context, s *Client, dirs []api.Directory, request string) []Answer[Reply] {
	answers := make([]Answer[Reply], len(dirs))
	b, err := s.Connect()
	if err != nil || len(dirs) == 0 {
		return answers[:0]
	}
	slots := make(chan struct{}, ConcurrentCallsMax)
	var reqCtx sync.WaitGroup
	for i, d := range dirs {
		slots <- struct{}{}
		reqCtx.Go(func() {
			defer func() { <-slots }()
			reply, err := rpc.Call[Reply](ctx, b.Conn(), api.HostSubject(d.ID, request), api.Nothing{})
			answers[i] = Answer[Reply]{d, reply, s.hostError(ctx, d, request, err)}
		})
	}
	reqCtx.Wait()
	return answers
}

// ParsePool validates a pool's name.
func ParsePool(s string) (api.Pool, error) {
	if err := events.CheckName(s); err != nil {
		return api.Pool{}, fault.New(fault.Usage, "pool: %w", err)
	}
	return api.Pool{Pool: s}, nil
}

// ParseDirectory parses POOL/DIR.
func ParseDirectory(s string) (events.DirectoryName, error) {
	name, err := events.ParseDirectory(s)
	if err != nil {
		return name, fault.New(fault.Usage, "%w", err)
	}
	return name, nil
}

// ParseImage parses POOL/DIR/IMAGE, and rejects a snapshot.
func ParseImage(s string) (events.ImageName, error) {
	name, err := events.ParseImage(s)
	switch {
	case err != nil:
		return name, fault.New(fault.Usage, "%w", err)
	case name.Snapshot != "":
		return name, fault.New(fault.Usage, "%q names a snapshot, not an image", s)
	}
	return name, nil
}

// parseFilter parses [POOL[/DIR]]. It returns the pool to list and a predicate for its directories.
func parseFilter(args []string) (api.PoolFilter, func(api.Directory) bool, error) {
	if len(args) == 0 {
		return api.PoolFilter{}, func(api.Directory) bool { return true }, nil
	}
	name, err := ParseDirectory(args[0])
	if err != nil {
		return api.PoolFilter{}, nil, err
	}
	if !strings.Contains(args[0], "/") {
		return api.PoolFilter{Pool: name.Pool}, func(api.Directory) bool { return true }, nil
	}
	return api.PoolFilter{Pool: name.Pool}, func(d api.Directory) bool { return d.Path == name.Path }, nil
}

// Directories lists the directories that [POOL[/DIR]] selects. It fails if a named directory does not exist.
func (s *Client) Directories(ctx context.Context, args []string) ([]api.Directory, error) {
	filter, wanted, err := parseFilter(args)
	if err != nil {
		return nil, err
	}
	all, err := s.ListDirectories(ctx, filter)
	if err != nil {
		return nil, err
	}
	var some []api.Directory
	for _, d := range all {
		if wanted(d) {
			some = append(some, d)
		}
	}
	if len(some) == 0 && len(args) > 0 && strings.Contains(args[0], "/") {
		return nil, fault.New(fault.NotFound, "directory %s does not exist", args[0])
	}
	return some, nil
}
