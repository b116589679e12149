// Package softmaster runs soft masters: standbys whose exports accept writes into a log (package softlog), from which
// the writes are delivered to the owner.
//
// The log belongs to the service, not to the seat. A node that was cut off is presumed dead and later gets its seat
// again, and its NBD sessions wait for that. A node that is no longer the soft master delivers the remaining writes,
// even after a restart, and then deletes the log.
package softmaster

import (
	"cmp"
	"context"
	"errors"
	"hash/fnv"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/services/replayer/internal/async"
	"tidemark/services/replayer/internal/config"
	"tidemark/services/replayer/softlog"
)

const (
	// logBytesDefault limits a soft master's log if journals have no limit.
	logBytesDefault = 16 << 30
	// retryBackoffMax is the longest pause between attempts to deliver writes to the owner.
	retryBackoffMax = 2 * time.Second
)

// Manager runs one soft log for each directory that has this node as its soft master, or still has undelivered writes
// here.
type Manager struct {
	cfg *Config

	mu      sync.Mutex
	workers map[events.DirectoryID]*worker
	listErr error // why the logs on disk could not be listed
}

// Config is what a [Manager] needs.
type Config struct {
	Service     *host.Service
	Directories *config.Directories
	Timeouts    *config.Timeouts
	BytesMax    int64 // of each log; zero means a default
	Background  async.Background
	// Served returns the node's copy of a directory, or why it is not served.
	Served func(events.DirectoryID) (*host.Copy, error)
}

// New returns a manager that has no log open yet.
func New(c Config) *Manager {
	c.BytesMax = cmp.Or(c.BytesMax, logBytesDefault)
	return &Manager{cfg: &c, workers: map[events.DirectoryID]*worker{}}
}

// worker maintains the log of one directory.
type worker struct {
	cfg     *Config
	id      events.DirectoryID
	log     *slog.Logger
	settled chan struct{} // signalled when outcomes were stored

	mu      sync.Mutex
	open    *softlog.Log // nil while the log is closed
	err     error        // why the log is not open or not delivered
	refused uint64
}

// assigned reports whether this node is the directory's soft master.
func (c *Config) assigned(id events.DirectoryID) bool {
	return c.Directories.IsSoftMaster(id, c.Service.Node.Name)
}

// Resume starts a worker for each log in the data folder. If the disk fails, it retries in the background and blocks
// nothing else.
func (s *Manager) Resume(ctx context.Context) {
	names, err := s.cfg.Service.FS.ReadDir(s.cfg.Service.Node.SoftDir(""))
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if err != nil {
		s.cfg.Service.Log.Error("the logs of soft masters cannot be listed, and are not delivered meanwhile", "error", err)
		s.cfg.Background.Go(func() {
			if wait.Sleep(ctx, s.cfg.Timeouts.ReopenBackoff) {
				s.Resume(ctx)
			}
		})
	}
	for _, name := range names {
		if events.Token(name) == name { // any other name is no directory's ID
			s.ensureWorker(events.DirectoryID(name))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.listErr = err
}

// Start starts the worker of a directory's log, unless it is running.
func (s *Manager) Start(id events.DirectoryID) { s.ensureWorker(id) }

// ensureWorker returns the worker of a directory's log, and starts it if needed.
func (s *Manager) ensureWorker(id events.DirectoryID) *worker {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.workers[id] == nil {
		log := s.cfg.Service.Log.With("soft_log", s.cfg.Service.Node.SoftDir(id))
		w := &worker{cfg: s.cfg, id: id, log: log, settled: make(chan struct{}, 1)}
		s.workers[id] = w
		s.cfg.Background.Go(func() { w.run(s.cfg.Background.Context(), s.forget) })
	}
	return s.workers[id]
}

// forget removes a directory's worker, whose log is empty, and returns true. If the node has become the directory's
// soft master again, it keeps the worker and returns false.
func (s *Manager) forget(id events.DirectoryID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cfg.assigned(id) {
		return false
	}
	delete(s.workers, id)
	return true
}

// run keeps a soft master's log of writes open, and delivers the writes to the directory's owner. It returns when ctx
// ends, or when all writes are delivered and forget confirms that this node is no longer the soft master. The log's
// files are deleted when it is closed with no write left in it.
func (w *worker) run(ctx context.Context, forget func(events.DirectoryID) bool) {
	service := w.cfg.Service
	for ctx.Err() == nil {
		l, err := softlog.Open(service.FS, service.Node.SoftDir(w.id), w.cfg.BytesMax, w.log)
		if err != nil {
			w.recordError(err)
			wait.Sleep(ctx, w.cfg.Timeouts.ReopenBackoff)
			continue
		}
		w.serve(ctx, l)
		// A session may have written between the last check and the close.
		if writes, _ := l.Undelivered(); writes == 0 && forget(w.id) {
			return
		}
	}
}

// serve delivers the writes in the soft master's log l to the owner, and drops them from the log once the local copy
// has them. When ctx ends, or the node is no longer the soft master and has delivered everything, it closes l.
func (w *worker) serve(ctx context.Context, l *softlog.Log) {
	w.setLog(l)
	delivering, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { w.deliver(delivering, l) })
	w.retire(ctx, l)
	// Give the last delivery time to end by itself. If its connection were cut, the owner would continue to list this
	// soft master as a client that is away.
	wait.Sleep(ctx, retryBackoffMax)
	stop()
	running.Wait()
	w.setLog(nil)
	if err := l.Close(); err != nil {
		w.recordError(err)
	}
}

// retire removes writes from the log once the copy has applied them. It returns when ctx ends, or when all writes are
// delivered and the node is no longer the soft master.
func (w *worker) retire(ctx context.Context, l *softlog.Log) {
	for ctx.Err() == nil {
		changed := w.cfg.Directories.Changed()
		if !w.cfg.assigned(w.id) {
			l.EndSessions()
			writes, _ := l.Undelivered()
			// No session reads through the log any more, so delivered writes need not wait until the copy has them.
			l.Retire(applier.Everything)
			if writes == 0 {
				return
			}
		} else if awaited, waits := l.Awaited(); waits {
			l.Retire(w.awaitApplied(ctx, awaited))
			wait.Wake(w.settled)
		}
		if err := l.Trim(); err != nil {
			w.recordError(err)
		}
		select {
		case <-w.settled:
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// awaitApplied waits until the node's copy has applied position, and returns how far the copy has applied by then. If
// the copy is not served or does not get there, it returns zero, but only after the full timeout, so that the caller
// does not spin.
func (w *worker) awaitApplied(ctx context.Context, position events.Position) events.Position {
	ctx, cancel := context.WithTimeout(ctx, retryBackoffMax)
	defer cancel()
	own, err := w.cfg.Served(w.id)
	if err == nil && own.Applier.AwaitApplied(ctx, position) == nil {
		return own.Store.Applied().Position
	}
	<-ctx.Done()
	return 0
}

func (w *worker) setLog(l *softlog.Log) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.open = l
	w.err = nil
}

// recordError records why the log is not open or not delivered. It logs only the first error in a row.
func (w *worker) recordError(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil {
		w.log.Warn("the writes of the soft master stay at this node for now", "error", err)
	}
	w.err = err
}

func (w *worker) current() (*softlog.Log, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.open, w.err
}

func (w *worker) status() api.SoftLog {
	w.mu.Lock()
	defer w.mu.Unlock()
	node := w.cfg.Service.Node
	s := api.SoftLog{Directory: w.id, Folder: node.SoftDir(w.id), Node: node.Name, Unknown: w.open == nil, Refused: w.refused}
	if w.open != nil {
		s.Writes, s.Bytes = w.open.Undelivered()
	}
	if w.err != nil {
		s.Error = w.err.Error()
	}
	return s
}

// Logs describes all logs of the node.
func (s *Manager) Logs() (all []api.SoftLog) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(s.workers)) {
		all = append(all, s.workers[id].status())
	}
	if node := s.cfg.Service.Node; s.listErr != nil {
		all = append(all, api.SoftLog{Folder: node.SoftDir(""), Node: node.Name, Unknown: true, Error: s.listErr.Error()})
	}
	return all
}

// orphanRetryInterval replaces the backoff for a directory that no longer exists at the site.
const orphanRetryInterval = time.Minute

var errOrphan = errors.New("their directory no longer exists at this site")

// deliver sends the log's writes to the directory's current owner until ctx ends.
func (w *worker) deliver(ctx context.Context, l *softlog.Log) {
	// The client's ID is a hash of the node, so it is the same after a restart. Its lowest bit keeps it from being zero.
	node := w.cfg.Service.Node
	hash := fnv.New64a()
	_, _ = hash.Write([]byte(node.Name + " " + node.DataID)) // writing to a hash never fails
	client := events.ClientID(hash.Sum64() | 1)

	delay := config.RetryBackoffMin
	deliverer := softlog.Deliverer{
		Log: l, Conn: w.cfg.Service.Bus.Conn(), Directory: w.id,
		Request: api.AttachRequest{Client: client, Name: api.SoftMasterPrefix + node.Name, Incarnation: node.Incarnation},
		Settled: func(refused bool) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.err = nil
			delay = config.RetryBackoffMin
			if refused {
				w.refused++
			}
			wait.Wake(w.settled)
		},
	}
	// Contact the owner once even with nothing to deliver. An earlier process of this node had the same client ID, and
	// the owner may still be waiting for that client to return.
	for ctx.Err() == nil {
		err := deliverer.Deliver(ctx)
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
		delay = wait.Delay(delay, retryBackoffMax, 1)
		if !w.cfg.Directories.Clustered(w.id) {
			delay = orphanRetryInterval
		}
		wait.Sleep(ctx, wait.Jitter(delay))
	}
}

// pollInterval is how often a waiting request checks whether the copy is served again.
const pollInterval = 20 * time.Millisecond

// Export opens a device for image whose writes go to the directory's log. It waits until the log is open and no
// longer shows a write that the owner has refused.
func (s *Manager) Export(ctx context.Context, id events.DirectoryID, info nbd.Info, image *store.Image, r *store.Store) (nbd.Device, error) {
	for {
		l, err := s.ensureWorker(id).current()
		switch {
		case l != nil:
			info.ReadOnly = image.ReadOnly()
			base := baseImage{cfg: s.cfg, directory: id, id: image.ID(), log: l}
			device, err := l.Export(ctx, info, image, base, r.Applied().Position, r.Clients().Cleared(image.ID()))
			if !errors.Is(err, softlog.ErrLagging) || !wait.Sleep(ctx, pollInterval) {
				return device, err
			}
		case err != nil:
			// The log is not open. The copy is not served without it, because only the log may have some acknowledged
			// writes.
			notServed := fault.New(fault.NotReady, "image %s is not served at its soft master: %v", info.Name, err)
			return nil, errors.Join(notServed, nbd.ErrWithheld)
		case !wait.Sleep(ctx, pollInterval):
			return nil, fault.New(fault.NotReady, "the soft master's log of %s is being opened", info.Name)
		}
	}
}

// baseImage resolves an image in the currently served copy, so that a session survives a reopening.
type baseImage struct {
	cfg       *Config
	directory events.DirectoryID
	id        events.ImageID
	log       *softlog.Log
}

// Use implements [softlog.Image]. It waits up to Timeouts.Reseat for a copy that is not served, or is closed meanwhile.
func (i baseImage) Use(ctx context.Context, f func(softlog.Base) error) error {
	began := time.Now()
	for {
		if !i.cfg.assigned(i.directory) {
			return softlog.ErrRevoked
		}
		own, err := i.cfg.Served(i.directory)
		if err == nil {
			err = own.Repairs.Read(ctx, func() error { return i.useIn(own.Store, f) })
			if err == nil || !wait.Fired(own.Ended()) {
				return err
			}
		}
		if time.Since(began) > i.cfg.Timeouts.Reseat || !wait.Sleep(ctx, pollInterval) {
			return err
		}
	}
}

// useIn calls f with the image in the store r. It first drops from the soft master's log the writes that r has applied.
func (i baseImage) useIn(r *store.Store, f func(softlog.Base) error) error {
	image, ok := r.Image(i.id)
	if !ok {
		return fault.New(fault.NotFound, "the image was removed")
	}
	if err := image.CheckContent(); err != nil {
		return err
	}
	// Reads prefer the log to the store. So an applied write that stayed in the log could hide a later write of another
	// client.
	i.log.Retire(r.Applied().Position)
	return f(image)
}

// Admits implements [softlog.Image]. It refuses writes to a read-only image. It also refuses them when the disk is down
// to its reserve, which is left for the NATS server and the copies.
func (i baseImage) Admits(base softlog.Base) error {
	if base.ReadOnly() {
		return fault.New(fault.ReadOnly, "the image has the feature %s", events.FeatureReadOnly)
	}
	if err := i.cfg.Service.Space.Check(diskspace.Data); err != nil {
		return fault.New(fault.NoSpace, "%w", err)
	}
	return nil
}
