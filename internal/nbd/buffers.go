package nbd

import (
	"math/bits"
	"net"
	"sync"

	"tidemark/internal/base/memory"
)

// Buffers come in powers of two from 4 KiB. Each has headroom for a reply's header, so that header and data go out as
// one piece, and tailroom for the next request's header.
const (
	headroom       = 64
	tailroom       = 64
	smallestShift  = 12
	bufferClasses  = 19 // up to 1 GiB, the ceiling of Limits.PayloadMax
	largestClass   = bufferClasses - 1
	largestPayload = 1 << (smallestShift + largestClass)
)

// buffer is a piece of pooled memory.
type buffer struct {
	b     []byte
	class int
}

// buffers is a server's buffer pool. Nothing else retains buffers, so the garbage collector frees those that were not
// used for a while.
type buffers struct {
	classes [bufferClasses]sync.Pool
	guard   *memory.Guard
	// pooledMax is the size of the largest buffer that is pooled. Each class may retain as much as the server's budget.
	pooledMax int
}

// pooledPart is the part of a limited process's budget for requests that a pooled buffer may have.
const pooledPart = 32

// classOf returns the size class of the smallest pooled buffer that holds n bytes. Class 0 has 4 KiB, and each further
// class has twice as much.
func classOf(n int) int {
	if n <= 1<<smallestShift {
		return 0
	}
	return bits.Len(uint(n-1)) - smallestShift
}

// memoryFor returns the bytes of memory that are charged for a request with n bytes of data. A large request is charged
// for its whole buffer.
func memoryFor(n int) int {
	if n <= takeMax {
		return n
	}
	return 1 << (classOf(n) + smallestShift)
}

// get returns a buffer with room for n bytes of data, from the pool if possible. n is at most largestPayload. The data
// follows the headroom, a few bytes that are kept free for a reply's header. The buffer is not cleared.
func (p *buffers) get(n int) *buffer {
	class := classOf(n)
	if b, ok := p.classes[class].Get().(*buffer); ok {
		return b
	}
	size := 1 << (class + smallestShift)
	if size > p.pooledMax { // too large to be pooled, so earlier buffers of this size are garbage
		p.guard.MakeRoom(size)
	}
	length := headroom + size
	return &buffer{b: make([]byte, length, length+tailroom), class: class}
}

// put returns a buffer to the pool; nil is ignored.
func (p *buffers) put(b *buffer) {
	if b != nil && b.size() <= p.pooledMax {
		p.classes[b.class].Put(b)
	}
}

// data returns the buffer's n bytes beyond the headroom.
func (b *buffer) data(n int) []byte { return b.b[headroom : headroom+n] }

// size returns how many bytes there are beyond the headroom.
func (b *buffer) size() int { return len(b.b) - headroom }

const (
	// largeSocketBytes is the send buffer requested for a unix socket that carries large replies. The usual 208 KiB do not
	// hold two replies of 128 KiB, so server and client would wake each other for every one. TCP's buffers grow by
	// themselves. Linux grants twice the request, or twice net.core.wmem_max.
	largeSocketBytes = 1 << 20
	// largeSocketsMax limits the connections with such a buffer, because a client that reads no replies keeps it full.
	largeSocketsMax = 64
)

// growSocketBuffer enlarges the kernel's send buffer of the session's unix socket when the client sends a large READ,
// of n bytes. With the default buffer, server and client would wake each other for every such reply. Only a limited
// number of sessions get the large buffer. Only the goroutine that reads requests may call growSocketBuffer.
func (s *session) growSocketBuffer(n uint32) {
	if n <= takeMax || s.largeSocket {
		return
	}
	if local, ok := socketOf(s.conn).(*net.UnixConn); ok && s.server.largeSockets.TryAcquire(1) {
		s.largeSocket = true
		_ = local.SetWriteBuffer(largeSocketBytes) // replies also work with the small buffer
	}
}

// releaseSocketBuffer makes the large buffer of an ending session available to another one.
func (s *session) releaseSocketBuffer() {
	if s.largeSocket {
		s.server.largeSockets.Release(1)
	}
}
