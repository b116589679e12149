package bus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// PurgeSlack is how many bytes a control stream keeps before its snapshot: one block file of the server. The server may
// rewrite the file in which a purge ends without syncing it, and a power cut must not take the snapshot with that file.
const PurgeSlack = 8 << 20

// messageOverhead is how many bytes the server stores for each message, at least, besides its subject and data.
const messageOverhead = 30

// PurgePoint returns the highest sequence that lies [PurgeSlack] before another one, or zero if there is none.
func (b *Bus) PurgePoint(ctx context.Context, stream string, before uint64) (uint64, error) {
	state, err := b.State(ctx, stream)
	if err != nil || state.Bytes <= PurgeSlack {
		return 0, err
	}
	type stored struct{ sequence, bytes uint64 }
	var tail []stored // the shortest run of newest messages that fills the slack
	var bytes uint64
	err = b.scan(ctx, stream, state.First, before-1, func(m Message) {
		size := uint64(len(m.Subject) + len(m.Data) + messageOverhead)
		tail = append(tail, stored{m.Sequence, size})
		bytes += size
		for bytes-tail[0].bytes >= PurgeSlack {
			bytes -= tail[0].bytes
			tail = tail[1:]
		}
	})
	if err != nil || bytes < PurgeSlack {
		return 0, err
	}
	return tail[0].sequence, nil
}

// Sync returns when every message that a stream acknowledged before the call is safe.
func (b *Bus) Sync(ctx context.Context, stream string) error { return b.syncer.Sync(ctx, stream) }

// Purge durably drops a stream's messages below a sequence: those of one subject, or all if that is empty. Below 2 it
// drops nothing, and so only tests the permission.
func (b *Bus) Purge(ctx context.Context, stream, subject string, below uint64) error {
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return fmt.Errorf("purge stream %s: %w", stream, streamError(err))
	}
	// The server drops everything if the sequence is zero or beyond the end.
	if last := s.CachedInfo().State.LastSeq; below > max(last, 1) {
		return fmt.Errorf("purge stream %s below %d: it ends at %d: %w", stream, below, last, ErrRolledBack)
	}
	if err := b.checkPurgeSpace(); err != nil && below >= 2 {
		return fmt.Errorf("purge stream %s: %w", stream, err)
	}

	bounded, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := s.Purge(bounded, purgeOptions(subject, below)...); err != nil {
		return fmt.Errorf("purge stream %s: %w", stream, b.explainSilence(err, "STREAM.PURGE."+stream))
	}
	if below < 2 {
		return nil
	}
	if err := b.syncer.Trimmed(ctx, stream); err != nil {
		return err
	}
	return b.Sync(ctx, stream) // the server records a purge at the stream's end
}

// purgeOptions selects the messages below a sequence: those of one subject, or all if that is empty. The server takes a
// sequence of 0 for no limit, and older servers also 1. So a request to drop nothing names a subject without messages.
func purgeOptions(subject string, below uint64) []jetstream.StreamPurgeOpt {
	if below < 2 {
		subject = "tidemark.none"
	}
	options := []jetstream.StreamPurgeOpt{jetstream.WithPurgeSequence(max(below, 1))}
	if subject != "" {
		options = append(options, jetstream.WithPurgeSubject(subject))
	}
	return options
}

// explainSilence returns an error with the code "denied" if the server has refused a request to JetStream. It reports
// that only to the connection, and the request times out.
func (b *Bus) explainSilence(err error, request string) error {
	refusal := b.nc.LastError()
	if errors.Is(refusal, nats.ErrPermissionViolation) && strings.Contains(refusal.Error(), jetstream.DefaultAPIPrefix+request) {
		return fault.New(fault.Denied, "NATS does not allow this user %s%s", jetstream.DefaultAPIPrefix, request)
	}
	return err
}

// raisedKey is the key in a stream's metadata under which [Bus.MakeRoom] records the former limit and its own.
const raisedKey = "tidemark_raised"

// raiseMax is how many bytes beyond its own limit a stream may take while it cannot be compacted.
const raiseMax = 4 << 30

// ownLimit returns the limit that a stream had before [Bus.MakeRoom] raised it. An operator's later change counts.
func ownLimit(cfg jetstream.StreamConfig) int64 {
	var own, raised int64
	if _, err := fmt.Sscan(cfg.Metadata[raisedKey], &own, &raised); err != nil || raised != cfg.MaxBytes {
		return cfg.MaxBytes
	}
	return own
}

// limitFor returns the limit that leaves room for needed bytes, and for the facts that arrive meanwhile. own is the
// stream's limit before any raise, and current is its limit now.
func limitFor(own, current, needed int64) int64 {
	switch {
	case own <= 0, needed <= own/2: // the stream has no limit, or needs no raise
		return own
	case needed+own/8 <= current: // the current limit leaves enough room
		return current
	}
	return max(current, min(needed+own/4, own+raiseMax))
}

// MakeRoom raises the limit of a nearly full stream so that it takes more bytes, and restores the limit once the stream
// has shrunk. It returns the stream's state with its own limit.
func (b *Bus) MakeRoom(ctx context.Context, stream string, more uint64) (State, error) {
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return State{}, fmt.Errorf("look at stream %s: %w", stream, streamError(err))
	}
	cfg := s.CachedInfo().Config
	state := stateOf(s.CachedInfo())
	own := ownLimit(cfg)
	state.MaxBytes = uint64(max(own, 0))
	limit := limitFor(own, cfg.MaxBytes, int64(state.Bytes+more))
	if limit == cfg.MaxBytes {
		return state, nil
	}

	cfg.MaxBytes = limit
	cfg.AllowDirect = true // retryingJS.Stream has cleared it in the cached configuration
	metadata := map[string]string{}
	maps.Copy(metadata, cfg.Metadata)
	delete(metadata, raisedKey)
	if limit != own {
		metadata[raisedKey] = fmt.Sprint(own, limit)
	}
	cfg.Metadata = metadata

	bounded, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if _, err := b.js.UpdateStream(bounded, cfg); err != nil {
		err = b.explainSilence(err, "STREAM.UPDATE."+stream)
		return state, b.limitError("resize", events.Stream{Name: stream, MaxBytes: limit}, err)
	}
	return state, b.Sync(ctx, stream)
}
