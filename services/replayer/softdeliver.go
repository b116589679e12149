package replayer

import (
	"context"
	"errors"
	"hash/fnv"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/softlog"
)

// orphanRetry takes the place of softRetry for a directory that the site does not know any more.
const orphanRetry = time.Minute

var errOrphan = errors.New("the site does not have their directory any more")

// deliver hands the log's writes to whoever owns the directory, until ctx ends.
func (m *softMaster) deliver(ctx context.Context, l *softlog.Log) {
	node, id := m.cfg.shared.Node, fnv.New64a()
	_, _ = id.Write([]byte(node.Name + " " + node.DataID)) // a hash takes everything
	delay := retryFirst
	courier := softlog.Courier{
		Log: l, Conn: m.cfg.shared.Bus.Conn(), Directory: m.id,
		Request: api.AttachRequest{Client: events.ClientID(id.Sum64() | 1), Name: "soft master at " + node.Name, Incarnation: node.Incarnation},
		Settled: func(refused bool) {
			m.mu.Lock()
			defer m.mu.Unlock()
			if m.err, delay = nil, retryFirst; refused {
				m.refused++
			}
			signal(m.settled)
		},
	}
	// The first visit is made also with nothing to deliver: the owner may still wait for an earlier process.
	for ctx.Err() == nil {
		err := courier.Visit(ctx)
		if err == nil {
			l.AwaitUndelivered(ctx)
			continue
		}
		if writes, _ := l.Undelivered(); writes > 0 && ctx.Err() == nil {
			if !m.cfg.configured.clustered(m.id) {
				err = errOrphan
			}
			m.trouble(err)
		} else if !m.cfg.wanted(m.id) {
			l.AwaitUndelivered(ctx)
		}
		if delay = wait.Delay(delay, softRetry, 1); !m.cfg.configured.clustered(m.id) {
			delay = orphanRetry
		}
		wait.Sleep(ctx, wait.Jitter(delay))
	}
}
