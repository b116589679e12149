package natsd

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/wait"
)

const (
	storeCheckInterval = 5 * time.Second
	// reviveDelay is the time between two revivals, so that a permanently failing disk does not cause constant elections.
	reviveDelay = 30 * time.Second
)

// storeFault returns why this server has stopped storing. When its disk is full it shuts JetStream down; after another
// failed write the affected group stalls. Neither ends by itself. Having no leader or lagging is no fault, because the
// other servers resolve that.
func (m *Member) storeFault() error {
	if m.voter.currentStatus().Withheld {
		return nil
	}
	if !m.server.JetStreamEnabled() {
		return errors.New("JetStream has shut down, as it does when its disk is full")
	}
	for _, e := range m.server.Healthz(&server.HealthzOptions{Details: true}).Errors {
		for _, sign := range []string{"write error", "apply error"} {
			if strings.Contains(e.Error, sign) {
				return errors.New(e.Error)
			}
		}
	}
	return nil
}

// reviveOnFault restarts JetStream after a fault, once the disk has space. JetStream then reads back the disk and gets
// the rest from the other servers. The server's clients stay connected, and the others serve them meanwhile.
func (m *Member) reviveOnFault(ctx context.Context) {
	logged := false
	for wait.Sleep(ctx, storeCheckInterval) {
		cause := m.storeFault()
		if cause == nil {
			logged = false
			continue
		}
		if !logged {
			m.cfg.Log.Error("this node stores no streams until its disk has room and works", "error", cause)
			logged = true
		}
		if diskspace.Watch(m.cfg.Dir).CheckLog(diskspace.Recovery) != nil {
			continue
		}
		if err := m.revive(ctx); err != nil {
			m.cfg.Log.Error("this node cannot store streams yet", "error", err)
		} else {
			m.cfg.Log.Info("this node stores streams again")
		}
		wait.Sleep(ctx, reviveDelay) // the loop condition checks ctx
	}
}

func (m *Member) revive(ctx context.Context) error {
	m.voter.switching.Lock()
	defer m.voter.switching.Unlock()
	if m.voter.currentStatus().Withheld {
		return errors.New("this node does not vote now")
	}
	if err := m.stopJetStream(ctx); err != nil {
		return err
	}
	return m.startJetStream()
}

func (m *Member) stopJetStream(ctx context.Context) error {
	if err := m.server.ShutdownJetStream(); err != nil {
		return err
	}
	// A shutdown that the server began by itself may still be in progress. It stops its Raft groups last.
	for over := false; !over; {
		over = m.server.JetStreamConfig() == nil && m.meta().ID == ""
		if !wait.Sleep(ctx, pollInterval) {
			return ctx.Err()
		}
	}
	return nil
}

func (m *Member) startJetStream() error {
	if err := checkStore(m.cfg); err != nil {
		return err
	}
	var enabling error
	err := openPinned(m.server, m.cfg, func() {
		enabling = m.server.EnableJetStream(&server.JetStreamConfig{
			StoreDir: m.cfg.Dir, MaxStore: storeUnlimited, MaxMemory: memoryMax, SyncInterval: lazySyncInterval, SyncAlways: true, Strict: true,
		})
	})
	if err = errors.Join(err, enabling); err != nil {
		return errors.Join(err, m.server.ShutdownJetStream()) // stops the parts that did start
	}
	return nil
}
