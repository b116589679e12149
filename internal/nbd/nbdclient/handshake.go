package nbdclient

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"tidemark/internal/nbd/wire"
)

// RefusedError is the server's refusal of an option of the handshake.
type RefusedError struct {
	Option wire.Option
	Reply  wire.OptReply
	Text   string // the server's message; may be empty
}

// Error returns the kind of the refusal and the server's message.
func (e *RefusedError) Error() string {
	what := map[wire.OptReply]string{
		wire.RepErrUnsup:       "not supported",
		wire.RepErrPolicy:      "not allowed",
		wire.RepErrInvalid:     "invalid",
		wire.RepErrTLSRequired: "TLS is required",
		wire.RepErrUnknown:     "no such export",
		wire.RepErrShutdown:    "not available now",
		wire.RepErrTooBig:      "too big",
	}[e.Reply]
	if what == "" {
		what = fmt.Sprintf("refused with %#x", uint32(e.Reply))
	}
	if e.Text == "" {
		return "the NBD server says: " + what
	}
	return "the NBD server says: " + what + ": " + e.Text
}

// replyMax bounds the data of one answer of the handshake, in bytes.
const replyMax = 64 << 10

// handshake is the client's side of the option phase.
type handshake struct {
	conn net.Conn
	r    *bufio.Reader
}

// dial connects to an NBD server, and exchanges the handshake flags. When ctx ends, all I/O on the connection fails.
// The returned function removes that tie to ctx, and must be called once. It returns an error if ctx has already ended.
func dial(ctx context.Context, network, address string) (*handshake, func() error, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, nil, fmt.Errorf("connect to the NBD server: %w", err)
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	h := &handshake{conn: conn, r: bufio.NewReaderSize(conn, 256<<10)}
	if err := h.exchangeFlags(); err != nil {
		stop()
		return nil, nil, errors.Join(err, conn.Close())
	}
	detach := func() error {
		if !stop() {
			return context.Cause(ctx)
		}
		return nil
	}
	return h, detach, nil
}

// exchangeFlags reads the server's magic numbers and flags, and sends the client's flags.
func (h *handshake) exchangeFlags() error {
	var b [8 + 8 + 2]byte
	if _, err := io.ReadFull(h.r, b[:]); err != nil {
		return fmt.Errorf("read the NBD handshake: %w", err)
	}
	if binary.BigEndian.Uint64(b[:]) != wire.MagicInit || binary.BigEndian.Uint64(b[8:]) != wire.MagicOption {
		return errors.New("this is not an NBD server of the newstyle")
	}
	const needed = wire.HandshakeFixedNewstyle | wire.HandshakeNoZeroes
	offered := binary.BigEndian.Uint16(b[16:])
	if offered&needed != needed {
		return errors.New("the NBD server is too old")
	}
	_, err := h.conn.Write(binary.BigEndian.AppendUint32(nil, needed))
	return err
}

// request sends a handshake option, and reads the server's answers up to the final one, which is an acknowledgement or
// a refusal. It passes every earlier answer to the callback each, which may be nil if no such answer is expected. A
// refusal is returned as a [*RefusedError].
func (h *handshake) request(opt wire.Option, data []byte, each func(wire.OptReply, []byte) error) error {
	if _, err := h.conn.Write(wire.AppendOption(nil, opt, data)); err != nil {
		return fmt.Errorf("send an NBD option: %w", err)
	}
	for {
		var b [wire.OptReplySize]byte
		if _, err := io.ReadFull(h.r, b[:]); err != nil {
			return fmt.Errorf("read the answer to an NBD option: %w", err)
		}
		magic := binary.BigEndian.Uint64(b[:])
		answered := wire.Option(binary.BigEndian.Uint32(b[8:]))
		kind := wire.OptReply(binary.BigEndian.Uint32(b[12:]))
		length := binary.BigEndian.Uint32(b[16:])
		if magic != wire.MagicOptReply || answered != opt || length > replyMax {
			return fmt.Errorf("the answer to NBD option %d is malformed", opt)
		}

		payload := make([]byte, length)
		if _, err := io.ReadFull(h.r, payload); err != nil {
			return fmt.Errorf("read the answer to an NBD option: %w", err)
		}
		switch {
		case kind == wire.RepAck:
			return nil
		case kind&wire.OptReplyError != 0:
			return &RefusedError{Option: opt, Reply: kind, Text: string(payload)}
		case each == nil:
			return fmt.Errorf("NBD option %d was answered with %d", opt, kind)
		}
		if err := each(kind, payload); err != nil {
			return err
		}
	}
}

// try sends a handshake option for a feature that the client can do without, and reports whether the server agreed. A
// refusal is not an error. The parameters are those of [handshake.request].
func (h *handshake) try(opt wire.Option, data []byte, each func(wire.OptReply, []byte) error) (bool, error) {
	err := h.request(opt, data, each)
	if _, ok := errors.AsType[*RefusedError](err); ok {
		return false, nil
	}
	return err == nil, err
}

// List returns the names of a server's exports. ctx bounds the call.
func List(ctx context.Context, network, address string) ([]string, error) {
	h, detach, err := dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	defer func() { _ = h.conn.Close() }()
	defer func() { _ = detach() }()
	var names []string
	// An answer has the length of a name in 4 bytes, and then the name.
	err = h.request(wire.OptList, nil, func(kind wire.OptReply, b []byte) error {
		if kind != wire.RepServer || len(b) < 4 || uint64(binary.BigEndian.Uint32(b)) > uint64(len(b)-4) {
			return errors.New("the NBD server's list is malformed")
		}
		length := binary.BigEndian.Uint32(b)
		names = append(names, string(b[4:4+length]))
		return nil
	})
	if err != nil {
		return nil, err
	}
	return names, h.request(wire.OptAbort, nil, nil)
}

// Private connects to a server, and sends request in Tidemark's own handshake option, [wire.OptPrivate]. It returns the
// server's reply and the connection, which the caller must close. The content of the reply says whether the connection
// now carries NBD I/O requests. ctx bounds only the call.
func Private(ctx context.Context, network, address string, request []byte) (reply []byte, _ net.Conn, err error) {
	h, detach, err := dial(ctx, network, address)
	if err != nil {
		return nil, nil, err
	}
	err = h.request(wire.OptPrivate, request, func(_ wire.OptReply, b []byte) error {
		reply = b
		return nil
	})
	if err = cmp.Or(detach(), err); err != nil {
		return nil, nil, errors.Join(err, h.conn.Close())
	}
	return reply, h.conn, nil
}

// params are the results of the handshake.
type params struct {
	size       uint64
	flags      uint16
	payloadMax uint32
	structured bool
	allocation bool
	context    uint32 // the number of base:allocation
}

// enter completes the handshake for an export, after which the connection carries I/O requests. It also asks for
// structured replies and for allocation status, but does without them if the server refuses. It returns what was
// agreed. With once, it first sends [wire.OptOnce].
func (h *handshake) enter(export string, once bool) (params, error) {
	p := params{payloadMax: wire.PayloadDefault}
	if once {
		if _, err := h.try(wire.OptOnce, nil, nil); err != nil {
			return p, err
		}
	}
	var err error
	if p.structured, err = h.try(wire.OptStructuredReply, nil, nil); err != nil {
		return p, err
	}
	if p.structured {
		query := wire.AppendString(nil, export)
		query = binary.BigEndian.AppendUint32(query, 1) // the number of queries
		query = wire.AppendString(query, wire.BaseAllocation)
		_, err = h.try(wire.OptSetMetaContext, query, func(kind wire.OptReply, b []byte) error {
			if kind != wire.RepMetaContext || len(b) < 4 || string(b[4:]) != wire.BaseAllocation {
				return errors.New("the NBD server selected a context that was not requested")
			}
			p.allocation = true
			p.context = binary.BigEndian.Uint32(b)
			return nil
		})
		if err != nil {
			return p, err
		}
	}

	req := wire.AppendString(nil, export)
	req = binary.BigEndian.AppendUint16(req, 1) // the number of requested properties
	req = binary.BigEndian.AppendUint16(req, uint16(wire.InfoBlockSize))
	described := false
	err = h.request(wire.OptGo, req, func(kind wire.OptReply, b []byte) error {
		if kind != wire.RepInfo || len(b) < 2 {
			return errors.New("the NBD server's description of the export is malformed")
		}
		switch info := wire.InfoType(binary.BigEndian.Uint16(b)); {
		case info == wire.InfoExport && len(b) == 12: // the type, the size and the flags
			p.size = binary.BigEndian.Uint64(b[2:])
			p.flags = binary.BigEndian.Uint16(b[10:])
			described = true
		case info == wire.InfoBlockSize && len(b) == 14: // the type, and the least, the preferred and the largest size
			largest := binary.BigEndian.Uint32(b[10:])
			p.payloadMax = min(max(largest, 512), wire.PayloadDefault)
		}
		return nil
	})
	if err == nil && !described {
		err = errors.New("the NBD server did not say how large the export is")
	}
	return p, err
}
