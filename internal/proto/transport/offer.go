package transport

import (
	"context"
	"crypto/rand"
	"net"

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
	listener net.Listener // nil: there is no socket
}

// Make offers a connection, at a subject below prefix, to a client that listens at inbox. via is the URL of the owner's
// NATS server, or several separated by commas. The caller must then call [Offered.Accept].
func Make(ctx context.Context, nc *nats.Conn, prefix, inbox, via string) (*Offered, error) {
	o := &Offered{Offer: Offer{Subject: prefix + rand.Text()}}
	var err error
	if o.stream, err = subscribe(nc, o.Subject, inbox); err != nil {
		return nil, err
	}
	o.Socket, o.listener = listen(ctx, via)
	return o, nil
}

// Accept waits for the client to connect over NATS or the socket, until ctx ends.
func (o *Offered) Accept(ctx context.Context) (*Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	sockets := make(chan net.Conn)
	if o.listener != nil {
		go o.Socket.accept(ctx, o.listener, sockets)
	}
	var err error
	select {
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
	m, err := subscribe(nc, nc.NewInbox(), "")
	if err != nil {
		return nil, err
	}
	offer, err := request(m.sub.Subject)
	if err != nil {
		m.abandon()
		return nil, err
	}
	if socket := offer.Socket.dial(ctx, nc.ConnectedAddr()); socket != nil {
		m.abandon()
		return newConn(socket), nil
	}
	m.to = offer.Subject
	c := newConn(m)
	c.Send(false, func(b []byte) []byte { return b }) // shows the owner that the client chose NATS
	return c, nil
}
