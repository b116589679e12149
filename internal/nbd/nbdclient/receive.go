package nbdclient

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"tidemark/internal/nbd/wire"
)

// receive reads replies until the connection breaks, and then fails all pending calls.
func (c *Conn) receive() {
	defer close(c.done)
	var err error
	for err == nil {
		err = c.readReply()
	}
	if errors.Is(err, io.EOF) {
		err = fmt.Errorf("the NBD server closed the connection: %w", io.ErrUnexpectedEOF)
	}
	c.fail(err)
	c.mu.Lock()
	defer c.mu.Unlock()
	for cookie, k := range c.calls {
		delete(c.calls, cookie)
		k.done <- c.broken
	}
}

// readReply reads one simple reply, or one chunk of a structured reply, from the server. If that completes a request,
// it passes the result to the request's caller. An error means that the connection is unusable.
func (c *Conn) readReply() error {
	// Both kinds of header have the cookie at the same place; see package wire for their layouts.
	var b [wire.StructuredSize]byte
	if _, err := io.ReadFull(c.r, b[:wire.SimpleSize]); err != nil {
		return err
	}
	cookie := binary.BigEndian.Uint64(b[8:])
	c.mu.Lock()
	k := c.calls[cookie]
	c.mu.Unlock()
	if k == nil {
		return errors.New("the NBD server answered a request that was not sent")
	}
	switch magic := binary.BigEndian.Uint32(b[:]); {
	case magic == wire.MagicSimple:
		return c.readSimple(k, Errno(binary.BigEndian.Uint32(b[4:])))
	case magic != wire.MagicStructured || !c.params.structured:
		return errors.New("the NBD server's reply has the wrong magic")
	}

	if _, err := io.ReadFull(c.r, b[wire.SimpleSize:]); err != nil {
		return err
	}
	flags := binary.BigEndian.Uint16(b[4:])
	kind := wire.ChunkType(binary.BigEndian.Uint16(b[6:]))
	length := binary.BigEndian.Uint32(b[16:])
	if err := c.readChunk(k, kind, length); err != nil {
		return err
	}
	if flags&wire.ChunkDone == 0 {
		return nil
	}

	// That was the last chunk, so the reply must be complete.
	switch {
	case k.err != nil:
	case k.request.Command == wire.CmdRead && k.filled != uint64(len(k.data)):
		return errors.New("the NBD server's reply leaves some of the data out")
	case k.request.Command == wire.CmdBlockStatus && len(k.extents) == 0:
		return errors.New("the NBD server's reply has no extents")
	}
	c.complete(k, k.err)
	return nil //nolint:nilerr // the error goes to the caller of the request
}

// readSimple handles a simple NBD reply to the request k, whose header has been read and has the error number errno. It
// reads the data of a successful READ, and completes the request.
func (c *Conn) readSimple(k *call, errno Errno) error {
	// With structured replies, a READ never has a simple one, and a BLOCK_STATUS only for an error.
	structuredRead := k.request.Command == wire.CmdRead && c.params.structured
	statusWithoutError := k.request.Command == wire.CmdBlockStatus && errno == 0
	if structuredRead || statusWithoutError {
		return errors.New("the NBD server sent a simple reply where a structured one was agreed")
	}
	if errno != 0 {
		c.complete(k, errno)
		return nil
	}
	if _, err := io.ReadFull(c.r, k.data); err != nil {
		return err
	}
	c.complete(k, nil)
	return nil
}

// complete ends a call with err.
func (c *Conn) complete(k *call, err error) {
	c.mu.Lock()
	delete(c.calls, k.request.Cookie)
	c.mu.Unlock()
	k.done <- err
}

// textMax bounds the payload of an error chunk, in bytes.
const textMax = 64 << 10

// readChunk reads the payload of a chunk. It refuses a length that does not fit the chunk's kind; see [wire.ChunkType].
func (c *Conn) readChunk(k *call, kind wire.ChunkType, length uint32) error {
	fitsExtents := length >= 12 && length%8 == 4 && length <= 4+8<<20 // a context's id, and 1 to 2^20 extents of 8 bytes
	isError := kind&(1<<15) != 0
	switch {
	case kind == wire.ChunkNone && length == 0:
		return nil
	case kind == wire.ChunkOffsetData && length > 8:
		p, err := c.readOffset(k, uint64(length-8))
		if err != nil {
			return err
		}
		_, err = io.ReadFull(c.r, p)
		return err
	case kind == wire.ChunkOffsetHole && length == 12:
		return c.readHole(k)
	case kind == wire.ChunkBlockStatus && fitsExtents:
		return c.readStatus(k, length)
	case isError && length >= 6 && length <= textMax:
		return c.readError(k, length)
	}
	return fmt.Errorf("the NBD server sent a chunk of type %#x with %d bytes", kind, length)
}

// readOffset reads the offset at the start of a chunk that answers n bytes of the READ k. It returns the part of the
// READ's buffer that the caller must fill, and counts that part as answered.
func (c *Conn) readOffset(k *call, n uint64) ([]byte, error) {
	var b [8]byte
	if _, err := io.ReadFull(c.r, b[:]); err != nil {
		return nil, err
	}
	off := binary.BigEndian.Uint64(b[:]) - k.request.Offset
	size := uint64(len(k.data))
	if off > size || n > size-off || k.filled+n > size {
		return nil, errors.New("the NBD server sent data that was not asked for")
	}
	k.filled += n
	return k.data[off : off+n], nil
}

// readHole reads a chunk that represents zeroes.
func (c *Conn) readHole(k *call) error {
	b, err := c.r.Peek(12) // the offset and the length
	if err != nil {
		return err
	}
	n := uint64(binary.BigEndian.Uint32(b[8:]))
	p, err := c.readOffset(k, n)
	if err != nil {
		return err
	}
	clear(p)
	_, err = c.r.Discard(4) // the length
	return err
}

// readStatus reads a chunk of length bytes that answers the BLOCK_STATUS request k, and stores its allocation extents
// in k.
func (c *Conn) readStatus(k *call, length uint32) error {
	b := make([]byte, length)
	if _, err := io.ReadFull(c.r, b); err != nil {
		return err
	}
	contextID := binary.BigEndian.Uint32(b)
	if k.request.Command != wire.CmdBlockStatus || contextID != c.params.context || k.extents != nil {
		return errors.New("the NBD server sent extents that were not asked for")
	}
	left := uint64(k.request.Length)
	for b = b[4:]; len(b) > 0; b = b[8:] {
		n := uint64(binary.BigEndian.Uint32(b))
		state := binary.BigEndian.Uint32(b[4:])
		if n == 0 || left == 0 {
			return errors.New("the NBD server sent extents that do not fit the request")
		}
		n = min(n, left) // the last may go beyond
		left -= n
		k.extents = append(k.extents, Extent{Length: n, Hole: state&wire.StateHole != 0, Zero: state&wire.StateZero != 0})
	}
	return nil
}

// readError reads an error chunk of length bytes, and stores the server's error in the request k, unless k has one
// already. It returns an error itself only if the chunk is malformed or cannot be read.
func (c *Conn) readError(k *call, length uint32) error {
	b := make([]byte, length)
	if _, err := io.ReadFull(c.r, b); err != nil {
		return err
	}
	errno := Errno(binary.BigEndian.Uint32(b))
	textBytes := uint32(binary.BigEndian.Uint16(b[4:]))
	if errno == 0 || textBytes > length-6 {
		return errors.New("the NBD server sent a malformed error")
	}
	if k.err == nil {
		k.err = errno
		if textBytes > 0 {
			k.err = fmt.Errorf("%w: %s", errno, b[6:6+textBytes])
		}
	}
	return nil
}
