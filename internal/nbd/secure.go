package nbd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"tidemark/internal/nbd/wire"
)

// errTLSRequired closes a connection whose client sends EXPORT_NAME without TLS. That option has no error reply.
var errTLSRequired = errors.New("the client did not ask for TLS first")

// closeNotifyTimeout bounds the sending of TLS's close_notify.
const closeNotifyTimeout = time.Second

// tlsConn is a connection after STARTTLS. Like that of a plain connection, its Close never waits for the client.
type tlsConn struct{ *tls.Conn }

func (c tlsConn) Close() error { return c.NetConn().Close() }

// sendCloseNotify ends a TLS session cleanly, so that the client can distinguish that from a broken link.
func sendCloseNotify(conn net.Conn) {
	c, ok := conn.(tlsConn)
	if !ok {
		return
	}
	_ = c.SetWriteDeadline(time.Now().Add(closeNotifyTimeout))
	_ = c.CloseWrite() // the client may be gone already
}

// socketOf returns the connection under TLS, or conn itself.
func socketOf(conn net.Conn) net.Conn {
	if c, ok := conn.(tlsConn); ok {
		return c.NetConn()
	}
	return conn
}

// needsTLS reports whether the client must send STARTTLS first. A client on a unix socket need not: it is on this
// machine, and the socket's permissions admit it.
func (h *handshake) needsTLS() bool {
	return h.server.tls != nil && !h.tlsAgreed && h.conn.LocalAddr().Network() != "unix"
}

// startTLS answers STARTTLS.
func (h *handshake) startTLS(data []byte) {
	switch {
	case h.server.tls == nil:
		h.refuse(wire.OptStartTLS, wire.RepErrUnsup, "the server has no certificate")
	case len(data) != 0 || h.tlsAgreed:
		h.refuse(wire.OptStartTLS, wire.RepErrInvalid, "STARTTLS takes no data and is agreed once")
	default:
		h.tlsAgreed, h.tlsPending = true, true
		h.ack(wire.OptStartTLS)
	}
}

// upgrade switches to TLS. It discards all earlier negotiation, which an attacker could have forged.
func (h *handshake) upgrade(ctx context.Context) error {
	h.tlsPending = false
	h.structured, h.meta = false, selection{}
	h.setDevice(ctx, nil, "")
	conn := tls.Server(h.conn, h.server.tls)
	if err := conn.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("TLS: %w", err)
	}
	h.conn = tlsConn{conn}
	return nil
}
