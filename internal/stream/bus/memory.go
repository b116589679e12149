package bus

import (
	"context"

	"tidemark/internal/base/memory"
)

// Memory returns the guard of the process's memory, which is nil if there is no limit.
func (b *Bus) Memory() *memory.Guard { return b.cfg.Memory }

// Memory is [Bus.Memory].
func (l *Log) Memory() *memory.Guard { return l.bus.Memory() }

// awaitAppendTurn waits until a server in this process has the memory for an append, for which it may load a whole block
// of the stream. The caller must end the turn.
func (b *Bus) awaitAppendTurn(ctx context.Context) (*memory.Turn, error) {
	if b.dial == nil {
		return nil, nil
	}
	turn, err := b.Memory().Turns(memory.Append).Take(ctx)
	b.Memory().MakeRoom(0)
	return turn, err
}
