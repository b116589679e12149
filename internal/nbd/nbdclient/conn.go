// Package nbdclient is a small pipelined NBD client without cgo, for the demo, measurements and tests. Many goroutines
// may use a [Conn] at a time. Their requests share one connection, and replies are matched by cookie.
//
// The client treats the server's replies as untrusted input: a reply that matches no request, or exceeds the requested
// range, breaks the connection. A broken connection stays broken, and every later call returns the reason.
package nbdclient

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"

	"tidemark/internal/nbd/wire"
)

// ErrClosed is returned by calls on a connection after Close.
var ErrClosed = errors.New("the NBD connection is closed")

// Errno is the server's error number for a request that it refused or that failed;
// [errors.As] finds it in what the methods of [Conn] return.
type Errno = wire.Errno

// Extent is a run of bytes in one state.
type Extent struct {
	Length uint64 // bytes
	Hole   bool   // takes no space
	Zero   bool   // reads as zeroes
}

// Conn is a connection to one export.
type Conn struct {
	conn   net.Conn
	r      *bufio.Reader
	params params
	done   chan struct{} // closed when the receiver has ended

	sending sync.Mutex // held while a request goes out; taken before mu
	mu      sync.Mutex // guards what follows
	calls   map[uint64]*call
	cookie  uint64
	broken  error // why the connection is unusable
}

// call is a request that waits for its reply.
type call struct {
	request wire.Request
	data    []byte   // READ: where the data goes
	filled  uint64   // READ: bytes that were answered
	extents []Extent // BLOCK_STATUS
	err     error    // the first error chunk
	done    chan error
}

// Dial connects to a server ("tcp" or "unix") and opens an export; the empty name is the server's default. ctx bounds
// the call, not the connection. If the server has no such export, or does not serve it now, the error is a
// [*RefusedError].
//
// The server is told that the connection continues no other, and that none will continue it.
func Dial(ctx context.Context, network, address, export string) (*Conn, error) {
	const once = true
	return dialExport(ctx, network, address, export, once)
}

// DialAsGuest is [Dial] for a caller that reconnects after a break and relies on what it has seen before, as qemu does.
func DialAsGuest(ctx context.Context, network, address, export string) (*Conn, error) {
	const once = false
	return dialExport(ctx, network, address, export, once)
}

func dialExport(ctx context.Context, network, address, export string, once bool) (*Conn, error) {
	h, detach, err := dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	p, err := h.enter(export, once)
	detachErr := detach()
	if err == nil {
		err = detachErr
	}
	if err != nil {
		return nil, fmt.Errorf("open NBD export %q: %w", export, errors.Join(err, h.conn.Close()))
	}
	c := &Conn{conn: h.conn, r: h.r, params: p, done: make(chan struct{}), calls: make(map[uint64]*call)}
	go c.receive()
	return c, nil
}

// Size returns the export's size in bytes, as it was when the connection was made.
func (c *Conn) Size() uint64 { return c.params.size }

// ReadOnly reports whether the export refuses writes.
func (c *Conn) ReadOnly() bool { return c.params.flags&wire.FlagReadOnly != 0 }

// MultiConn reports whether the server promises that a flush on one connection covers the writes of all.
func (c *Conn) MultiConn() bool { return c.params.flags&wire.FlagCanMultiConn != 0 }

// Close sends DISC, waits until the server has closed its side or ctx ends, and releases the connection. The server
// first answers the calls in flight. By convention, it closes only when the acknowledged writes are durable.
func (c *Conn) Close(ctx context.Context) error {
	// If ctx has already ended, break the connection now. Otherwise AfterFunc would race with the DISC below, and servers
	// treat a broken connection differently from a DISC.
	if ctx.Err() != nil {
		c.fail(context.Cause(ctx))
	}
	stop := context.AfterFunc(ctx, func() { c.fail(context.Cause(ctx)) })
	defer stop()
	err := c.send(wire.Request{Command: wire.CmdDisconnect}, nil)
	if err == nil {
		<-c.done
		err = ctx.Err()
	}
	c.fail(ErrClosed)
	<-c.done
	if errors.Is(err, ErrClosed) {
		return nil
	}
	return err
}

// do sends a request and waits for its reply. If ctx ends first, it breaks the connection: a late reply must not write
// into a buffer that the caller is using again.
func (c *Conn) do(ctx context.Context, k *call, payload []byte) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	k.done = make(chan error, 1)
	c.mu.Lock()
	if c.broken != nil {
		c.mu.Unlock()
		return c.broken
	}
	c.cookie++
	k.request.Cookie = c.cookie
	c.calls[c.cookie] = k
	c.mu.Unlock()

	if err := c.send(k.request, payload); err != nil {
		c.fail(err)
	}
	select {
	case err := <-k.done:
		return err
	case <-ctx.Done():
		c.fail(context.Cause(ctx))
		// The receiver ends at once, and answers all calls when it does.
		err := <-k.done
		if err == nil || errors.As(err, new(Errno)) { // the server's reply has come first
			return err
		}
		return ctx.Err()
	}
}

// send writes a request and the data that belongs to it.
func (c *Conn) send(r wire.Request, payload []byte) error {
	c.sending.Lock()
	defer c.sending.Unlock()
	c.mu.Lock()
	err := c.broken
	c.mu.Unlock()
	if err != nil {
		return err
	}
	var scratch [wire.RequestSize]byte
	pieces := net.Buffers{r.Append(scratch[:0]), payload}
	if len(payload) == 0 {
		pieces = pieces[:1]
	}
	if _, err := pieces.WriteTo(c.conn); err != nil {
		return fmt.Errorf("send an NBD request: %w", err)
	}
	return nil
}

// fail breaks the connection. Only the first reason is recorded.
func (c *Conn) fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.broken == nil {
		c.broken = err
	}
	_ = c.conn.Close()
}

// zeroMax is the most that one TRIM or WRITE_ZEROES covers here, in bytes: the largest
// length on the wire that keeps any alignment.
const zeroMax = 1 << 30

// ReadAt fills p from off.
func (c *Conn) ReadAt(ctx context.Context, p []byte, off uint64) error {
	return c.eachPiece(uint64(len(p)), uint64(c.params.payloadMax), func(at, n uint64) error {
		r := wire.Request{Command: wire.CmdRead, Offset: off + at, Length: uint32(n)}
		return c.do(ctx, &call{request: r, data: p[at : at+n]}, nil)
	})
}

// WriteAt writes p at off; with fua it is on stable storage when WriteAt returns nil.
func (c *Conn) WriteAt(ctx context.Context, p []byte, off uint64, fua bool) error {
	return c.eachPiece(uint64(len(p)), uint64(c.params.payloadMax), func(at, n uint64) error {
		r := wire.Request{Command: wire.CmdWrite, Flags: c.fua(fua), Offset: off + at, Length: uint32(n)}
		return c.do(ctx, &call{request: r}, p[at:at+n])
	})
}

// Zero makes a range read as zeroes and keeps its space allocated. It returns [wire.ENOTSUP] if the server does not
// support it.
func (c *Conn) Zero(ctx context.Context, off, length uint64, fua bool) error {
	if c.params.flags&wire.FlagSendWriteZeroes == 0 {
		return wire.ENOTSUP
	}
	return c.rangeCommand(ctx, wire.CmdWriteZeroes, wire.CmdFlagNoHole|c.fua(fua), off, length)
}

// Trim deallocates a range. Its content afterwards depends on the server. It returns [wire.ENOTSUP] if the server does
// not support it.
func (c *Conn) Trim(ctx context.Context, off, length uint64, fua bool) error {
	if c.params.flags&wire.FlagSendTrim == 0 {
		return wire.ENOTSUP
	}
	return c.rangeCommand(ctx, wire.CmdTrim, c.fua(fua), off, length)
}

// Flush returns nil when every write that was answered before is on stable storage. It returns [wire.ENOTSUP] if the
// server does not support it.
func (c *Conn) Flush(ctx context.Context) error {
	if c.params.flags&wire.FlagSendFlush == 0 {
		return wire.ENOTSUP
	}
	return c.do(ctx, &call{request: wire.Request{Command: wire.CmdFlush}}, nil)
}

// Extents returns the state of every byte of a range, in order, with equal neighbours merged. It returns [wire.ENOTSUP]
// if the server does not support it.
func (c *Conn) Extents(ctx context.Context, off, length uint64) ([]Extent, error) {
	if !c.params.allocation {
		return nil, wire.ENOTSUP
	}
	var out []Extent
	for length > 0 {
		r := wire.Request{Command: wire.CmdBlockStatus, Offset: off, Length: uint32(min(length, zeroMax))}
		k := &call{request: r}
		if err := c.do(ctx, k, nil); err != nil {
			return nil, err
		}
		for _, e := range k.extents {
			off += e.Length
			length -= e.Length
			if n := len(out); n > 0 && out[n-1].Hole == e.Hole && out[n-1].Zero == e.Zero {
				out[n-1].Length += e.Length
			} else {
				out = append(out, e)
			}
		}
	}
	return out, nil
}

func (c *Conn) rangeCommand(ctx context.Context, cmd wire.Command, flags uint16, off, length uint64) error {
	return c.eachPiece(length, zeroMax, func(at, n uint64) error {
		r := wire.Request{Command: cmd, Flags: flags, Offset: off + at, Length: uint32(n)}
		return c.do(ctx, &call{request: r}, nil)
	})
}

func (c *Conn) fua(wanted bool) uint16 {
	if wanted {
		return wire.CmdFlagFUA
	}
	return 0
}

// eachPiece calls f for consecutive parts of a range, of at most largest bytes each. An empty range is one empty part.
func (c *Conn) eachPiece(length, largest uint64, f func(at, n uint64) error) error {
	at := uint64(0)
	for {
		n := min(length-at, largest)
		if err := f(at, n); err != nil {
			return err
		}
		at += n
		if at >= length {
			return nil
		}
	}
}
