package journal

import (
	"context"
	"errors"

	"tidemark/internal/stream/bus"
)

// A stray is a message that JetStream has stored in a journal because a request named the journal's subject for its
// reply. No append gets past it, so only strays follow it, and a reset of the journal loses no write with them.

// isStray reports whether a journal has a stray at a sequence. JetStream's replies are JSON or empty, and a journal's
// own messages begin with a msgpack array.
func isStray(ctx context.Context, log *bus.Log, sequence uint64) bool {
	m, err := log.Get(ctx, sequence)
	return err == nil && (len(m.Data) == 0 || m.Data[0] == '{')
}

// stoppedByStray reports whether an opening has ended with err because of a stray in the directory's journal or local
// journal, and not because of another writer. The next opening then fails at the stray, and offers a reset.
func (d *dirResources) stoppedByStray(ctx context.Context, err error) bool {
	endsWithStray := func(stream string) bool {
		log, err := d.deps.Bus.ExistingLog(ctx, stream)
		if err != nil {
			return false
		}
		_, last := log.Opened()
		return isStray(ctx, log, last)
	}
	return errors.Is(err, bus.ErrOvertaken) && (endsWithStray(d.dir.Stream(0).Name) || endsWithStray(d.dir.Local().Stream))
}
