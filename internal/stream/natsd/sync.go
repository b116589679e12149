package natsd

import (
	"context"
	"crypto/rand"
	"fmt"
	"path/filepath"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
)

// Sync returns when every message that the stream acknowledged before the call survives power loss. It normally costs
// one fsync of the newest block file.
func (s *Server) Sync(ctx context.Context, stream string) error {
	if s.sync != SyncFiles {
		return ctx.Err()
	}
	s.files.closeIdle(time.Now())
	return retryOnShortage(ctx, s.files.stream(stream).sync)
}

// Trimmed syncs a stream's oldest block. It must be called after the stream's oldest messages were purged: the server
// may have rewritten the block that they ended in, without syncing it. Callers purge only messages that lie bus.TrimSlack
// before their own checkpoint, so that this site's recovery needs nothing in that block if the power fails in between.
func (s *Server) Trimmed(ctx context.Context, stream string) error {
	if s.sync != SyncFiles {
		return ctx.Err()
	}
	return retryOnShortage(ctx, s.files.stream(stream).syncOldest)
}

const (
	probeStream  = "TIDEMARK_PROBE"
	probeTimeout = 10 * time.Second
	// storeDepth is how far Config.Dir's parent lies above the streams.
	storeDepth = 4
)

// probe verifies the contract of SyncFiles: an acknowledged message is, byte for byte, in a block file where Sync
// expects it.
func (s *Server) probe(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	nc, err := nats.Connect("", s.InProcess())
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}
	_, err = js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{
		Name: probeStream, Subjects: []string{"tidemark.probe"}, MaxMsgs: 1, Storage: jetstream.FileStorage,
	})
	if err != nil {
		return fmt.Errorf("create probe stream: %w", err)
	}
	payload := make([]byte, 64)
	if _, err := rand.Read(payload); err != nil {
		return err
	}
	if _, err := js.Publish(ctx, "tidemark.probe", payload); err != nil {
		return fmt.Errorf("publish probe: %w", err)
	}
	if err := s.files.stream(probeStream).find(payload); err != nil {
		return err
	}
	if err := s.Sync(ctx, probeStream); err != nil {
		return err
	}
	// The folders down to the streams are created once, by the first start.
	for dir, levels := s.files.root, 0; levels <= storeDepth; dir, levels = filepath.Dir(dir), levels+1 {
		if err := syncName(s.files.fsync, dir); err != nil {
			return err
		}
	}
	return nil
}

// tornJournals returns the journals that have both a hole and blocks after their marker.
func (s *Server) tornJournals(ctx context.Context) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	nc, err := nats.Connect("", s.InProcess())
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, err
	}
	var names []string
	list := js.ListStreams(ctx)
	for info := range list.Info() {
		if !events.TakesWrites(info.Config.Name) || info.State.NumDeleted == 0 {
			continue
		}
		blocks, err := s.files.stream(info.Config.Name).unsynced()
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

// repairTorn stops the server if a power cut has left holes in its journals, and restarts it without the unsynced
// blocks.
func repairTorn(ctx context.Context, s *Server, cfg Config) (*Server, error) {
	if err := s.files.dropOrphans(); err != nil {
		cfg.Log.Warn("sync markers of deleted journals were not removed", "error", err)
	}
	names, err := s.tornJournals(ctx)
	if err != nil { // the journal's readers refuse a hole that is not repaired
		cfg.Log.Warn("looking for torn journals", "error", err)
	}
	if len(names) == 0 {
		return s, nil
	}
	s.Stop()
	for _, name := range names {
		folder := filepath.Join(cfg.Dir, tornFolder, name+"-"+strconv.FormatInt(time.Now().UnixNano(), 10))
		cfg.Log.Warn("the end of a journal that was not synced has a hole; the blocks after it are moved away", "stream", name, "folder", folder)
		if err := s.files.stream(name).moveUnsynced(folder); err != nil {
			return nil, fmt.Errorf("move the torn end of %s away: %w", name, err)
		}
	}
	return run(ctx, cfg)
}
