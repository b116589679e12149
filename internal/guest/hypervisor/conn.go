// Package hypervisor is a thin client of libvirt's API. It adds contexts and time limits to go-libvirt, so that a
// dead host never hangs a command.
//
// libvirt cannot cancel a call. One that ends with [ErrUnreachable], or with its context, may still take effect.
package hypervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/digitalocean/go-libvirt"
)

// DefaultURI names the system's libvirt on this machine.
const DefaultURI = "qemu:///system"

// Errors that callers tell apart, with errors.Is.
var (
	// ErrUnreachable means that libvirt did not answer. The host's guests may still be running.
	ErrUnreachable = errors.New("cannot reach libvirt")
	// ErrNotFound means that the host has no such domain or network.
	ErrNotFound = errors.New("not found")
)

// Timeouts limit the waits for a host.
type Timeouts struct {
	// Answer limits connecting, and a ping. A call that takes longer goes on while the host answers pings.
	Answer time.Duration
	// Call limits one call. Starting a large guest can take minutes.
	Call time.Duration
}

// DefaultTimeouts returns the timeouts of [Connect].
func DefaultTimeouts() Timeouts { return Timeouts{Answer: 15 * time.Second, Call: 10 * time.Minute} }

// closeWait limits the wait for a host to confirm the end of a connection.
const closeWait = time.Second

// Conn is a connection to one host. It is safe for concurrent use, and does not reconnect.
type Conn struct {
	rpc      *libvirt.Libvirt
	uri      *url.URL
	timeouts Timeouts
	hangUp   func()     // ends ssh, if the connection has one
	pools    sync.Mutex // held while [Files] uses a storage pool
}

// Connect connects to a libvirt URI, such as qemu:///system, qemu+unix:///system?socket=PATH,
// qemu+ssh://root@HOST/system or qemu+tls://HOST/system. An empty one means $LIBVIRT_DEFAULT_URI, or else [DefaultURI].
func Connect(ctx context.Context, uri string) (*Conn, error) {
	return DefaultTimeouts().Connect(ctx, uri)
}

// Connect is [Connect] with these timeouts.
func (t Timeouts) Connect(ctx context.Context, uri string) (*Conn, error) {
	parsed, err := ParseURI(cmp.Or(uri, os.Getenv("LIBVIRT_DEFAULT_URI"), DefaultURI))
	if err != nil {
		return nil, err
	}

	open, hangUp := context.WithCancel(context.WithoutCancel(ctx))
	c := &Conn{uri: parsed, timeouts: t, hangUp: hangUp}
	dialed := begin(func() (*libvirt.Libvirt, error) { return dial(open, parsed) })
	select {
	case r := <-dialed:
		if r.err != nil {
			hangUp()
			return nil, c.unreachable(r.err)
		}
		c.rpc = r.value
		return c, nil
	case <-time.After(t.Answer):
		err = c.silent(t.Answer)
	case <-ctx.Done():
		err = context.Cause(ctx)
	}

	hangUp()
	go func() {
		if r := <-dialed; r.err == nil {
			_ = r.value.Disconnect() // the connection came too late to be used
		}
	}()
	return nil, err
}

func dial(ctx context.Context, u *url.URL) (*libvirt.Libvirt, error) {
	if strings.HasSuffix(u.Scheme, "+ssh") {
		return dialSSH(ctx, u)
	}
	dialer, err := dialerForURI(withSocket(*u))
	if err != nil {
		return nil, err
	}
	conn, err := dialer.Dial()
	if err != nil {
		return nil, err
	}
	rpc := newRPC(conn)
	return rpc, rpc.ConnectToURI(libvirt.RemoteURI(u))
}

// ParseURI checks the form of a libvirt URI.
func ParseURI(uri string) (*url.URL, error) {
	u, err := url.Parse(strings.TrimSpace(uri))
	if err != nil || u.Scheme == "" || u.Path == "" {
		return nil, fmt.Errorf("%q is not a libvirt URI: write it like %s or qemu+ssh://root@HOST/system", uri, DefaultURI)
	}
	return u, nil
}

// withSocket returns the URI of a local daemon with its socket added. go-libvirt knows neither the modular daemons nor a
// user's session.
func withSocket(u url.URL) *url.URL {
	query := u.Query()
	if u.Host != "" || query.Has("socket") {
		return &u
	}
	folder := "/run/libvirt"
	if u.Path == "/session" {
		folder = filepath.Join(os.Getenv("XDG_RUNTIME_DIR"), "libvirt")
	}
	socket := filepath.Join(folder, "virtqemud-sock")
	if _, err := os.Stat(socket); err != nil {
		socket = filepath.Join(folder, "libvirt-sock")
	}
	query.Set("socket", socket)
	u.RawQuery = query.Encode()
	return &u
}

// URI returns the connection's URI, without a password.
func (c *Conn) URI() string { return c.uri.Redacted() }

// Local reports whether the URI names no other machine.
func (c *Conn) Local() bool { return c.uri.Host == "" }

// Close ends the connection. It does not wait for a dead host.
func (c *Conn) Close() {
	disconnect := func() (struct{}, error) { return struct{}{}, c.rpc.Disconnect() }
	defer c.hangUp()
	select {
	case <-begin(disconnect):
	case <-time.After(closeWait):
	}
}

type result[T any] struct {
	value T
	err   error
}

// begin runs f in the background. Its result need not be received.
func begin[T any](f func() (T, error)) <-chan result[T] {
	done := make(chan result[T], 1)
	go func() {
		value, err := f()
		done <- result[T]{value, err}
	}()
	return done
}

// call runs f, which makes requests with c.rpc, and returns its result. It stops waiting if ctx ends, the host no
// longer answers pings, or the timeout for a call has passed. f cannot be cancelled and may go on after call has
// returned, so f must not assign to its caller's variables.
func call[T any](ctx context.Context, c *Conn, f func() (T, error)) (T, error) {
	return callWithin(ctx, c, c.timeouts.Call, f)
}

// callWithin is [call] with another timeout.
func callWithin[T any](ctx context.Context, c *Conn, timeout time.Duration, f func() (T, error)) (T, error) {
	var zero T
	if ctx.Err() != nil {
		return zero, context.Cause(ctx)
	}
	done := begin(f)
	limit := time.After(timeout)
	var ping <-chan result[uint64] // not nil while a ping is unanswered
	for {
		select {
		case r := <-done:
			return r.value, c.classify(r.err)
		case <-ping:
			ping = nil
		case <-time.After(c.timeouts.Answer): // f may go on for as long as the host answers pings
			if ping != nil {
				return zero, c.silent(c.timeouts.Answer)
			}
			ping = begin(c.rpc.ConnectGetLibVersion)
		case <-limit:
			return zero, c.silent(timeout)
		case <-ctx.Done():
			return zero, context.Cause(ctx)
		}
	}
}

// do is [call] for a function without a value.
func (c *Conn) do(ctx context.Context, f func() error) error {
	_, err := call(ctx, c, func() (struct{}, error) { return struct{}{}, f() })
	return err
}

func (c *Conn) unreachable(cause error) error {
	return fmt.Errorf("%w at %s: %w", ErrUnreachable, c.URI(), cause)
}

func (c *Conn) silent(wait time.Duration) error {
	return c.unreachable(fmt.Errorf("no answer within %v", wait))
}

// classify turns go-libvirt's errors into [ErrNotFound] and [ErrUnreachable] where they mean that.
func (c *Conn) classify(err error) error {
	switch {
	case hasCode(err, libvirt.ErrNoDomain), hasCode(err, libvirt.ErrNoNetwork):
		return notFoundError{err}
	case isLost(err):
		return c.unreachable(errors.New("the connection was lost"))
	}
	return err
}

// isLost reports whether err means that the connection has ended.
func isLost(err error) bool {
	_, network := errors.AsType[*net.OpError](err)
	ended := errors.Is(err, io.EOF) || errors.Is(err, io.ErrClosedPipe) || errors.Is(err, libvirt.ErrInterrupted)
	closed := errors.Is(err, syscall.EINVAL) // go-libvirt's error for a closed connection
	return network || ended || closed
}

// notFoundError is an [ErrNotFound] in libvirt's words.
type notFoundError struct{ error }

func (notFoundError) Is(target error) bool { return target == ErrNotFound }

func hasCode(err error, code libvirt.ErrorNumber) bool {
	e, ok := errors.AsType[libvirt.Error](err)
	return ok && e.Code == uint32(code)
}

// optional encodes a string that libvirt takes as NULL if it is empty.
func optional(s string) libvirt.OptString {
	if s == "" {
		return nil
	}
	return libvirt.OptString{s}
}
