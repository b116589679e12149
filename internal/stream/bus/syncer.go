package bus

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Relaxed is the durability level at which a power loss may lose writes that were reported as safe.
const Relaxed = "relaxed"

// Syncer makes the messages that a stream has acknowledged survive power loss.
type Syncer interface {
	// Sync returns when every message acknowledged before the call is safe.
	Sync(ctx context.Context, stream string) error
	// Trimmed must be called after each purge of a stream.
	Trimmed(ctx context.Context, stream string) error
}

// pinner is a [Syncer] that can reach the server's files, and so can shorten the time for which a purge locks a stream.
type pinner interface {
	PinOldest(stream string) (release func())
}

// Unsynced is the Syncer of a log that syncs itself (sync_always, a quorum), or that the operator wants unsynced.
type Unsynced struct{}

// Sync implements [Syncer].
func (Unsynced) Sync(ctx context.Context, _ string) error { return ctx.Err() }

// Trimmed implements [Syncer].
func (Unsynced) Trimmed(ctx context.Context, _ string) error { return ctx.Err() }

// RemoteSyncer is the [Syncer] for a server that another Tidemark process embeds: that process syncs the files on
// request.
//
// A restarted server may have lost messages that it had acknowledged and not synced, and a sync would then report them
// as safe. So the first sync of a journal after a restart fails with [ErrRestarted], and the caller checks the log
// before it continues.
type RemoteSyncer struct {
	nc *nats.Conn

	mu sync.Mutex
	// server is the id of the server that each journal was last synced at: an id is new
	// at each start. The empty name is for journals that were never synced.
	server map[string]string
}

// ErrRestarted is returned by each journal's first sync after the server has restarted.
var ErrRestarted = errors.New("the NATS server was restarted since the last sync")

// NewRemoteSyncer returns a syncer that sends its requests over nc.
func NewRemoteSyncer(nc *nats.Conn) *RemoteSyncer {
	return &RemoteSyncer{nc: nc, server: map[string]string{"": nc.ConnectedServerId()}}
}

// Timeouts of a sync by another process.
const (
	remoteSyncTimeout = 30 * time.Second
	// remoteReplyTimeout bounds one request: if the receiving process dies, no reply ever comes.
	remoteReplyTimeout = 10 * time.Second
)

// Sync asks the process that embeds the NATS server to make a stream's acknowledged messages durable. For a journal, it
// returns [ErrRestarted] if the server has restarted since the last sync, because the restart may have lost messages
// that were not synced.
func (r *RemoteSyncer) Sync(ctx context.Context, stream string) error {
	if err := r.request(ctx, api.LogSyncRequest{Stream: stream}); err != nil {
		return err
	}
	if events.TakesWrites(stream) && r.recordServer(stream) {
		return fmt.Errorf("sync %s: %w", stream, ErrRestarted)
	}
	return nil
}

// recordServer notes the id of the connected NATS server for a stream that was just synced. It reports whether the
// server has restarted since the stream's previous sync: a server gets a new id at each start.
func (r *RemoteSyncer) recordServer(stream string) bool {
	now := r.nc.ConnectedServerId()
	r.mu.Lock()
	defer r.mu.Unlock()
	before, known := r.server[stream]
	if !known {
		before = r.server[""] // the id when the syncer was created
	}
	r.server[stream] = now
	return before != now
}

// Trimmed implements [Syncer].
func (r *RemoteSyncer) Trimmed(ctx context.Context, stream string) error {
	return r.request(ctx, api.LogSyncRequest{Stream: stream, Trimmed: true})
}

// request sends a sync request to the process that embeds the NATS server. It retries for up to remoteSyncTimeout while
// there is no reply or that process is stopping. A sync that ran and failed is not retried, because a second fsync
// could report success although the data was lost.
func (r *RemoteSyncer) request(ctx context.Context, request api.LogSyncRequest) error {
	ctx, cancel := context.WithTimeout(ctx, remoteSyncTimeout)
	defer cancel()
	for {
		err := r.requestOnce(ctx, request)
		code := fault.CodeOf(err)
		temporary := code == fault.Timeout || code == fault.NotReady
		if err == nil || ctx.Err() != nil || !temporary {
			return err
		}
		if !wait.Sleep(ctx, reconnectDelay) {
			return err
		}
	}
}

func (r *RemoteSyncer) requestOnce(ctx context.Context, request api.LogSyncRequest) error {
	ctx, cancel := context.WithTimeout(ctx, remoteReplyTimeout)
	defer cancel()
	return api.LogSync.Do(ctx, api.ToSite(r.nc), request)
}

// SetSyncer replaces the connection's syncer. It is called once, before the bus is used.
func (b *Bus) SetSyncer(s Syncer) { b.syncer = s }

// Fronted is a [Syncer] whose journals may have a front log (package frontlog), which holds messages that were answered
// and are not in the stream yet.
type Fronted interface {
	// CloseFront stops a stream's front log from accepting messages, and waits until all its messages are in the stream.
	CloseFront(ctx context.Context, stream string) error
}

// closeFront closes a journal's front log, the local file from which writes may be acknowledged before they are in the
// stream. It waits until the stream has all those writes. It does nothing if the syncer knows no front logs.
func (b *Bus) closeFront(ctx context.Context, stream string) error {
	f, ok := b.syncer.(Fronted)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, remoteSyncTimeout)
	defer cancel()
	return f.CloseFront(ctx, stream)
}

// CloseFront closes the log's front log, if any; see [Fronted]. A writer calls it between reading the log's end and
// claiming a tag. Opening and removing a log also begin with it.
func (l *Log) CloseFront(ctx context.Context) error { return l.bus.closeFront(ctx, l.name) }

// CloseFront implements [Fronted].
func (r *RemoteSyncer) CloseFront(ctx context.Context, stream string) error {
	return r.request(ctx, api.LogSyncRequest{Stream: stream, CloseFront: true})
}

// RelaxedSyncer is the [Syncer] of a node that wants nothing synced, at a server that another Tidemark process may
// embed. That process may still have answered writes from a front log.
type RelaxedSyncer struct {
	Unsynced
	Conn *nats.Conn
}

// CloseFront asks the Tidemark process that embeds the NATS server to close a stream's front log; see [Fronted]. If no
// such process listens, the server is an external one without front logs, and CloseFront returns nil.
func (c RelaxedSyncer) CloseFront(ctx context.Context, stream string) error {
	err := api.LogSync.Do(ctx, api.ToSite(c.Conn), api.LogSyncRequest{Stream: stream, CloseFront: true})
	if rpc.IsNoResponder(err) {
		return nil
	}
	return err
}
