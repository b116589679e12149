package nbd

import "net"

const (
	// largeSocketBytes is the send buffer requested for a unix socket that carries large replies. The usual 208 KiB do not
	// hold two replies of 128 KiB, so server and client would wake each other for every one. TCP's buffers grow by
	// themselves. Linux grants twice the request, or twice net.core.wmem_max.
	largeSocketBytes = 1 << 20
	// largeSocketsMax limits the connections with such a buffer, because a client that reads no replies keeps it full.
	largeSocketsMax = 64
)

// growSocketBuffer gives the session's unix socket a large buffer, if a READ of n bytes benefits from it and the limit
// allows. Only the reader calls it.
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
