package bus

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

const (
	// appendTime bounds the wait for one acknowledgement before the log is asked
	// whether it holds the message.
	appendTime = 5 * time.Second
	lookTime   = 5 * time.Second
)

// Log is one journal stream, written by one writer at a time.
type Log struct {
	bus    *Bus
	name   string
	stream jetstream.Stream
	made   time.Time // when the stream was created that was opened
	direct direct
	// held and limit are the stream's bytes and their limit as last known: asked for, and
	// counted on with what was appended since.
	held, limit atomic.Uint64
	// stretched says that the stream may hold stretchBytes more than its limit for now.
	stretched atomic.Bool
	rigid     atomic.Bool  // the server does not let it
	since     atomic.Int64 // when its first message was stored, in Unix nanoseconds; zero: it is empty
	frozen    atomic.Bool  // see Frozen
	// waiting is since when an append to a cluster is undecided; nil: none is.
	waiting atomic.Pointer[time.Time]

	// kept is how much of held only history needs, keptBelow the sequence where that ends, and granted
	// how much the stream may hold for it beside its limit; see history.go.
	kept, keptBelow, granted atomic.Uint64

	// resizing is held while the stream is given another limit.
	resizing sync.Mutex
	// sizing is over what is known of the limit; it is never held during I/O.
	sizing sync.Mutex
	// sized changes whenever the limit is set, and is odd until it is known how that ended: what the
	// server said of the limit before is not noted any more.
	sized uint64
	// given is the limit that the server was given: it may be more than the one that holds here.
	given uint64
	// trims counts them: what the server said before one is not noted behind it.
	trims uint64
}

// storedBytes is about what the server's file store adds to a message: its own record, and the
// headers that an append carries without the stream's name.
const storedBytes = 30 + 74

// Size returns how many bytes the stream holds and may hold beside what is [Log.Kept], as last known: it
// asks nobody, and is off by little more than what others have appended since [Log.State]. Zero is no limit.
func (l *Log) Size() (bytes, limit uint64) {
	held := l.held.Load()
	return held - min(held, l.kept.Load()), l.limit.Load()
}

// Since returns when the first message that the stream holds was stored, as last known; zero
// for none.
func (l *Log) Since() events.Instant { return events.Instant(l.since.Load()) }

// note remembers the state that the stream was in a moment ago, when sized was what is given. It is
// called under sizing.
func (l *Log) note(s State, sized uint64) {
	l.held.Store(s.Bytes)
	if !l.stretched.Load() && sized == l.sized && sized%2 == 0 && s.MaxBytes != l.given { // an operator has changed it
		if s.granted >= s.MaxBytes {
			s.granted = 0
		}
		l.limit.Store(s.MaxBytes - s.granted)
		l.granted.Store(s.granted)
		l.given = s.MaxBytes
	}
	l.since.Store(0)
	if !s.Since.IsZero() {
		l.since.Store(s.Since.UnixNano())
	}
}

// OpenLog opens a journal stream, and creates it if it is missing. An existing one gets
// the byte limit of s, beside the room that it had for history; it is refused if it has too few replicas.
func (b *Bus) OpenLog(ctx context.Context, s events.Stream) (*Log, error) {
	if err := closeFront(ctx, b.syncer, s.Name); err != nil {
		return nil, err
	}
	if err := b.EnsureStreams(ctx, []events.Stream{s}); err != nil {
		return nil, err
	}
	l, err := b.ExistingLog(ctx, s.Name)
	if err != nil {
		return nil, err
	}
	if have := max(l.stream.CachedInfo().Config.Replicas, 1); have < b.Replicas() {
		return nil, fault.New(fault.NotReady, "stream %s has %d of the %d replicas that --durability quorum promises: raise it with `nats stream edit %[1]s --replicas %[3]d`", s.Name, have, b.Replicas())
	}
	return l, l.bound(ctx, s)
}

// bound gives the stream the byte limit that it should have. Nothing is dropped when it
// holds more already: it is full until it was trimmed.
func (l *Log) bound(ctx context.Context, s events.Stream) error {
	have := l.stream.CachedInfo().Config
	b := bounds{limit: uint64(max(s.MaxBytes, 0)), granted: grantedIn(have)}
	l.granted.Store(b.granted)
	l.limit.Store(b.limit)
	if b.total() == l.given {
		return nil
	}
	if err := l.giveBeforeHistory(ctx, b); err != nil {
		return l.bus.boundError("set the limit of", s, err)
	}
	return nil
}

// ExistingLog opens a journal stream; [ErrNotFound] if it is missing.
func (b *Bus) ExistingLog(ctx context.Context, name string) (*Log, error) {
	stream, err := b.js.Stream(ctx, name)
	if err != nil {
		return nil, fmt.Errorf("open stream %s: %w", name, streamError(err))
	}
	info := stream.CachedInfo()
	l := &Log{
		bus: b, name: name, stream: stream, made: info.Created,
		direct: direct{dial: b.dial, key: b.key, newInbox: b.nc.NewInbox, stream: name},
	}
	state := stateOf(info)
	l.note(state, 0)
	l.kept.Store(min(state.Bytes, state.granted))
	return l, nil
}

// Opened returns when the stream was created that was opened, and the sequence of the last
// message that it held then.
func (l *Log) Opened() (made time.Time, last uint64) {
	return l.made, stateOf(l.stream.CachedInfo()).Last
}

// RemoveLog deletes a journal stream; a missing one is no error.
func (b *Bus) RemoveLog(ctx context.Context, name string) error {
	return b.RemoveLogWhile(ctx, name, func(context.Context) error { return nil })
}

// RemoveLogWhile is RemoveLog unless allowed returns an error. JetStream deletes on no condition, so allowed is asked
// just before each request: in a cluster one may be sent again when much has changed.
func (b *Bus) RemoveLogWhile(ctx context.Context, name string, allowed func(context.Context) error) error {
	if err := closeFront(ctx, b.syncer, name); err != nil {
		return err
	}
	// Not woken by the stream: the news of its deletion comes just before the answer.
	err := done(ctx, b, "", func(ctx context.Context) error {
		if err := allowed(ctx); err != nil {
			return err
		}
		return b.js.DeleteStream(ctx, name)
	})
	if err != nil && !errors.Is(err, jetstream.ErrStreamNotFound) {
		return fmt.Errorf("delete stream %s: %w", name, err)
	}
	return nil
}

// Name returns the stream's name.
func (l *Log) Name() string { return l.name }

// Room returns [ErrFull] while nothing should be appended for a use, because a disk or the
// log itself is nearly full. coming is how many bytes were let in and are not in the log yet,
// with those that are asked for.
func (l *Log) Room(u diskspace.Use, coming int) error {
	if err := l.bus.Room(u); err != nil {
		return fmt.Errorf("append to %s: %w", l.name, err)
	}
	held, limit := l.Size()
	if u == diskspace.Placed || u == diskspace.Recovery || limit == 0 {
		return nil // the stream has a limit of its own
	}
	if l.stretched.Load() {
		limit += stretchBytes
	}
	s := diskspace.Store{Free: limit - min(held, limit), Reserve: diskspace.JournalReserve(limit), Underway: uint64(coming)}
	if !s.Admits(u) {
		return fmt.Errorf("append to %s: %w: %w: it holds %d of %d MiB", l.name, ErrFull, ErrBound, held>>20, limit>>20)
	}
	return nil
}

// stretchBytes is by how much a log may grow beyond its limit: as much as a fast disk takes
// while it is decided whether the log waits for somebody.
const stretchBytes = 4 << 30

// Stretch lets the log grow beyond its limit, or ends that: what it holds stays. A server that
// has no room for that leaves the limit as it is. It is called by one goroutine, the same as
// [Log.Limit].
func (l *Log) Stretch(ctx context.Context, on bool) error {
	limit := l.limit.Load()
	if on == l.stretched.Load() || limit == 0 || on && l.rigid.Load() {
		return nil
	}
	err := l.resize(ctx, limit, on)
	if errors.Is(err, ErrFull) {
		l.rigid.Store(true)
		return nil
	}
	return err
}

// Limit gives the log another limit in bytes; zero is none. What it holds stays: if that is more, it is
// full until it was trimmed, and takes only what [Log.Room] always lets in, tags for one. [ErrFull]: the
// server has no room for that, and the limit is as it was.
func (l *Log) Limit(ctx context.Context, limit uint64) error {
	err := l.resize(ctx, limit, false) // whoever still needs more has it stretched again
	if err == nil {
		l.rigid.Store(false)
	}
	return err
}

func (l *Log) resize(ctx context.Context, limit uint64, stretched bool) error {
	l.resizing.Lock()
	defer l.resizing.Unlock()
	if err := l.giveBeforeHistory(ctx, l.bounds(limit, l.granted.Load(), stretched)); err != nil {
		return fmt.Errorf("set the limit of %s: %w", l.name, l.bus.publishError(err))
	}
	return nil
}

// Frozen returns an [ErrFull] while the server leaves an append without an answer, and says when
// it is asked that it has not stored it: so does JetStream after its disk was full, until it is
// started anew. In a cluster it returns [ErrNoQuorum] while an append is undecided for longer than an
// election takes.
func (l *Log) Frozen() error {
	if since := l.waiting.Load(); since != nil && time.Since(*since) > electionTime {
		return fmt.Errorf("append to %s: %w", l.name, ErrNoQuorum)
	}
	if !l.frozen.Load() {
		return nil
	}
	return fmt.Errorf("append to %s: %w: %w", l.name, ErrFull, &diskspace.FullError{
		Where: l.bus.serverName(), Says: "answers, and stores nothing: its disk is full, or fails, as its log says; restart it when that is mended, unless it is embedded and only lacked room",
	})
}

// Account returns where it is said what is under way from the log to its images.
func (l *Log) Account() *diskspace.Account { return l.bus.space.Account() }

// Append stores a message behind the message with sequence last, and returns its own
// sequence once it is logged: it survives the death of this process, and is safe after
// the next Sync.
//
// [ErrOvertaken]: the log goes on otherwise; this writer is fenced. [ErrRolledBack]: the
// log ends before last: it lost what it had acknowledged. [ErrFull]: nothing
// was stored, the same append may be tried again. [ErrUndecided]: ctx ended before the
// log could be asked, with [ErrNoQuorum] in a cluster. When an answer is lost the log itself is looked at, so a message
// is never stored twice and never given up while it is there.
func (l *Log) Append(ctx context.Context, subject string, data []byte, last uint64) (uint64, error) {
	if err := l.bus.logRoom(); err != nil {
		return 0, fmt.Errorf("append to %s: %w", l.name, err)
	}
	if l.bus.cluster.known() {
		if err := l.appendAgreed(ctx, subject, data, last); err != nil {
			return 0, fmt.Errorf("append to %s behind message %d: %w", l.name, last, err)
		}
		l.count(subject, data)
		return last + 1, nil
	}
	defer l.frozen.Store(false)
	for try := 0; ; try++ {
		err := l.appendOnce(ctx, subject, data, last)
		switch {
		case err == nil:
			l.count(subject, data)
			return last + 1, nil
		case errors.Is(err, nats.ErrMaxPayload), try == 0 && errors.Is(err, ErrFull):
			return 0, fmt.Errorf("append to %s: %w", l.name, err)
		}
		stored, lookErr := l.stores(ctx, last+1, data)
		switch {
		case stored:
			return last + 1, nil
		case lookErr != nil && ctx.Err() != nil:
			return 0, l.undecided(err)
		case errors.Is(err, ErrOvertaken) && lookErr == nil:
			return 0, fmt.Errorf("append to %s behind message %d: %w", l.name, last, l.whyOvertaken(ctx, last))
		case errors.Is(lookErr, ErrOvertaken):
			return 0, fmt.Errorf("append to %s: %w", l.name, ErrOvertaken)
		case errors.Is(err, ErrOvertaken):
			return 0, fmt.Errorf("append to %s: %w: %w", l.name, ErrOvertaken, ErrUnverified)
		case lookErr == nil && errors.Is(err, ErrFull):
			return 0, fmt.Errorf("append to %s: %w", l.name, err)
		}
		if err := l.exists(ctx); err != nil {
			return 0, fmt.Errorf("append to %s: %w", l.name, err)
		}
		l.frozen.Store(lookErr == nil && errors.Is(err, context.DeadlineExceeded))
		l.bus.log.Warn("append is tried again", "stream", l.name, "sequence", last+1, "error", err)
		if !wait.Sleep(ctx, reconnectWait) {
			return 0, l.undecided(ctx.Err())
		}
	}
}

// count adds a message that was appended to what the log is known to hold.
func (l *Log) count(subject string, data []byte) {
	l.held.Add(uint64(storedBytes + len(l.name) + len(subject) + len(data)))
	if l.since.Load() == 0 {
		l.since.CompareAndSwap(0, time.Now().UnixNano())
	}
}

// undecided is returned when the time is up. A frozen log is not known to be full: the message
// may be stored yet.
func (l *Log) undecided(err error) error {
	if frozen := l.Frozen(); frozen != nil {
		err = errors.New(diskspace.FullDisk(frozen))
	}
	return fmt.Errorf("append to %s: %w: %w", l.name, ErrUndecided, err)
}

// whyOvertaken tells a log that ends before the expected message, because it lost what it
// had acknowledged, from one that another writer went on with.
func (l *Log) whyOvertaken(ctx context.Context, last uint64) error {
	ctx, cancel := context.WithTimeout(ctx, lookTime)
	defer cancel()
	switch state, err := l.State(ctx); {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrOvertaken, ErrUnverified)
	case state.Last < last:
		return ErrRolledBack
	}
	return ErrOvertaken
}

func (l *Log) appendOnce(ctx context.Context, subject string, data []byte, last uint64) error {
	if !l.bus.nc.IsClosed() && l.direct.suits(len(data)) {
		err := l.direct.append(ctx, subject, data, last)
		if !errors.Is(err, errUnopened) {
			return l.bus.publishError(err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, appendTime)
	defer cancel()
	_, err := l.bus.js.PublishMsg(ctx, &nats.Msg{Subject: subject, Data: data},
		jetstream.WithExpectStream(l.name),
		jetstream.WithExpectLastSequence(last),
		jetstream.WithRetryAttempts(0))
	if err != nil {
		return l.bus.publishError(err)
	}
	return nil
}

// exists returns [ErrNotFound] if the stream was deleted, and nil while that is unknown.
func (l *Log) exists(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, lookTime)
	defer cancel()
	if _, err := l.State(ctx); errors.Is(err, ErrNotFound) {
		return err
	}
	return nil
}

// stores reports whether the message at a sequence is data: [ErrOvertaken] if it is
// another.
func (l *Log) stores(ctx context.Context, seq uint64, data []byte) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, lookTime)
	defer cancel()
	m, err := l.stream.GetMsg(ctx, seq)
	switch {
	case err != nil && errors.Is(streamError(err), ErrNotFound):
		return false, nil
	case err != nil:
		return false, err
	case bytes.Equal(m.Data, data):
		return true, nil
	}
	return false, ErrOvertaken
}

// Get returns the message at a sequence, or [ErrNotFound].
func (l *Log) Get(ctx context.Context, seq uint64) (Message, error) {
	m, err := l.stream.GetMsg(ctx, seq)
	if err != nil {
		return Message{}, fmt.Errorf("message %d of %s: %w", seq, l.name, streamError(err))
	}
	return Message{m.Sequence, m.Subject, m.Data}, nil
}

// Next returns the first message from a sequence on whose subject matches; [ErrNotFound]: there is none.
func (l *Log) Next(ctx context.Context, seq uint64, subject string) (Message, error) {
	m, err := l.stream.GetMsg(ctx, seq, jetstream.WithGetMsgSubject(subject))
	if err != nil {
		return Message{}, fmt.Errorf("message of %s from %d on: %w", l.name, seq, streamError(err))
	}
	return Message{m.Sequence, m.Subject, m.Data}, nil
}

// State asks for the stream's state.
func (l *Log) State(ctx context.Context) (State, error) {
	l.sizing.Lock()
	sized, trims := l.sized, l.trims
	l.sizing.Unlock()
	state, err := l.bus.State(ctx, l.name)
	l.sizing.Lock()
	defer l.sizing.Unlock()
	if err == nil && trims == l.trims {
		l.note(state, sized)
	}
	return state, err
}

// Follow is [Bus.Follow] on the log.
func (l *Log) Follow(ctx context.Context, from uint64, f func(Message) error) error {
	return l.bus.follow(ctx, reading{stream: l.name, made: l.made}, max(from, 1), f)
}

// FollowBy is Follow for one of many readers, each of which may read only so many bytes ahead.
func (l *Log) FollowBy(ctx context.Context, from uint64, ahead int, f func(Message) error) error {
	return l.bus.follow(ctx, reading{stream: l.name, made: l.made, ahead: ahead}, max(from, 1), f)
}

// ReadTo is [Bus.ReadTo] on the log.
func (l *Log) ReadTo(ctx context.Context, from, to uint64, f func(Message) error) error {
	return l.bus.readTo(ctx, reading{stream: l.name, held: to, made: l.made}, from, f)
}

// Sync returns when every message acknowledged before the call is safe.
func (l *Log) Sync(ctx context.Context) error { return l.bus.syncer.Sync(ctx, l.name) }

// Trim drops all messages below a sequence. The caller has checked that no consumer
// needs them, and that what it drops lies far enough behind its own checkpoint.
func (l *Log) Trim(ctx context.Context, below uint64) error {
	held := l.held.Load()
	if err := l.stream.Purge(ctx, jetstream.WithPurgeSequence(below)); err != nil {
		return fmt.Errorf("trim %s: %w", l.name, err)
	}
	l.sizing.Lock()
	l.trims++
	l.sizing.Unlock()
	if l.kept.Load() > 0 {
		l.bus.space.Freed()
	}
	if err := l.bus.syncer.Trimmed(ctx, l.name); err != nil {
		return err
	}
	left, err := l.State(ctx)
	if kept := l.kept.Load(); err == nil {
		l.kept.Store(kept - min(kept, held-min(held, left.Bytes)))
	}
	return err
}
