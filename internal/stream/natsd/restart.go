package natsd

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"path/filepath"
	"time"
	_ "unsafe" // for go:linkname

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/natsd/jsfile"
)

const (
	// spaceCheckInterval is how often a server with a frozen stream checks whether its disk has space again.
	spaceCheckInterval = time.Second
	// restartDelay is the time between two restarts, each of which interrupts all directories.
	restartDelay = 5 * time.Second
	// spaceProbeName is the file with which the server tests its disk.
	spaceProbeName = "room-probe"
)

// startRestarter starts a goroutine that restarts a single server after a full disk has frozen a stream. Admission
// control normally keeps JetStream from a failed write, but it cannot see every quota, and another program may fill the
// disk first.
func (s *Server) startRestarter(ctx context.Context) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan struct{})
	s.stopRestarter = func() { cancel(); <-done }
	go func() {
		defer close(done)
		for {
			if !wait.Receive(ctx, s.cfg.frozen) {
				return
			}
			s.cfg.Log.Error("a stream is frozen until the disk has room; the NATS server then restarts by itself", "folder", s.cfg.Dir)
			s.restartWhenSpaceFree(ctx)
			wait.Sleep(ctx, restartDelay)
		}
	}()
}

// restartWhenSpaceFree replaces the server by a new one once its disk has space.
func (s *Server) restartWhenSpaceFree(ctx context.Context) {
	cfg := s.cfg
	disks := diskspace.Watch(cfg.Dir)
	for wait.Sleep(ctx, spaceCheckInterval) {
		if disks.CheckLog(diskspace.Release) != nil || probeSpace(cfg.Dir) != nil {
			continue
		}
		err := s.restart(ctx)
		if err == nil {
			cfg.Log.Info("the NATS server was restarted, and stores messages again")
			return
		}
		cfg.Log.Error("the NATS server cannot be restarted yet", "error", err)
		wait.Sleep(ctx, restartDelay)
	}
}

// restart replaces a single server by a new one, which reads its streams back from the disk.
func (s *Server) restart(ctx context.Context) error {
	shutDown(s.srv())
	if err := s.cfg.store().Check(); err != nil {
		return err
	}
	select {
	case <-s.cfg.frozen: // signalled by other streams of the old server
	default:
	}
	return s.listenAgain(ctx, s.cfg)
}

// listenAgain starts a new server in the place of one that was shut down.
//
// JetStream is never started in a running server. Until it has opened all streams it acts as a single server, also in a
// cluster: it tells every client that the rest do not exist, and gives the old state of those that it has opened. A new
// server listens only after that.
func (s *Server) listenAgain(ctx context.Context, cfg Config) error {
	cfg.Listen = s.address
	next, err := listen(ctx, cfg, s.own, s.auth)
	if err == nil {
		s.server.Store(next)
	}
	return err
}

// probeSpace writes a file larger than a stream's block, and removes it again.
func probeSpace(dir string) error {
	name := filepath.Join(dir, spaceProbeName)
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if _, err = io.CopyN(file, rand.Reader, diskspace.FileSizeMin); err == nil { // zeroes may be compressed
		err = file.Sync()
	}
	return errors.Join(err, file.Close(), os.Remove(name))
}

const (
	storeCheckInterval = 5 * time.Second
	// reviveDelay is the time between two revivals, so that a permanently failing disk does not cause constant elections,
	// or keep disconnecting the clients.
	reviveDelay = 30 * time.Second
)

// unsoundStore is a fault of its store with which a server would go on.
type unsoundStore struct {
	why string
	// urgent is set if the server acknowledges writes that it does not keep. Otherwise its vote is worth more than its
	// repair, until a majority votes without it.
	urgent bool
}

// storeFault returns why this server has stopped storing, or nil. When its disk is full it shuts JetStream down; after
// another failed write the affected group stalls. Neither ends by itself. Having no leader or lagging is no fault,
// because the other servers resolve that.
func (m *Member) storeFault() error {
	if m.voter.currentStatus().Withheld {
		return nil
	}
	if !m.srv().JetStreamEnabled() {
		return errors.New("JetStream has shut down, as it does when its disk is full")
	}
	if u := m.unsound.Load(); u != nil && (u.urgent || m.voter.dispensable()) {
		return errors.New(u.why)
	}
	for _, e := range m.srv().Healthz(&server.HealthzOptions{Details: true}).Errors {
		if jsfile.StoppedStoring(e.Error) {
			return errors.New(e.Error)
		}
	}
	return nil
}

// reviveOnFault restarts the server after a fault, once the disk has space. JetStream then reads back the disk and gets
// the rest from the other servers. Until then the server's clients stay connected, and the others serve them.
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

	unsound := m.unsound.Load() != nil
	found, err := inspectStore(m.cfg, unsound)
	if err != nil {
		return err
	}
	m.unsound.Store(nil)

	// After a failed write, a torn record is that write, and was not acknowledged.
	onlyFailedWrite := !unsound && found.Damage == ""
	if onlyFailedWrite || !found.Any() {
		return m.reopen(ctx)
	}
	m.voter.withhold(found)
	m.voter.reviewSoon()
	return errors.New(cmp.Or(found.Damage, "a Raft log is missing or incomplete"))
}

// stopJetStream shuts JetStream down, and waits until its Raft groups have stopped. The server keeps running.
func (m *Member) stopJetStream(ctx context.Context) error {
	if err := m.srv().ShutdownJetStream(); err != nil {
		return err
	}
	// A shutdown that the server began by itself may still be in progress. It stops its Raft groups last.
	for stopped := false; !stopped; {
		stopped = m.srv().JetStreamConfig() == nil && m.meta().ID == ""
		if !wait.Sleep(ctx, pollInterval) {
			return ctx.Err()
		}
	}
	return nil
}

// startJetStream checks the store, which may have changed while the member waited, and opens it.
func (m *Member) startJetStream(ctx context.Context) error {
	if err := m.cfg.store().Check(); err != nil {
		return err
	}
	return m.reopen(ctx)
}

// reopen replaces the server, whose JetStream is off, by one that runs JetStream. After an error it runs one without.
func (m *Member) reopen(ctx context.Context) error {
	cfg := m.server.cfg
	cfg.withheld = false
	err := m.replaceServer(ctx, cfg)
	if err == nil {
		return nil
	}

	// The roll calls need a server, and so do the node's services. Before admission the error ends the process.
	cfg.withheld = true
	for m.voter.wasAdmitted() && ctx.Err() == nil {
		failure := m.replaceServer(ctx, cfg)
		if failure == nil {
			break
		}
		m.cfg.Log.Error("the NATS server cannot be restarted yet", "error", failure)
		wait.Sleep(ctx, restartDelay)
	}
	return err
}

func (m *Member) replaceServer(ctx context.Context, cfg Config) error {
	shutDown(m.srv())
	if err := cmp.Or(ctx.Err(), awaitAddress(ctx, cfg.Cluster.Listen, otherNodes)); err != nil {
		return err
	}
	if err := m.server.listenAgain(ctx, cfg); err != nil {
		return err
	}
	return m.awaitRouteListener()
}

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
		probed := make(chan struct{})
		go func() { // a stop does not wait for the disk
			defer close(probed)
			_ = m.probeDisk() // only a hang matters here
		}()
		wait.Receive(ctx, probed)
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
	return errors.Join(err, m.cfg.store().Fsync(f), f.Close())
}

// resign steps down in every Raft group. A step-down that blocks on the disk holds the lock that heartbeats need, so
// the others elect a leader either way.
func (m *Member) resign() {
	groups, _ := os.ReadDir(jsfile.RaftFolder(m.cfg.Dir)) // none before the first start
	for _, name := range groups {
		if group := raftGroup(m.srv(), name.Name()); group != nil {
			go func() { _ = group.StepDown() }() // it fails if another server leads
		}
	}
}
