package freezer

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
)

// Timeouts are the time limits of a [Server].
type Timeouts struct {
	// Hold is the time from a request until its thaw begins at the latest. It leaves the hooks some of the promised 30 s.
	Hold time.Duration
	// Thaw is how long one thaw of a hook may run before it is killed and repeated.
	Thaw time.Duration
	// Order is how long the thaw of a hook waits for that of the next one.
	Order time.Duration
	// Turn is how long a request waits for an earlier freeze of one of its images to be thawed.
	Turn time.Duration
}

// DefaultTimeouts returns the timeouts of production.
func DefaultTimeouts() Timeouts {
	return Timeouts{Hold: 25 * time.Second, Thaw: time.Minute, Order: time.Second, Turn: 3 * time.Second}
}

const (
	// connectionsMax bounds the freezes that are asked for at a time. Further callers wait to be accepted.
	connectionsMax = 256
	// linesMax bounds the lines that wait for the log. Further ones are dropped.
	linesMax = 256
	// A thaw that must be repeated waits retryDelayMin at first, and then longer, up to retryDelayMax.
	retryDelayMin, retryDelayMax = 50 * time.Millisecond, 4 * time.Second
)

// errEnded is the cause of a freeze that its caller has ended.
var errEnded = errors.New("the freeze was ended")

// Config configures a [Server].
type Config struct {
	Hooks string // the folder of the hooks
	State string // the state folder; see the package comment
	// Spare are folders whose file systems no hook may freeze, besides the root, the two above and the caller's data.
	Spare []string
	// Env is the environment of the hooks.
	Env      []string
	Timeouts Timeouts
	Log      *slog.Logger
}

// Server runs the hooks of a host.
type Server struct {
	cfg      Config
	lock     io.Closer
	running  sync.WaitGroup
	released wait.Signal

	mu    sync.Mutex
	taken map[string]bool // the images of the freezes that are not yet thawed
}

// detachedLog never waits, because the log may be on a frozen file system, and the thaw would wait with it.
type detachedLog struct {
	slog.Handler
	waiting chan struct{}
}

// Handle implements [slog.Handler].
func (l detachedLog) Handle(ctx context.Context, r slog.Record) error {
	select {
	case l.waiting <- struct{}{}:
		go func(r slog.Record) {
			_ = l.Handler.Handle(ctx, r) // there is no other place to report it
			<-l.waiting
		}(r.Clone())
	default: // too many lines wait already, so this one is dropped
	}
	return nil
}

// Open locks the state folder. The caller must then call [Server.Serve].
func Open(cfg Config) (_ *Server, err error) {
	// The paths must be absolute, because the hooks run in another working directory.
	for _, folder := range []*string{&cfg.Hooks, &cfg.State} {
		if *folder, err = filepath.Abs(*folder); err != nil {
			return nil, err
		}
	}
	if err := os.MkdirAll(cfg.State, 0o700); err != nil {
		return nil, fmt.Errorf("prepare the state folder: %w", err)
	}
	if err := checkOwner(cfg.State); err != nil {
		return nil, fault.New(fault.Denied, "%w", err)
	}

	cfg.Log = slog.New(detachedLog{Handler: cfg.Log.Handler(), waiting: make(chan struct{}, linesMax)})
	s := &Server{cfg: cfg, taken: map[string]bool{}}
	if s.lock, err = vfs.OS().Lock(filepath.Join(cfg.State, "lock")); errors.Is(err, vfs.ErrLocked) {
		return nil, fault.New(fault.Busy, "another freezer runs on %s", cfg.State)
	}
	return s, err
}

// Serve first thaws the freezes that an earlier server has left, and answers requests until ctx ends. It then thaws the
// freezes that are still held. A thaw that fails at that point is left to the next server.
func (s *Server) Serve(ctx context.Context, l net.Listener) (err error) {
	defer func() { err = errors.Join(err, s.lock.Close()) }()
	defer s.running.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	context.AfterFunc(ctx, func() { _ = l.Close() }) // it ends Accept
	if err := s.thawLeft(ctx); err != nil {
		return err
	}

	slots := make(chan struct{}, connectionsMax)
	for {
		slots <- struct{}{}
		conn, err := l.Accept()
		switch {
		case err == nil:
			s.running.Go(func() {
				s.serve(ctx, conn)
				<-slots
			})
		case ctx.Err() != nil:
			return nil
		default:
			return fmt.Errorf("accept a connection: %w", err)
		}
	}
}

// thawLeft starts the thaw of each freeze in the state folder.
func (s *Server) thawLeft(ctx context.Context) error {
	entries, err := os.ReadDir(s.cfg.State)
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), folderPrefix) {
			continue
		}
		f, err := loadFreeze(&s.cfg, filepath.Join(s.cfg.State, e.Name()))
		if err != nil {
			s.cfg.Log.Error("a freeze from before the start cannot be thawed", "folder", e.Name(), "error", err)
			continue
		}
		s.cfg.Log.Warn("a freeze from before the start is thawed", "images", f.Images)
		s.tryTake(f.Images)
		s.running.Go(func() { s.thaw(ctx, f, func(error) {}) })
	}
	return err
}

// serve handles one connection, which is one freeze. It reads the request, runs the freeze hooks, and replies that the
// images are frozen. It thaws them when the caller closes its side, the time limit is reached, or the server stops. The
// last reply says whether the freeze has held until the caller ended it.
func (s *Server) serve(ctx context.Context, conn net.Conn) {
	defer func() { _ = conn.Close() }()                           // the caller notices a lost reply
	send := func(r reply) { _ = json.NewEncoder(conn).Encode(r) } // a caller that is gone has ended its freeze

	// hold ends when the thaw must begin, and its cause says why.
	hold, end := context.WithCancelCause(context.WithoutCancel(ctx))
	defer end(nil)
	stopWatching := context.AfterFunc(ctx, func() { end(errors.New("the freezer is stopping")) })
	defer stopWatching()
	limit := time.AfterFunc(s.cfg.Timeouts.Hold, func() {
		end(fmt.Errorf("the freeze has reached its limit of %v", s.cfg.Timeouts.Hold))
	})
	defer limit.Stop()
	context.AfterFunc(hold, func() { _ = conn.SetReadDeadline(time.Now()) }) // it fails only once conn is closed

	var r request
	if err := json.NewDecoder(io.LimitReader(conn, messageBytesMax)).Decode(&r); err != nil {
		send(reply{Error: "read the request: " + cmp.Or(context.Cause(hold), err).Error()})
		return
	}
	go func() {
		_, _ = io.Copy(io.Discard, conn) // any end of the input ends the freeze
		end(errEnded)
	}()

	f, err := s.begin(hold, r)
	if err != nil {
		send(reply{Error: err.Error()})
		return
	}
	if err = f.freeze(hold); err == nil {
		s.cfg.Log.Info("frozen", "images", r.Images)
		send(reply{Frozen: true})
		<-hold.Done()
		if !errors.Is(context.Cause(hold), errEnded) { // the freeze has ended before its caller asked for that
			err = context.Cause(hold)
		}
	}
	s.thaw(ctx, f, func(thawErr error) {
		if err = cmp.Or(err, thawErr); err != nil {
			s.cfg.Log.Warn("a freeze has failed", "images", r.Images, "error", err)
			send(reply{Error: err.Error()})
			return
		}
		send(reply{Held: true})
	})
}

// begin validates a request, reserves its images against other freezes, and records the freeze in the state folder. If
// an earlier freeze still has one of the images, it waits a short while for that thaw.
func (s *Server) begin(ctx context.Context, r request) (*freeze, error) {
	if err := r.check(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeouts.Turn)
	defer cancel()
	for {
		released := s.released.Watch() // before the attempt, so that no release is missed
		if s.tryTake(r.Images) {
			break
		}
		if !wait.Receive(ctx, released) {
			return nil, errors.New("an earlier freeze of the images is not yet thawed: the log of the freezer says why")
		}
	}
	f, err := createFreeze(&s.cfg, r)
	if err != nil {
		s.release(r.Images)
	}
	return f, err
}

// tryTake reserves images for a freeze, and returns true. If another freeze has reserved any of them, it reserves none
// and returns false.
func (s *Server) tryTake(images []string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.ContainsFunc(images, func(image string) bool { return s.taken[image] }) {
		return false
	}
	for _, image := range images {
		s.taken[image] = true
	}
	return true
}

func (s *Server) release(images []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, image := range images {
		delete(s.taken, image)
	}
	s.released.Notify()
}

// thaw thaws a freeze, and passes the result of the first attempt to report. It repeats the thaw until no further one is
// needed, or until ctx ends.
func (s *Server) thaw(ctx context.Context, f *freeze, report func(error)) {
	done, err := f.thaw()
	if !done {
		s.cfg.Log.Error("a thaw has failed, or a freeze still runs; the thaw is repeated", "images", f.Images, "error", err)
		report(err) // the caller does not wait for the repetitions
		report = func(error) {}
	}

	backoff := wait.Backoff{First: retryDelayMin, Max: retryDelayMax}
	for !done {
		if !wait.Sleep(ctx, backoff.Next()) {
			return
		}
		done, _ = f.thaw()
	}

	if err := os.RemoveAll(f.folder); err != nil {
		s.cfg.Log.Warn("the folder of a freeze stays, so the next start thaws it again", "error", err)
	}
	s.cfg.Log.Info("thawed", "images", f.Images)
	s.release(f.Images)
	report(err)
}
