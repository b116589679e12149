package transport

import (
	"encoding/binary"
	"errors"
	"io"
	"sync"

	"github.com/nats-io/nats.go"
)

// A message is its number, from 1, in 8 bytes, and then the next bytes of the stream. An empty one ends the stream.
// NATS may drop a message, but does not reorder those of one connection.
const (
	numberBytes = 8
	chunkMax    = 256 << 10
	// chunksWaiting exceeds the messages that a client's requests in flight can produce. Further ones are dropped, which
	// breaks the connection.
	chunksWaiting = 1024
)

var errGap = errors.New("NATS has dropped a message")

// natsStream is a stream of bytes over NATS.
type natsStream struct {
	nc     *nats.Conn
	to     string
	sub    *nats.Subscription
	in     chan *nats.Msg
	closed chan struct{}
	once   sync.Once

	rest           []byte // the unread part of the last message
	err            error  // for the next Read; the data before it is intact
	received, sent uint64
	out            []byte
}

func subscribe(nc *nats.Conn, subject, to string) (*natsStream, error) {
	m := &natsStream{nc: nc, to: to, in: make(chan *nats.Msg, chunksWaiting), closed: make(chan struct{})}
	var err error
	m.sub, err = nc.ChanSubscribe(subject, m.in)
	return m, err
}

// load checks a message's number, and makes it the current message.
func (m *natsStream) load(msg *nats.Msg) error {
	m.received++
	switch {
	case len(msg.Data) < numberBytes:
		return io.EOF
	case binary.BigEndian.Uint64(msg.Data) != m.received:
		return errGap
	}
	m.rest = msg.Data[numberBytes:]
	return nil
}

// Read returns the data that has arrived, and blocks only if there is none.
func (m *natsStream) Read(p []byte) (n int, err error) {
	if m.err != nil {
		return 0, m.err
	}
	for {
		copied := copy(p[n:], m.rest)
		n, m.rest = n+copied, m.rest[copied:]
		if n == len(p) || n > 0 && len(m.in) == 0 {
			return n, nil
		}
		select {
		case msg := <-m.in:
			m.err = m.load(msg)
		case <-m.closed:
			m.err = io.ErrClosedPipe
		}
		if m.err != nil {
			return n, nil //nolint:nilerr // the next call returns it
		}
	}
}

func (m *natsStream) Write(p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		chunk := p[n:min(len(p), n+chunkMax)]
		m.sent++
		m.out = append(binary.BigEndian.AppendUint64(m.out[:0], m.sent), chunk...)
		n, err = n+len(chunk), m.nc.Publish(m.to, m.out)
	}
	return n, err
}

func (m *natsStream) Close() error {
	m.abandon()
	return m.nc.Publish(m.to, nil)
}

// abandon is Close for a stream that the other end does not use.
func (m *natsStream) abandon() {
	m.once.Do(func() {
		close(m.closed)
		_ = m.sub.Unsubscribe() // fails only if the connection, and so the subscription, is gone
	})
}
