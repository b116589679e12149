package nbd

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"tidemark/internal/nbd/wire"
)

// errAborted means that the client ended the handshake with ABORT.
var errAborted = errors.New("the client ended the handshake")

// handshake is the option phase of a connection. It reads exactly the bytes of one
// option at a time: what follows belongs to the next phase, which may be TLS.
type handshake struct {
	server       *Server
	conn         net.Conn
	startSession func(export string) error // called before the last answer; see [admission.startSession]
	noZeroes     bool
	tlsAgreed    bool   // STARTTLS was agreed
	tlsPending   bool   // TLS begins after the current answer
	out          []byte // answers to the current option
	discarded    uint64 // bytes of oversized options

	scope   Scope // nil: the client may use everything
	refused bool  // the scope has refused an export

	structured bool
	once       bool // see [wire.OptOnce]
	meta       selection

	// dev is the device that the client last queried. It stays open for a following GO, so that both report the same
	// properties.
	dev      Device
	devName  string
	readOnly bool // the client's scope allows no more on dev
}

// selection is the result of SET_META_CONTEXT. It applies only to the export that it names.
type selection struct {
	export   string
	contexts []string // their names; a context's id is its index plus 1
}

// negotiated is the result of a handshake. Its receiver must close the device.
type negotiated struct {
	conn       net.Conn // for transmission; after STARTTLS it wraps the accepted connection
	dev        Device
	info       Info
	structured bool
	contexts   []metaContext
}

// run performs the NBD handshake: it answers the client's options until the client has chosen an export and begins to
// send I/O requests. It returns the open device with the agreed parameters. After any error the caller must close the
// connection, and no device is open.
func (h *handshake) run(ctx context.Context) (_ *negotiated, err error) {
	defer func() {
		if err != nil {
			h.setDevice(ctx, nil, "")
		}
	}()
	if err := h.exchangeFlags(); err != nil {
		return nil, err
	}
	for {
		opt, data, ok, err := h.readOption()
		if err != nil {
			return nil, err
		}

		// Prepare the answers. After ABORT, err stays set until its answer is sent.
		h.out = h.out[:0]
		var result *negotiated
		if ok {
			result, err = h.answer(ctx, opt, data)
			if err != nil && !errors.Is(err, errAborted) {
				return nil, err
			}
		} else {
			h.refuse(opt, wire.RepErrTooBig, "the option is too long")
		}

		// If the server admits no further session, a refusal replaces the answers.
		if result != nil {
			if refused := h.startSession(result.info.Name); refused != nil {
				h.dev = result.dev // so that it is closed
				result = nil
				if err := h.refuseFull(opt, refused); err != nil {
					return nil, err
				}
			}
		}

		if _, writeErr := h.conn.Write(h.out); writeErr != nil {
			if result != nil {
				h.dev = result.dev // so that it is closed
			}
			return nil, errors.Join(err, writeErr)
		}
		if result != nil || err != nil {
			return result, err
		}
		if h.tlsPending {
			if err := h.upgrade(ctx); err != nil {
				return nil, err
			}
		}
	}
}

// exchangeFlags sends the server's magic and flags, and reads the client's flags. It rejects a client that sets flags
// which were not offered, or lacks fixed newstyle.
func (h *handshake) exchangeFlags() error {
	const offered = wire.HandshakeFixedNewstyle | wire.HandshakeNoZeroes
	b := binary.BigEndian.AppendUint64(nil, wire.MagicInit)
	b = binary.BigEndian.AppendUint64(b, wire.MagicOption)
	b = binary.BigEndian.AppendUint16(b, offered)
	if _, err := h.conn.Write(b); err != nil {
		return err
	}
	var flags [4]byte
	if _, err := io.ReadFull(h.conn, flags[:]); err != nil {
		return fmt.Errorf("read the client's flags: %w", err)
	}
	f := binary.BigEndian.Uint32(flags[:])
	if f&^offered != 0 || f&wire.HandshakeFixedNewstyle == 0 {
		return fmt.Errorf("client flags %#x", f)
	}
	h.noZeroes = f&wire.HandshakeNoZeroes != 0
	return nil
}

// discardOptions times OptionBytes is how many bytes of oversized options are skipped before the connection is closed.
const discardOptions = 16

// readOption reads one option. ok is false when its data was too long and was skipped.
func (h *handshake) readOption() (opt wire.Option, data []byte, ok bool, err error) {
	var header [wire.OptionSize]byte
	if _, err := io.ReadFull(h.conn, header[:]); err != nil {
		return 0, nil, false, fmt.Errorf("read an option: %w", err)
	}
	if binary.BigEndian.Uint64(header[:]) != wire.MagicOption {
		return 0, nil, false, errors.New("an option has the wrong magic")
	}
	opt = wire.Option(binary.BigEndian.Uint32(header[8:]))
	length := uint64(binary.BigEndian.Uint32(header[12:]))
	limit := uint64(h.server.limits.OptionBytes)
	if length > limit {
		h.discarded += length
		if h.discarded > discardOptions*limit || opt == wire.OptExportName { // EXPORT_NAME has no error reply
			return 0, nil, false, fmt.Errorf("an option of %d bytes", length)
		}
		_, err := io.CopyN(io.Discard, h.conn, int64(length))
		return opt, nil, false, err
	}
	data = make([]byte, length)
	if _, err := io.ReadFull(h.conn, data); err != nil {
		return 0, nil, false, fmt.Errorf("read option %d: %w", opt, err)
	}
	return opt, data, true, nil
}

// answer executes one option of the NBD handshake, and leaves the replies in h.out for the caller to send. If the
// option ends the handshake by opening an export, answer returns the negotiated parameters. If both results are nil,
// the handshake continues. An error ends the connection.
func (h *handshake) answer(ctx context.Context, opt wire.Option, data []byte) (*negotiated, error) {
	if h.needsTLS() && opt != wire.OptStartTLS && opt != wire.OptAbort {
		if opt == wire.OptExportName {
			return nil, errTLSRequired
		}
		h.refuse(opt, wire.RepErrTLSRequired, "this server speaks only TLS here: begin with STARTTLS")
		return nil, nil
	}
	switch opt {
	case wire.OptExportName:
		return h.exportName(ctx, string(data))
	case wire.OptAbort: // its data, if any, means nothing
		h.ack(opt)
		return nil, errAborted
	case wire.OptStartTLS:
		h.startTLS(data)
	case wire.OptList:
		h.list(ctx, data)
	case wire.OptInfo, wire.OptGo:
		return h.info(ctx, opt, data), nil
	case wire.OptStructuredReply:
		if len(data) != 0 || h.structured {
			h.refuse(opt, wire.RepErrInvalid, "structured replies take no data and are agreed once")
			break
		}
		h.structured = true
		h.ack(opt)
	case wire.OptListMetaContext, wire.OptSetMetaContext:
		h.answerMetaContext(ctx, opt, data)
	case wire.OptOnce:
		h.once = true
		h.ack(opt)
	case wire.OptPrivate:
		return h.private(ctx, data), nil
	default:
		h.refuse(opt, wire.RepErrUnsup, "the option is not supported")
	}
	return nil, nil
}

// refuseFull handles err, the reason why the server has not admitted a new session. If the limit of sessions is
// reached, it replaces the pending replies to the option by a refusal that the client can show, and returns nil.
// Otherwise it returns err, which closes the connection. It does the same for EXPORT_NAME, because that option has no
// error reply.
func (h *handshake) refuseFull(opt wire.Option, err error) error {
	if !errors.Is(err, errFull) || opt == wire.OptExportName {
		return err
	}
	h.server.reportFull(h.conn)
	h.out = h.out[:0]
	h.refuse(opt, wire.RepErrPolicy, err.Error())
	return nil
}

// reply appends an answer to h.out.
func (h *handshake) reply(opt wire.Option, kind wire.OptReply, data []byte) {
	h.out = wire.AppendOptReply(h.out, opt, kind, len(data))
	h.out = append(h.out, data...)
}

func (h *handshake) ack(opt wire.Option) { h.reply(opt, wire.RepAck, nil) }

func (h *handshake) refuse(opt wire.Option, kind wire.OptReply, text string) {
	h.reply(opt, kind, []byte(text))
}

// refuseFor refuses an option because listing or opening an export has failed with err. The reply's kind and text
// depend on err.
func (h *handshake) refuseFor(opt wire.Option, err error) {
	kind := refusalReply(err)
	text := "the export cannot be served"
	if kind == wire.RepErrUnknown {
		text = "there is no such export"
	}
	h.refuse(opt, kind, clientMessage(err, text))
}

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
		h.tlsAgreed = true
		h.tlsPending = true
		h.ack(wire.OptStartTLS)
	}
}

// upgrade switches to TLS. It discards all earlier negotiation, which an attacker could have forged.
func (h *handshake) upgrade(ctx context.Context) error {
	h.tlsPending = false
	h.structured = false
	h.meta = selection{}
	h.setDevice(ctx, nil, "")
	conn := tls.Server(h.conn, h.server.tls)
	if err := conn.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("TLS: %w", err)
	}
	h.conn = tlsConn{conn}
	return nil
}
