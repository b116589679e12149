package feed

import (
	"maps"
	"slices"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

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
