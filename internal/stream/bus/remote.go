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

// ErrRestarted is returned by the first sync after the server has restarted.
var ErrRestarted = errors.New("the NATS server was started anew since the last sync")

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

// Sync implements [Syncer].
func (r *RemoteSyncer) Sync(ctx context.Context, stream string) error {
	if err := r.request(ctx, api.LogSyncRequest{Stream: stream}); err != nil {
		return err
	}
	if events.TakesWrites(stream) && r.restarted(stream) {
		return fmt.Errorf("sync %s: %w", stream, ErrRestarted)
	}
	return nil
}

// restarted reports whether the server has changed since the stream's last sync.
func (r *RemoteSyncer) restarted(stream string) bool {
	now := r.nc.ConnectedServerId()
	r.mu.Lock()
	defer r.mu.Unlock()
	before, known := r.server[stream]
	if !known {
		before = r.server[""]
	}
	r.server[stream] = now
	return before != now
}

// Trimmed implements [Syncer].
func (r *RemoteSyncer) Trimmed(ctx context.Context, stream string) error {
	return r.request(ctx, api.LogSyncRequest{Stream: stream, Trimmed: true})
}

// request retries while there is no reply or the receiver is stopping, because such a sync may be repeated. A sync that
// ran and failed may not, so its error is returned.
func (r *RemoteSyncer) request(ctx context.Context, request api.LogSyncRequest) error {
	ctx, cancel := context.WithTimeout(ctx, remoteSyncTimeout)
	defer cancel()
	for {
		err := r.requestOnce(ctx, request)
		code := fault.CodeOf(err)
		if err == nil || ctx.Err() != nil || code != fault.Timeout && code != fault.NotReady {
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
	_, err := rpc.Call[api.Nothing](ctx, r.nc, api.LogSync, request)
	return err
}

// SetSyncer replaces the connection's syncer. It is called once, before the bus is used.
func (b *Bus) SetSyncer(s Syncer) { b.syncer = s }
