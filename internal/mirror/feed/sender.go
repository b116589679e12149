package feed

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/memory"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

const (
	// heartbeatInterval is the longest time between two frames of a sender. An empty frame means that nothing is new.
	heartbeatInterval = time.Second
	// paceInterval is the longest time between two pace messages of a follower. After paceTimeout without one it is gone.
	paceInterval = 2 * time.Second
	paceTimeout  = 30 * time.Second
	// admitInterval is how often followers are checked for whether they are still admitted.
	admitInterval = 3 * time.Second
)

// sender sends all feeds to one process of another site.
type sender struct {
	server  *Server
	to      string
	paceSub *nats.Subscription // receives the follower's pace messages
	ctx     context.Context    //nolint:containedctx // the lifetime of the sender, which spans requests
	cancel  context.CancelFunc
	readers readers
	queue   queue
	running sync.WaitGroup
	out     outbox // used only by run

	mu      sync.Mutex
	feeds   map[uint32]*feed
	joined  bool     // a feed was added since the last admission check
	heads   []*feed  // feeds whose head is to be sent, in order
	ends    []ending // to be sent
	sent    int64    // bytes, of all frames
	allowed int64    // the limit for sent
	window  int64
	rate    float64
	seenAt  time.Time     // when the follower's last pace message arrived
	wake    chan struct{} // signalled when the fields above change, or the queue gets a message
}

// ensureSender returns the sender that carries all feeds to the follower's process, which r.To identifies. At that
// process's first request, it creates and starts the sender.
func (s *Server) ensureSender(r api.FeedRequest) (*sender, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if snd := s.senders[r.To]; snd != nil && snd.ctx.Err() == nil {
		return snd, nil
	}
	packer, err := newPacker()
	if err != nil {
		return nil, err
	}
	snd := &sender{
		server: s, to: r.To, out: outbox{packer: packer}, readers: newReaders(s.readersFor(r)),
		feeds: map[uint32]*feed{}, window: s.usable(r.Window), allowed: s.usable(r.Window),
		seenAt: time.Now(), wake: make(chan struct{}, 1),
	}
	snd.ctx, snd.cancel = context.WithCancel(context.Background())
	if snd.paceSub, err = s.nc.Subscribe(rpc.PaceSubject(), snd.onPace); err != nil {
		snd.cancel()
		return nil, err
	}
	s.senders[r.To] = snd
	snd.running.Go(snd.run)
	snd.running.Go(snd.watch)
	return snd, nil
}

// readersFor returns how many journals may be read at a time for the follower that has sent r. That is the lower of the
// limits that follow from this process's memory budget and from the follower's. Zero means that neither has a limit.
func (s *Server) readersFor(r api.FeedRequest) int {
	if r.Readers <= 0 {
		return s.Memory.Budget().Readers
	}
	return memory.Cap(r.Readers, s.Memory.Budget().Readers)
}

// usable returns how many bytes a sender keeps in flight when a follower allows window bytes. This process's memory
// budget may lower the amount, because the NATS server queues the bytes that are in flight.
func (s *Server) usable(window int64) int64 {
	return int64(memory.Cap(int(max(window, 1)), s.Memory.Budget().Window))
}

// add registers a feed. It returns false if the sender has ended.
func (s *sender) add(f *feed) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return false
	}
	s.feeds[f.id] = f
	s.joined = true
	return true
}

func (s *sender) lastSeen() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.seenAt
}

// ending is a feed whose end is to be sent, with the reason.
type ending struct {
	feed *feed
	why  []byte
}

// end ends a feed. why is the reason, which is sent to the follower once, after the feed's queued messages. If why is
// nil, the follower itself has ended the feed: the queued messages are dropped, and nothing is sent.
func (s *sender) end(f *feed, why *fault.Error) {
	f.journal.forget(f)
	f.mu.Lock()
	alreadyEnded := f.ended
	f.ended = true
	f.unwanted = why == nil
	f.mu.Unlock()
	if why == nil {
		s.queue.drop(&f.backlog)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.feeds[f.id] == f {
		delete(s.feeds, f.id)
	}
	if alreadyEnded || why == nil {
		return
	}
	s.ends = append(s.ends, ending{f, encodeRefusal(why)})
	s.signal()
}

// encodeRefusal encodes the error that ends a feed.
func encodeRefusal(why *fault.Error) []byte {
	data, _ := json.Marshal(rpc.Refusal{Code: why.Code, Message: prose.Of(why), Reason: fault.ReasonOf(why)}) // strings always encode
	return data
}

func (s *sender) signal() {
	wait.Wake(s.wake)
}

// onPace handles a pace message, the follower's flow control. The message acknowledges received bytes, sets how many
// more may be in flight, and names the feeds to pause, resume or end.
func (s *sender) onPace(msg *nats.Msg) {
	var pace api.FeedPace
	if len(msg.Data) == 0 { // NATS reports that a frame had no subscriber, so the follower is gone
		s.cancel()
		return
	}
	if err := json.Unmarshal(msg.Data, &pace); err != nil {
		s.server.log.Debug("invalid pace message from a follower", "error", err)
		return
	}

	s.mu.Lock()
	s.seenAt = time.Now()
	s.window = s.server.usable(pace.Window)
	s.rate = float64(pace.Rate)
	s.allowed = max(s.allowed, pace.Taken+s.window)
	resumed := s.feedsByID(pace.Resume)
	paused := s.feedsByID(pace.Hold)
	ended := s.feedsByID(pace.End)
	for _, end := range s.ends { // a feed that has ended here may still have a backlog
		if slices.Contains(pace.End, end.feed.id) {
			ended = append(ended, end.feed)
		}
	}
	s.mu.Unlock()

	for _, f := range paused {
		f.setPaused(true)
	}
	for _, f := range resumed {
		f.setPaused(false)
		f.onHead(f.journal.lastSequence())
	}
	for _, f := range ended {
		s.end(f, nil)
	}
	s.signal()
}

// feedsByID returns those of the feeds with these IDs that exist. The caller holds mu.
func (s *sender) feedsByID(ids []uint32) (feeds []*feed) {
	for _, id := range ids {
		if f := s.feeds[id]; f != nil {
			feeds = append(feeds, f)
		}
	}
	return feeds
}

func (f *feed) setPaused(on bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.paused = on
}

// watch periodically checks the follower, until the sender ends. It ends the sender if the follower has sent no
// acknowledgement for paceTimeout. It ends each feed whose site may no longer follow that feed's directory.
func (s *sender) watch() {
	changed := s.server.Admissions.Watch()
	for {
		if !wait.Receive(s.ctx, wait.Tick(admitInterval)) {
			return
		}
		s.mu.Lock()
		gone := time.Since(s.seenAt) > paceTimeout
		// The feeds are checked only if a feed was added, or the admissions have changed, since the last check.
		var feeds []*feed
		if s.joined || wait.Fired(changed) {
			feeds = slices.Collect(maps.Values(s.feeds))
			changed = s.server.Admissions.Watch()
			s.joined = false
		}
		s.mu.Unlock()
		if gone {
			s.cancel()
			return
		}
		for _, f := range feeds {
			if err := f.journal.admit(f.site); err != nil {
				s.queue.drop(&f.backlog)
				s.end(f, fault.New(fault.CodeOf(err), "%w", err))
			}
		}
	}
}

const (
	// frameMin and frameMax bound the size of a frame's items, which is otherwise an eighth of the window.
	frameMin = 4 << 10
	frameMax = events.FeedBytesMax - 64<<10
	// Heads may use 1/headShare of the bytes of a saturated sender.
	headShare = 32
	// pieceMin is how much space a frame must have for one more piece.
	pieceMin = 512
)

// outbox is a sender's state between frames.
type outbox struct {
	packer *packer
	// busy is set if the last frame had to wait. headBudget is how many bytes of heads may then accompany the data.
	busy       bool
	headBudget int
}

// run sends frames to the follower until the sender ends. A frame is one NATS message with items of any number of
// feeds: pieces of journal messages, heads that say how far a journal reaches, and ends of feeds. A frame with items
// waits until the follower's flow control allows it. When there is nothing to send, an empty frame serves as a
// heartbeat.
func (s *sender) run() {
	defer s.close()
	buf := make([]byte, 0, events.FeedBytesMax)
	for s.ctx.Err() == nil {
		waited := s.awaitItems() && s.awaitWindow()
		if s.ctx.Err() != nil {
			return
		}

		size := s.frameSize() // the items are chosen only now, so that a write that came meanwhile can go first
		items := s.appendControl(buf[:0], size)
		items = s.queue.appendPieces(items, size)
		s.mu.Lock()
		rate, sent := s.rate, s.sent
		s.mu.Unlock()
		frame := s.out.packer.pack(items, rate)
		frame.At = uint64(sent)
		frame.Waited = waited
		// Tell the follower how many feeds have data waiting, so that it can divide the link fairly among its sources.
		// unread counts the feeds that still wait for a slot to read their journal.
		unread := int(s.readers.waiting.Load())
		frame.Shared = true
		frame.Queued = uint32(s.queue.feeds() + unread)
		frame.Crowded = unread > 0
		data := frame.Encode()
		if err := s.server.nc.PublishMsg(&nats.Msg{Subject: s.to, Reply: s.paceSub.Subject, Data: data}); err != nil {
			s.server.log.Debug("a feed ends", "error", err)
			return
		}

		s.out.busy = waited
		// While frames have to wait, heads may use only a small share of the bytes. So each frame adds a fraction of its
		// size to the budget for heads. The budget stays within frameMin on either side of zero.
		earned := len(data) / headShare
		s.out.headBudget = min(max(s.out.headBudget, -frameMin)+earned, frameMin)
		s.mu.Lock()
		s.sent += int64(len(data))
		s.mu.Unlock()
	}
}

// close ends the sender and all its feeds, without a message to the follower.
func (s *sender) close() {
	s.cancel()
	_ = s.paceSub.Unsubscribe() // fails only with the connection
	s.server.mu.Lock()
	if s.server.senders[s.to] == s {
		delete(s.server.senders, s.to)
	}
	s.server.mu.Unlock()
	s.mu.Lock()
	feeds := s.feeds
	s.feeds = map[uint32]*feed{}
	s.mu.Unlock()
	for _, f := range feeds {
		f.journal.forget(f)
	}
}

// awaitItems waits until there is a journal message, a head or the end of a feed to send, and then returns true. It
// returns false if a heartbeat is due first, or if the sender ends.
func (s *sender) awaitItems() bool {
	heartbeat := wait.Tick(heartbeatInterval)
	for s.ctx.Err() == nil {
		if s.queue.feeds() > 0 {
			return true
		}
		s.out.busy = false
		s.mu.Lock()
		hasControl := len(s.ends)+len(s.heads) > 0
		s.mu.Unlock()
		if hasControl {
			return true
		}
		select {
		case <-s.wake:
		case <-heartbeat:
			return false
		case <-s.ctx.Done():
		}
	}
	return false
}

func (s *sender) frameSize() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return int(min(max(s.window/8, frameMin), frameMax))
}

// appendControl appends the control items for the next frame to b, until b has about size bytes. These are the ends of
// feeds, and heads, which say how far a journal reaches. While flow control holds the sender back (s.out.busy), heads
// are limited to the bytes in s.out.headBudget, so that they take only a small share of the link. The other heads stay
// queued.
func (s *sender) appendControl(b []byte, size int) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ends = slices.DeleteFunc(s.ends, func(end ending) bool {
		if len(b) >= size || s.queue.holds(&end.feed.backlog) || end.feed.isHeadQueued() {
			return false // a feed's end follows its last message and its last head
		}
		b = events.FeedItem{Feed: end.feed.id, Kind: events.FeedEnd, Data: end.why}.Append(b)
		return true
	})

	for len(s.heads) > 0 && len(b) < size {
		if s.out.busy && s.out.headBudget <= 0 {
			break
		}
		f := s.heads[0]
		s.heads = s.heads[1:]
		f.mu.Lock()
		f.headQueued = false
		unwanted := f.unwanted
		f.mu.Unlock()
		head, last := f.journal.refreshHead()
		if unwanted || head == nil {
			continue
		}
		before := len(b)
		b = events.FeedItem{Feed: f.id, Kind: events.FeedHead, Sequence: last, Data: head}.Append(b)
		s.out.headBudget -= len(b) - before
	}
	return b
}

// isHeadQueued reports whether a feed's head is queued to be sent.
func (f *feed) isHeadQueued() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.headQueued
}

// queueHead queues a feed's head to be sent.
func (s *sender) queueHead(f *feed) {
	f.mu.Lock()
	skip := f.headQueued || f.ended
	if !skip {
		f.headQueued = true
	}
	f.mu.Unlock()
	if skip {
		return
	}
	s.mu.Lock()
	s.heads = append(s.heads, f)
	s.mu.Unlock()
	s.signal()
}

// awaitWindow waits until the follower's flow control allows another frame to be sent, and reports whether it had to
// wait.
func (s *sender) awaitWindow() (waited bool) {
	for s.ctx.Err() == nil {
		s.mu.Lock()
		open := s.sent < s.allowed
		s.mu.Unlock()
		if open {
			return waited
		}
		waited = true
		wait.Receive(s.ctx, s.wake)
	}
	return waited
}

// Close ends all senders, and notifies their followers.
func (s *Server) Close() {
	s.mu.Lock()
	senders := slices.Collect(maps.Values(s.senders))
	s.mu.Unlock()
	for _, snd := range senders {
		snd.mu.Lock()
		feeds := slices.Collect(maps.Values(snd.feeds))
		snd.mu.Unlock()
		snd.cancel()
		snd.running.Wait()
		snd.sendEnds(feeds)
	}
}

// sendEnds sends the follower a final frame, which ends the given feeds because the source closes. The goroutine of
// [sender.run] must have returned. If the frame is lost, or has no room for a feed, the follower ends that feed after a
// timeout.
func (s *sender) sendEnds(feeds []*feed) {
	why := encodeRefusal(errClosed())
	var items []byte
	for _, f := range feeds {
		if len(items) < frameMax {
			items = events.FeedItem{Feed: f.id, Kind: events.FeedEnd, Data: why}.Append(items)
		}
	}
	frame := events.FeedFrame{At: uint64(s.sent), Items: items}
	_ = s.server.nc.PublishMsg(&nats.Msg{Subject: s.to, Reply: s.paceSub.Subject, Data: frame.Encode()}) // otherwise the follower times out
}
