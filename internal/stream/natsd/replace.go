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
	"tidemark/internal/stream/natsd/jsfile"
)

// Damaged streams are replaced while no server runs. The new streams are built in a separate store, which is renamed
// once it is complete; only then is it valid. The old streams are kept.
const (
	replacementFolder = "mended"  // being built: not valid
	committedFolder   = "decided" // complete: its streams replace the old ones
	quarantineFolder  = "aside"   // NAME-TIME: what was replaced
)

// Alone runs a server without a listener: only this process reaches it, through [Server.InProcess].
func Alone(cfg Config) (*Server, error) {
	cfg.Listen = "127.0.0.1:0"
	cfg.Auth = false
	cfg.TLS = nil
	cfg.Sync = SyncFiles
	if err := checkStartable(cfg); err != nil {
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
	if err := startProtected(srv, cfg); err != nil {
		shutDown(srv)
		return nil, err
	}
	if !srv.ReadyForConnections(probeTimeout) || !srv.JetStreamEnabled() {
		shutDown(srv)
		return nil, fmt.Errorf("NATS server with store %s did not start: its log says why", cfg.Dir)
	}
	return newServer(srv, cfg, own, newAuthenticator(cfg, own)), nil
}

// Replace durably replaces some streams of a NATS store. It runs a temporary server on an empty store, and calls fill
// to create the new streams there. Each new stream then takes the place of the old stream of the same name. No server
// may be running on the folder. A crash leaves either the old streams, or a state that [Settle] completes.
func Replace(ctx context.Context, cfg Config, fill func(context.Context, *Server) error) error {
	draft := cfg
	draft.Dir = filepath.Join(cfg.Dir, replacementFolder)
	if err := os.RemoveAll(draft.Dir); err != nil { // left by an interrupted attempt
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

	if err := jsfile.KeepConsumers(jsfile.StreamsFolder(cfg.Dir), jsfile.StreamsFolder(draft.Dir)); err != nil {
		return err
	}
	if err := cfg.store().SyncTree(draft.Dir); err != nil {
		return err
	}
	if err := os.Rename(draft.Dir, filepath.Join(cfg.Dir, committedFolder)); err != nil { // the commit point
		return err
	}
	return errors.Join(cfg.store().Sync(cfg.Dir), Settle(cfg))
}

// Settle finishes what a crash has interrupted in a NATS store. It completes a committed rescue (the conversion of a
// cluster member's store into a single server's), and a committed [Replace] of streams. It also restores the files that
// the server deleted during an interrupted start. It returns nil if there is nothing to do. No server may be running on
// the folder.
func Settle(cfg Config) error {
	if err := finishRescue(cfg); err != nil {
		return fmt.Errorf("complete the rescue: %w", err)
	}
	if err := cfg.store().RestoreDeleted(); err != nil {
		return err
	}

	committed := filepath.Join(cfg.Dir, committedFolder)
	from := jsfile.StreamsFolder(committed)
	to := jsfile.StreamsFolder(cfg.Dir)
	streams, err := os.ReadDir(from)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	moved := filepath.Join(cfg.Dir, quarantineFolder)
	if err := errors.Join(os.MkdirAll(moved, 0o700), os.MkdirAll(to, 0o700)); err != nil {
		return err
	}

	for _, s := range streams {
		old := filepath.Join(to, s.Name())
		kept := filepath.Join(moved, s.Name()+"-"+strconv.FormatInt(time.Now().UnixNano(), 10))
		if err := os.Rename(old, kept); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := os.Rename(filepath.Join(from, s.Name()), old); err != nil {
			return err
		}
		cfg.Log.Warn("a damaged stream was replaced by what could be read of it; the old one is kept", "stream", s.Name(), "kept", kept)
	}

	if err := cfg.store().Sync(moved, to, cfg.Dir); err != nil {
		return err
	}
	if err := os.RemoveAll(committed); err != nil { // only empty folders are left
		return err
	}
	return cfg.store().Sync(cfg.Dir)
}
