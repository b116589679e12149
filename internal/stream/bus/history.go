package bus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/base/diskspace"
)

// A journal may keep history: messages at its head that would have been trimmed otherwise. They
// count towards no limit, so the stream is granted room for them beside its limit. The grant is
// noted with the stream, in the same update as its limit: whoever opens it can tell the two apart.
const (
	grantedKey = "tidemark.history_bytes"
	// A grant is a part more than is needed, and headroomMin: each update has the stream synced
	// whole, but a server of its own sets aside whatever a stream may hold.
	headroomPart = 4
	headroomMin  = 64 << 20
	// freedMore is cut beyond what a disk lacks, because only whole blocks are given back.
	freedMore = 16 << 20
)

func headroom(kept uint64) uint64 { return kept/headroomPart + headroomMin }

func grantedIn(cfg jetstream.StreamConfig) uint64 {
	granted, err := strconv.ParseUint(cfg.Metadata[grantedKey], 10, 62)
	if err != nil {
		return 0
	}
	return granted
}

// Kept returns how many bytes at the head of the log only history needs. From its opening until
// [Log.Keep] that is a guess, and rather too much: all that it had room for.
func (l *Log) Kept() uint64 { return min(l.kept.Load(), l.held.Load()) }

// KeptBelow returns the sequence of the first message that is not [Log.Kept]; zero if that is not known.
func (l *Log) KeptBelow() uint64 { return l.keptBelow.Load() }

// Crowded reports whether the log keeps more history than its disk or its server has room for.
func (l *Log) Crowded() bool {
	kept := l.Kept()
	return kept > 0 && (l.lacks() > 0 || l.limit.Load() > 0 && kept > l.granted.Load())
}

// lacks returns how many bytes of history are too many on a disk with logs.
func (l *Log) lacks() uint64 {
	var full *diskspace.FullError
	if !errors.As(l.bus.space.CheckLog(diskspace.History), &full) {
		return 0
	}
	return full.Kept - min(full.Kept, full.Free-full.Underway)
}

// Grant makes room for history, of which the log has so many bytes and wants to keep so many, and
// returns how many it may keep: fewer if the disk or the server cannot spare them.
func (l *Log) Grant(ctx context.Context, has, wants uint64) (uint64, error) {
	if lacks := l.lacks(); lacks > 0 {
		wants = min(wants, has-min(has, lacks+freedMore))
	}
	for _, more := range []uint64{headroom(wants), headroom(wants) / 8, 0} {
		if wants <= l.granted.Load() {
			break
		}
		if err := l.regrant(ctx, wants+more); err != nil && !l.noRoom(err) {
			return 0, err
		}
	}
	return min(wants, l.granted.Load()), nil
}

// Keep says that only history needs the messages below a sequence, which take so many bytes, and
// gives back room that is far more than that. It is called by one at a time, like [Log.Trim].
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

// regrant gives history another room, and leaves the limit as it is.
func (l *Log) regrant(ctx context.Context, granted uint64) error {
	l.resizing.Lock()
	err := l.give(ctx, l.bounds(l.limit.Load(), granted, l.stretched.Load()))
	l.resizing.Unlock()
	if err != nil {
		return fmt.Errorf("set the room for the history of %s: %w", l.name, err)
	}
	return l.Sync(ctx) // the server has written the stream's description anew
}

// bounds are what the server's limit for a stream is made of.
type bounds struct {
	limit, granted uint64
	least          uint64 // however small these are
	stretched      bool
}

// bounds returns those that leave room for a tag whatever the log holds.
func (l *Log) bounds(limit, granted uint64, stretched bool) bounds {
	return bounds{limit: limit, granted: granted, least: l.held.Load() + diskspace.JournalReserve(limit), stretched: stretched}
}

// total returns the server's limit; zero is none.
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

// giveBeforeHistory is give, at the cost of history if the server has no more room: that is
// [Log.Crowded] then.
func (l *Log) giveBeforeHistory(ctx context.Context, b bounds) error {
	err := l.give(ctx, b)
	l.sizing.Lock()
	given := l.given
	l.sizing.Unlock()
	b.granted, b.least = 0, 0
	if !l.noRoom(err) || l.granted.Load() == 0 || b.total() > given {
		return err
	}
	b.granted = given - b.total()
	return l.give(ctx, b)
}

// give tells the server, and returns its error as it is. It is called under resizing.
func (l *Log) give(ctx context.Context, b bounds) error {
	cfg := l.stream.CachedInfo().Config
	if l.bus.cluster.known() { // it may have been given replicas since, which an update would take away
		now, err := l.bus.js.Stream(ctx, l.name)
		if err != nil {
			return err
		}
		cfg = now.CachedInfo().Config
	}
	cfg.MaxBytes, cfg.AllowDirect = int64(b.total()), true
	if cfg.MaxBytes == 0 {
		cfg.MaxBytes = -1
	}
	metadata := map[string]string{}
	maps.Copy(metadata, cfg.Metadata)
	metadata[grantedKey] = strconv.FormatUint(b.granted, 10)
	if b.granted == 0 {
		delete(metadata, grantedKey)
	}
	cfg.Metadata = metadata
	l.sizing.Lock()
	l.sized += 1 + l.sized%2
	l.sizing.Unlock()
	_, err := l.bus.js.UpdateStream(ctx, cfg)
	l.sizing.Lock()
	defer l.sizing.Unlock()
	if err == nil {
		l.limit.Store(b.limit)
		l.granted.Store(b.granted)
		l.stretched.Store(b.stretched)
		l.given = b.total()
	}
	if err == nil || l.noRoom(err) {
		l.sized++
	}
	return err
}

// noRoom reports whether the server has refused a limit because it is too high.
func (l *Log) noRoom(err error) bool {
	return errors.Is(l.bus.publishError(err), ErrFull) || codeOf(err) == codeStreamTooLarge
}
