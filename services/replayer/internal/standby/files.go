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

// followFiles reads from the files of the node's server until the directory is idle, or they prove useless.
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

// awaitSafeAfter returns the owner's safe mark once that lies after a position, or false if the directory is idle.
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

// provenBy reports whether the owner's safe mark proves that m is the journal's message after logged, wherever it was
// found. Only one writer uses a tag, and it never gives a position to two stored entries. But the end of an earlier tag
// may have been lost.
func provenBy(safe, logged events.Mark, m events.JournalMessage) bool {
	return m.Follows(logged) && logged.Position.Tag() == safe.Position.Tag() && m.Ends().Position <= safe.Position
}
