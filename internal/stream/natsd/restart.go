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
	// spaceCheckInterval is how often a server with a frozen stream checks whether its disk has space again.
	spaceCheckInterval = time.Second
	// restartDelay is the time between two restarts, each of which interrupts all directories.
	restartDelay = 5 * time.Second
	// spaceProbeName is the file with which the server tests its disk.
	spaceProbeName = "room-probe"
)

// frozenByShortage reports whether a line of the server's log means that a stream accepts no more messages for lack of
// space. Only the log reports that without polling. Other write errors, such as EIO, may have lost data in the page
// cache, and need the checks of a new start.
func frozenByShortage(line string) bool {
	has := func(errno syscall.Errno) bool { return strings.Contains(line, errno.Error()) }
	return strings.Contains(strings.ToLower(line), "critical write error") && (has(syscall.ENOSPC) || has(syscall.EDQUOT) || has(syscall.EFBIG))
}

// startRestarter has a single server restart itself after a shortage, until it is stopped. Admission control normally
// keeps JetStream from a failed write, but it cannot see every quota, and another program may fill the disk first.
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
			s.restartWhenSpaceFree(ctx)
			wait.Sleep(ctx, restartDelay)
		}
	}()
}

// restartWhenSpaceFree replaces the server by a new one once its disk has space. Restarting only JetStream is not
// enough: while it opens its streams, it reports to connected clients that they do not exist.
func (s *Server) restartWhenSpaceFree(ctx context.Context) {
	cfg, disks := s.cfg, diskspace.Watch(s.cfg.Dir)
	cfg.Listen = s.srv().Addr().String() // the port may have been chosen by the system
	for wait.Sleep(ctx, spaceCheckInterval) {
		if disks.CheckLog(diskspace.Release) != nil || probeSpace(cfg.Dir) != nil {
			continue
		}
		err := s.restart(ctx, cfg)
		if err == nil {
			cfg.Log.Info("the NATS server was restarted, and stores messages again")
			return
		}
		cfg.Log.Error("the NATS server cannot be restarted yet", "error", err)
		wait.Sleep(ctx, restartDelay)
	}
}

func (s *Server) restart(ctx context.Context, cfg Config) error {
	shutDown(s.srv())
	if err := checkStore(cfg); err != nil {
		return err
	}
	select {
	case <-cfg.frozen: // signalled by other streams of the old server
	default:
	}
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
