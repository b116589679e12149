package feed

import (
	"maps"
	"slices"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

const (
	// frameMin and frameMax bound the items of a frame, which else are an eighth of what may be
	// under way.
	frameMin = 4 << 10
	frameMax = events.FeedBytesMax - 64<<10
	// headShare is the part that heads may take, one in so many bytes, of a line that has all the data
	// that it can carry.
	headShare = 32
	// pieceMin is how much room a frame must have for one more piece.
	pieceMin = 512
)

// outbox is what a line is sending.
type outbox struct {
	packer *packer
	rest   piece // of a message that is larger than a frame; without a feed: none
	// busy: the last frame had to wait; headRoom is how many bytes of heads may go beside data then.
	busy     bool
	headRoom int
}

// run sends frames until the line ends.
func (l *line) run() {
	defer l.close()
	buf := make([]byte, 0, events.FeedBytesMax)
	for l.ctx.Err() == nil {
		items := l.gather(buf[:0])
		waited := len(items) > 0 && l.awaitRoom()
		if l.ctx.Err() != nil {
			return
		}
		l.mu.Lock()
		rate, sent := l.rate, l.sent
		l.mu.Unlock()
		frame := l.out.packer.pack(items, rate)
		frame.At, frame.Waited = uint64(sent), waited
		data := frame.Encode()
		if err := l.server.nc.PublishMsg(&nats.Msg{Subject: l.to, Reply: l.asks.Subject, Data: data}); err != nil {
			l.server.log.Debug("a feed ends", "error", err)
			return
		}
		l.out.busy = waited
		l.out.headRoom = min(l.out.headRoom+len(data)/headShare, frameMin)
		l.mu.Lock()
		l.sent += int64(len(data))
		l.mu.Unlock()
	}
}

// close ends the line and all its feeds, of which the follower hears nothing more.
func (l *line) close() {
	l.cancel()
	_ = l.asks.Unsubscribe() // fails only with the connection
	l.server.mu.Lock()
	if l.server.lines[l.to] == l {
		delete(l.server.lines, l.to)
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

// gather returns the items of the next frame: as many as there are, none when nothing has come until
// a pulse is due.
func (l *line) gather(b []byte) []byte {
	size, pulse := l.frameSize(), wait.Tick(pulseAge)
	b = l.news(b, size)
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
		if b = l.news(b, size); len(b) > 0 {
			return b
		}
		select {
		case l.out.rest = <-l.readers.pieces:
		case <-l.wake:
			b = l.news(b, size)
		case <-pulse:
			return b
		case <-l.ctx.Done():
		}
	}
	return b
}

func (l *line) frameSize() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return int(min(max(l.window/8, frameMin), frameMax))
}

// cut appends as much of the rest as the frame takes.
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

// news appends heads, as many as may go beside data, and says which feeds have ended.
func (l *line) news(b []byte, size int) []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.ends) > 0 && len(b) < size {
		end := l.ends[0]
		if l.out.rest.feed == end.feed || end.feed.isTold() {
			break // first the rest of its message, or its last head
		}
		b, l.ends = events.FeedItem{Feed: end.feed.id, Kind: events.FeedEnd, Data: end.why}.Append(b), l.ends[1:]
	}
	for len(l.heads) > 0 && len(b) < size && (!l.out.busy || l.out.headRoom > 0) {
		f := l.heads[0]
		l.heads = l.heads[1:]
		f.mu.Lock()
		f.told = false
		unwanted := f.unwanted
		f.mu.Unlock()
		head, last := f.journal.newest()
		if unwanted || head == nil {
			continue
		}
		before := len(b)
		b = events.FeedItem{Feed: f.id, Kind: events.FeedHead, Sequence: last, Data: head}.Append(b)
		l.out.headRoom -= len(b) - before
	}
	return b
}

// isTold reports whether a feed's head is in line to be told.
func (f *feed) isTold() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.told
}

// tellHead puts a feed in line for its head to be told.
func (l *line) tellHead(f *feed) {
	f.mu.Lock()
	told := f.told || f.ended
	f.told = f.told || !f.ended
	f.mu.Unlock()
	if told {
		return
	}
	l.mu.Lock()
	l.heads = append(l.heads, f)
	l.mu.Unlock()
	l.signal()
}

// awaitRoom waits until more may be under way, and reports whether it had to.
func (l *line) awaitRoom() (waited bool) {
	for l.ctx.Err() == nil {
		l.mu.Lock()
		room := l.sent < l.allowed
		l.mu.Unlock()
		if room {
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

// Close ends all lines, and says so to who is fed.
func (s *Server) Close() {
	s.mu.Lock()
	lines := slices.Collect(maps.Values(s.lines))
	s.mu.Unlock()
	for _, l := range lines {
		l.mu.Lock()
		feeds := slices.Collect(maps.Values(l.feeds))
		l.mu.Unlock()
		l.cancel()
		l.running.Wait()
		l.farewell(feeds)
	}
}

// farewell sends one more frame, behind the last one that run has sent.
func (l *line) farewell(feeds []*feed) {
	why, items := refusal(errClosed()), []byte(nil)
	for _, f := range feeds {
		if item := (events.FeedItem{Feed: f.id, Kind: events.FeedEnd, Data: why}); len(items) < frameMax {
			items = item.Append(items)
		}
	}
	frame := events.FeedFrame{At: uint64(l.sent), Items: items}
	_ = l.server.nc.PublishMsg(&nats.Msg{Subject: l.to, Reply: l.asks.Subject, Data: frame.Encode()}) // else the follower hears nothing more, and notices that
}
