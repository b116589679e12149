package frontlog

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/stream/frontlog/ring"
)

// Journal is the log that a front log stands before: a [*bus.Log].
type Journal interface {
	Name() string
	Opened() (made time.Time, last uint64)
	Room(u diskspace.Use, coming int) error
	Append(ctx context.Context, subject string, data []byte, last uint64) (uint64, error)
	Widen(ctx context.Context) error
	Sync(ctx context.Context) error
}

// Config says what a front log connects.
type Config struct {
	Site    *Site
	Journal Journal
	Logger  *slog.Logger
	// Name notes durably which ring is in use; zero: none.
	Name func(number uint64) error
	// WhenSafe calls done once the journal is synced past everything that was stored.
	WhenSafe func(done func(error))
}

// Log is the front log of one writer's life. It begins closed.
type Log struct {
	cfg Config
	// framing is held while a frame is written and put in line, and taken before mu.
	framing sync.Mutex
	// flushing counts those who sync the ring.
	flushing sync.WaitGroup

	mu     sync.Mutex
	state  state
	ring   *ring.Ring // in the state open
	demand demand
	// counting is since when demand has counted frames for a ring that is not there.
	counting time.Time
	cover    cover
	counts   Counts
	// waiters are the flushes that the next sync of the ring answers; syncing says that somebody sees to it.
	waiters []func(error)
	syncing bool
	// line holds the messages that were answered and are not in the journal, oldest first, and stuck why the first
	// does not get there for now.
	line  []message
	stuck error
	// failure is why they never will; unsettled why the ring could not be closed so far.
	failure, unsettled error
	// changed is closed when state or line change; nil while nobody waits for that.
	changed chan struct{}
	wake    chan struct{} // of the ring's goroutine
}

// Counts is what a front log has done.
type Counts struct {
	Frames, Early, Flushes uint64
}

// New returns a front log that lets everything go past it until [Log.Begin].
func New(cfg Config) *Log { return &Log{cfg: cfg, state: closed, wake: make(chan struct{}, 1)} }

// Counts returns what it has done so far, and whether it has a ring now.
func (l *Log) Counts() (_ Counts, inUse bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counts, l.state == open
}

// Append is [Journal.Append] for a message of so many entries, all of them changes of clients. It is called by one
// at a time. Who appends to the journal itself calls [Log.Drain] first.
func (l *Log) Append(ctx context.Context, subject string, data []byte, last uint64, entries int) (uint64, error) {
	m := message{subject, data, last + 1}
	way := l.choose(len(data), entries)
	if way == frameFirst {
		if err := l.awaitLine(ctx, func() bool { return len(l.line) < lineMax }); err != nil {
			return 0, err
		}
		if l.answer(m) {
			return m.sequence, nil
		}
	}
	if err := l.Drain(ctx); err != nil {
		return 0, err
	}
	sequence, err := l.cfg.Journal.Append(ctx, subject, data, last)
	if err == nil && way == journalFirst {
		l.frame(m, false)
	}
	return sequence, err
}

// AnswersAtOnce reports whether [Log.Answer] is likely to take a message of one entry and so many bytes.
func (l *Log) AnswersAtOnce(bytes int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	demand := l.demand
	return l.state == open && len(l.line) < lineMax && demand.next(l.cfg.Site.mode, bytes, 1) == frameFirst
}

// Answer is Append that does not wait for the journal, or does nothing. It follows [Log.AnswersAtOnce].
func (l *Log) Answer(subject string, data []byte, last uint64, entries int) (stored bool) {
	return l.choose(len(data), entries) == frameFirst && l.answer(message{subject, data, last + 1})
}

// answer puts a message into the ring and in line, if the journal is certain to have room for it.
func (l *Log) answer(m message) bool {
	return l.cfg.Journal.Room(diskspace.Data, (lineMax+1)*frameMax) == nil && l.frame(m, true)
}

// choose returns the way of a message, and has a ring made when enough of them have wanted one.
func (l *Log) choose(bytes, entries int) way {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state == resting && time.Since(l.counting) > worthTime {
		l.demand.framed, l.counting = 0, time.Now()
	}
	way := l.demand.next(l.cfg.Site.Mode(), bytes, entries)
	if l.state == resting && l.demand.wantsRing() {
		l.demand.framed = 0
		if l.cfg.Site.reserve() {
			l.enter(making)
			go l.live()
		}
	}
	if l.state != open {
		return past
	}
	return way
}

// frame writes a message into the ring, puts it in line if it is early, and reports whether that was done.
func (l *Log) frame(m message, early bool) bool {
	l.framing.Lock()
	defer l.framing.Unlock()
	l.mu.Lock()
	r, cover, usable := l.ring, l.cover, l.state == open && l.stuck == nil
	l.mu.Unlock()
	if !usable {
		return false
	}
	err := r.Put(ring.Frame{Sequence: m.sequence, Safe: cover.safe, Flushed: cover.durable(), Subject: m.subject, Message: m.data})
	if err != nil {
		if !errors.Is(err, ring.ErrFull) {
			l.broke(err)
		}
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cover.add(m.sequence, cover.safe)
	l.counts.Frames++
	if early {
		l.counts.Early++
		l.line = append(l.line, m)
		// A flush that is about to come leaves the processors idle. Without one the journal's sync asks for the message.
		if !l.demand.flushesEach() || len(l.line) > 1 {
			signal(l.wake)
		}
	}
	return true
}

// Sync returns when every message up to a sequence is in the journal, and safe there.
func (l *Log) Sync(ctx context.Context, sequence uint64) error {
	if err := l.awaitLogged(ctx, sequence); err != nil {
		return err
	}
	if err := l.cfg.Journal.Sync(ctx); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cover.safe = sequence
	return nil
}

// await returns when done, which is called under the lock, is true or has an error.
func (l *Log) await(ctx context.Context, done func() (bool, error)) error {
	for {
		l.mu.Lock()
		if ok, err := done(); ok || err != nil {
			l.mu.Unlock()
			return err
		}
		if l.changed == nil {
			l.changed = make(chan struct{})
		}
		changed := l.changed
		signal(l.wake)
		l.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// announce is called under the lock.
func (l *Log) announce() {
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
