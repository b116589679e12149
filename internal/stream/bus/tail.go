package bus

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"tidemark/internal/base/memory"
	"tidemark/internal/base/wait"
)

// tailBytesMax bounds the messages of [tails]. messageBytes is what each costs besides its data.
const tailBytesMax, messageBytes = 64 << 20, 256

// tails has the messages that were last appended to the followed logs of a bus. It is used only under a memory limit, with
// a single server in the process.
//
// JetStream frees a block as soon as it is full, unless it was read meanwhile: then it keeps it for 10 s. A reader that
// keeps up would so retain all that is written in 10 s, and writers would have to wait for that memory.
type tails struct {
	mu       sync.Mutex
	messages map[tailKey]Message
	order    []tailKey // oldest first
	bytes    int
}

type tailKey struct {
	log      *Log
	sequence uint64
}

// add caches a message of the log l. It then drops the oldest messages, of any log, until the cache takes no more than
// most bytes.
func (t *tails) add(l *Log, m Message, most int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.messages == nil {
		t.messages = map[tailKey]Message{}
	}
	key := tailKey{l, m.Sequence}
	if _, repeated := t.messages[key]; repeated {
		return
	}
	t.messages[key] = m
	t.order = append(t.order, key)
	t.bytes += len(m.Data) + messageBytes

	for t.bytes > most {
		oldest := t.order[0]
		t.bytes -= len(t.messages[oldest].Data) + messageBytes
		delete(t.messages, oldest)
		t.order[0] = tailKey{} // so that the array does not keep the log alive
		t.order = t.order[1:]
	}
}

func (t *tails) get(l *Log, sequence uint64) (Message, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m, ok := t.messages[tailKey{l, sequence}]
	return m, ok
}

// tail is a log's part of [tails].
type tail struct {
	followed atomic.Bool
	last     atomic.Uint64 // the sequence of the last message that was added
	grown    wait.Signal
}

// addToTail copies a message that the stream has just stored into the in-memory cache of recent messages, and wakes the
// readers of that cache. It does nothing unless [Log.FollowBurst] has been called on the log.
func (l *Log) addToTail(sequence uint64, subject string, data []byte) {
	if !l.tail.followed.Load() {
		return
	}
	most := memory.Cap(tailBytesMax, l.Memory().Budget().Tails)
	l.bus.tails.add(l, Message{sequence, subject, bytes.Clone(data)}, most)
	l.tail.last.Store(sequence)
	l.tail.grown.Notify()
}

var errInTail = errors.New("the next message is in the tail")

// FollowBurst calls f with the log's messages from the sequence from on, as [Log.FollowBy] does with a read-ahead of
// ahead bytes. Under a memory limit with an in-process server, it takes recent messages from the tail, a cache of what
// was appended through l. That saves memory, because the server retains each block that is read for 10 s.
//
// While it reads from the tail, FollowBurst does not notice appends by other writers. So the caller must know that the
// message at from exists, and must end ctx when no message has come for a while. f must not change the messages, which
// are shared.
func (l *Log) FollowBurst(ctx context.Context, from uint64, ahead int, f func(Message) error) error {
	if l.Memory() == nil || l.bus.dial == nil || l.bus.clustered() {
		return l.FollowBy(ctx, from, ahead, f)
	}
	l.tail.followed.Store(true)
	next := max(from, 1)
	caughtUp := false
	for {
		grown := l.tail.grown.Watch()
		last := l.tail.last.Load()
		m, inTail := l.bus.tails.get(l, next)
		var err error
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case inTail:
			err = f(m)
			next++
			caughtUp = true
		case caughtUp && next > last: // the message has not been appended yet
			wait.Receive(ctx, grown)
		default: // the tail has dropped the message, or never had it
			next, err = l.followToTail(ctx, next, ahead, f)
			caughtUp = true
		}
		if err != nil {
			return err
		}
	}
}

// followToTail calls f with the messages from the sequence next on, reading them from the server. It stops when the
// reader can continue from the tail, the in-memory cache of recent appends: either the tail has the next message, or
// that message has not been appended yet. It returns the sequence of the next message.
func (l *Log) followToTail(ctx context.Context, next uint64, ahead int, f func(Message) error) (uint64, error) {
	err := l.FollowBy(ctx, next, ahead, func(m Message) error {
		if err := f(m); err != nil {
			return err
		}
		next = m.Sequence + 1
		last := l.tail.last.Load()
		_, inTail := l.bus.tails.get(l, next)
		// A message can be read before its append has returned and added it to the tail, so it may be one past last.
		reachedEnd := last > 0 && (m.Sequence == last || m.Sequence == last+1)
		if inTail || reachedEnd {
			return errInTail
		}
		return nil
	})
	if errors.Is(err, errInTail) {
		err = nil
	}
	return next, err
}
