// Package nbdclient is a small pipelined NBD client without cgo, for the demo, measurements and tests. Many goroutines
// may use a [Conn] at a time. Their requests share one connection, and replies are matched by cookie.
//
// The client treats the server's replies as untrusted input: a reply that matches no request, or exceeds the requested
// range, breaks the connection. A broken connection stays broken, and every later call returns the reason.
package nbdclient
