package network

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

// windowBytes is how much a writer may send that the other end has not read.
const windowBytes = 4 << 20

// packetBytes is how much of a write arrives at a time over a [Line].
const packetBytes = 16 << 10

// segment is one write on its way. One without data is the end of the stream.
type segment struct {
	arrives time.Time
	data    []byte
}

// conn is one end of a connection. The network's mutex guards it.
type conn struct {
	owner   *Sockets
	address net.Addr
	link    *Link
	peer    *conn

	inbox          []segment
	inboxBytes     int
	control        []byte // that comes with the next read
	closed, broken bool
	reader, writer waiter
}

// waiter is where the calls of one direction block.
type waiter struct {
	changed  sync.Cond
	deadline time.Time
	timer    *time.Timer
}

func (w *waiter) wake() { w.changed.Broadcast() }

// await blocks until the connection changes, the deadline passes, or a time that is not zero has come.
func (w *waiter) await(until time.Time) {
	if until.IsZero() || !w.deadline.IsZero() && w.deadline.Before(until) {
		until = w.deadline
	}
	switch {
	case until.IsZero():
		w.changed.Wait()
		return
	case w.timer == nil:
		w.timer = time.AfterFunc(time.Until(until), w.wake)
	default:
		w.timer.Reset(time.Until(until))
	}
	w.changed.Wait()
	w.timer.Stop()
}

func newConn(owner *Sockets, address net.Addr, link *Link) *conn {
	c := &conn{owner: owner, address: address, link: link}
	c.reader.changed.L, c.writer.changed.L = &owner.network.mu, &owner.network.mu
	return c
}

func (c *conn) usable(w *waiter) error {
	switch {
	case c.closed:
		return net.ErrClosed
	case c.broken:
		return syscall.ECONNRESET
	case !w.deadline.IsZero() && time.Until(w.deadline) <= 0:
		return os.ErrDeadlineExceeded
	}
	return nil
}

// cut reports whether bytes are held back.
func (c *conn) cut() bool {
	off := c.owner.network.off
	return c.link.Cut || c.owner.host != c.peer.owner.host && (off[c.owner.host] || off[c.peer.owner.host])
}

// reset makes all calls fail, and drops what has not been read.
func (c *conn) reset() {
	c.broken, c.inbox = true, nil
	c.reader.wake()
	c.writer.wake()
}

func (c *conn) arrived() bool {
	return len(c.inbox) > 0 && !c.cut() && time.Until(c.inbox[0].arrives) <= 0
}

func (c *conn) Read(p []byte) (n int, err error) {
	c.owner.network.mu.Lock()
	defer c.owner.network.mu.Unlock()
	for c.usable(&c.reader) == nil && !c.arrived() {
		if len(c.inbox) > 0 && !c.cut() {
			c.reader.await(c.inbox[0].arrives)
		} else {
			c.reader.await(time.Time{})
		}
	}
	if err := c.usable(&c.reader); err != nil {
		return 0, opError("read", c.peer.address, err)
	}
	if c.inbox[0].data == nil {
		return 0, io.EOF
	}
	for n < len(p) && c.arrived() && c.inbox[0].data != nil {
		first := &c.inbox[0]
		copied := copy(p[n:], first.data)
		n, first.data = n+copied, first.data[copied:]
		if len(first.data) == 0 {
			first.data, c.inbox = nil, c.inbox[1:]
		}
	}
	c.inboxBytes -= n
	c.peer.writer.wake()
	return n, nil
}

func (c *conn) Write(p []byte) (int, error) {
	c.owner.network.mu.Lock()
	defer c.owner.network.mu.Unlock()
	for {
		switch err := c.usable(&c.writer); {
		case err != nil:
			return 0, opError("write", c.peer.address, err)
		case c.peer.closed && c.peer.inboxBytes > 0 && !c.cut(): // the first write to a closed end succeeds
			return 0, opError("write", c.peer.address, syscall.EPIPE)
		case len(p) == 0:
			return 0, nil
		case c.peer.inboxBytes < windowBytes:
			c.send(bytes.Clone(p))
			return len(p), nil
		}
		c.writer.await(time.Time{})
	}
}

func (c *conn) send(data []byte) {
	for ; c.link.Line != nil && len(data) > packetBytes; data = data[packetBytes:] {
		c.send(data[:packetBytes])
	}
	arrives := time.Now()
	if c.owner.host != c.peer.owner.host {
		arrives = c.link.Line.pass(c.owner.host, len(data)).Add(c.link.delay())
		c.owner.network.traffic[[2]netip.Addr{c.owner.host, c.peer.owner.host}] += uint64(len(data))
	}
	c.peer.inbox = append(c.peer.inbox, segment{arrives, data})
	c.peer.inboxBytes += len(data)
	c.peer.reader.wake()
}

func (c *conn) Close() error {
	c.owner.network.mu.Lock()
	defer c.owner.network.mu.Unlock()
	if c.closed {
		return opError("close", c.peer.address, net.ErrClosed)
	}
	c.close()
	return nil
}

func (c *conn) close() {
	n := c.owner.network
	n.conns = slices.DeleteFunc(n.conns, func(other *conn) bool { return other == c })
	c.closed, c.inbox = true, nil
	c.send(nil)
	c.reader.wake()
	c.writer.wake()
	c.peer.writer.wake()
}

func (c *conn) LocalAddr() net.Addr                { return c.address }
func (c *conn) RemoteAddr() net.Addr               { return c.peer.address }
func (c *conn) SetDeadline(t time.Time) error      { return c.setDeadline(t, &c.reader, &c.writer) }
func (c *conn) SetReadDeadline(t time.Time) error  { return c.setDeadline(t, &c.reader) }
func (c *conn) SetWriteDeadline(t time.Time) error { return c.setDeadline(t, &c.writer) }

func (c *conn) setDeadline(t time.Time, of ...*waiter) error {
	c.owner.network.mu.Lock()
	defer c.owner.network.mu.Unlock()
	for _, w := range of {
		w.deadline = t
		w.wake()
	}
	return nil
}
