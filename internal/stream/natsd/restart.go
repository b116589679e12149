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

// startRestarter starts a goroutine that restarts a single server after a full disk has frozen a stream. JetStream
// stores nothing more in such a stream until it restarts. Tidemark normally refuses writes before the disk is full, but
// it cannot see every quota, and another program may fill the disk first.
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
	case <-s.cfg.frozen: // drop a signal from another stream of the old server, which would cause a second restart
	default:
	}
	return s.listenAgain(ctx, s.cfg)
}

// listenAgain starts a new NATS server at the address of the previous one, which has been shut down.
//
// A whole new server is needed because it is not safe to start JetStream inside a running server. Until JetStream has
// opened all streams, it acts as a single server, even in a cluster: it tells clients that the unopened streams do not
// exist, and reports an outdated state for the opened ones. A new server accepts clients only after that phase.
func (s *Server) listenAgain(ctx context.Context, cfg Config) error {
	cfg.Listen = s.address
	next, err := listen(ctx, cfg, s.own, s.auth)
	if err == nil {
		s.server.Store(next)
	}
	return err
}

// probeSpace tests whether the disk really has space again: it writes and syncs a file larger than a stream's block
// file, and removes it.
func probeSpace(dir string) error {
	name := filepath.Join(dir, spaceProbeName)
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	// The bytes are random, because a file system that compresses would need almost no space for zeroes.
	if _, err = io.CopyN(file, rand.Reader, diskspace.FileSizeMin); err == nil {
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

// storeFault returns why this cluster member has stopped storing messages or cannot rely on its store, or nil if there
// is no such fault. The server shuts JetStream down when its disk is full, and after any other failed write the
// affected Raft group stalls. Neither state ends without a restart. Lagging or having no leader is not a fault, because
// the other servers resolve that.
func (m *Member) storeFault() error {
	if m.voter.currentStatus().Withheld {
		return nil
	}
	if !m.srv().JetStreamEnabled() {
		return errors.New("JetStream has shut down, as it does when its disk is full")
	}
	// A store with invalid or deleted files is restarted at once only if it loses writes (urgent). Otherwise the restart
	// waits until the other members have a quorum without this one.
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

// reviveOnFault watches for a fault that has stopped this member from storing messages, until ctx ends. Once the disk
// has space, it restarts the server. JetStream then reads its streams back from the disk, and gets the rest from the
// other servers. Until the restart, the server's clients stay connected, and the other servers answer their requests.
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

// revive stops JetStream after a storage fault, inspects the store, and restarts the server. If the store may have lost
// acknowledged records, revive leaves JetStream off and returns an error. The member then withholds its Raft vote until
// the other members' reports allow it to vote.
func (m *Member) revive(ctx context.Context) error {
	m.voter.switching.Lock()
	defer m.voter.switching.Unlock()
	if m.voter.currentStatus().Withheld {
		return errors.New("this node does not vote now")
	}
	if err := m.stopJetStream(ctx); err != nil {
		return err
	}

	// If the running server's store was found to be unreliable, the inspection reads every block file.
	unsound := m.unsound.Load() != nil
	found, err := inspectStore(m.cfg, unsound)
	if err != nil {
		return err
	}
	m.unsound.Store(nil)

	// If the only fault was a failed write, a torn record is that very write. It was never acknowledged, so nothing is lost.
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

// startJetStream restarts the member's server with JetStream on. It checks the store first, because the files may have
// changed while the member ran without JetStream.
func (m *Member) startJetStream(ctx context.Context) error {
	if err := m.cfg.store().Check(); err != nil {
		return err
	}
	return m.reopen(ctx)
}

// reopen replaces the member's server, whose JetStream is off, with one that runs JetStream. If that fails, it returns
// the error. A member that has already joined the cluster then gets a server without JetStream again.
func (m *Member) reopen(ctx context.Context) error {
	cfg := m.server.cfg
	cfg.withheld = false
	err := m.replaceServer(ctx, cfg)
	if err == nil {
		return nil
	}

	// The node's services and the exchange of status with the other members need a server, even without JetStream. If
	// the member has not joined the cluster yet, the error ends the process instead.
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

// replaceServer shuts the member's server down, starts a new one with cfg, and waits until that listens for the other
// nodes.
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

// raftGroup returns the server's member of a Raft group, or nil. It links to an unexported method of the server,
// because the exported ones would wait for the stream's lock.
//
//go:linkname raftGroup github.com/nats-io/nats-server/v2/server.(*Server).lookupRaftNode
func raftGroup(s *server.Server, name string) server.RaftNode

// resignOnHang writes to the disk periodically, until ctx ends. Whenever a write takes longer than limit, it gives up
// the leadership of all Raft groups. A leader whose disk hangs answers no requests, yet its heartbeats continue, so the
// other servers would never elect a new leader.
func (m *Member) resignOnHang(ctx context.Context, limit time.Duration) {
	for wait.Sleep(ctx, diskProbeInterval) {
		hang := time.AfterFunc(limit, func() {
			m.cfg.Log.Error("the disk of this node hangs: others are to lead its streams", "for", limit.String())
			m.resign()
		})
		probed := make(chan struct{})
		// The probe has its own goroutine, so that this loop can end with ctx even while the disk hangs.
		go func() {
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

// resign makes this server step down in every Raft group, without waiting. A step-down may itself block on the hanging
// disk. It then holds the lock that heartbeats need, so the heartbeats stop, and the other servers elect a leader
// anyway.
func (m *Member) resign() {
	groups, _ := os.ReadDir(jsfile.RaftFolder(m.cfg.Dir)) // none before the first start
	for _, name := range groups {
		if group := raftGroup(m.srv(), name.Name()); group != nil {
			go func() { _ = group.StepDown() }() // it fails if another server leads
		}
	}
}
