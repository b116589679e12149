package natsd

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/stream/natsd/jsfile"
)

// Sync returns when every message that the stream acknowledged before the call survives power loss. It normally costs
// one fsync of the newest block file.
func (s *Server) Sync(ctx context.Context, stream string) error {
	if s.sync != SyncFiles {
		return ctx.Err()
	}
	return s.files.Sync(ctx, stream)
}

// Trimmed must be called after each purge of a stream. It syncs the block files that the server may have rewritten without
// a sync. A power cut before that may lose the file in which a journal's trim ended, which is why callers keep the margin
// bus.TrimSlack.
func (s *Server) Trimmed(ctx context.Context, stream string) error {
	if s.sync != SyncFiles {
		return ctx.Err()
	}
	return s.files.SyncPurged(ctx, stream)
}

// PinOldest is meant to surround a purge, so that appends do not wait for it: see [jsfile.Syncer.PinOldest].
func (s *Server) PinOldest(stream string) (release func()) { return s.files.PinOldest(stream) }

// Reader returns a reader of a stream's files.
func (s *Server) Reader(stream string) *jsfile.Reader {
	return jsfile.NewReader(jsfile.StreamFolder(s.cfg.Dir, stream))
}

const probeTimeout = 10 * time.Second

// probe verifies the assumption on which the mode [SyncFiles] rests: a message that the server has acknowledged is
// already, byte for byte, in a block file that [Server.Sync] would sync. It publishes a random message and looks for it
// in the files.
func (s *Server) probe(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	l, err := connectLocal(s)
	if err != nil {
		return err
	}
	defer l.nc.Close()
	_, err = l.js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{
		Name: jsfile.ProbeStream, Subjects: []string{"tidemark.probe"}, MaxMsgs: 1, Storage: jetstream.FileStorage,
	})
	if err != nil {
		return fmt.Errorf("create probe stream: %w", err)
	}
	payload := make([]byte, 64)
	if _, err := rand.Read(payload); err != nil {
		return err
	}
	if _, err := l.js.Publish(ctx, "tidemark.probe", payload); err != nil {
		return fmt.Errorf("publish probe: %w", err)
	}
	if err := s.files.Find(jsfile.ProbeStream, payload); err != nil {
		return err
	}
	if err := s.Sync(ctx, jsfile.ProbeStream); err != nil {
		return err
	}
	return s.files.SyncFolders()
}

// tornJournals returns the journals that a power cut has torn. Such a journal lacks messages in its middle, and has
// block files after the last one that is recorded as synced.
func (s *Server) tornJournals(ctx context.Context) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	l, err := connectLocal(s)
	if err != nil {
		return nil, err
	}
	defer l.nc.Close()
	var names []string
	list := l.js.ListStreams(ctx)
	for info := range list.Info() {
		if !events.TakesWrites(info.Config.Name) || info.State.NumDeleted == 0 {
			continue
		}
		blocks, err := s.files.Unsynced(info.Config.Name)
		if err != nil {
			return nil, err
		}
		if len(blocks) > 0 {
			names = append(names, info.Config.Name)
		}
	}
	if err := list.Err(); err != nil {
		return nil, fmt.Errorf("list journals: %w", err)
	}
	return names, nil
}

// repairTorn repairs the journals in which a power cut has left a hole. It stops the server s, moves the block files
// that were never synced out of those journals, and returns a new server. If no journal has a hole, it returns s.
func repairTorn(ctx context.Context, s *Server, cfg Config) (*Server, error) {
	if err := s.files.DropOrphans(); err != nil {
		cfg.Log.Warn("sync markers of deleted journals were not removed", "error", err)
	}
	names, err := s.tornJournals(ctx)
	// The start may go on after an error. A hole that stays is not overlooked, because the journal's readers refuse it.
	if err != nil {
		cfg.Log.Warn("looking for torn journals", "error", err)
	}
	if len(names) == 0 {
		return s, nil
	}
	s.Stop()
	for _, name := range names {
		if err := s.files.MoveUnsynced(name); err != nil {
			return nil, fmt.Errorf("move the torn end of %s away: %w", name, err)
		}
	}
	return run(ctx, cfg)
}
