package natsd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/auth/keys"
)

// Streams that are damaged are replaced while no server runs: the new ones are made in a store
// of their own ([Config].Dir/mended), which is complete before it gets the name that says that
// it counts. What it replaces is kept.
const (
	mendedFolder  = "mended"  // being made: void
	decidedFolder = "decided" // complete: its streams take the places of the old ones
	asideFolder   = "aside"   // NAME-TIME: what was replaced
)

// Alone runs a server on a folder that only this process reaches, through [Server.InProcess].
func Alone(cfg Config) (*Server, error) {
	cfg.Listen, cfg.Auth, cfg.TLS, cfg.Sync = "127.0.0.1:0", false, nil, SyncFiles
	if err := admit(cfg); err != nil {
		return nil, err
	}
	own, err := keys.New()
	if err != nil {
		return nil, err
	}
	opts, err := options(cfg, own)
	if err != nil {
		return nil, err
	}
	opts.DontListen = true
	srv, err := server.NewServer(opts)
	if err != nil {
		return nil, fmt.Errorf("set up NATS server: %w", err)
	}
	if err := openPinned(srv, cfg, srv.Start); err != nil {
		shutDown(srv)
		return nil, err
	}
	if !srv.ReadyForConnections(probeTime) || !srv.JetStreamEnabled() {
		shutDown(srv)
		return nil, fmt.Errorf("NATS server with store %s did not start: its log says why", cfg.Dir)
	}
	return running(srv, cfg, own, newDoor(cfg, own)), nil
}

// Replace has streams of a store replaced, durably, by those that fill makes in an empty one. No
// server may run on the folder. A crash leaves the old streams, or what [Settle] goes on with.
func Replace(ctx context.Context, cfg Config, fill func(context.Context, *Server) error) error {
	draft := cfg
	draft.Dir = filepath.Join(cfg.Dir, mendedFolder)
	if err := os.RemoveAll(draft.Dir); err != nil { // of an attempt that was cut short
		return err
	}
	s, err := Alone(draft)
	if err != nil {
		return err
	}
	err = fill(ctx, s)
	s.Stop()
	if err != nil {
		return err
	}
	if err := keepConsumers(streamsFolder(cfg.Dir), streamsFolder(draft.Dir)); err != nil {
		return err
	}
	if err := syncTree(draft.Dir, cfg.fsync()); err != nil {
		return err
	}
	if err := os.Rename(draft.Dir, filepath.Join(cfg.Dir, decidedFolder)); err != nil { // the commit point
		return err
	}
	return errors.Join(syncName(cfg.fsync(), cfg.Dir), Settle(cfg))
}

// keepConsumers copies what listeners have read of streams that are replaced.
func keepConsumers(from, to string) error {
	streams, err := os.ReadDir(to)
	if err != nil {
		return err
	}
	for _, s := range streams {
		old := filepath.Join(from, s.Name(), "obs")
		if _, err := os.Stat(old); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		fresh := filepath.Join(to, s.Name(), "obs")
		if err := errors.Join(os.RemoveAll(fresh), os.CopyFS(fresh, os.DirFS(old))); err != nil { // fresh is ours, and empty
			return err
		}
	}
	return nil
}

func syncTree(dir string, fsync func(*os.File) error) error {
	return filepath.WalkDir(dir, func(name string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return syncName(fsync, name)
	})
}

// Settle goes on with a rescue or a replacement of streams that was decided, and cut short, and puts back what the
// server deleted during a start that was cut short. Nothing to do is no error. No server may run on the folder.
func Settle(cfg Config) error {
	if err := finishRescue(cfg); err != nil {
		return fmt.Errorf("complete the rescue: %w", err)
	}
	if err := restorePins(cfg); err != nil {
		return refuseStore(err)
	}
	decided := filepath.Join(cfg.Dir, decidedFolder)
	from, to := streamsFolder(decided), streamsFolder(cfg.Dir)
	streams, err := os.ReadDir(from)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	aside := filepath.Join(cfg.Dir, asideFolder)
	if err := errors.Join(os.MkdirAll(aside, 0o700), os.MkdirAll(to, 0o700)); err != nil {
		return err
	}
	for _, s := range streams {
		old := filepath.Join(to, s.Name())
		kept := filepath.Join(aside, s.Name()+"-"+strconv.FormatInt(time.Now().UnixNano(), 10))
		if err := os.Rename(old, kept); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := os.Rename(filepath.Join(from, s.Name()), old); err != nil {
			return err
		}
		cfg.Log.Warn("a damaged stream was replaced by what could be read of it; the old one is kept", "stream", s.Name(), "kept", kept)
	}
	for _, dir := range []string{aside, to, cfg.Dir} {
		if err := syncName(cfg.fsync(), dir); err != nil {
			return err
		}
	}
	if err := os.RemoveAll(decided); err != nil { // empty folders are left of it
		return err
	}
	return syncName(cfg.fsync(), cfg.Dir)
}
