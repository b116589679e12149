package bus

import (
	"context"

	"tidemark/internal/base/memory"
)

// Memory returns the guard of the process's memory, which is nil if there is no limit.
func (b *Bus) Memory() *memory.Guard { return b.cfg.Memory }

// Memory is [Bus.Memory].
func (l *Log) Memory() *memory.Guard { return l.bus.Memory() }

// awaitAppendTurn is [memory.Guard.AwaitAppend] if the server runs in this process.
func (b *Bus) awaitAppendTurn(ctx context.Context) (*memory.Turn, error) {
	if b.dial == nil {
		return nil, nil
	}
	return b.Memory().AwaitAppend(ctx)
}
