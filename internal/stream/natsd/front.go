package natsd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/stream/frontlog/ring"
)

// Rings returns the folder for this server's front logs, the small local files that answer flushes faster than a
// journal. It returns nil if front logs would gain nothing or would weaken the durability: in a cluster, in a sync mode
// other than [SyncFiles], and on a copy-on-write file system.
func (s *Server) Rings() *ring.Folder {
	if s.sync != SyncFiles || s.cfg.Cluster != nil || !s.cfg.rings.Pays() {
		return nil
	}
	return s.cfg.rings
}

// CloseFront stops a stream's front log from accepting messages, and waits until all its messages are in the stream.
func (s *Server) CloseFront(ctx context.Context, stream string) error {
	return s.cfg.rings.Close(ctx, stream)
}

// closeFrontForOther is [Server.CloseFront] for another process, which is refused if the front log is lost. This process finds
// that in its copy of the directory, and must be able to open the journal for a reset.
func (s *Server) closeFrontForOther(ctx context.Context, stream string) error {
	if err := s.CloseFront(ctx, stream); err != nil {
		return err
	}
	return s.cfg.rings.NoneLost(stream)
}

// replayTimeout is how long the server may take for one request of a replay.
const replayTimeout = 20 * time.Second

// recoverRings replays the front logs that a crash has left into their journals. A front log is a local ring file with
// writes that were acknowledged before the journal had synced them. For the replay, recoverRings runs a temporary
// server without a listener, so that no client reads a journal's end or appends too early. A front log that cannot be
// replayed keeps only its own directory down, and is not an error.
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
		cfg.store().DropCached(stream)
	}

	cfg.noListener = true
	cfg.Sync = SyncFiles // the mode in which the rings were written, whatever is configured now
	// Start the server without the usual probe of whether its files can be synced. A disk that failed the probe would
	// put the server into a mode in which no block file is synced or repaired.
	s, err := run(ctx, cfg)
	if err == nil {
		s, err = repairTorn(ctx, s, cfg)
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
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(replayTimeout))
	if err != nil {
		return err
	}

	for _, stream := range streams {
		err := cfg.rings.Recover(ctx, stream, &recoveryJournal{server: s, js: js, name: stream})
		if err != nil && ctx.Err() == nil {
			cfg.Log.Error("a front log cannot be replayed into its journal; its directory stays down", "stream", stream, "error", err)
			cfg.rings.Block(stream, err)
		}
	}
	return ctx.Err()
}

// recoveryJournal is the [ring.Journal] into which recoverRings replays a ring.
type recoveryJournal struct {
	server *Server
	js     jetstream.JetStream
	name   string
	stream jetstream.Stream // set by State
}

// State returns the stream's creation time and range of sequences, or zero if the stream does not exist. It also sets
// r.stream, which Message and Append need.
func (r *recoveryJournal) State(ctx context.Context) (_ ring.State, err error) {
	r.stream, err = r.js.Stream(ctx, r.name)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return ring.State{}, nil
	} else if err != nil {
		return ring.State{}, err
	}
	info := r.stream.CachedInfo()
	return ring.State{Created: events.InstantOf(info.Created), First: info.State.FirstSeq, Last: info.State.LastSeq}, nil
}

// Message returns the data of the message with a sequence, or nil if the stream has no such message.
func (r *recoveryJournal) Message(ctx context.Context, sequence uint64) ([]byte, error) {
	m, err := r.stream.GetMsg(ctx, sequence)
	if errors.Is(err, jetstream.ErrMsgNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return m.Data, nil
}

// Append stores the messages of a front log's frames in the journal, each at its original sequence. These writes were
// acknowledged, so they must fit: if the stream is nearly full, Append first raises its limit. The next opening of the
// journal resets the limit.
func (r *recoveryJournal) Append(ctx context.Context, frames []ring.Frame) error {
	info := r.stream.CachedInfo()
	cfg := info.Config
	needed := int64(info.State.Bytes) + 2*ring.Bytes
	if len(frames) > 0 && cfg.MaxBytes > 0 && cfg.MaxBytes < needed {
		cfg.MaxBytes = needed
		if _, err := r.js.UpdateStream(ctx, cfg); err != nil {
			return fmt.Errorf("raise the journal's limit: %w", err)
		}
	}
	for _, f := range frames {
		_, err := r.js.Publish(ctx, f.Subject, f.Message,
			jetstream.WithExpectStream(r.name), jetstream.WithExpectLastSequence(f.Sequence-1))
		if err != nil {
			return fmt.Errorf("append message %d: %w", f.Sequence, err)
		}
	}
	return nil
}

func (r *recoveryJournal) Sync(ctx context.Context) error { return r.server.Sync(ctx, r.name) }
