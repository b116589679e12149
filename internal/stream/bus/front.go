package bus

import (
	"context"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Fronted is a [Syncer] whose journals may have a front log (package frontlog), which holds messages that were answered
// and are not in the stream yet.
type Fronted interface {
	// CloseFront stops a stream's front log from accepting messages, and returns when the stream has all that it held.
	CloseFront(ctx context.Context, stream string) error
}

func (b *Bus) closeFront(ctx context.Context, stream string) error {
	f, ok := b.syncer.(Fronted)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, remoteSyncTimeout)
	defer cancel()
	return f.CloseFront(ctx, stream)
}

// CloseFront is called between reading the log's end and claiming a tag after it. Opening and removing a log also begin
// with it.
func (l *Log) CloseFront(ctx context.Context) error { return l.bus.closeFront(ctx, l.name) }

// CloseFront implements [Fronted].
func (r *RemoteSyncer) CloseFront(ctx context.Context, stream string) error {
	return ignoreUnsupported(r.request(ctx, api.LogSyncRequest{Stream: stream, CloseFront: true}))
}

// RelaxedSyncer is the [Syncer] of a node that wants nothing synced, at a server that another Tidemark process may
// embed. That process may still have answered writes from a front log.
type RelaxedSyncer struct {
	Unsynced
	Conn *nats.Conn
}

// CloseFront implements [Fronted].
func (c RelaxedSyncer) CloseFront(ctx context.Context, stream string) error {
	_, err := rpc.Call[api.Nothing](ctx, c.Conn, api.LogSync, api.LogSyncRequest{Stream: stream, CloseFront: true})
	if rpc.Nobody(err) {
		return nil
	}
	return ignoreUnsupported(err)
}

// ignoreUnsupported ignores the refusal of a release without front logs.
func ignoreUnsupported(err error) error {
	if fault.CodeOf(err) == fault.Usage {
		return nil
	}
	return err
}

// Widen lets the stream accept a little more than it holds, regardless of its limit. It is for messages that were
// already answered.
func (l *Log) Widen(ctx context.Context) error {
	if _, err := l.State(ctx); err != nil {
		return err
	}
	l.resizing.Lock()
	defer l.resizing.Unlock()
	b := l.bounds(l.limit.Load(), l.granted.Load(), l.stretched.Load())
	b.least += events.MessageBytesMax
	if err := l.setBounds(ctx, b); err != nil {
		return err
	}
	return l.Sync(ctx) // the server has rewritten the stream's configuration
}
