package bus

import (
	"context"

	"tidemark/internal/base/memory"
)

// Memory returns the guard of the process's memory, which is nil if there is no limit.
func (l *Log) Memory() *memory.Guard { return l.bus.cfg.Memory }

// awaitAppendTurn waits until the process's memory guard admits another append ([memory.Guard.AwaitAppend]). If the
// NATS server runs in another process, it returns a nil turn at once.
func (b *Bus) awaitAppendTurn(ctx context.Context) (*memory.Turn, error) {
	if b.dial == nil {
		return nil, nil
	}
	return b.cfg.Memory.AwaitAppend(ctx)
}
