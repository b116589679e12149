package nbd

import (
	"bytes"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"time"

	"tidemark/internal/nbd/wire"
)

// A READ that has got no memory, or has had to yield it, reads its data in pieces as its client accepts them. The
// request is unanswered until its last byte, so the newer data of a later piece is as valid as that of the first.
// If the client allows it, each piece is a chunk of its own. Then an error, or other replies, can follow any piece.
const (
	// pieceMin is the size of a piece that needs nothing of the budget. Pieces begin at multiples of it within their
	// request, so no block of the device comes from two reads.
	pieceMin = 64 << 10
	pieceMax = 4 << 20
)

var errAbandoned = errors.New("the session was given up")

// waitsSince implements [holder].
func (o *outbox) waitsSince(t time.Time) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.writingSince.IsZero() || o.writingSince.After(t) {
		return false
	}
	inBudget := func(r *request) bool { return r.inBudget }
	return slices.ContainsFunc(o.taken, inBudget) || slices.ContainsFunc(o.queue, inBudget)
}

// yield implements [holder].
func (o *outbox) yield() {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case o.writingSince.IsZero():
	case o.copying:
		o.shed()
	default: // the writer's system call uses the buffers, so the writer itself must drop them
		o.interrupted = true
		_ = o.conn.SetWriteDeadline(time.Unix(1, 0)) // fails only on a closed connection, whose write fails too
	}
}

// shed drops the data that completed requests have in the budget. The caller holds mu, and o.copying is set.
func (o *outbox) shed() {
	for _, r := range slices.Concat(o.taken, o.queue) {
		if !r.inBudget {
			continue
		}
		if r.hasData {
			position := r.position()
			nextPiece := (max(position, 0) + pieceMin - 1) / pieceMin * pieceMin
			keep := min(len(r.reply), nextPiece-position)
			r.unread += len(r.reply) - keep
			r.reply = bytes.Clone(r.reply[:keep])
			r.unframe()
		}
		o.free(r)
	}
}

// unframe drops the header of a READ's reply if nothing of that is sent or read, and the client allows several chunks.
func (r *request) unframe() {
	if r.session.structured && r.Flags&wire.CmdFlagDF == 0 && r.unread == int(r.Length) && len(r.reply) == chunkHeaderSize {
		r.reply = nil
		r.unframed = r.unread
	}
}

// position returns how much of a READ's data has left its reply. It is negative while a part of the header has not.
func (r *request) position() int { return int(r.Length) - r.unread - len(r.reply) }

// free gives up a request's buffer and memory. The caller holds mu.
func (o *outbox) free(r *request) {
	r.session.server.buffers.put(r.buf)
	r.buf = nil
	o.budget.release(o.uncharge(r))
	o.recheckWaiter()
}

// switchToCopies prepares [outbox.writeCopies] after yield has interrupted the writer. sent is how many bytes of the
// batch the client has got.
func (o *outbox) switchToCopies(sent int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, r := range o.taken {
		n := min(sent, len(r.reply))
		r.reply = r.reply[n:]
		sent -= n
	}
	o.copying = true
	o.clearInterrupt()
	o.shed()
}

// clearInterrupt lets the writer write again. The caller holds mu.
func (o *outbox) clearInterrupt() {
	if o.interrupted {
		o.interrupted = false
		_ = o.conn.SetWriteDeadline(time.Time{}) // as in yield
	}
}

// writeCopies sends the replies in o.taken by way of the buffer o.small. So while it waits for the client, it uses no
// request's buffer, and those can be dropped at any time. Of a reply in several chunks it sends only one.
func (o *outbox) writeCopies() error {
	for _, r := range o.taken {
		hadPiece := false
		for {
			copied, needsPiece := o.copyReply(r, hadPiece)
			if copied {
				break
			}
			if err := o.sendCopies(); err != nil {
				return err
			}
			if !needsPiece {
				continue
			}
			if err := o.readPiece(r); err != nil {
				return err
			}
			hadPiece = true
		}
	}
	return o.sendCopies()
}

// requeueUnfinished moves the requests that have further chunks from o.taken to the end of the queue. The caller holds mu.
func (o *outbox) requeueUnfinished() {
	unfinished := func(r *request) bool { return r.unread > 0 }
	for _, r := range o.taken {
		if unfinished(r) {
			o.queue = append(o.queue, r)
		}
	}
	o.taken = slices.DeleteFunc(o.taken, unfinished)
}

// copyReply moves as much of r's reply to o.small as fits. It reports whether that was all for this batch, or else
// whether the device must be read next. A header waits for the first piece, so that it can still become that of an error.
func (o *outbox) copyReply(r *request, hadPiece bool) (copied, needsPiece bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if r.unread == 0 || r.unread < int(r.Length) {
		n := min(len(r.reply), cap(o.small)-len(o.small))
		o.small = append(o.small, r.reply[:n]...)
		r.reply = r.reply[n:]
		if len(r.reply) > 0 {
			return false, false
		}
		r.reply = nil
	}
	o.free(r)
	copied = r.unread == 0 || (hadPiece && r.unread == r.unframed)
	return copied, !copied
}

func (o *outbox) sendCopies() error {
	if len(o.small) == 0 {
		return nil
	}
	_, err := o.conn.Write(o.small)
	o.small = o.small[:0]
	return err
}

// readPiece appends the next piece of a READ's data to r.reply, which has at most a header. Pieces grow with what the
// client has accepted, while there is memory. r has nothing of the budget, so no other goroutine changes it meanwhile.
//
// No failure can be reported within the data that a header has announced. There, it ends the connection.
func (o *outbox) readPiece(r *request) error {
	position := int(r.Length) - r.unread
	beginsChunk := r.unread == r.unframed
	size := min(r.unread, max(position, pieceMin), pieceMax)
	if !beginsChunk {
		size = min(size, r.unread-r.unframed)
	}
	inBudget := size > pieceMin && o.budget.tryAcquire(r.charge(memoryFor(size)))
	if !inBudget {
		size = o.reserveExempt(r, size)
	}
	buf := r.session.server.buffers.get(size)

	o.mu.Lock()
	defer o.mu.Unlock()
	err := o.awaitRead(buf.data(size), r.Offset+uint64(position))
	if inBudget {
		r.inBudget = true
		r.memory = memoryFor(size)
	}
	if err != nil { // buf is not reused, because an abandoned device may still fill it
		r.session.server.metrics.countFailure(r)
		var header [headroom]byte
		if begun := !beginsChunk && len(r.reply) < len(r.dataHeader(header[:0])); begun {
			return fmt.Errorf("read the rest of a reply: %w", err)
		}
		r.hasData = false
		r.unread = 0
		r.unframed = 0
		r.reply = r.errorReply(err)
		return nil
	}
	if beginsChunk {
		r.reply = r.chunkHeader(r.head[:0], position, size)
		r.unframed -= size
	}
	reply := buf.b[headroom-len(r.reply) : headroom+size]
	copy(reply, r.reply)
	r.buf = buf
	r.reply = reply
	r.unread -= size
	return nil
}

// reserveExempt returns the size of a piece of at most size bytes that needs nothing of the budget. A piece of more than
// pieceMin takes the connection's own allowance, unless a request waits for memory.
func (o *outbox) reserveExempt(r *request, size int) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	room := 1 << bits.Len(uint(o.exemptMax-o.exempt)) / 2 // the largest buffer that fits
	if min(size, room) <= pieceMin || o.wakeWaiter != nil {
		return min(size, pieceMin)
	}
	size = min(size, room)
	r.memory = memoryFor(size)
	o.exempt += r.memory
	return size
}

// awaitRead reads from the device, unless the session is given up first. The caller holds mu, which is released meanwhile.
func (o *outbox) awaitRead(p []byte, off uint64) error {
	var result error
	ended := false
	go func() {
		err := o.readAt(p, off)
		o.mu.Lock()
		defer o.mu.Unlock()
		result = err
		ended = true
		o.change.Broadcast()
	}()
	for !ended {
		if o.abandoned {
			return errAbandoned
		}
		o.change.Wait()
	}
	return result
}
