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
	"tidemark/internal/stream/bus"
)

const (
	// retryWait is how long a request that may be sent again waits.
	retryWait = 100 * time.Millisecond
	// untilDeadline is as long as --timeout allows.
	untilDeadline = 24 * time.Hour
	// askersMax bounds the directories that are asked at a time.
	askersMax = 32
)

// client talks to one site. It connects when it is first asked for something, so that
// a wrong name is told before anything else.
type client struct {
	url, creds, ca string
	options        []nats.Option
	timeouts       program.Timeouts
	bus            *bus.Bus
	// fromLog is set once policy did not answer and what it knows was read from the log.
	fromLog bool

	askLog  sync.Once
	logSaid api.LogInfoReply // see logInfo
}

func (c *cli) client() *client {
	return &client{url: c.natsURL, creds: c.creds, ca: c.natsCA, options: c.natsOptions, timeouts: c.timeouts.Timeouts}
}

func (s *client) close() {
	if s.bus != nil {
		s.bus.Close()
	}
}

func (s *client) connect() (*bus.Bus, error) {
	if s.bus != nil {
		return s.bus, nil
	}
	if err := checkURL(s.url); err != nil {
		return nil, err
	}
	b, err := bus.Connect(bus.Config{
		Name: "tidemark command", URL: s.url, Creds: s.creds, CA: s.ca, Options: s.options, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return nil, connectError(s.url, s.creds, err)
	}
	s.bus = b
	return b, nil
}

// checkURL refuses what can never be the address of a NATS server.
func checkURL(list string) error {
	for one := range strings.SplitSeq(list, ",") {
		u, err := url.Parse(strings.TrimSpace(one))
		if err != nil || u.Host == "" || !slices.Contains([]string{"nats", "tls", "ws", "wss"}, u.Scheme) {
			// The whole list is redacted: the comma may be part of a password.
			hint := ""
			if strings.Count(redact.URL(list), ",") < strings.Count(list, ",") {
				hint = ", and a comma in a password as %2C"
			}
			return fault.New(fault.Usage, "NATS URL %q: write it like %s%s", redact.URL(list), defaultNATS, hint)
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

// nobodyError says that no service took a request: it may be sent again.
type nobodyError struct{ error }

// Unwrap returns the error with its code.
func (e nobodyError) Unwrap() error { return e.error }

func isNobody(err error) bool { return errors.As(err, new(nobodyError)) }

// call sends a request to the policy service.
func call[Reply any](ctx context.Context, s *client, subject string, request any) (Reply, error) {
	var none Reply
	b, err := s.connect()
	if err != nil {
		return none, err
	}
	reply, err := rpc.CallTaken[Reply](ctx, b.Conn(), subject, request)
	if err != nil {
		return none, s.policyError(ctx, subject, err)
	}
	return reply, nil
}

// policyError says what an unanswered request to the policy service means.
func (s *client) policyError(ctx context.Context, request string, err error) error {
	switch {
	case rpc.Nobody(err):
		return nobodyError{fault.New(fault.Timeout, "nobody answers %s at %s: is `tidemark serve` with the policy service running there?", request, redact.URL(s.url))}
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return unansweredError(request, err)
	}
	return err
}

// unansweredError says of a request whose time ran out whether it may have been carried out.
func unansweredError(request string, err error) error {
	if errors.Is(err, rpc.ErrTaken) {
		return fault.New(fault.Timeout, "no answer to %s in time: %w", request, rpc.ErrTaken)
	}
	return fault.New(fault.Timeout, "no answer to %s in time", request)
}

// askHolder sends a request about a directory to the service that holds it, again if that ends
// before it takes it.
func askHolder[Reply any](ctx context.Context, s *client, d api.Directory, request string, body any) (Reply, error) {
	var none Reply
	b, err := s.connect()
	if err != nil {
		return none, err
	}
	reply, err := rpc.CallTaken[Reply](ctx, b.Conn(), api.HostSubject(d.ID, request), body)
	return reply, s.holderError(ctx, d, request, err)
}

// heldError says what an unanswered request about a directory means.
func heldError(ctx context.Context, d api.Directory, request string, err error) error {
	switch {
	case rpc.Nobody(err) && d.NoQuorum:
		return nobodyError{fault.New(fault.NoQuorum, "nobody holds directory %s, and no node can take it over: %w", d.Name, bus.ErrNoQuorum)}
	case rpc.Nobody(err) && d.Error != "" && d.State != stalled:
		return nobodyError{fault.New(fault.NotReady, "directory %s has failed, and is tried again: %s", d.Name, strings.TrimPrefix(d.Error, "directory "+d.Name+": "))}
	case rpc.Nobody(err) && d.Error != "":
		return nobodyError{fault.New(fault.Timeout, "nobody holds directory %s: %s", d.Name, d.Error)}
	case rpc.Nobody(err):
		return nobodyError{fault.New(fault.Timeout, "nobody holds directory %s: is the journal or replayer service of a node running?", d.Name)}
	case err != nil && (errors.Is(ctx.Err(), context.DeadlineExceeded) || errors.Is(err, context.DeadlineExceeded)):
		return fmt.Errorf("directory %s: %w", d.Name, unansweredError(request, err))
	}
	return err
}

// askLong is askSettled for a request that may take hours: silence is how long its
// holder may say nothing.
func askLong[Reply any](ctx context.Context, s *client, d api.Directory, silence time.Duration, request string, body any, tell func(rpc.Progress)) (Reply, error) {
	return settled(ctx, s.timeouts.Settle, func() (Reply, error) { return askLongOnce[Reply](ctx, s, d, silence, request, body, tell) })
}

// askLongOnce is askLong that does not wait for a holder.
func askLongOnce[Reply any](ctx context.Context, s *client, d api.Directory, silence time.Duration, request string, body any, tell func(rpc.Progress)) (Reply, error) {
	var none Reply
	b, err := s.connect()
	if err != nil {
		return none, err
	}
	reply, err := rpc.CallLong[Reply](ctx, b.Conn(), api.HostSubject(d.ID, request), body, silence, tell)
	explaining, cancel := context.WithTimeout(ctx, silence) // ctx has no deadline
	defer cancel()
	return reply, s.holderError(explaining, d, request, err)
}

// askSettled is askHolder for a directory that may just be on its way to a node: while
// nobody answers, or the node is not ready, it asks again for at most wait.
func askSettled[Reply any](ctx context.Context, s *client, d api.Directory, wait time.Duration, request string, body any) (Reply, error) {
	return settled(ctx, wait, func() (Reply, error) { return askHolder[Reply](ctx, s, d, request, body) })
}

// settled asks until there is an answer that waiting would not change, for at most wait.
func settled[Reply any](ctx context.Context, timeout time.Duration, ask func() (Reply, error)) (Reply, error) {
	deadline := time.Now().Add(timeout)
	var before error
	for {
		reply, err := ask()
		if ctx.Err() != nil && before != nil && err != nil {
			return reply, before // the time ran out while it was asked once more
		}
		settling := isNobody(err) || fault.CodeOf(err) == fault.NotReady
		if !settling || time.Now().After(deadline) {
			return reply, err
		}
		if !wait.Sleep(ctx, retryWait) {
			return reply, err
		}
		before = err
	}
}

// patience is how long is waited for the holder of a directory. That there is no node which could hold it
// does not pass in a moment.
func (s *client) patience(d api.Directory) time.Duration {
	if d.State == "stalled" {
		return 0
	}
	return s.timeouts.Settle
}

// askByName resolves a directory's name and sends a request to whoever holds it.
func askByName[Reply any](ctx context.Context, s *client, name events.DirectoryName, request string, body any) (Reply, error) {
	d, err := call[api.Directory](ctx, s, api.DirectoryResolve, name)
	if err != nil {
		var none Reply
		return none, err
	}
	return askSettled[Reply](ctx, s, d, s.timeouts.Settle, request, body)
}

// answer is what the holder of a directory said.
type answer[Reply any] struct {
	directory api.Directory
	reply     Reply
	err       error
}

// askHolders sends a request without a body to the holders of several directories at
// once. The answers stand in the order of the directories.
func askHolders[Reply any](ctx context.Context, s *client, dirs []api.Directory, request string) []answer[Reply] {
	answers := make([]answer[Reply], len(dirs))
	b, err := s.connect()
	if err != nil || len(dirs) == 0 {
		return answers[:0]
	}
	slots := make(chan struct{}, askersMax)
	var asking sync.WaitGroup
	for i, d := range dirs {
		slots <- struct{}{}
		asking.Go(func() {
			defer func() { <-slots }()
			reply, err := rpc.Call[Reply](ctx, b.Conn(), api.HostSubject(d.ID, request), api.Nothing{})
			answers[i] = answer[Reply]{d, reply, s.holderError(ctx, d, request, err)}
		})
	}
	asking.Wait()
	return answers
}

// parsePool reads a pool's name.
func parsePool(s string) (api.Pool, error) {
	if err := events.CheckName(s); err != nil {
		return api.Pool{}, fault.New(fault.Usage, "pool: %w", err)
	}
	return api.Pool{Pool: s}, nil
}

// parseDirectory reads POOL/DIR.
func parseDirectory(s string) (events.DirectoryName, error) {
	name, err := events.ParseDirectory(s)
	if err != nil {
		return name, fault.New(fault.Usage, "%w", err)
	}
	return name, nil
}

// parseImage reads POOL/DIR/IMAGE without a snapshot.
func parseImage(s string) (events.ImageName, error) {
	name, err := events.ParseImage(s)
	switch {
	case err != nil:
		return name, fault.New(fault.Usage, "%w", err)
	case name.Snapshot != "":
		return name, fault.New(fault.Usage, "%q names a snapshot, not an image", s)
	}
	return name, nil
}

// parseFilter reads [POOL[/DIR]]: the pool to ask for, and which of its directories are meant.
func parseFilter(args []string) (api.PoolFilter, func(api.Directory) bool, error) {
	if len(args) == 0 {
		return api.PoolFilter{}, func(api.Directory) bool { return true }, nil
	}
	name, err := parseDirectory(args[0])
	if err != nil {
		return api.PoolFilter{}, nil, err
	}
	if !strings.Contains(args[0], "/") {
		return api.PoolFilter{Pool: name.Pool}, func(api.Directory) bool { return true }, nil
	}
	return api.PoolFilter{Pool: name.Pool}, func(d api.Directory) bool { return d.Path == name.Path }, nil
}

// directories lists what [POOL[/DIR]] selects; one that is named must be there.
func (s *client) directories(ctx context.Context, args []string) ([]api.Directory, error) {
	filter, wanted, err := parseFilter(args)
	if err != nil {
		return nil, err
	}
	all, err := s.listDirectories(ctx, filter)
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
