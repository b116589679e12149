// Package localsite lets a command at a server's own host work without flags, although the server requires keys.
//
// `serve --listen` opens an abstract unix socket that is named after its loopback address. There it tells every caller
// where the operator's key is, and which certificate the server shows. Neither is a secret. The command reads the key
// with its own permissions, so the data folder's mode decides which users may use it.
//
// Any local user can take a free socket name or port, and could pass a signature of the key on to the real server. So a
// command uses a key only if the socket's process runs as the key's owner or as root, and only over TLS with the
// certificate that this process has named.
//
// A gateway at that host reaches the site without a network: see shortcut.go.
//
// Only Linux has abstract sockets. Elsewhere commands need --creds.
package localsite

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"net/url"
	"os"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/auth/keys"
	"tidemark/internal/base/sockpeer"
	"tidemark/internal/base/textfile"
)

const (
	// exchangeTimeout bounds one answer, at both ends.
	exchangeTimeout  = 5 * time.Second
	acceptRetryDelay = 100 * time.Millisecond
	bytesMax         = 64 << 10 // of an answer, and of a key's file
)

// Announcement is what a server tells the commands at its host.
type Announcement struct {
	Key        string `json:"key"`         // the absolute path of the operator's key
	Trusted    string `json:"trusted"`     // a certificate in PEM that verifies the server's
	ServerName string `json:"server_name"` // a name in the server's certificate
}

// ErrNone means that no server announces itself for an address.
var ErrNone = errors.New("no site announces itself at this address")

// socketName returns the name of the abstract unix socket at which the server at HOST:PORT tells local commands where
// its key is. ok is false unless the address is on loopback and the system is Linux.
func socketName(address string) (name string, ok bool) {
	numeric := strings.Replace(strings.ToLower(address), "localhost:", "127.0.0.1:", 1)
	at, err := netip.ParseAddrPort(numeric)
	ok = runtime.GOOS == "linux" && err == nil && at.Addr().IsLoopback()
	return "@tidemark/nats/" + at.String(), ok
}

// Announce tells the commands on this host how to connect to the server at a loopback HOST:PORT, until stop is called.
// It sends each command the result of current, through an abstract unix socket. The caller must be listening at that
// address.
func Announce(ctx context.Context, address string, current func() Announcement) (stop func(), err error) {
	name, ok := socketName(address)
	if !ok {
		return func() {}, nil
	}
	return answer(ctx, name, current)
}

// answer listens on the named unix socket, and sends the result of current as JSON to each process that connects, until
// stop is called.
func answer[T any](ctx context.Context, name string, current func() T) (stop func(), err error) {
	l, err := new(net.ListenConfig).Listen(ctx, "unix", name)
	if err != nil {
		return func() {}, err
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := l.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			}
			if err != nil { // the process has no free descriptor
				time.Sleep(acceptRetryDelay)
				continue
			}
			// The answer fits the socket's buffer, so no caller delays the next. A failure is the caller's to report.
			_ = conn.SetDeadline(time.Now().Add(exchangeTimeout))
			_ = json.NewEncoder(conn).Encode(current())
			_ = conn.Close()
		}
	}()
	return func() {
		_ = l.Close()
		<-done
	}, nil
}

// Find returns the options with which a command connects as the operator to a URL like nats://127.0.0.1:4222. It
// returns [ErrNone] for any other kind of URL, and if no server announces itself there.
func Find(ctx context.Context, natsURL string) ([]nats.Option, error) {
	a, announcer, err := ask(ctx, natsURL)
	if err != nil {
		return nil, err
	}
	return a.options(announcer)
}

// KeyFile returns the file of the key that [Find] uses.
func KeyFile(ctx context.Context, natsURL string) (string, error) {
	a, announcer, err := ask(ctx, natsURL)
	if err == nil {
		_, err = a.options(announcer)
	}
	return a.Key, err
}

// ask asks the server on this host that listens at natsURL where its operator's key is. It returns that announcement
// and the user ID of the process that made it. It returns [ErrNone] unless the URL is a plain loopback URL with such a
// server.
func ask(ctx context.Context, natsURL string) (a Announcement, announcer uint32, _ error) {
	u, err := url.Parse(natsURL)
	if err != nil || u.Scheme != "nats" || u.User != nil {
		return a, 0, ErrNone
	}
	if u.Port() == "" {
		u.Host += fmt.Sprint(":", nats.DefaultPort)
	}
	name, ok := socketName(u.Host)
	if !ok {
		return a, 0, ErrNone
	}

	conn, err := (&net.Dialer{Timeout: exchangeTimeout}).DialContext(ctx, "unix", name)
	if err != nil {
		return a, 0, ErrNone
	}
	defer func() { _ = conn.Close() }() // only read
	_, announcer, err = sockpeer.Of(conn)
	if err != nil {
		return a, 0, fmt.Errorf("identify the process at %s: %w", name, err)
	}
	_ = conn.SetDeadline(time.Now().Add(exchangeTimeout)) // fails only if reading does
	if err := json.NewDecoder(io.LimitReader(conn, bytesMax)).Decode(&a); err != nil {
		return a, 0, fmt.Errorf("ask the process at %s for its data folder: %w", name, err)
	}
	return a, announcer, nil
}

// options returns the NATS options that connect with the announced key, and trust only the announced certificate.
// announcer is the user ID of the process that made the announcement.
func (a Announcement) options(announcer uint32) ([]nats.Option, error) {
	trusted := x509.NewCertPool()
	hasControlCharacter := strings.ContainsFunc(a.Key, func(r rune) bool { return r < ' ' })
	if !trusted.AppendCertsFromPEM([]byte(a.Trusted)) || hasControlCharacter {
		return nil, errors.New("the announcement of the local site cannot be read")
	}
	key, err := readKey(a.Key, announcer)
	if err != nil {
		return nil, err
	}
	return append(key.Options(), nats.Secure(&tls.Config{RootCAs: trusted, ServerName: a.ServerName, MinVersion: tls.VersionTLS12})), nil
}

// readKey reads the key file that a local server process has named. announcer is the user ID of that process, which
// must own the file or be root. readKey checks the owner on the open file, because the path could be redirected between
// a check and the opening.
func readKey(path string, announcer uint32) (*keys.Key, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK|syscall.O_NOCTTY, 0) // a pipe must not block
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // only read
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	mayName := ok && (announcer == 0 || announcer == stat.Uid) // root may name any user's key
	if !mayName || !info.Mode().IsRegular() {
		return nil, fmt.Errorf("a process of user %d names the key %s, which is no file of that user", announcer, path)
	}
	text, err := textfile.Read(f, bytesMax)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	key, err := keys.Parse([]byte(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return key, nil
}
