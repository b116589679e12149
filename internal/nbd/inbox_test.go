package nbd

import (
	"bytes"
	"math/rand/v2"
	"net"
	"testing"

	"pgregory.net/rapid"

	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/nbd/wire"
)

// arriving is a connection over which data comes in pieces of the sizes that next says.
type arriving struct {
	net.Conn
	data  *bytes.Reader
	next  func() int
	reads int
}

func (c *arriving) Read(p []byte) (int, error) {
	c.reads++
	return c.data.Read(p[:min(len(p), c.next())])
}

// receive takes a request with n bytes of data as a session does, and returns its bytes.
func receive(t rapid.TB, s *session, n int) []byte {
	if err := s.in.await(); err != nil {
		t.Fatal(err)
	}
	header, err := s.in.take(wire.RequestSize)
	if err != nil {
		t.Fatal(err)
	}
	got := bytes.Clone(header)
	if n <= takeMax {
		data, err := s.in.take(n)
		if err != nil {
			t.Fatal(err)
		}
		return append(got, data...)
	}
	p := payload{size: n}
	if err := s.readPayload(&p); err != nil {
		t.Fatal(err)
	}
	defer s.server.buffers.put(p.buf)
	return append(got, p.buf.data(n)...)
}

func TestRequestsAreWholeHoweverTheyArrive(t *testing.T) {
	server, stream := New(Config{}), make([]byte, 4*(2*stride+wire.RequestSize))
	_, _ = rand.NewChaCha8([32]byte{}).Read(stream)
	sizes := rapid.SampledFrom([]int{0, 4096, takeMax, takeMax + 1, 128<<10 - 1, 128 << 10, stride, stride + 1, 2 * stride})
	pieces := rapid.SampledFrom([]int{1, wire.RequestSize, takeMax + 9, 128<<10 + 9, len(stream)})
	seeded.Check(t, func(t *rapid.T) {
		conn := &arriving{data: bytes.NewReader(stream), next: func() int { return pieces.Draw(t, "piece") }}
		s, rest := &session{server: server, in: newInbox(conn)}, stream
		for i, n := range rapid.SliceOfN(sizes, 1, 4).Draw(t, "sizes") {
			if !bytes.Equal(receive(t, s, n), rest[:wire.RequestSize+n]) {
				t.Fatalf("request %d has other bytes", i)
			}
			rest = rest[wire.RequestSize+n:]
		}
	})
}

func TestALargeWriteTakesOneRead(t *testing.T) {
	const writes, size = 8, 128 << 10
	stream := make([]byte, writes*(wire.RequestSize+size))
	conn := &arriving{data: bytes.NewReader(stream), next: func() int { return len(stream) }}
	s := &session{server: New(Config{}), in: newInbox(conn)}
	for range writes {
		receive(t, s, size)
	}
	if conn.reads != 1+writes {
		t.Errorf("%d reads for the first header and %d writes", conn.reads, writes)
	}
}
