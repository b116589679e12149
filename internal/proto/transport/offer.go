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

	"github.com/nats-io/nats.go"
)

// Offer describes how a client reaches the owner's end of one connection.
type Offer struct {
	Subject string  `json:"subject"`
	Socket  *Socket `json:"socket,omitempty"`
}

// Offered is the owner's end before the client has connected.
type Offered struct {
	Offer
	stream   *natsStream
	inMemory chan *Conn
	listener net.Listener // nil: there is no socket
}

// Make prepares the owner's end of a connection to a client that listens at the NATS subject inbox. The owner listens
// at a random subject below prefix, and if possible also at a unix socket. via is the URL of the owner's NATS server,
// or several URLs separated by commas. The caller must send the result's Offer to the client, and then call
// [Offered.Accept].
func Make(ctx context.Context, nc *nats.Conn, prefix, inbox, via string) (*Offered, error) {
	o := &Offered{Subject: prefix + rand.Text(), inMemory: make(chan *Conn, 1)}
	var err error
	if o.stream, err = subscribe(nc, o.Subject, inbox); err != nil {
		return nil, err
	}
	offers.Store(o.Subject, o.inMemory)
	o.Socket, o.listener = listen(ctx, via)
	return o, nil
}

// Accept waits for the client to connect, until ctx ends.
func (o *Offered) Accept(ctx context.Context) (*Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	sockets := make(chan net.Conn)
	if o.listener != nil {
		go o.Socket.accept(ctx, o.listener, sockets)
	}
	defer o.withdraw()

	// The client chooses one of three ways: memory, the socket or NATS.
	var err error
	select {
	case conn := <-o.inMemory:
		// This tells withdraw that the connection has been taken, and must not be closed.
		o.inMemory = nil
		o.stream.abandon()
		return conn, nil
	case socket := <-sockets:
		o.stream.abandon()
		return newConn(socket), nil
	case first := <-o.stream.in:
		if err = o.stream.load(first); err == nil {
			return newConn(o.stream), nil
		}
	case <-ctx.Done():
		err = ctx.Err()
	}
	o.stream.abandon()
	return nil, err
}

// Dial opens a connection. request sends the inbox to the owner, and returns the owner's offer.
func Dial(ctx context.Context, nc *nats.Conn, request func(inbox string) (Offer, error)) (*Conn, error) {
	return Dialer{}.Dial(ctx, nc, request)
}

// Dialer has the options of [Dial].
type Dialer struct {
	// Memory allows a connection through memory. It is not the default, because tests put faulty links between the clients
	// and owners of one process.
	Memory bool
}

// Dial opens a client's connection to the owner of a directory. request must send the client's inbox subject to the
// owner, and return the owner's offer, which says how to connect.
func (d Dialer) Dial(ctx context.Context, nc *nats.Conn, request func(inbox string) (Offer, error)) (*Conn, error) {
	stream, err := subscribe(nc, nc.NewInbox(), "")
	if err != nil {
		return nil, err
	}
	offer, err := request(stream.sub.Subject)
	if err != nil {
		stream.abandon()
		return nil, err
	}

	// Take the most direct way that works: memory, then the socket, then NATS.
	if d.Memory {
		if conn := dialMemory(offer.Subject); conn != nil {
			stream.abandon()
			return conn, nil
		}
	}
	if socket := offer.Socket.dial(ctx, nc.ConnectedAddr()); socket != nil {
		stream.abandon()
		return newConn(socket), nil
	}
	stream.to = offer.Subject
	c := newConn(stream)
	// Send an empty frame, whose arrival shows the owner that the client has chosen NATS.
	c.Send(false, func(b []byte) []byte { return b })
	return c, nil
}

// handshakeTimeout bounds the exchange of secrets.
const handshakeTimeout = time.Second

// sendBufferBytes is the kernel's buffer for a client's requests. The usual 208 KiB do not hold one large write, so the
// two ends would wake each other several times for each. The client's flow control bounds how much of it is used.
const sendBufferBytes = 1 << 20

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

// listen opens the unix socket that a client on this machine may use instead of NATS, and returns its description and
// its listener. via has the URLs of the owner's NATS servers, separated by commas. Both results are nil if the socket
// cannot be opened, the system is not Linux, or no URL has a port.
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

// accept sends to accepted the first connection that presents the client's secret, s.Knock, after answering it with the
// owner's secret. It closes all other connections, and closes the listener when ctx ends.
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

// usableFrom reports whether a client that is connected to the NATS server at the address server may use the socket. s
// may be nil. The port must be that of one of the owner's servers, because the client otherwise goes through a tunnel
// or proxy, which it must not bypass. The socket's name must be abstract, so that an offer cannot send the client to a
// socket in the file system.
func (s *Socket) usableFrom(server string) bool {
	_, port, _ := net.SplitHostPort(server)
	return s != nil && slices.Contains(s.Ports, port) && strings.HasPrefix(s.Name, "@")
}

// dial connects to the socket, and exchanges the secrets. It returns nil if the client has to use NATS instead.
func (s *Socket) dial(ctx context.Context, server string) net.Conn {
	if !s.usableFrom(server) {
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
	if socket, ok := conn.(*net.UnixConn); ok {
		// If this fails, the socket keeps its default buffer, which works but is slower.
		_ = socket.SetWriteBuffer(sendBufferBytes)
	}
	return conn
}

func sendSecret(conn net.Conn, secret string) bool {
	_, err := io.WriteString(conn, secret)
	return err == nil
}

// receiveSecret reports whether the other end sends the given secret within handshakeTimeout.
func receiveSecret(conn net.Conn, secret string) bool {
	received := make([]byte, len(secret))
	_ = conn.SetReadDeadline(time.Now().Add(handshakeTimeout)) // the read reports a closed connection
	_, err := io.ReadFull(conn, received)
	if err != nil || subtle.ConstantTimeCompare(received, []byte(secret)) != 1 {
		return false
	}
	return conn.SetReadDeadline(time.Time{}) == nil
}
