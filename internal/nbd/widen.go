package nbd

import "net"

const (
	// wideBytes is asked for as the buffer of a unix socket that carries large replies. The usual
	// 208 KiB do not hold two of 128 KiB, so that server and client wake each other for every one;
	// TCP's buffers grow by themselves. Linux grants twice as much, or twice net.core.wmem_max.
	wideBytes = 1 << 20
	// wideMax is how many connections have such a buffer at a time: a client that takes no
	// replies keeps it full.
	wideMax = 64
)

// widen gives a large buffer to the unix socket of a session that reads n bytes at once, if that
// is of use and one is left. Only the reader calls it.
func (t *session) widen(n uint32) {
	if n <= takeMax || t.wide {
		return
	}
	if local, ok := underneath(t.conn).(*net.UnixConn); ok && t.server.wide.TryAcquire(1) {
		t.wide = true
		_ = local.SetWriteBuffer(wideBytes) // replies go out without it, too
	}
}

// narrow lets another session have the large buffer of one that ends.
func (t *session) narrow() {
	if t.wide {
		t.server.wide.Release(1)
	}
}
