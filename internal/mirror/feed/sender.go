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
	wake    chan struct{} // signalled when the fields above change
}

// sender returns the sender for a follower's subject, and starts it at the first request.
func (s *Server) sender(r api.FeedRequest) (*sender, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.senders[r.To]; l != nil && l.ctx.Err() == nil {
		return l, nil
	}
	packer, err := newPacker()
	if err != nil {
		return nil, err
	}
	l := &sender{
		server: s, to: r.To, out: outbox{packer: packer}, readers: newReaders(),
		feeds: map[uint32]*feed{}, window: max(r.Window, 1), allowed: max(r.Window, 1),
		seenAt: time.Now(), wake: make(chan struct{}, 1),
	}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	if l.paceSub, err = s.nc.Subscribe(rpc.PaceSubject(), l.onPace); err != nil {
		l.cancel()
		return nil, err
	}
	s.senders[r.To] = l
	l.running.Go(l.run)
	l.running.Go(l.watch)
	return l, nil
}

// add returns false if the sender has ended.
func (l *sender) add(f *feed) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() != nil {
		return false
	}
	l.feeds[f.id], l.joined = f, true
	return true
}

func (l *sender) lastSeen() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.seenAt
}

// ending is a feed whose end is to be sent, with the reason.
type ending struct {
	feed *feed
	why  []byte
}

// end ends a feed, and sends its follower the reason, once. why is nil if the follower ended the feed.
func (l *sender) end(f *feed, why *fault.Error) {
	f.journal.forget(f)
	f.mu.Lock()
	was := f.ended
	f.ended, f.unwanted = true, why == nil
	f.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.feeds[f.id] == f {
		delete(l.feeds, f.id)
	}
	if was || why == nil {
		return
	}
	l.ends = append(l.ends, ending{f, refusal(why)})
	l.signal()
}

// refusal is an error as it is sent.
func refusal(why *fault.Error) []byte {
	data, _ := json.Marshal(rpc.Refusal{Code: why.Code, Message: why.Error()}) // strings always encode
	return data
}

func (l *sender) signal() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// onPace handles a pace message of the follower.
func (l *sender) onPace(msg *nats.Msg) {
	var pace api.FeedPace
	if len(msg.Data) == 0 { // the server's notice that there are no responders
		l.cancel()
		return
	}
	if err := json.Unmarshal(msg.Data, &pace); err != nil {
		l.server.log.Debug("invalid pace message from a follower", "error", err)
		return
	}
	l.mu.Lock()
	l.seenAt = time.Now()
	l.window, l.rate = max(pace.Window, 1), float64(pace.Rate)
	l.allowed = max(l.allowed, pace.Taken+l.window)
	var resumed, paused, ended []*feed
	for _, list := range []struct {
		ids   []uint32
		feeds *[]*feed
	}{{pace.Resume, &resumed}, {pace.Hold, &paused}, {pace.End, &ended}} {
		for _, id := range list.ids {
			if f := l.feeds[id]; f != nil {
				*list.feeds = append(*list.feeds, f)
			}
		}
	}
	l.mu.Unlock()
	for _, f := range paused {
		f.setPaused(true)
	}
	for _, f := range resumed {
		f.setPaused(false)
		f.advanced(f.journal.reached())
	}
	for _, f := range ended {
		l.end(f, nil)
	}
	l.signal()
}

func (f *feed) setPaused(on bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.paused = on
}

// watch ends the sender when its follower is gone, and ends the feeds that are no longer admitted.
func (l *sender) watch() {
	for changed := l.server.Admissions.Watch(); ; {
		select {
		case <-wait.Tick(admitInterval):
		case <-l.ctx.Done():
			return
		}
		l.mu.Lock()
		gone := time.Since(l.seenAt) > paceTimeout
		var feeds []*feed
		if l.joined || wait.Fired(changed) {
			feeds, changed, l.joined = slices.Collect(maps.Values(l.feeds)), l.server.Admissions.Watch(), false
		}
		l.mu.Unlock()
		if gone {
			l.cancel()
			return
		}
		for _, f := range feeds {
			if err := f.journal.admit(f.site); err != nil {
				l.end(f, fault.New(fault.CodeOf(err), "%w", err))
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
	rest   piece // of a message that is larger than a frame; without a feed: none
	// busy is set if the last frame had to wait. headBudget is how many bytes of heads may then accompany the data.
	busy       bool
	headBudget int
}

// run sends frames until the sender ends.
func (l *sender) run() {
	defer l.close()
	buf := make([]byte, 0, events.FeedBytesMax)
	for l.ctx.Err() == nil {
		items := l.gather(buf[:0])
		waited := len(items) > 0 && l.awaitWindow()
		if l.ctx.Err() != nil {
			return
		}
		l.mu.Lock()
		rate, sent := l.rate, l.sent
		l.mu.Unlock()
		frame := l.out.packer.pack(items, rate)
		frame.At, frame.Waited = uint64(sent), waited
		data := frame.Encode()
		if err := l.server.nc.PublishMsg(&nats.Msg{Subject: l.to, Reply: l.paceSub.Subject, Data: data}); err != nil {
			l.server.log.Debug("a feed ends", "error", err)
			return
		}
		l.out.busy = waited
		l.out.headBudget = min(l.out.headBudget+len(data)/headShare, frameMin)
		l.mu.Lock()
		l.sent += int64(len(data))
		l.mu.Unlock()
	}
}

// close ends the sender and all its feeds, without a message to the follower.
func (l *sender) close() {
	l.cancel()
	_ = l.paceSub.Unsubscribe() // fails only with the connection
	l.server.mu.Lock()
	if l.server.senders[l.to] == l {
		delete(l.server.senders, l.to)
	}
	l.server.mu.Unlock()
	l.mu.Lock()
	feeds := l.feeds
	l.feeds = map[uint32]*feed{}
	l.mu.Unlock()
	for _, f := range feeds {
		f.journal.forget(f)
	}
}

// gather returns the items of the next frame: as many as there are, or none if a heartbeat is due first.
func (l *sender) gather(b []byte) []byte {
	size, heartbeat := l.frameSize(), wait.Tick(heartbeatInterval)
	b = l.appendControl(b, size)
	for l.ctx.Err() == nil && size-len(b) > pieceMin {
		if l.out.rest.feed != nil {
			b = l.out.cut(b, size)
			continue
		}
		select {
		case l.out.rest = <-l.readers.pieces:
			continue
		default:
		}
		if len(b) > 0 {
			return b
		}
		l.out.busy = false
		if b = l.appendControl(b, size); len(b) > 0 {
			return b
		}
		select {
		case l.out.rest = <-l.readers.pieces:
		case <-l.wake:
			b = l.appendControl(b, size)
		case <-heartbeat:
			return b
		case <-l.ctx.Done():
		}
	}
	return b
}

func (l *sender) frameSize() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return int(min(max(l.window/8, frameMin), frameMax))
}

// cut appends as much of o.rest as fits into the frame.
func (o *outbox) cut(b []byte, size int) []byte {
	p := &o.rest
	p.feed.mu.Lock()
	unwanted := p.feed.unwanted
	p.feed.mu.Unlock()
	data := p.message.Data
	if unwanted {
		o.rest = piece{}
		return b
	}
	n := min(len(data)-p.offset, size-len(b)-events.FeedItemBytes)
	b = events.FeedItem{
		Feed: p.feed.id, Kind: events.FeedPiece, Sequence: p.message.Sequence,
		Size: uint32(len(data)), Offset: uint32(p.offset), Data: data[p.offset : p.offset+n],
	}.Append(b)
	if p.offset += n; p.offset == len(data) {
		o.rest = piece{}
	}
	return b
}

// appendControl appends the ends of feeds, and as many heads as the budget allows.
func (l *sender) appendControl(b []byte, size int) []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.ends) > 0 && len(b) < size {
		end := l.ends[0]
		if l.out.rest.feed == end.feed || end.feed.isHeadQueued() {
			break // first send the rest of its message, or its last head
		}
		b, l.ends = events.FeedItem{Feed: end.feed.id, Kind: events.FeedEnd, Data: end.why}.Append(b), l.ends[1:]
	}
	for len(l.heads) > 0 && len(b) < size && (!l.out.busy || l.out.headBudget > 0) {
		f := l.heads[0]
		l.heads = l.heads[1:]
		f.mu.Lock()
		f.headQueued = false
		unwanted := f.unwanted
		f.mu.Unlock()
		head, last := f.journal.newest()
		if unwanted || head == nil {
			continue
		}
		before := len(b)
		b = events.FeedItem{Feed: f.id, Kind: events.FeedHead, Sequence: last, Data: head}.Append(b)
		l.out.headBudget -= len(b) - before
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
func (l *sender) queueHead(f *feed) {
	f.mu.Lock()
	skip := f.headQueued || f.ended
	f.headQueued = f.headQueued || !f.ended
	f.mu.Unlock()
	if skip {
		return
	}
	l.mu.Lock()
	l.heads = append(l.heads, f)
	l.mu.Unlock()
	l.signal()
}

// awaitWindow waits until the window allows another frame, and reports whether it had to wait.
func (l *sender) awaitWindow() (waited bool) {
	for l.ctx.Err() == nil {
		l.mu.Lock()
		open := l.sent < l.allowed
		l.mu.Unlock()
		if open {
			return waited
		}
		waited = true
		select {
		case <-l.wake:
		case <-l.ctx.Done():
		}
	}
	return waited
}

// Close ends all senders, and notifies their followers.
func (s *Server) Close() {
	s.mu.Lock()
	senders := slices.Collect(maps.Values(s.senders))
	s.mu.Unlock()
	for _, l := range senders {
		l.mu.Lock()
		feeds := slices.Collect(maps.Values(l.feeds))
		l.mu.Unlock()
		l.cancel()
		l.running.Wait()
		l.sendEnds(feeds)
	}
}

// sendEnds sends a final frame that ends the feeds, after the last one that run has sent.
func (l *sender) sendEnds(feeds []*feed) {
	why, items := refusal(errClosed()), []byte(nil)
	for _, f := range feeds {
		if item := (events.FeedItem{Feed: f.id, Kind: events.FeedEnd, Data: why}); len(items) < frameMax {
			items = item.Append(items)
		}
	}
	frame := events.FeedFrame{At: uint64(l.sent), Items: items}
	_ = l.server.nc.PublishMsg(&nats.Msg{Subject: l.to, Reply: l.paceSub.Subject, Data: frame.Encode()}) // otherwise the follower times out
}
