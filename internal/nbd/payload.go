package nbd

import (
	"context"
	"errors"
	"fmt"
	"os"

	"tidemark/internal/nbd/wire"
)

// payloadStep is how much memory a WRITE gets before its data has begun to arrive.
const payloadStep = 1 << 20

// payload is the data of a large WRITE while it arrives.
type payload struct {
	size int
	have int     // bytes that were taken from the connection
	buf  *buffer // has those bytes; nil while they are in the spool
}

// receive reads the data of a large WRITE into p.buf. If the request has got no memory, or has to yield it, the data
// takes a detour through the spool. An error that wraps a [wire.Errno] fails only the request.
func (s *session) receive(ctx context.Context, r *request, p *payload) error {
	switch {
	case r.inBudget:
		s.in.beginHold(0)
		err := s.readPayload(p)
		if asked := s.in.endHold(); !asked || !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
	case r.memory > 0: // of the connection's own allowance
		return s.readPayload(p)
	}

	if err := s.spoolPayload(ctx, r, p); err != nil || p.have == p.size {
		return err
	}
	// The spool has failed. To cut the client off at once would give errors to a guest that is merely slow.
	s.in.beginHold(s.server.limits.StallTimeout)
	defer s.in.endHold()
	return s.readPayload(p)
}

// readPayload reads the rest of p into a buffer that grows as the bytes arrive, so a client that announces much and
// sends nothing costs little memory.
func (s *session) readPayload(p *payload) error {
	pool := &s.server.buffers
	if p.buf == nil {
		p.buf = pool.get(min(p.size, payloadStep))
	}
	for {
		n, err := s.in.read(p.buf.data(min(p.size, p.buf.size()))[p.have:])
		p.have += n
		if err != nil || p.have == p.size {
			return err
		}

		size := min(p.size, 4*p.have)
		if size > pool.pooledMax { // such buffers are not reused, so go straight to the full size
			size = p.size
		}
		larger := pool.get(size)
		copy(larger.data(p.have), p.buf.data(p.have))
		pool.put(p.buf)
		p.buf = larger
	}
}

// spoolPayload gives up the memory of a WRITE, lets its data arrive in the spool, and then brings the data back into
// memory. If the spool fails, p lacks its end. Either way the request has memory, unless the result is an error.
func (s *session) spoolPayload(ctx context.Context, r *request, p *payload) error {
	file := spoolFile{spool: s.server.spool, share: s.share}
	defer file.close()
	appended := func(data []byte) bool {
		err := file.append(data)
		if err != nil {
			s.server.log.Warn("the data of a slow NBD client cannot wait in a file, so it may delay other clients", keyExport, s.info.Name, keyError, err)
		}
		return err == nil
	}

	if p.buf != nil {
		if !appended(p.buf.data(p.have)) {
			return nil
		}
		s.server.buffers.put(p.buf)
		p.buf = nil
		s.out.giveBack(r)
	}
	for p.have < p.size {
		part, err := s.in.peek(min(p.size-p.have, takeMax))
		if err != nil {
			return err
		}
		if !appended(part) {
			break
		}
		s.in.advance(len(part))
		p.have += len(part)
	}

	r.arriving = p.have < p.size
	if err := s.awaitMemory(ctx, r, true); err != nil {
		return err
	}
	p.buf = s.server.buffers.get(p.size)
	if err := file.load(p.buf.data(p.size)); err != nil {
		s.server.log.Error("the data of an NBD write cannot be read back from its file", keyExport, s.info.Name, keyError, err)
		return fmt.Errorf("read the spool: %w", wire.EIO)
	}
	return nil
}
