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
	stream := &natsStream{nc: nc, to: to, in: make(chan *nats.Msg, chunksWaiting), closed: make(chan struct{})}
	var err error
	stream.sub, err = nc.ChanSubscribe(subject, stream.in)
	return stream, err
}

// load makes msg the message that Read consumes next. Each message begins with its sequence number, and load returns
// errGap if a message is missing. A message without a number ends the stream, and yields [io.EOF].
func (s *natsStream) load(msg *nats.Msg) error {
	s.received++
	switch {
	case len(msg.Data) < numberBytes:
		return io.EOF
	case binary.BigEndian.Uint64(msg.Data) != s.received:
		return errGap
	}
	s.rest = msg.Data[numberBytes:]
	return nil
}

// Read returns the data that has arrived, and blocks only if there is none.
func (s *natsStream) Read(p []byte) (n int, err error) {
	if s.err != nil {
		return 0, s.err
	}
	for {
		copied := copy(p[n:], s.rest)
		n += copied
		s.rest = s.rest[copied:]
		if n == len(p) || (n > 0 && len(s.in) == 0) {
			return n, nil
		}
		select {
		case msg := <-s.in:
			s.err = s.load(msg)
		case <-s.closed:
			s.err = io.ErrClosedPipe
		}
		if s.err != nil {
			return n, nil //nolint:nilerr // the next call returns it
		}
	}
}

// Write publishes p in messages of at most chunkMax bytes. It numbers the messages, so that the other end notices if
// NATS drops one.
func (s *natsStream) Write(p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		chunk := p[n:min(len(p), n+chunkMax)]
		s.sent++
		s.out = binary.BigEndian.AppendUint64(s.out[:0], s.sent)
		s.out = append(s.out, chunk...)
		n += len(chunk)
		err = s.nc.Publish(s.to, s.out)
	}
	return n, err
}

func (s *natsStream) Close() error {
	s.abandon()
	return s.nc.Publish(s.to, nil)
}

// abandon closes the stream without notifying the other end.
func (s *natsStream) abandon() {
	s.once.Do(func() {
		close(s.closed)
		_ = s.sub.Unsubscribe() // fails only if the connection, and so the subscription, is gone
	})
}
