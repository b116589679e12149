package feed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/mirror/bandwidth"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// ErrLost means that a feed has ended because the link or the source is gone.
var ErrLost = errors.New("the link to the source is lost")

// Client receives the feeds of one connection. It ends with the connection, or by Close.
type Client struct {
	// BufferBudget lowers how many bytes may wait in all feeds, unless it is zero. Set it before the first Open.
	BufferBudget int

	nc     *nats.Conn
	log    *slog.Logger
	window *Window
	lane   *bandwidth.Lane
	sub    *nats.Subscription
	// subscribed is closed when the other side has the subscription: earlier frames would be lost.
	subscribed chan struct{}
	done       chan struct{}
	ended      sync.Once
	unpack     *unpacker // used only by receive
	pacing     sync.Mutex
	// waiting counts the feeds that have buffered messages.
	waiting atomic.Int32

	mu      sync.Mutex
	feeds   map[uint32]*Feed
	lastID  uint32                  // the last feed id that was assigned
	sources map[string]*sourceState // by pace subject
}

// sourceState is what a follower knows of one source: a process that sends it frames. A frame is one NATS message with
// data of any number of feeds. The follower answers with pace messages, which acknowledge bytes and say how many more
// may be in flight.
type sourceState struct {
	pace string
	// received is how many bytes the source had sent up to the last frame that arrived, acked how many of them were
	// acknowledged, and window the window granted with that acknowledgement.
	received, acked, window int64
	lastSeen                time.Time // when the last frame arrived; zero: none has
	since                   time.Time // when it was first sent a request
	ackedAt                 time.Time
	// queued and crowded are the fields of those names in the last [events.FeedFrame].
	queued  int
	crowded bool
	throttle
}

// overdue reports whether this process has sent the source no acknowledgement for so long that this process must have
// been suspended. The frames that have waited in its socket are then old, and the source may have given up sending.
func (s *sourceState) overdue() bool { return time.Since(s.ackedAt) > paceTimeout/2 }

// continuesWith reports whether frame is the source's next one, and is not too old to be trusted.
func (s *sourceState) continuesWith(frame events.FeedFrame) bool {
	isNext := s.lastSeen.IsZero() || int64(frame.At) == s.received
	return isNext && !s.overdue()
}

// advance records the arrival of the source's next frame, of size bytes. feeds bounds how many it can have queued.
func (s *sourceState) advance(frame events.FeedFrame, size, feeds int) {
	s.lastSeen = time.Now()
	s.received = int64(frame.At) + int64(size)
	s.crowded = frame.Crowded
	s.queued = int(min(uint64(frame.Queued), uint64(feeds)))
	// A source builds a frame after its wait, so even the first frame that has waited can bring late heads.
	// [Feed.heldSince] must know of the wait before they are delivered. The source's very first frame has no late heads.
	if frame.Waited && !s.headsAt.IsZero() {
		s.waitedAt = s.lastSeen
	}
}

// NewClient returns a client that receives feeds over nc. window bounds the bytes in flight, and is shared with the
// other traffic over the same link. lane enforces the peer's bandwidth cap, and may be nil.
func NewClient(nc *nats.Conn, window *Window, lane *bandwidth.Lane, log *slog.Logger) (*Client, error) {
	unpack, err := newUnpacker()
	if err != nil {
		return nil, err
	}
	c := &Client{
		nc: nc, log: log, window: window, lane: lane, unpack: unpack, subscribed: make(chan struct{}), done: make(chan struct{}),
		feeds: map[uint32]*Feed{}, sources: map[string]*sourceState{},
	}
	if c.sub, err = nc.Subscribe(nc.NewInbox(), c.receive); err != nil {
		return nil, err
	}
	// The subscription needs no limit on its pending messages, because the window already bounds them.
	if err = c.sub.SetPendingLimits(-1, -1); err != nil {
		return nil, errors.Join(err, c.sub.Unsubscribe())
	}
	go func() {
		defer close(c.subscribed)
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour) // nats.go requires a deadline
		defer cancel()
		_ = nc.FlushWithContext(ctx) // fails only with the connection
	}()
	go c.keepAlive()
	return c, nil
}

// Close ends all feeds.
func (c *Client) Close() {
	c.ended.Do(func() {
		close(c.done)
		_ = c.sub.Unsubscribe() // fails only with the connection
		c.mu.Lock()
		feeds := c.feeds
		c.feeds = map[uint32]*Feed{}
		c.sources = map[string]*sourceState{}
		c.mu.Unlock()
		for _, f := range feeds {
			f.end(ErrLost)
		}
	})
}

// Open requests a feed of a directory's journal, or of its heads. In r, the caller sets only the fields that name the
// follower and say what it wants. Open completes the request, and calls send to deliver it to the directory's host.
// part is the beginning of a message that an earlier feed has received, from [Feed.Close], so that only the rest is
// sent. The returned feed is nil unless the reply's relation is [api.FeedContinues].
func (c *Client) Open(ctx context.Context, r api.FeedRequest, part Part,
	send func(context.Context, api.FeedRequest) (api.FeedReply, error),
) (*Feed, api.FeedReply, error) {
	if err := wait.For(ctx, c.subscribed); err != nil {
		return nil, api.FeedReply{}, err
	}

	// The caller may give part to another feed too, so an append must not write into its spare capacity.
	part.Data = slices.Clip(part.Data)
	f := &Feed{client: c, part: part, ready: make(chan struct{}, 1), bufferLimit: bufferMax}
	c.mu.Lock()
	c.lastID++
	f.id = c.lastID
	c.feeds[f.id] = f
	c.mu.Unlock()

	r.To = c.sub.Subject
	r.Feed = f.id
	r.Window = min(c.window.Left(), c.cappedWindow())
	if c.BufferBudget > 0 { // each journal that the source reads at a time may leave an incomplete message here
		r.Readers = max(c.BufferBudget/events.MessageBytesMax, 2)
	}
	r.Sequence = part.Sequence
	r.Offset = uint32(len(part.Data))

	reply, err := send(ctx, r)
	if err == nil && reply.Relation == api.FeedContinues {
		c.mu.Lock()
		f.source = c.ensureSource(reply.Pace)
		c.mu.Unlock()
		if f.isPaused() { // it was paused before its source was known
			c.sendState(f)
		}
		return f, reply, nil
	}
	c.mu.Lock()
	delete(c.feeds, f.id)
	c.mu.Unlock()
	return nil, reply, err
}

// ensureSource returns the state of a process that sends feeds here, and creates that state if it is missing. The
// process is identified by pace, the NATS subject at which it receives acknowledgements. The caller holds c.mu.
func (c *Client) ensureSource(pace string) *sourceState {
	src := c.sources[pace]
	if src == nil {
		src = &sourceState{pace: pace, since: time.Now(), ackedAt: time.Now()}
		c.sources[pace] = src
	}
	return src
}

// receive handles one frame, a NATS message in which a sending process (the source) packs data of any number of feeds.
// It passes each item to its feed, and acknowledges the bytes. It also tells the source to end the feeds that are
// unknown here. If an earlier frame was lost, or an item is invalid, all feeds from that source end.
func (c *Client) receive(msg *nats.Msg) {
	frame, err := events.DecodeFeedFrame(msg.Data)
	if err != nil || msg.Reply == "" {
		c.log.Warn("a frame of a feed cannot be read", "error", err)
		return
	}

	src, continues := c.recordFrame(msg.Reply, frame, len(msg.Data))
	if !continues {
		c.dropSource(msg.Reply, fmt.Errorf("a part of what was sent did not arrive: %w", ErrLost))
		return
	}
	delivered, err := c.deliverAll(frame)
	if err != nil {
		c.dropSource(msg.Reply, err)
		return
	}

	c.mu.Lock()
	src.dateHeads(frame.Waited, delivered.roomLeft)
	c.mu.Unlock()
	if len(delivered.strays) == 0 {
		c.sendPace(src, nil)
		return
	}
	c.sendPace(src, func(pace *api.FeedPace) { pace.End = delivered.strays })
}

// recordFrame accounts for a frame of size bytes: at its source, which pace identifies, under the peer's cap, and in
// the link's window. continues is false if earlier frames of that source may be lost.
func (c *Client) recordFrame(pace string, frame events.FeedFrame, size int) (src *sourceState, continues bool) {
	c.mu.Lock()
	src = c.ensureSource(pace)
	continues = src.continuesWith(frame)
	if continues {
		c.charge(src, size)
		src.advance(frame, size, len(c.feeds))
	}
	queued := c.queuedBeside(nil)
	c.mu.Unlock()

	c.lane.SetQueued(queued)
	// frame.Waited says that the source had to delay the frame. That shows that the link's window is too small, unless the
	// bandwidth cap allows at most half of that window, and so has caused the delay.
	waitedForLink := frame.Waited && c.window.Left()/2 < c.cappedWindow()
	c.window.recordFrame(size, waitedForLink, queued > 0)
	return src, continues
}

// delivery is what the items of a frame have shown.
type delivery struct {
	strays []uint32 // the feeds that are unknown here, in order
	// roomLeft means that the source has left no head out of the frame for lack of room. That is so if the frame is small.
	// It is also so if the frame has a piece of a journal message, because the source packs all heads before any piece.
	roomLeft bool
}

// deliverAll passes each item of a frame to its feed.
func (c *Client) deliverAll(frame events.FeedFrame) (d delivery, err error) {
	items, err := c.unpack.unpack(frame)
	if err != nil {
		return d, err
	}
	d.roomLeft = len(items) < frameMin
	err = events.FeedItems(items, func(i events.FeedItem) error {
		d.roomLeft = d.roomLeft || i.Kind == events.FeedPiece
		known, err := c.deliver(i)
		if !known && i.Kind != events.FeedEnd {
			d.strays = append(d.strays, i.Feed)
		}
		return err
	})
	slices.Sort(d.strays)
	d.strays = slices.Compact(d.strays)
	return d, err
}

// deliver passes one item of a frame to the feed that the item names, and reports whether that feed is known here. A
// feed is unknown if it has ended meanwhile. It is also unknown if the caller of [Client.Open] gave up before the reply
// came, and so could not tell the source to end the feed.
func (c *Client) deliver(i events.FeedItem) (known bool, err error) {
	c.mu.Lock()
	f := c.feeds[i.Feed]
	c.mu.Unlock()
	if f == nil {
		return false, nil
	}
	return true, c.handleItem(f, i)
}

// handleItem passes one received item to its feed. An item is a piece of a journal message, a head that says how far
// the journal reaches, or the end of the feed with the source's reason. If the feed's buffer becomes too full, the
// source is told to pause the feed.
func (c *Client) handleItem(f *Feed, i events.FeedItem) error {
	switch i.Kind {
	case events.FeedPiece:
		if err := f.addPiece(i); err != nil {
			return err
		}
		if f.pauseIfFull() {
			c.sendState(f)
		}
	case events.FeedHead:
		fact, err := events.Unmarshal(i.Data)
		if err != nil {
			return fmt.Errorf("head of the source: %w", err)
		}
		if head, ok := fact.(*events.HeadAdvanced); ok {
			f.setHead(Head{HeadAdvanced: head, Last: i.Sequence, At: time.Now(), HeldSince: f.heldSince()})
		}
	case events.FeedEnd:
		var why rpc.Refusal
		if err := json.Unmarshal(i.Data, &why); err != nil {
			return fmt.Errorf("the end of a feed: %w: %w", events.ErrCorrupt, err)
		}
		c.drop(f)
		f.end(&fault.Error{Code: why.Code, Reason: why.Reason, Message: why.Message})
	}
	return nil
}

// dropSource forgets a process that sends feeds here, and ends all its feeds with the error why. The process is
// identified by pace, the NATS subject at which it receives acknowledgements.
func (c *Client) dropSource(pace string, why error) {
	c.mu.Lock()
	delete(c.sources, pace)
	var lost []*Feed
	for id, f := range c.feeds {
		if f.source != nil && f.source.pace == pace {
			lost = append(lost, f)
			delete(c.feeds, id)
		}
	}
	c.mu.Unlock()
	for _, f := range lost {
		f.end(why)
	}
}

// drop forgets a feed.
func (c *Client) drop(f *Feed) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.feeds, f.id)
}

// sendPace sends a pace message to src, a process that sends feeds here. The message acknowledges received bytes, and
// grants a window: the number of further bytes that may be in flight.
//
// To save messages, sendPace sends only if a quarter of the window can be acknowledged, if paceInterval has passed, or
// if the bandwidth cap has kept the source silent for too long. But it always sends if addFeeds is not nil. That
// function adds orders to pause, resume or end feeds to the message.
func (c *Client) sendPace(src *sourceState, addFeeds func(*api.FeedPace)) {
	c.pacing.Lock() // so that the last message about a feed has its current state
	defer c.pacing.Unlock()
	c.mu.Lock()
	window := min(c.shareOf(src, c.window.Left()), c.cappedWindowOf(src))
	taken, urgent := src.taken(window)
	littleToAck := taken-src.acked < min(window, src.window)/4
	canWait := addFeeds == nil && !urgent && littleToAck
	if canWait && time.Since(src.ackedAt) < paceInterval {
		c.mu.Unlock()
		return
	}
	pace := api.FeedPace{Taken: taken, Window: window, Rate: int64(c.window.Rate())}
	// The source compresses only for a slow link, so report the bandwidth cap if that is below the link's rate.
	if rate := c.lane.Rate(); rate > 0 {
		pace.Rate = int64(min(rate, float64(pace.Rate)))
	}
	src.acked = taken
	src.window = pace.Window
	src.ackedAt = time.Now()
	c.mu.Unlock()

	if addFeeds != nil {
		addFeeds(&pace)
	}
	data, _ := json.Marshal(pace)    // numbers always encode
	_ = c.nc.Publish(src.pace, data) // fails only with the connection
}

// shareOf returns how many bytes of window, the limit of bytes in flight for all feeds, go to the sending process src.
// The window is divided so that each feed with data waiting gets the same amount, whichever process sends it. Every
// process gets a small minimum. The caller holds c.mu.
func (c *Client) shareOf(src *sourceState, window int64) int64 {
	own := max(src.queued, 1)
	share := float64(own) / float64(own+c.queuedBeside(src))
	least := int64(2 * frameMin)
	if src.queued == 0 { // src reports no waiting feeds: leave it room to send a small write at once
		least = min(window, creditBytes)
	}
	return max(int64(share*float64(window)), least)
}

// queuedBeside counts the feeds that have data waiting at their sending processes. It leaves out the process except,
// which may be nil, and the processes that have been silent for a while. The caller holds c.mu.
func (c *Client) queuedBeside(except *sourceState) (n int) {
	for _, src := range c.sources {
		if src != except && time.Since(src.lastSeen) < paceInterval {
			n += src.queued
		}
	}
	return n
}

// sourceTimeout is how long a source, which sends a frame every second, may be silent. Frames may be in flight for
// long, so the silence is measured only up to [Window.DeliveredUntil].
const sourceTimeout = 3500 * time.Millisecond

// keepAlive runs until the client is closed. It periodically sends an acknowledgement to each process that sends feeds
// here, so that the process knows that this follower still exists. It ends the feeds of a process that has been silent
// for longer than sourceTimeout.
func (c *Client) keepAlive() {
	for {
		select {
		case <-wait.Tick(paceInterval / 2):
		case <-c.done:
			return
		}
		var alive []*sourceState
		var silent []string
		delivered := c.window.DeliveredUntil()
		c.mu.Lock()
		for _, src := range c.sources {
			if time.Since(src.lastSeen) > 2*heartbeatInterval {
				c.notifyQuiet(src)
			}
			// Silence counts only up to the time before which everything that was sent has arrived. A later frame may still
			// be on its way over a slow link.
			silentFor := delivered.Sub(later(src.lastSeen, src.since))
			if silentFor > sourceTimeout || src.overdue() {
				silent = append(silent, src.pace)
			} else {
				alive = append(alive, src)
			}
		}
		c.mu.Unlock()
		for _, pace := range silent {
			c.dropSource(pace, fmt.Errorf("nothing was received from there for %s: %w", sourceTimeout, ErrLost))
		}
		for _, src := range alive {
			c.sendPace(src, nil)
		}
	}
}

// notifyQuiet notifies the signals that were registered with [Feed.NotifyWhenQuiet], for all feeds of a sending process
// that has missed its heartbeats. The caller holds c.mu.
func (c *Client) notifyQuiet(src *sourceState) {
	for _, f := range c.feeds {
		if f.source == src {
			f.quiet.Notify()
		}
	}
}

// sendState tells the process that sends the feed f whether f is running, paused or closed. It does nothing until the
// reply to the feed's request has identified that process.
func (c *Client) sendState(f *Feed) {
	c.mu.Lock()
	src := f.source
	c.mu.Unlock()
	if src != nil {
		c.sendPace(src, f.addState)
	}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// lastSeen returns when the last frame arrived from the source of f.
func (c *Client) lastSeen(f *Feed) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if f.source == nil {
		return time.Time{}
	}
	return f.source.lastSeen
}
