package natsd

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"
	_ "unsafe" // for go:linkname

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/base/wait"
)

const (
	diskProbeFile     = "pulse"
	diskProbeInterval = time.Second
	// hangTimeout is longer than an election: waiting for a briefly slow disk costs less than one.
	hangTimeout = 4 * time.Second
)

// raftGroup returns the server's member of a group, or nil. The server's exported methods would wait for the stream's
// lock.
//
//go:linkname raftGroup github.com/nats-io/nats-server/v2/server.(*Server).lookupRaftNode
func raftGroup(s *server.Server, name string) server.RaftNode

// resignOnHang gives up all leadership whenever the disk hangs, until ctx ends. A leader whose stream waits for the
// disk answers no request, yet its heartbeats continue and prevent an election.
func (m *Member) resignOnHang(ctx context.Context, limit time.Duration) {
	for wait.Sleep(ctx, diskProbeInterval) {
		hang := time.AfterFunc(limit, func() {
			m.cfg.Log.Error("the disk of this node hangs: others are to lead its streams", "for", limit.String())
			m.resign()
		})
		back := make(chan struct{})
		go func() { // a stop does not wait for the disk
			defer close(back)
			_ = m.probeDisk() // a disk that fails does not hang
		}()
		select {
		case <-back:
		case <-ctx.Done():
		}
		hang.Stop()
	}
}

// probeDisk writes and syncs one byte.
func (m *Member) probeDisk() error {
	f, err := os.OpenFile(filepath.Join(m.cfg.Dir, diskProbeFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write([]byte{0})
	return errors.Join(err, m.cfg.fsync()(f), f.Close())
}

// resign steps down in every group. Where that waits for the disk too, it holds the lock that heartbeats need.
func (m *Member) resign() {
	groups, _ := os.ReadDir(filepath.Join(m.cfg.Dir, server.JetStreamStoreDir, "SYS", "_js_")) // none before the first start
	for _, name := range groups {
		if group := raftGroup(m.server, name.Name()); group != nil {
			go func() { _ = group.StepDown() }() // it fails if another server leads
		}
	}
}
