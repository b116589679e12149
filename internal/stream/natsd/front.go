package natsd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sys/unix"

	"tidemark/events"
	"tidemark/internal/stream/frontlog/ring"
)

// Rings returns where this server's journals may have front logs; nil where those gain nothing, or promise too much.
func (s *Server) Rings() *ring.Folder {
	if s.sync != SyncFiles || s.cfg.Cluster != nil || !s.cfg.rings.Pays() {
		return nil
	}
	return s.cfg.rings
}

// CloseFront has the front log of a stream take nothing more, and returns when the stream has all that it held.
func (s *Server) CloseFront(ctx context.Context, stream string) error {
	return s.cfg.rings.Close(ctx, stream)
}

// recoverRings carries the front logs that a crash has left into their journals. The server runs without a listener
// for that, so that nobody reads a journal's end, or writes behind it, too early. A ring that cannot be recovered
// keeps only its own directory down.
func recoverRings(ctx context.Context, cfg Config) error {
	streams, err := cfg.rings.Unsettled(func(stream string) bool {
		there, err := HasStream(cfg.Dir, stream)
		return there || err != nil
	})
	if err != nil {
		return fmt.Errorf("look for front logs: %w", err)
	}
	if len(streams) == 0 {
		return nil
	}
	for _, stream := range streams {
		forgetCached(cfg, stream)
	}
	cfg.unheard, cfg.Sync = true, SyncFiles // as it was when they were written, whatever it is to be now
	// Without the probe: a disk that fails it must not lead to a mode in which no block is synced or mended.
	s, err := run(ctx, cfg)
	if err == nil {
		s, err = mendTorn(ctx, s, cfg)
	}
	if err != nil {
		return err
	}
	defer s.Stop()
	nc, err := nats.Connect("", s.InProcess())
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer nc.Close()
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(scarceTime))
	if err != nil {
		return err
	}
	for _, stream := range streams {
		if err := cfg.rings.Recover(ctx, stream, &recovering{server: s, js: js, name: stream}); err != nil && ctx.Err() == nil {
			cfg.Log.Error("a front log cannot be carried into its journal; its directory stays down", "stream", stream, "error", err)
			cfg.rings.Block(stream, err)
		}
	}
	return ctx.Err()
}

// forgetCached has the blocks of a journal that may not be synced read from the disk again. After an fsync has failed,
// the page cache shows messages that the disk has not, and no later fsync writes them.
func forgetCached(cfg Config, stream string) {
	b := newStreamFiles(streamsFolder(cfg.Dir), filepath.Join(cfg.Dir, promisedFolder)).stream(stream)
	promised, _ := b.promises.read() // without a note any may be
	blocks, _ := b.list()            // the recovery meets that too
	for _, n := range blocks {
		if n < promised {
			continue
		}
		if f, err := os.Open(b.path(n)); err == nil {
			_ = f.Sync() // only clean pages are dropped
			_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
			_ = f.Close()
		}
	}
}

// recovering implements [ring.Journal].
type recovering struct {
	server *Server
	js     jetstream.JetStream
	name   string
	stream jetstream.Stream // known after State
}

func (r *recovering) State(ctx context.Context) (_ ring.State, err error) {
	r.stream, err = r.js.Stream(ctx, r.name)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return ring.State{}, nil
	} else if err != nil {
		return ring.State{}, err
	}
	info := r.stream.CachedInfo()
	return ring.State{Created: events.InstantOf(info.Created), First: info.State.FirstSeq, Last: info.State.LastSeq}, nil
}

func (r *recovering) Message(ctx context.Context, sequence uint64) ([]byte, error) {
	m, err := r.stream.GetMsg(ctx, sequence)
	if errors.Is(err, jetstream.ErrMsgNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return m.Data, nil
}

// Append makes room for all that a ring can hold where the limit leaves less. Whoever opens the journal sets that anew.
func (r *recovering) Append(ctx context.Context, frames []ring.Frame) error {
	info := r.stream.CachedInfo()
	cfg, needed := info.Config, int64(info.State.Bytes)+2*ring.Bytes
	if len(frames) > 0 && cfg.MaxBytes > 0 && cfg.MaxBytes < needed {
		cfg.MaxBytes = needed
		if _, err := r.js.UpdateStream(ctx, cfg); err != nil {
			return fmt.Errorf("raise the journal's limit: %w", err)
		}
	}
	for _, f := range frames {
		_, err := r.js.Publish(ctx, f.Subject, f.Message, jetstream.WithExpectStream(r.name), jetstream.WithExpectLastSequence(f.Sequence-1))
		if err != nil {
			return fmt.Errorf("append message %d: %w", f.Sequence, err)
		}
	}
	return nil
}

func (r *recovering) Sync(ctx context.Context) error { return r.server.Sync(ctx, r.name) }
