package standby

import (
	"cmp"
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/stream/bus"
)

// In a cluster, a standby's node usually stores a replica of the journal. A consumer would have the stream's leader send
// each message to that node a second time. So the standby of a busy directory reads its own server's files.
const (
	// A server stores a message only when it learns that a majority has it, normally along with the next one. A standby
	// looks for a safe message filePolls times, before it requests it.
	filePolls        = 10
	filePollInterval = 10 * time.Millisecond
	// After fileMissesMax such requests in a row, it reads consumerBytesMax through a consumer.
	fileMissesMax    = 2
	consumerBytesMax = 256 << 20
)

// followFiles feeds the standby with journal messages straight from the files of its own node's NATS server, which
// spares the network. If a message does not appear there soon, it requests that message from the server.
//
// idle is true if it has stopped because no new message became durable for a while. The result false with a nil error
// means that the files are of no use now, and the caller must read through the server: they keep lacking messages, or
// have a message that cannot be proven to be the journal's.
func (r *reader) followFiles(ctx context.Context, files *bus.Files) (idle bool, err error) {
	defer files.Close()
	polls, misses := 0, 0
	for misses < fileMissesMax && err == nil {
		logged := r.own.Applier.Marks().Logged
		next := r.own.Applier.LastSequence() + 1
		safe, ok := r.awaitSafeAfter(ctx, logged.Position)
		if !ok {
			return true, ctx.Err()
		}

		m, data, found := files.Read(next)
		switch {
		case found && !provenBy(safe, logged, m):
			return false, nil
		case found:
			polls = 0
			misses = 0
			err = r.own.Accept(ctx, host.Message{Decoded: m, Data: data, Sequence: next}, r.whileFull)
		case polls < filePolls:
			polls++
			wait.Sleep(ctx, filePollInterval)
		default:
			polls = 0
			misses++
			err = r.readOne(ctx, safe.Position)
		}
		err = cmp.Or(err, ctx.Err())
	}
	return false, err
}

// awaitSafeAfter waits until the owner reports the journal safe (durable) beyond position, and returns that safe mark.
// It returns false if that does not happen within readIdleTimeout, or if ctx ends.
func (r *reader) awaitSafeAfter(ctx context.Context, position events.Position) (events.Mark, bool) {
	ctx, cancel := context.WithTimeout(ctx, readIdleTimeout)
	defer cancel()
	for {
		if safe := r.newestHead().Safe; safe.Position > position {
			return safe, true
		}
		if wait.For(ctx, r.heads.arrived) != nil {
			return events.Mark{}, false
		}
	}
}

// provenBy reports whether m, a message from a source that may be stale, is certainly the journal's next message after
// the mark logged. safe is the mark up to which the owner has reported the journal durable. m must continue logged and
// end no later than safe, within the tag of safe. That suffices, because only one writer uses a tag, and it never gives
// one position to two stored entries. An earlier tag allows no such proof, because its end may have been lost.
func provenBy(safe, logged events.Mark, m events.JournalMessage) bool {
	return m.Follows(logged) && logged.Position.Tag() == safe.Position.Tag() && m.Ends().Position <= safe.Position
}
