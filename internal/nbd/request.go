package nbd

import (
	"encoding/binary"
	"slices"
	"time"

	"tidemark/internal/nbd/wire"
)

// request is one request from its header to its written reply. Requests are reused;
// done is bound once, so that handing it to a device costs nothing.
type request struct {
	wire.Request
	session  *session
	done     func(error) // r.complete
	started  time.Time
	weight   int     // bytes charged to the connection's limit
	memory   int     // bytes of memory that it has reserved
	inBudget bool    // memory is taken from the budget, not from exemptBytes
	atDevice bool    // it was, or will be, passed to the device
	arriving bool    // it is a WRITE that still waits for data
	buf      *buffer // holds a reply with data, or the data of a WRITE that is lent to a [Borrower]
	reply    []byte  // wire form
	hasData  bool    // reply is that of a READ that has succeeded
	unread   int     // bytes of that data which follow reply, and must still be read from the device
	unframed int     // of those bytes, how many no header announces yet: they get chunks of their own
	long     bool    // it counts in [session].longStatus
	head     [64]byte
}

// charge returns what n bytes of memory for the request take of the budget.
func (r *request) charge(n int) charge {
	if r.Command == wire.CmdRead {
		return charge{bytes: n, reads: n}
	}
	if r.arriving {
		return charge{bytes: n, share: r.session.share.arriving}
	}
	return charge{bytes: n}
}

// allocate gives a READ its buffer, and returns the place for the data.
func (r *request) allocate() []byte {
	r.buf = r.session.server.buffers.get(int(r.Length))
	return r.buf.data(int(r.Length))
}

// complete builds the NBD reply from err, the device's result for the request, and passes the reply on to be sent. The
// reply to a READ is begun only now, when all its data is there, because NBD's simple reply format cannot report a
// failure after the header.
func (r *request) complete(err error) {
	if err != nil {
		r.fail(err)
		return
	}
	if r.Command == wire.CmdRead {
		// Put the header into the buffer's headroom, directly before the data.
		header := r.dataHeader(r.head[:0])
		r.reply = r.buf.b[headroom-len(header) : headroom+int(r.Length)]
		copy(r.reply, header)
		r.hasData = true
	} else {
		r.reply = wire.AppendSimple(r.head[:0], 0, r.Cookie)
	}
	r.session.sendReply(r, 0)
}

// completeUnread passes on the reply to a READ that has no memory. The writer reads its data.
func (r *request) completeUnread() {
	r.reply = r.dataHeader(r.head[:0])
	r.hasData = true
	r.unread = int(r.Length)
	r.unframe()
	r.session.sendReply(r, 0)
}

// fail builds an error reply, and hands it to the writer.
func (r *request) fail(err error) {
	r.reply = r.errorReply(err)
	r.session.sendReply(r, Errno(err))
}

func (r *request) errorReply(err error) []byte {
	errno := Errno(err)
	if !r.session.structured {
		return wire.AppendSimple(r.head[:0], errno, r.Cookie)
	}
	text := clientMessage(err, errno.Error())
	payloadBytes := uint32(4 + 2 + len(text)) // the errno, the length of the text, and the text
	b := wire.AppendChunk(r.head[:0], wire.ChunkDone, wire.ChunkError, r.Cookie, payloadBytes)
	b = binary.BigEndian.AppendUint32(b, uint32(errno))
	b = binary.BigEndian.AppendUint16(b, uint16(len(text)))
	return append(b, text...)
}

// dataHeader appends the header that precedes the data of a READ, at most headroom bytes.
func (r *request) dataHeader(b []byte) []byte {
	switch {
	case !r.session.structured:
		return wire.AppendSimple(b, 0, r.Cookie)
	case r.Length == 0: // a data chunk must not be empty
		return wire.AppendChunk(b, wire.ChunkDone, wire.ChunkNone, r.Cookie, 0)
	}
	return r.chunkHeader(b, 0, int(r.Length))
}

// chunkHeaderSize is the size of what precedes the data in a chunk.
const chunkHeaderSize = wire.StructuredSize + 8

// chunkHeader appends the header of a chunk with size bytes of a READ's data, from position on.
func (r *request) chunkHeader(b []byte, position, size int) []byte {
	var flags uint16
	if position+size == int(r.Length) {
		flags = wire.ChunkDone
	}
	b = wire.AppendChunk(b, flags, wire.ChunkOffsetData, r.Cookie, uint32(size)+8)
	return binary.BigEndian.AppendUint64(b, r.Offset+uint64(position))
}

// maxDescriptors limits the extents in one answer, over all its contexts. A client requests the rest again. The
// protocol allows 2^20 for each context.
const maxDescriptors = 1 << 16

// The size of an answer is not known in advance, so it is outside the budget. Instead, a connection may have only
// longStatusMax unsent answers of more than shortDescriptors extents.
const (
	longStatusMax    = 2
	shortDescriptors = 64
)

// appendStatus appends one chunk of the reply to BLOCK_STATUS to b. The chunk reports extents for one metadata context,
// such as allocation or a dirty bitmap; which is the index of that context in the session.
//
// appendStatus merges neighbouring extents of the same state, and drops those that are empty or beyond the requested
// range. It appends at most limit extents. If none remains, it reports the whole range in the state that the context
// uses for "unknown".
func (r *request) appendStatus(b []byte, which int, extents []Extent, limit int) []byte {
	const fixed = wire.StructuredSize + 4 // the chunk's header and the context's id, which are filled in last
	start := len(b)
	b = slices.Grow(b, fixed+8*min(len(extents)+1, limit))[:start+fixed]

	left := uint64(r.Length)
	var length uint64 // of the current extent
	var state uint32
	count := 0
	flush := func() {
		if length > 0 && count < limit {
			b = binary.BigEndian.AppendUint32(b, uint32(length))
			b = binary.BigEndian.AppendUint32(b, state)
			count++
		}
	}
	for _, e := range extents {
		n := min(e.Length, left)
		if n == 0 {
			continue
		}
		left -= n
		next := stateOf(e)
		if next != state && length > 0 {
			flush()
			length = 0
		}
		state = next
		if count == limit {
			break
		}
		length += n
	}
	flush()
	if count == 0 {
		length = uint64(r.Length)
		state = r.session.contexts[which].unknown
		flush()
	}

	var flags uint16
	if which == len(r.session.contexts)-1 {
		flags = wire.ChunkDone
	}
	payloadBytes := uint32(len(b) - start - wire.StructuredSize)
	wire.AppendChunk(b[:start], flags, wire.ChunkBlockStatus, r.Cookie, payloadBytes) // writes in place
	binary.BigEndian.PutUint32(b[start+wire.StructuredSize:], uint32(which+1))
	return b
}

func stateOf(e Extent) uint32 {
	var s uint32
	if e.Hole {
		s |= wire.StateHole
	}
	if e.Zero {
		s |= wire.StateZero
	}
	if e.Dirty {
		s |= wire.StateDirty
	}
	return s
}
