package softmaster

import (
	"context"
	"errors"
	"hash/fnv"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/softlog"
	"tidemark/services/replayer/internal/async"
	"tidemark/services/replayer/internal/config"
)

// orphanRetryInterval replaces the backoff for a directory that no longer exists at the site.
const orphanRetryInterval = time.Minute

var errOrphan = errors.New("the site does not have their directory any more")

// deliver sends the log's writes to the directory's current owner until ctx ends.
func (w *worker) deliver(ctx context.Context, l *softlog.Log) {
	node, id := w.cfg.Service.Node, fnv.New64a()
	_, _ = id.Write([]byte(node.Name + " " + node.DataID)) // writing to a hash never fails
	delay := config.RetryBackoffMin
	courier := softlog.Courier{
		Log: l, Conn: w.cfg.Service.Bus.Conn(), Directory: w.id,
		Request: api.AttachRequest{Client: events.ClientID(id.Sum64() | 1), Name: "soft master at " + node.Name, Incarnation: node.Incarnation},
		Settled: func(refused bool) {
			w.mu.Lock()
			defer w.mu.Unlock()
			if w.err, delay = nil, config.RetryBackoffMin; refused {
				w.refused++
			}
			async.Signal(w.settled)
		},
	}
	// Make the first visit even with nothing to deliver: the owner may still wait for an earlier process.
	for ctx.Err() == nil {
		err := courier.Visit(ctx)
		if err == nil {
			l.AwaitUndelivered(ctx)
			continue
		}
		if writes, _ := l.Undelivered(); writes > 0 && ctx.Err() == nil {
			if !w.cfg.Directories.Clustered(w.id) {
				err = errOrphan
			}
			w.recordError(err)
		} else if !w.cfg.assigned(w.id) {
			l.AwaitUndelivered(ctx)
		}
		if delay = wait.Delay(delay, retryBackoffMax, 1); !w.cfg.Directories.Clustered(w.id) {
			delay = orphanRetryInterval
		}
		wait.Sleep(ctx, wait.Jitter(delay))
	}
}
