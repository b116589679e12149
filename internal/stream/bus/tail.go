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

// add stores a message, and drops the oldest ones beyond a number of bytes.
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

// addToTail keeps a copy of a message that the stream has stored, if a reader may want it.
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

// FollowBurst is [Log.FollowBy] for a caller that knows that message from exists, does not change the messages, and ends
// ctx when none has come for a while. It may take recent messages from memory, and then waits only for those that are
// appended through l.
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

// followToTail reads the stream until the tail has the next message, or is about to. It returns that message's sequence.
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
