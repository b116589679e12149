// Package nbd is Tidemark's NBD server: fixed newstyle handshake, STARTTLS, simple and structured replies,
// base:allocation and qemu's dirty bitmaps. It implements only the protocol. [Exports] provides the devices.
//
// # A connection
//
//	accept ─► handshake ─► session ─► Device.Close ─► close
//
//	            ┌── WRITE, TRIM, WRITE_ZEROES, FLUSH, in order of arrival ──┐
//	conn ─► reader ── READ, BLOCK_STATUS ─► workqueue (up to ReadsPerConn) ─┼─► outbox ─► writer ─► conn
//	            └── refusals, CACHE ────────────────────────────────────────┘
//
// The reader is the only goroutine that submits changes, so the device sees them in the order in which the client sent
// them. They complete in any order. The writer sends all replies that are ready in one system call. If a connection has
// only one request in flight, the goroutine that completes it sends the reply itself (package sockio).
//
// The reader also starts the small reads of an [AsyncReader], which bypass the work queue.
//
// The reader fetches many small requests at a time (inbox.go). The data of a large WRITE bypasses the inbox: it is read
// into a buffer of its own, in one system call with the next header. A unix socket that carries large replies gets a
// larger buffer in the kernel (buffers.go).
//
// # What a client can cost
//
// The server checks every length from a client before it allocates, and allocates for a large WRITE as the data
// arrives. At a connection's limit of requests or bytes in flight the reader stops reading, so that TCP pushes back. It
// also stops at a large request while the budget of all connections (BytesTotal) is used up. If there are too many
// handshakes, the server closes one, so accepting never blocks. No directory can take all connections (admission.go).
//
// # Slow clients
//
// A client may be idle, or pause within a request or a reply, for any time. But while other requests wait for the
// budget, it keeps its part of the budget only briefly (budget.go). The data of its WRITE then goes to a file until it is
// complete (payload.go, spool.go). The data of its replies is dropped, and read again in pieces as it accepts them
// (pieces.go). The requests that were waiting go on in the same two ways, so their wait does not grow with the number
// of slow clients. If the file cannot be written, the WRITE keeps its memory, under [Limits.StallTimeout]. So the
// incomplete WRITEs of a directory get only a share of the budget, and of the files (share.go).
//
// # TLS
//
// With a certificate ([Config].TLS) a client must begin with STARTTLS, except on unix sockets, where it is optional.
// The handshake never reads ahead, and STARTTLS discards all earlier negotiation, so no plaintext affects the encrypted
// session.
//
// # The end of a session
//
// A session ends by DISC, a vanished client, a protocol violation, or the end of the export or the server. In every
// case the server waits for the outstanding requests and answers them if the client is still there. Then it closes the
// device, and then the socket. While an export or the server is ending, new requests get ESHUTDOWN. [Limits] bounds all
// waiting.
package nbd
