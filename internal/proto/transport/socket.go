package transport

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"io"
	"net"
	"net/url"
	"runtime"
	"slices"
	"strings"
	"time"
)

// handshakeTimeout bounds the exchange of secrets.
const handshakeTimeout = time.Second

// Socket is an abstract unix socket for one connection. Any process on the machine can find it, so each end presents a
// secret that was passed through NATS.
type Socket struct {
	Name   string `json:"name"`
	Knock  string `json:"knock"`
	Answer string `json:"answer"`
	// Ports are the ports of the owner's NATS servers. A client that is connected to another port goes through a tunnel or
	// a proxy, and must not bypass it.
	Ports []string `json:"ports"`
}

// listen opens the socket. It returns nil if that is not possible.
func listen(ctx context.Context, via string) (*Socket, net.Listener) {
	s := &Socket{Name: "@tidemark-" + rand.Text(), Knock: rand.Text(), Answer: rand.Text()}
	for one := range strings.SplitSeq(via, ",") {
		if u, err := url.Parse(strings.TrimSpace(one)); err == nil && u.Port() != "" {
			s.Ports = append(s.Ports, u.Port())
		}
	}
	if runtime.GOOS != "linux" || len(s.Ports) == 0 {
		return nil, nil
	}
	l, err := new(net.ListenConfig).Listen(ctx, "unix", s.Name)
	if err != nil {
		return nil, nil
	}
	return s, l
}

// accept delivers the first connection that presents the secret, and closes the listener when ctx ends.
func (s *Socket) accept(ctx context.Context, l net.Listener, accepted chan<- net.Conn) {
	context.AfterFunc(ctx, func() { _ = l.Close() })
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		if receiveSecret(conn, s.Knock) && sendSecret(conn, s.Answer) {
			select {
			case accepted <- conn:
				return
			case <-ctx.Done():
			}
		}
		_ = conn.Close()
	}
}

// dial connects to the socket. It returns nil if that fails, or if a client of the NATS server at that address must not
// use it.
func (s *Socket) dial(ctx context.Context, server string) net.Conn {
	_, port, _ := net.SplitHostPort(server)
	if s == nil || !slices.Contains(s.Ports, port) || !strings.HasPrefix(s.Name, "@") {
		return nil
	}
	conn, err := new(net.Dialer).DialContext(ctx, "unix", s.Name)
	if err != nil {
		return nil
	}
	if !sendSecret(conn, s.Knock) || !receiveSecret(conn, s.Answer) {
		_ = conn.Close()
		return nil
	}
	return conn
}

func sendSecret(conn net.Conn, secret string) bool {
	_, err := io.WriteString(conn, secret)
	return err == nil
}

func receiveSecret(conn net.Conn, secret string) bool {
	received := make([]byte, len(secret))
	_ = conn.SetReadDeadline(time.Now().Add(handshakeTimeout)) // the read reports a closed connection
	_, err := io.ReadFull(conn, received)
	return err == nil && subtle.ConstantTimeCompare(received, []byte(secret)) == 1 && conn.SetReadDeadline(time.Time{}) == nil
}
