package bus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
)

// A journal may keep history: its oldest messages, which would otherwise have been trimmed. They do not count towards
// its limit, so the stream is granted extra space for them. The grant is stored in the stream's metadata, in the same
// update as the limit, so the two can be separated when the stream is opened.
const (
	grantedKey = "tidemark.history_bytes"
	// A grant exceeds the need by a fraction plus headroomMin. That is a compromise: each update syncs the whole stream,
	// but an external server reserves all that a stream may hold.
	headroomPart = 4
	headroomMin  = 64 << 20
	// trimExtra is trimmed beyond a disk's shortfall, because only whole blocks are freed.
	trimExtra = 16 << 20
)

func headroom(kept uint64) uint64 { return kept/headroomPart + headroomMin }

// grantedIn returns the bytes that a stream's configuration grants to history; zero if it records no valid grant.
func grantedIn(cfg jetstream.StreamConfig) uint64 {
	granted, err := strconv.ParseUint(cfg.Metadata[grantedKey], 10, 62)
	if err != nil {
		return 0
	}
	return granted
}

// Kept returns how many bytes at the start of the log are history: old messages that would otherwise have been trimmed.
// Between the opening of the log and the first call of [Log.Keep], Kept is an upper estimate, which assumes that
// history fills all the space granted to it.
func (l *Log) Kept() uint64 { return min(l.kept.Load(), l.held.Load()) }

// KeptBelow returns the sequence of the first message after the log's history (see [Log.Kept]), or zero if that
// sequence is not known.
func (l *Log) KeptBelow() uint64 { return l.keptBelow.Load() }

// Crowded reports whether the log keeps more history than its disk or its NATS server has space for. History is the old
// messages that would otherwise have been trimmed.
func (l *Log) Crowded() bool {
	kept := l.Kept()
	if kept == 0 {
		return false
	}
	if l.excessHistory() > 0 { // the disk lacks space
		return true
	}
	return l.limit.Load() > 0 && kept > l.granted.Load() // the server has granted less space than the history takes
}

// excessHistory returns how many bytes must be freed on a log disk before it has space for history; zero if it has.
func (l *Log) excessHistory() uint64 {
	var full *diskspace.FullError
	if !errors.As(l.bus.space.CheckLog(diskspace.History), &full) {
		return 0
	}
	return full.Reserved - min(full.Reserved, full.Free-full.InFlight)
}

// Grant reserves space, on top of the log's limit, for history: old messages that would otherwise be trimmed. has is
// how many bytes of history the log holds now, and wants is how many the caller would like to keep. Grant returns how
// many bytes may be kept, which is less than wants if the disk or the server cannot spare them.
func (l *Log) Grant(ctx context.Context, has, wants uint64) (uint64, error) {
	if excess := l.excessHistory(); excess > 0 {
		leftAfterTrim := has - min(has, excess+trimExtra)
		wants = min(wants, leftAfterTrim)
	}
	// Ask for less and less headroom, until the server accepts the limit.
	for _, more := range []uint64{headroom(wants), headroom(wants) / 8, 0} {
		if wants <= l.granted.Load() {
			break
		}
		if err := l.regrant(ctx, wants+more); err != nil && !l.limitTooHigh(err) {
			return 0, err
		}
	}
	return min(wants, l.granted.Load()), nil
}

// Keep records how much of the log is history, that is, old messages that would otherwise have been trimmed. The
// parameter below is the first sequence after the history, and bytes is the history's total size. If the space that
// [Log.Grant] has reserved for history is far larger than needed, Keep shrinks it. Calls must not be concurrent, as
// with [Log.Trim].
func (l *Log) Keep(ctx context.Context, below, bytes uint64) error {
	l.kept.Store(bytes)
	l.keptBelow.Store(below)
	enough := uint64(0)
	if bytes > 0 {
		enough = bytes + headroom(bytes)
	}
	if l.granted.Load() <= 2*enough {
		return nil
	}
	return l.regrant(ctx, enough)
}

// regrant sets how many bytes the stream may hold for history (old messages that would otherwise be trimmed) on top of
// the journal's own limit. The journal's limit does not change.
func (l *Log) regrant(ctx context.Context, granted uint64) error {
	l.resizing.Lock()
	err := l.setBounds(ctx, l.bounds(l.limit.Load(), granted, l.stretched.Load()))
	l.resizing.Unlock()
	if err != nil {
		return fmt.Errorf("set the room for the history of %s: %w", l.name, err)
	}
	return l.Sync(ctx) // the server has rewritten the stream's configuration
}

// bounds are the components of the server's byte limit for a stream.
type bounds struct {
	limit, granted uint64 // the journal's own limit (zero: none), and the extra space for history
	least          uint64 // lower bound of their sum
	stretched      bool   // the stream may exceed the sum by stretchBytes
}

// bounds returns the components of the stream's byte limit at the server. If there is a limit, their total exceeds what
// the log holds now by at least a reserve, so that even an overfull log accepts a claim.
func (l *Log) bounds(limit, granted uint64, stretched bool) bounds {
	return bounds{limit: limit, granted: granted, least: l.held.Load() + diskspace.JournalReserve(limit), stretched: stretched}
}

// total returns the byte limit to set at the server: the journal's limit plus the space granted to history, but at
// least b.least, plus stretchBytes if the log may exceed its limit for now. Zero means no limit.
func (b bounds) total() uint64 {
	if b.limit == 0 {
		return 0
	}
	total := max(b.limit+b.granted, b.least)
	if b.stretched {
		total += stretchBytes
	}
	return total
}

// setBoundsOrShrinkGrant sets the stream's byte limit at the server to the total of b. If the server has no space for
// that total, the journal's own limit takes priority: the space granted to history (old messages that would otherwise
// be trimmed) shrinks to what is left. The log may then be [Log.Crowded].
func (l *Log) setBoundsOrShrinkGrant(ctx context.Context, b bounds) error {
	err := l.setBounds(ctx, b)
	l.sizing.Lock()
	serverLimit := l.serverLimit
	l.sizing.Unlock()
	if !l.limitTooHigh(err) || l.granted.Load() == 0 {
		return err
	}

	// Stay within the limit that the server has already accepted, and grant to history what the journal leaves of it.
	b.granted = 0
	b.least = 0
	if b.total() > serverLimit {
		return err
	}
	b.granted = serverLimit - b.total()
	return l.setBounds(ctx, b)
}

// setBounds updates the stream's limit at the server and in the cache, and returns the server's error unchanged. The
// caller holds l.resizing, unless the log is still being opened.
func (l *Log) setBounds(ctx context.Context, b bounds) error {
	cfg := l.stream.CachedInfo().Config
	// Fetch the current configuration. The stream may have gained replicas since it was cached, and an update with the
	// cached one would remove them.
	if l.bus.clustered() {
		now, err := l.bus.js.Stream(ctx, l.name)
		if err != nil {
			return err
		}
		cfg = now.CachedInfo().Config
	}
	cfg.MaxBytes = cmp.Or(int64(b.total()), -1) // for the server, -1 is no limit
	cfg.AllowDirect = true                      // retryingJS.Stream has cleared it in the cached configuration
	metadata := map[string]string{}
	maps.Copy(metadata, cfg.Metadata)
	metadata[grantedKey] = strconv.FormatUint(b.granted, 10)
	if b.granted == 0 {
		delete(metadata, grantedKey)
	}
	cfg.Metadata = metadata

	l.sizing.Lock()
	// An odd version tells concurrent requests for the stream's state that the limit is changing, so that they do not
	// cache the limit that they read.
	l.limitVersion += 1 + l.limitVersion%2 // the next odd number
	l.sizing.Unlock()
	_, err := l.bus.js.UpdateStream(ctx, cfg)

	l.sizing.Lock()
	defer l.sizing.Unlock()
	if err == nil {
		l.limit.Store(b.limit)
		l.granted.Store(b.granted)
		l.stretched.Store(b.stretched)
		l.serverLimit = b.total()
	}
	if err == nil || l.limitTooHigh(err) {
		l.limitVersion++ // even again: the server has either set the limit or refused it
	}
	return err
}

// limitTooHigh reports whether the server has refused a limit because it is too high.
func (l *Log) limitTooHigh(err error) bool {
	return errors.Is(l.bus.publishError(err), ErrFull) || codeOf(err) == codeStreamTooLarge
}

// Widen raises the stream's limit at the server, if necessary, so that the stream accepts at least one more message,
// however full it is. It is for writes that the front log (the node's local file ahead of the stream) has already
// acknowledged to clients. Those writes must reach the stream.
func (l *Log) Widen(ctx context.Context) error {
	if _, err := l.State(ctx); err != nil {
		return err
	}
	l.resizing.Lock()
	defer l.resizing.Unlock()
	b := l.bounds(l.limit.Load(), l.granted.Load(), l.stretched.Load())
	b.least += events.MessageBytesMax
	if err := l.setBounds(ctx, b); err != nil {
		return err
	}
	return l.Sync(ctx) // the server has rewritten the stream's configuration
}
