package replayer

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
	"tidemark/internal/store/softlog"
)

const (
	// softBytes bounds a soft master's log where journals have no bound.
	softBytes = 16 << 30
	// softRetry is how long at most a soft master with undelivered writes waits before it tries the owner again.
	softRetry = 2 * time.Second
)

// softMasters are the logs that this node keeps as the soft master of directories, or kept and still delivers.
type softMasters struct {
	cfg *softConfig

	mu       sync.Mutex
	running  map[events.DirectoryID]*softMaster
	unlisted error // why the logs on disk could not be listed
}

// Config is what a [Manager] needs.
type softConfig struct {
	shared     *host.Service
	configured *configured
	timeouts   *Timeouts
	limit      int64 // of each log; zero means a default
	background background
	// Served returns the node's copy of a directory, or why it is not served.
	served func(events.DirectoryID) (*host.Copy, error)
}

// New returns a manager that has no log open yet.
func newSoftMasters(c softConfig) *softMasters {
	c.limit = cmp.Or(c.limit, softBytes)
	return &softMasters{cfg: &c, running: map[events.DirectoryID]*softMaster{}}
}

// softMaster looks after the log of one directory.
type softMaster struct {
	cfg     *softConfig
	id      events.DirectoryID
	log     *slog.Logger
	settled chan struct{} // signalled when outcomes were stored

	mu      sync.Mutex
	open    *softlog.Log // nil while it is not
	err     error        // why it is not open, or not delivered
	refused uint64
}

// wanted reports whether this node is the directory's soft master.
func (c *softConfig) wanted(id events.DirectoryID) bool {
	return c.configured.writtenAt(id, c.shared.Node.Name)
}

// resume takes up the logs that the data folder has. A disk that fails now is asked again, and stops nothing else.
func (s *softMasters) resume(ctx context.Context) {
	names, err := s.cfg.shared.FS.ReadDir(s.cfg.shared.Node.SoftDir(""))
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if err != nil {
		s.cfg.shared.Log.Error("the logs of soft masters cannot be listed, and are not delivered meanwhile", "error", err)
		s.cfg.background.Go(func() {
			if wait.Sleep(ctx, s.cfg.timeouts.ReopenBackoff) {
				s.resume(ctx)
			}
		})
	}
	for _, name := range names {
		if id := events.DirectoryID(name); events.Token(name) == name {
			s.start(id)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unlisted = err
}

// start returns who looks after a directory's log, from now on if nobody did.
func (s *softMasters) start(id events.DirectoryID) *softMaster {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running[id] == nil {
		m := &softMaster{cfg: s.cfg, id: id, log: s.cfg.shared.Log.With("soft_log", s.cfg.shared.Node.SoftDir(id)), settled: make(chan struct{}, 1)}
		s.running[id] = m
		s.cfg.background.Go(func() { m.run(s.cfg.background.Context(), s.forget) })
	}
	return s.running[id]
}

// forget lets go of an empty log, unless it is wanted again.
func (s *softMasters) forget(id events.DirectoryID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cfg.wanted(id) {
		return false
	}
	delete(s.running, id)
	return true
}

// run keeps the log open and delivers it, until ctx ends or nothing is left to do.
func (m *softMaster) run(ctx context.Context, forget func(events.DirectoryID) bool) {
	shared := m.cfg.shared
	for ctx.Err() == nil {
		l, err := softlog.Open(shared.FS, shared.Node.SoftDir(m.id), m.cfg.limit, m.log)
		if err != nil {
			m.trouble(err)
			wait.Sleep(ctx, m.cfg.timeouts.ReopenBackoff)
			continue
		}
		m.live(ctx, l)
		// A session may have come between the last look and the closing.
		if writes, _ := l.Undelivered(); writes == 0 && forget(m.id) {
			return
		}
	}
}

func (m *softMaster) live(ctx context.Context, l *softlog.Log) {
	m.became(l)
	delivering, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { m.deliver(delivering, l) })
	m.retire(ctx, l)
	wait.Sleep(ctx, softRetry) // for the last visit to end: the owner would go on listing a client that is away
	stop()
	running.Wait()
	m.became(nil)
	if err := l.Close(); err != nil {
		m.trouble(err)
	}
}

// retire has the log give up what the copy shows, until ctx ends or the log is empty and not wanted.
func (m *softMaster) retire(ctx context.Context, l *softlog.Log) {
	for ctx.Err() == nil {
		changed := m.cfg.configured.changes()
		if !m.cfg.wanted(m.id) {
			l.EndSessions()
			writes, _ := l.Undelivered()
			if l.Retire(applier.Everything); writes == 0 {
				return
			}
		} else if awaited, waits := l.Awaited(); waits {
			l.Retire(m.awaitApplied(ctx, awaited))
			signal(m.settled)
		}
		if err := l.Trim(); err != nil {
			m.trouble(err)
		}
		select {
		case <-m.settled:
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// awaitApplied returns how far the copy has applied, when that is up to a position or some time has passed.
func (m *softMaster) awaitApplied(ctx context.Context, position events.Position) events.Position {
	ctx, cancel := context.WithTimeout(ctx, softRetry)
	defer cancel()
	own, err := m.cfg.served(m.id)
	if err == nil && own.Tail.AwaitApplied(ctx, position) == nil {
		return own.Replica.Applied().Position
	}
	<-ctx.Done()
	return 0
}

func (m *softMaster) became(l *softlog.Log) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.open, m.err = l, nil
}

// trouble notes why the log is not open, or not delivered. The first of a row is logged.
func (m *softMaster) trouble(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.err == nil {
		m.log.Warn("the writes of the soft master stay at this node for now", "error", err)
	}
	m.err = err
}

func (m *softMaster) opened() (*softlog.Log, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.open, m.err
}

func (m *softMaster) status() api.SoftLog {
	m.mu.Lock()
	defer m.mu.Unlock()
	node := m.cfg.shared.Node
	s := api.SoftLog{Directory: m.id, Folder: node.SoftDir(m.id), Node: node.Name, Unknown: m.open == nil, Refused: m.refused}
	if m.open != nil {
		s.Writes, s.Bytes = m.open.Undelivered()
	}
	if m.err != nil {
		s.Error = m.err.Error()
	}
	return s
}

// logs describes all that the node keeps.
func (s *softMasters) logs() (all []api.SoftLog) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(s.running)) {
		all = append(all, s.running[id].status())
	}
	if node := s.cfg.shared.Node; s.unlisted != nil {
		all = append(all, api.SoftLog{Folder: node.SoftDir(""), Node: node.Name, Unknown: true, Error: s.unlisted.Error()})
	}
	return all
}
