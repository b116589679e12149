package feed

import (
	"context"
	"fmt"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// roomMax is how many bytes of a journal may wait for its follower, before its source is told to
// hold them; room for more is wanted again when half of it is taken. All journals of a connection of
// which something waits share waitingMax.
const (
	roomMax    = 8 << 20
	waitingMax = 128 << 20
)

// Feed is what comes of one directory.
type Feed struct {
	client *Client
	id     uint32
	from   *incoming    // who feeds it, also when that was lost; set once, under the client's lock
	stir   *wait.Signal // see StirWhenQuiet; under the client's lock

	mu       sync.Mutex
	messages []bus.Message
	bytes    int // in messages
	room     int
	held     bool
	closed   bool // nothing of it is wanted any more
	part     Part
	head     Head
	news     bool // the head was not taken yet
	err      error
	last     uint64        // the sequence of the last message that has come whole
	ready    chan struct{} // something of this has changed
}

// Part is the beginning of a message of which the rest has not come.
type Part struct {
	Sequence uint64
	Data     []byte
}

// Head says how far a source's journal reaches.
type Head struct {
	*events.HeadAdvanced
	Last uint64    // the sequence of the last message that it held
	At   time.Time // when that was heard
}

// piece takes a part of a message. One that was sent anew begins at its beginning.
func (f *Feed) piece(i events.FeedItem) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil
	}
	if i.Offset == 0 || f.part.Sequence != i.Sequence {
		f.part = Part{Sequence: i.Sequence}
	}
	if int(i.Offset) != len(f.part.Data) {
		return fmt.Errorf("message %d goes on at byte %d, of which %d are there: %w", i.Sequence, i.Offset, len(f.part.Data), events.ErrCorrupt)
	}
	if cap(f.part.Data) < int(i.Size) {
		f.part.Data = append(make([]byte, 0, i.Size), f.part.Data...)
	}
	f.part.Data = append(f.part.Data, i.Data...)
	if len(f.part.Data) < int(i.Size) {
		return nil
	}
	f.messages = append(f.messages, bus.Message{Sequence: i.Sequence, Data: f.part.Data})
	f.weigh(len(f.part.Data))
	f.last, f.part = i.Sequence, Part{}
	f.signal()
	return nil
}

// weigh notes that more bytes wait, or fewer. It is called under the lock.
func (f *Feed) weigh(more int) {
	switch was := f.bytes; {
	case was == 0 && more > 0:
		f.client.waiting.Add(1)
	case was > 0 && was+more == 0:
		f.client.waiting.Add(-1)
	}
	f.bytes += more
}

// limit is how many bytes may wait. It is called under the lock.
func (f *Feed) limit() int { return min(f.room, waitingMax/int(max(f.client.waiting.Load(), 1))) }

// crowded holds the feed if too much waits, and reports whether that is news.
func (f *Feed) crowded() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	news := f.bytes > f.limit() && !f.held
	f.held = f.held || news
	return news
}

func (f *Feed) isHeld() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.held
}

// state says what of the feed is wanted now.
func (f *Feed) state(said *api.FeedPace) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch ids := []uint32{f.id}; {
	case f.closed:
		said.End = ids
	case f.held:
		said.Hold = ids
	default:
		said.Resume = ids
	}
}

// told takes a head: only the newest counts.
func (f *Feed) told(h Head) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.head, f.news = h, true
	f.signal()
}

// end has Next return an error, once everything was taken that came before.
func (f *Feed) end(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err == nil {
		f.err = err
	}
	f.signal()
}

func (f *Feed) signal() {
	select {
	case f.ready <- struct{}{}:
	default:
	}
}

// SetRoom bounds how many bytes of the journal may wait.
func (f *Feed) SetRoom(bytes int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.room = min(max(bytes, 1), roomMax)
}

// Next returns the next message of a journal. [ErrLost] ends a feed whose source is gone; what
// else ends it, the source has said.
func (f *Feed) Next(ctx context.Context) (bus.Message, error) {
	for {
		f.mu.Lock()
		if len(f.messages) > 0 {
			m := f.messages[0]
			f.messages[0] = bus.Message{}
			f.messages = f.messages[1:]
			f.weigh(-len(m.Data))
			resume := f.held && f.bytes <= f.limit()/2
			if resume {
				f.held = false
			}
			f.mu.Unlock()
			if resume {
				f.client.tell(f)
			}
			return m, nil
		}
		err := f.err
		f.mu.Unlock()
		if err != nil {
			return bus.Message{}, err
		}
		if err := f.wait(ctx); err != nil {
			return bus.Message{}, err
		}
	}
}

// NextHead waits for a head that is news, and returns the newest.
func (f *Feed) NextHead(ctx context.Context) (Head, error) {
	for {
		f.mu.Lock()
		head, news, err := f.head, f.news, f.err
		f.news = false
		f.mu.Unlock()
		switch {
		case news:
			return head, nil
		case err != nil:
			return head, err
		}
		if err := f.wait(ctx); err != nil {
			return head, err
		}
	}
}

func (f *Feed) wait(ctx context.Context) error {
	select {
	case <-f.ready:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Heard returns when the source was heard last. Until then nothing of the directory has changed
// but what was told.
func (f *Feed) Heard() time.Time { return f.client.heard(f) }

// StirWhenQuiet has a bell rung every second while the source misses its pulse, so that nobody has to watch [Feed.Heard].
func (f *Feed) StirWhenQuiet(stir *wait.Signal) {
	f.client.mu.Lock()
	defer f.client.mu.Unlock()
	f.stir = stir
}

// Last returns the sequence of the last message that has come.
func (f *Feed) Last() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.last
}

// Waiting returns how many bytes of the journal have come that were not taken, also of a message that is
// not whole.
func (f *Feed) Waiting() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return uint64(f.bytes + len(f.part.Data))
}

// Close ends the feed, and returns what has come of a message that is not whole.
func (f *Feed) Close() Part {
	f.mu.Lock()
	f.closed = true
	f.messages = nil
	f.weigh(-f.bytes)
	part := f.part
	f.mu.Unlock()
	f.client.tell(f)
	f.client.drop(f)
	f.end(ErrLost)
	return part
}
