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
	storeLookEvery = 5 * time.Second
	// reviveRest is the time between two revivals: a disk that fails for good is not to keep the others electing.
	reviveRest = 30 * time.Second
)

// storeFault returns why this server has stopped to store. When its disk is full it shuts JetStream down; after
// another failed write the group concerned stands still. Neither ends by itself. That it has no leader or is behind
// is no fault: the others cure that.
func (m *Member) storeFault() error {
	if m.voter.now().Withheld {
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

// keepStoring starts JetStream anew after a fault, once the disk has room. It then reads back what the disk holds
// and gets the rest from the others. The server's clients stay connected, and are served by those meanwhile.
func (m *Member) keepStoring(ctx context.Context) {
	told := false
	for wait.Sleep(ctx, storeLookEvery) {
		cause := m.storeFault()
		if cause == nil {
			told = false
			continue
		}
		if !told {
			m.cfg.Log.Error("this node stores no streams until its disk has room and works", "error", cause)
			told = true
		}
		if diskspace.Watch(m.cfg.Dir).CheckLog(diskspace.Recovery) != nil {
			continue
		}
		if err := m.revive(ctx); err != nil {
			m.cfg.Log.Error("this node cannot store streams yet", "error", err)
		} else {
			m.cfg.Log.Info("this node stores streams again")
		}
		wait.Sleep(ctx, reviveRest) // the loop looks whether ctx has ended
	}
}

func (m *Member) revive(ctx context.Context) error {
	m.voter.switching.Lock()
	defer m.voter.switching.Unlock()
	if m.voter.now().Withheld {
		return errors.New("this node does not vote now")
	}
	if err := m.stopStoring(ctx); err != nil {
		return err
	}
	return m.startStoring()
}

func (m *Member) stopStoring(ctx context.Context) error {
	if err := m.server.ShutdownJetStream(); err != nil {
		return err
	}
	// A shutdown that the server began by itself may still be under way. Its groups are the last that it stops.
	for over := false; !over; {
		over = m.server.JetStreamConfig() == nil && m.meta().ID == ""
		if !wait.Sleep(ctx, tendEvery) {
			return ctx.Err()
		}
	}
	return nil
}

func (m *Member) startStoring() error {
	if err := checkStore(m.cfg); err != nil {
		return err
	}
	var enabling error
	err := openPinned(m.server, m.cfg, func() {
		enabling = m.server.EnableJetStream(&server.JetStreamConfig{
			StoreDir: m.cfg.Dir, MaxStore: storeUnlimited, MaxMemory: memoryMax, SyncInterval: lazySync, SyncAlways: true, Strict: true,
		})
	})
	if err = errors.Join(err, enabling); err != nil {
		return errors.Join(err, m.server.ShutdownJetStream()) // of what was started
	}
	return nil
}
