package nbd

import (
	"context"

	"tidemark/internal/nbd/wire"
)

// payloadStep is how much memory a WRITE gets before its data has begun to arrive.
const payloadStep = 1 << 20

// write passes a WRITE to the device. Small data is passed straight from the inbox.
func (s *session) write(ctx context.Context, r *request) error {
	fua := r.Flags&wire.CmdFlagFUA != 0
	n := int(r.Length)
	if n <= takeMax {
		p, err := s.in.take(n)
		if err != nil {
			s.out.discard(r)
			return err
		}
		s.out.markAtDevice(r)
		if s.borrower == nil {
			s.dev.Write(ctx, p, r.Offset, fua, r.done)
			return nil
		}
		r.buf = s.server.buffers.get(n) // the next requests overwrite the inbox
		copy(r.buf.data(n), p)
		s.borrower.WriteBorrowed(ctx, r.buf.data(n), r.Offset, fua, r.done)
		return nil
	}
	buf, err := s.readPayload(n)
	if err != nil {
		s.server.buffers.put(buf)
		s.out.discard(r)
		return err
	}
	s.out.markAtDevice(r)
	if s.borrower == nil {
		s.dev.Write(ctx, buf.data(n), r.Offset, fua, r.done)
		s.server.buffers.put(buf)
		return nil
	}
	r.buf = buf
	s.borrower.WriteBorrowed(ctx, buf.data(n), r.Offset, fua, r.done)
	return nil
}

// readPayload reads n bytes into a buffer that grows as they arrive, so a client that announces much and sends nothing
// costs little memory.
func (s *session) readPayload(n int) (*buffer, error) {
	pool := &s.server.buffers
	buf := pool.get(min(n, payloadStep))
	for have := 0; ; {
		upto := min(n, buf.size())
		if err := s.in.read(buf.data(upto)[have:]); err != nil {
			return buf, err
		}
		if have = upto; have == n {
			return buf, nil
		}
		larger := pool.get(min(n, 4*have))
		copy(larger.data(have), buf.data(have))
		pool.put(buf)
		buf = larger
	}
}

// serveQueued serves a request from the read queue.
func (s *session) serveQueued(ctx context.Context, r *request) {
	if r.Command == wire.CmdBlockStatus {
		s.blockStatus(ctx, r)
	} else {
		s.read(ctx, r)
	}
}

// read answers a READ. It begins the reply only when it has all data, because a simple reply cannot report a failure
// after its header.
func (s *session) read(ctx context.Context, r *request) {
	n := int(r.Length)
	r.buf = s.server.buffers.get(n)
	if err := s.dev.ReadAt(ctx, r.buf.data(n), r.Offset); err != nil {
		r.fail(err)
		return
	}
	var scratch [headroom]byte
	header := r.dataHeader(scratch[:0])
	r.reply = r.buf.b[headroom-len(header) : headroom+n]
	copy(r.reply, header)
	s.answered(r, 0)
}

// blockStatus answers a BLOCK_STATUS with a chunk for each context, or only with the first error.
func (s *session) blockStatus(ctx context.Context, r *request) {
	most := max(maxDescriptors/len(s.contexts), 1)
	if r.Flags&wire.CmdFlagReqOne != 0 {
		most = 1
	}
	var reply []byte
	for i, c := range s.contexts {
		extents, err := c.extents(ctx, r.Offset, uint64(r.Length), most)
		if err != nil {
			r.fail(err)
			return
		}
		reply = r.appendStatus(reply, i, extents, most)
	}
	r.reply = reply
	s.answered(r, 0)
}
