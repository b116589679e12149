package natsd

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/wait"
)

const (
	// roomLookEvery is how often a server with a frozen stream checks whether its disk has room again.
	roomLookEvery = time.Second
	// restartRest is the time between two restarts, each of which interrupts all directories.
	restartRest = 5 * time.Second
	// roomProbeName is the file with which the server tries its disk.
	roomProbeName = "room-probe"
)

// frozenByShortage reports whether a line of the server's log says that a stream takes no more messages because
// something ran out. The log is the only place where the server tells that unasked. Other write errors, such as EIO,
// may have lost data in the page cache, and need the checks of a new start.
func frozenByShortage(line string) bool {
	has := func(errno syscall.Errno) bool { return strings.Contains(line, errno.Error()) }
	return strings.Contains(strings.ToLower(line), "critical write error") && (has(syscall.ENOSPC) || has(syscall.EDQUOT) || has(syscall.EFBIG))
}

// startRestarter has a server that is alone restart itself after a shortage, until it is stopped. Admission keeps
// JetStream from a failed write as a rule, but it cannot see every quota, and another program may be faster.
func (s *Server) startRestarter(ctx context.Context) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan struct{})
	s.stopRestarter = func() { cancel(); <-done }
	go func() {
		defer close(done)
		for {
			select {
			case <-s.cfg.frozen:
			case <-ctx.Done():
				return
			}
			s.cfg.Log.Error("a stream is frozen until the disk has room; the NATS server then restarts by itself", "folder", s.cfg.Dir)
			s.restartWithRoom(ctx)
			wait.Sleep(ctx, restartRest)
		}
	}()
}

// restartWithRoom replaces the server by a new one once its disk has room. Restarting only JetStream would not do:
// while that opens its streams, it tells connected clients that they do not exist.
func (s *Server) restartWithRoom(ctx context.Context) {
	cfg, disks := s.cfg, diskspace.Watch(s.cfg.Dir)
	cfg.Listen = s.srv().Addr().String() // the port may have been chosen by the system
	for wait.Sleep(ctx, roomLookEvery) {
		if disks.CheckLog(diskspace.Release) != nil || tryRoom(cfg.Dir) != nil {
			continue
		}
		err := s.restart(ctx, cfg)
		if err == nil {
			cfg.Log.Info("the NATS server was restarted, and stores messages again")
			return
		}
		cfg.Log.Error("the NATS server cannot be restarted yet", "error", err)
		wait.Sleep(ctx, restartRest)
	}
}

func (s *Server) restart(ctx context.Context, cfg Config) error {
	shutDown(s.srv())
	if err := checkStore(cfg); err != nil {
		return err
	}
	select {
	case <-cfg.frozen: // other streams of the old server
	default:
	}
	next, err := listen(ctx, cfg, s.own, s.door)
	if err == nil {
		s.server.Store(next)
	}
	return err
}

// tryRoom writes more than a block file of a stream to a folder, and removes it again.
func tryRoom(dir string) error {
	name := filepath.Join(dir, roomProbeName)
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if _, err = io.CopyN(file, rand.Reader, diskspace.FileSizeMin); err == nil { // zeroes may be compressed
		err = file.Sync()
	}
	return errors.Join(err, file.Close(), os.Remove(name))
}
