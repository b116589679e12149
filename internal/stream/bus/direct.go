package bus

import (
	"bufio"
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/auth/keys"
)

const (
	// directGap is how soon an append must follow another to be worth a dedicated connection.
	directGap = 100 * time.Millisecond
	// directIdleTimeout is how long the connection stays open without an append. Nothing reads from it then, so it must
	// close before the server gives up writing a PING (10 s).
	directIdleTimeout = 2 * time.Second
	// directRetryDelay is the wait after a failure to connect: the server may be at its connection limit.
	directRetryDelay = time.Second
	// replyBytes bounds a protocol line from the server.
	replyBytes = 32 << 10
)

// errDirect means that a log's dedicated connection was lost or sent an unexpected reply. The message may or may not be
// stored.
var errDirect = errors.New("the log's own connection was lost")

// errNotConnected means that a log got no dedicated connection, and nothing was sent.
var errNotConnected = errors.New("the log gets no connection of its own")

// direct appends to one stream over a dedicated connection to the in-process server. The appending goroutine speaks the
// NATS protocol itself, because the client library passes each message through three goroutines, which is half the cost
// of a small append.
type direct struct {
	dial   func() (net.Conn, error) // nil: there is no such server
	stream string
	key    *keys.Key // nil: no authentication
	// newInbox returns a subject that the user may subscribe to.
	newInbox func() string

	mu         sync.Mutex // held for a whole append
	last       time.Time  // the end of the last append, over either connection
	dialFailed time.Time  // when connecting last failed
	conn       net.Conn   // nil: none is open
	reader     *bufio.Reader
	inbox      string
	out        []byte
	replyTimer *time.Timer // closes a connection that does not reply
	idleTimer  *time.Timer // closes an idle connection
}

// chooseForAppend reports whether an append of n bytes should use the log's dedicated connection instead of the client
// library's shared connection. A dedicated connection is opened only for a busy log, whose appends follow each other
// within directGap. While the connection is open, every append of an ordinary size uses it, because only appends read
// and answer the server's PINGs.
func (d *direct) chooseForAppend(n int) bool {
	if d.dial == nil {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	mayDial := now.Sub(d.dialFailed) >= directRetryDelay
	busy := now.Sub(d.last) < directGap
	d.last = now
	useful := d.conn != nil || (busy && mayDial)
	return useful && n <= events.MessageBytesMax
}

// append stores a message over the log's dedicated connection, on the condition that the stream ends at the sequence
// last. It opens the connection if necessary. A [jetstream.APIError] is the server's refusal. After any other error,
// the message may or may not be stored.
func (d *direct) append(ctx context.Context, subject string, data []byte, last uint64) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.conn == nil {
		if err := d.open(); err != nil {
			d.dialFailed = time.Now()
			return fmt.Errorf("%w: %w", errNotConnected, err)
		}
	}

	d.replyTimer.Reset(appendTimeout)
	stop := context.AfterFunc(ctx, d.closer())
	err := d.exchange(subject, data, last)
	stillOpen := stop() && d.replyTimer.Stop() // false: ctx or the timer has closed the connection
	d.last = time.Now()

	var refused *jetstream.APIError
	lost := err != nil && !errors.As(err, &refused)
	if lost || !stillOpen {
		d.close()
	}
	if lost {
		return fmt.Errorf("%w: %w", errDirect, err)
	}
	return err
}

// exchange publishes a message on the condition that the stream ends at the sequence last, and reads the server's
// reply. It returns nil if the message was stored at last+1.
func (d *direct) exchange(subject string, data []byte, last uint64) error {
	// The protocol line is "HPUB subject inbox headerBytes totalBytes". The header names the expected stream and sequence.
	b := append(d.out[:0], "HPUB "...)
	b = append(b, subject...)
	b = append(b, ' ')
	b = append(b, d.inbox...)
	b = append(b, ' ')
	expected := strconv.FormatUint(last, 10)
	header := len(headerStream) + len(d.stream) + len(headerLast) + len(expected) + len(headerEnd)
	b = strconv.AppendInt(b, int64(header), 10)
	b = append(b, ' ')
	b = strconv.AppendInt(b, int64(header+len(data)), 10)
	b = append(b, "\r\n"+headerStream...)
	b = append(b, d.stream...)
	b = append(b, headerLast...)
	b = append(b, expected...)
	d.out = append(b, headerEnd...)

	if err := d.send(data); err != nil {
		return err
	}
	payload, err := d.readReply()
	if err != nil {
		return err
	}
	return d.checkAck(payload, last+1)
}

// readBytes is how much the server reads at a time once it has seen long messages.
const readBytes = 64 << 10

// send writes one message to the server: the protocol line and header that are prepared in d.out, then data, then the
// terminator. The middle of a long message is written straight from data, to save a copy. Every piece but the last is a
// multiple of the server's read size, because the server shrinks its read buffer when reads do not fill it.
func (d *direct) send(data []byte) error {
	if len(data) >= 3*readBytes {
		head := readBytes - len(d.out)
		d.out = append(d.out, data[:head]...)
		if _, err := d.conn.Write(d.out); err != nil {
			return err
		}
		middle := (len(data) - head) / readBytes * readBytes // rounded down to whole reads
		if _, err := d.conn.Write(data[head : head+middle]); err != nil {
			return err
		}
		data = data[head+middle:]
		d.out = d.out[:0]
	}
	d.out = append(append(d.out, data...), "\r\n"...)
	_, err := d.conn.Write(d.out)
	return err
}

const (
	headerStream = "NATS/1.0\r\n" + jetstream.ExpectedStreamHeader + ": "
	headerLast   = "\r\n" + jetstream.ExpectedLastSeqHeader + ": "
	headerEnd    = "\r\n\r\n"
)

// checkAck returns nil if a reply confirms that the message was stored at seq.
func (d *direct) checkAck(payload []byte, seq uint64) error {
	// Compare the reply with the usual acknowledgement, and decode it only if it differs.
	want := append(d.out[:0], `{"stream":"`...) // d.out has been sent, so it can be reused
	want = append(want, d.stream...)
	want = append(want, `","seq":`...)
	want = strconv.AppendUint(want, seq, 10)
	d.out = append(want, '}')
	if bytes.Equal(payload, d.out) {
		return nil
	}

	var ack struct {
		Stream string              `json:"stream"`
		Seq    uint64              `json:"seq"`
		Error  *jetstream.APIError `json:"error"`
	}
	if err := json.Unmarshal(payload, &ack); err != nil {
		return fmt.Errorf("answer %q: %w", payload, err)
	}
	switch {
	case ack.Error != nil:
		return ack.Error
	case ack.Stream != d.stream || ack.Seq != seq:
		return fmt.Errorf("answer %q to message %d of %s", payload, seq, d.stream)
	}
	return nil
}

// readReply returns the payload of the next message, which is valid until the next call, or nil at the PONG that ends
// the handshake. It answers or skips other protocol lines.
func (d *direct) readReply() ([]byte, error) {
	for {
		line, err := d.reader.ReadSlice('\n')
		if err != nil {
			return nil, err
		}
		switch {
		case bytes.HasPrefix(line, []byte("MSG ")):
			lastField := bytes.TrimSpace(line[bytes.LastIndexByte(line, ' '):])
			size, err := strconv.Atoi(string(lastField))
			if err != nil || size < 0 || size > replyBytes/2 {
				return nil, fmt.Errorf("answer %q", line)
			}
			payload, err := d.reader.Peek(size + len("\r\n"))
			if err != nil {
				return nil, err
			}
			_, err = d.reader.Discard(len(payload))
			return payload[:size], err
		case bytes.HasPrefix(line, []byte("PING")):
			if _, err := io.WriteString(d.conn, "PONG\r\n"); err != nil {
				return nil, err
			}
		case bytes.HasPrefix(line, []byte("PONG")):
			return nil, nil
		case bytes.HasPrefix(line, []byte("INFO")), bytes.HasPrefix(line, []byte("+OK")):
		default: // an error, or a message with a header, which means no responders
			return nil, fmt.Errorf("answer %q", line)
		}
	}
}

// open connects, and subscribes to the replies.
func (d *direct) open() error {
	conn, err := d.dial()
	if err != nil {
		return err
	}
	d.conn = conn
	d.reader = bufio.NewReaderSize(conn, replyBytes)
	d.inbox = d.newInbox()
	d.replyTimer = time.AfterFunc(appendTimeout, d.closer())
	defer d.replyTimer.Stop()
	if err := d.handshake(); err != nil {
		d.close()
		return err
	}
	d.idleTimer = time.AfterFunc(directIdleTimeout, d.closeIfIdle)
	return nil
}

// handshake logs in, subscribes to d.inbox, and waits for the PONG that shows that the server has processed both.
func (d *direct) handshake() error {
	line, err := d.reader.ReadSlice('\n') // the server's INFO
	if err != nil {
		return err
	}
	signed, err := d.sign(line)
	if err != nil {
		return err
	}
	if _, err := fmt.Fprintf(d.conn, "CONNECT {\"verbose\":false,\"pedantic\":false,\"headers\":true,\"no_responders\":true,"+
		"\"protocol\":1,\"lang\":\"go\",\"version\":%q,\"name\":%q%s}\r\nSUB %s 1\r\nPING\r\n",
		nats.Version, "log "+d.stream, signed, d.inbox); err != nil {
		return err
	}
	_, err = d.readReply()
	return err
}

// sign signs the nonce in a server's INFO, and returns the fields to add to CONNECT.
func (d *direct) sign(info []byte) (string, error) {
	if d.key == nil {
		return "", nil
	}
	var challenge struct {
		Nonce string `json:"nonce"`
	}
	if err := json.Unmarshal(bytes.TrimPrefix(info, []byte("INFO ")), &challenge); err != nil {
		return "", fmt.Errorf("INFO of the server: %w", err)
	}
	signature, err := d.key.Sign([]byte(challenge.Nonce))
	if err != nil {
		return "", fmt.Errorf("sign the server's challenge: %w", err)
	}
	return fmt.Sprintf(`,"nkey":%q,"sig":%q`, d.key.Public(), base64.RawURLEncoding.EncodeToString(signature)), nil
}

// closer returns a function that closes the current connection.
func (d *direct) closer() func() {
	conn := d.conn
	return func() { _ = conn.Close() } // closing an in-process connection cannot fail
}

// closeIfIdle closes the connection if there was no append for directIdleTimeout.
func (d *direct) closeIfIdle() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.conn == nil {
		return
	}
	if left := directIdleTimeout - time.Since(d.last); left > 0 {
		d.idleTimer.Reset(left)
		return
	}
	d.close()
}

// close closes the open connection, and frees its buffers and timers: a site may have thousands of idle logs. The caller
// holds d.mu.
func (d *direct) close() {
	_ = d.conn.Close() // closing an in-process connection cannot fail
	d.replyTimer.Stop()
	if d.idleTimer != nil {
		d.idleTimer.Stop()
	}
	d.conn = nil
	d.reader = nil
	d.out = nil
	d.replyTimer = nil
	d.idleTimer = nil
}
