package feed

import (
	"context"
	"fmt"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/memory"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// bufferMax is how many bytes of a journal may wait for its follower before the feed is paused. It resumes when half of
// them are consumed. All feeds of a connection with buffered messages share waitingMax.
const (
	bufferMax  = 8 << 20
	waitingMax = 128 << 20
)

// Feed is the receiving end of one directory's feed.
type Feed struct {
	client *Client
	id     uint32
	source *sourceState // its source, even after that was lost; set once, under the client's lock
	quiet  *wait.Signal // see NotifyWhenQuiet; under the client's lock

	mu          sync.Mutex
	messages    []bus.Message
	bytes       int // in messages
	bufferLimit int
	paused      bool
	closed      bool // by the follower
	part        Part
	head        Head
	newHead     bool // NextHead has not returned this head yet
	err         error
	last        uint64        // the sequence of the last complete message
	ready       chan struct{} // signalled when the fields above change
}

// Part is the beginning of a message whose rest has not arrived.
type Part struct {
	Sequence uint64
	Data     []byte
}

// Head reports how far a source's journal reaches.
type Head struct {
	*events.HeadAdvanced
	Last uint64    // the sequence of the journal's last message then
	At   time.Time // when the head arrived
	// HeldSince is since when a busy source may have held the head back; zero if it has not.
	HeldSince time.Time
}

// addPiece appends a received piece to the journal message that is being assembled. When the message is complete, it is
// buffered for [Feed.Next]. A message that the source resends starts again at offset zero. A piece that does not
// continue the received bytes is an error.
func (f *Feed) addPiece(i events.FeedItem) error {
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

	// The message is complete.
	f.messages = append(f.messages, bus.Message{Sequence: i.Sequence, Data: f.part.Data})
	f.addBytes(len(f.part.Data))
	f.last = i.Sequence
	f.part = Part{}
	f.signal()
	return nil
}

// addBytes adds more, which may be negative, to the feed's count of buffered bytes. It also updates the client's count
// of feeds that have anything buffered, because those feeds share one memory limit. The caller holds f.mu.
func (f *Feed) addBytes(more int) {
	switch was := f.bytes; {
	case was == 0 && more > 0:
		f.client.waiting.Add(1)
	case was > 0 && was+more == 0:
		f.client.waiting.Add(-1)
	}
	f.bytes += more
}

// limit returns how many bytes the feed may buffer before it is paused. That is the feed's own limit or, if it is less,
// an equal share of the limit for all feeds of the connection that have anything buffered. The caller holds f.mu.
func (f *Feed) limit() int {
	sharing := int(max(f.client.waiting.Load(), 1))
	return min(f.bufferLimit, memory.Cap(waitingMax, f.client.BufferBudget)/sharing)
}

// pauseIfFull pauses the feed if too much is buffered, and reports whether this call paused it.
func (f *Feed) pauseIfFull() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.paused || f.bytes <= f.limit() {
		return false
	}
	f.paused = true
	return true
}

func (f *Feed) isPaused() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.paused
}

// addState adds this feed's current state to pace, a flow control message for the source. The message then tells the
// source to end, pause or resume the feed.
func (f *Feed) addState(pace *api.FeedPace) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch ids := []uint32{f.id}; {
	case f.closed:
		pace.End = ids
	case f.paused:
		pace.Hold = ids
	default:
		pace.Resume = ids
	}
}

// setHead stores a head; only the newest is kept.
func (f *Feed) setHead(h Head) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.head = h
	f.newHead = true
	f.signal()
}

// end makes Next return an error, after the buffered messages.
func (f *Feed) end(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err == nil {
		f.err = err
	}
	f.signal()
}

func (f *Feed) signal() {
	wait.Wake(f.ready)
}

// SetBufferLimit bounds how many bytes of the journal may be buffered.
func (f *Feed) SetBufferLimit(bytes int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.bufferLimit = min(max(bytes, 1), bufferMax)
}

// Next waits for the next message of a journal, and resumes a paused feed once its buffer is half empty. After the
// buffered messages it returns [ErrLost] if the source is gone, or the error with which the source ended the feed.
func (f *Feed) Next(ctx context.Context) (bus.Message, error) {
	for {
		f.mu.Lock()
		if len(f.messages) > 0 {
			m := f.messages[0]
			f.messages[0] = bus.Message{}
			f.messages = f.messages[1:]
			f.addBytes(-len(m.Data))
			resume := f.paused && f.bytes <= f.limit()/2
			if resume {
				f.paused = false
			}
			f.mu.Unlock()
			if resume {
				f.client.sendState(f)
			}
			return m, nil
		}
		err := f.err
		f.mu.Unlock()
		if err != nil {
			return bus.Message{}, err
		}
		if err := wait.For(ctx, f.ready); err != nil {
			return bus.Message{}, err
		}
	}
}

// NextHead waits for a new head, and returns the newest.
func (f *Feed) NextHead(ctx context.Context) (Head, error) {
	for {
		f.mu.Lock()
		head := f.head
		changed := f.newHead
		err := f.err
		f.newHead = false
		f.mu.Unlock()
		switch {
		case changed:
			return head, nil
		case err != nil:
			return head, err
		}
		if err := wait.For(ctx, f.ready); err != nil {
			return head, err
		}
	}
}

// LastSeen returns when the source was last seen. Up to then the directory has had no changes but those received.
func (f *Feed) LastSeen() time.Time { return f.client.lastSeen(f) }

// Delay estimates how out of date the feed's latest news was when it arrived. That is the time for which the last frame
// may have been in transit, plus the time for which a busy source may have held back a head. The transit time is at
// least the last measured round trip. It is more if frames have arrived well after that measurement, because the link
// may have become slower since. Delay is zero before the link's first measurement.
func (f *Feed) Delay() time.Duration {
	delivered := f.client.window.DeliveredUntil()
	if delivered.IsZero() {
		return 0
	}
	return max(f.client.window.Trip(), f.LastSeen().Sub(delivered)) + f.headDelay()
}

// NotifyWhenQuiet arranges for s to be notified every second while the source misses its heartbeats, so that the caller
// need not poll [Feed.LastSeen].
func (f *Feed) NotifyWhenQuiet(s *wait.Signal) {
	f.client.mu.Lock()
	defer f.client.mu.Unlock()
	f.quiet = s
}

// Waiting returns how many bytes of the journal are buffered, including those of an incomplete message.
func (f *Feed) Waiting() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return uint64(f.bytes + len(f.part.Data))
}

// Close ends the feed, and returns the received part of an incomplete message.
func (f *Feed) Close() Part {
	f.mu.Lock()
	f.closed = true
	f.messages = nil
	f.addBytes(-f.bytes)
	part := f.part
	f.mu.Unlock()
	f.client.sendState(f)
	f.client.drop(f)
	f.end(ErrLost)
	return part
}
