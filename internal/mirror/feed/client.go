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
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// ErrLost says that nothing more comes of a feed, because the link or the source is gone.
var ErrLost = errors.New("the link to the source is lost")

// Client takes feeds that come over one connection. It ends with the connection, or by Close.
type Client struct {
	nc     *nats.Conn
	log    *slog.Logger
	window *Window
	sub    *nats.Subscription
	// listens is closed when the other side knows that this one listens: what came before that
	// would be lost.
	listens chan struct{}
	done    chan struct{}
	ended   sync.Once
	unpack  *unpacker // of take alone
	saying  sync.Mutex
	// waiting counts the feeds of which messages wait to be taken.
	waiting atomic.Int32

	mu    sync.Mutex
	feeds map[uint32]*Feed
	last  uint32               // number that was given to a feed
	from  map[string]*incoming // by where to say how far it is
}

// incoming is what comes from one process that holds directories.
type incoming struct {
	pace string
	// taken is how many bytes it had sent with the last frame that came, told what of that was
	// said to it, and window how much it was let have under way then.
	taken, told, window int64
	heard               time.Time // when a frame came last; zero: none has
	since               time.Time // when something was asked of it first
	saidAt              time.Time
}

// NewClient returns a client that shares a window with whatever else is asked over the link.
func NewClient(nc *nats.Conn, window *Window, log *slog.Logger) (*Client, error) {
	unpack, err := newUnpacker()
	if err != nil {
		return nil, err
	}
	c := &Client{
		nc: nc, log: log, window: window, unpack: unpack, listens: make(chan struct{}), done: make(chan struct{}),
		feeds: map[uint32]*Feed{}, from: map[string]*incoming{},
	}
	if c.sub, err = nc.Subscribe(nc.NewInbox(), c.take); err != nil {
		return nil, err
	}
	if err = c.sub.SetPendingLimits(-1, -1); err != nil { // the window bounds it
		return nil, errors.Join(err, c.sub.Unsubscribe())
	}
	go func() {
		defer close(c.listens)
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour) // which nats.go demands
		defer cancel()
		_ = nc.FlushWithContext(ctx) // fails only with the connection
	}()
	go c.keep()
	return c, nil
}

// Close ends all feeds.
func (c *Client) Close() {
	c.ended.Do(func() {
		close(c.done)
		_ = c.sub.Unsubscribe() // fails only with the connection
		c.mu.Lock()
		feeds := c.feeds
		c.feeds, c.from = map[uint32]*Feed{}, map[string]*incoming{}
		c.mu.Unlock()
		for _, f := range feeds {
			f.end(ErrLost)
		}
	})
}

// Open asks for a feed. ask puts the request, in which only who asks and what for is to be set,
// to the directory's holder. A relation other than [api.FeedGoesOn] comes without a feed.
func (c *Client) Open(ctx context.Context, r api.FeedRequest, begun Part,
	ask func(context.Context, api.FeedRequest) (api.FeedReply, error),
) (*Feed, api.FeedReply, error) {
	select {
	case <-c.listens:
	case <-ctx.Done():
		return nil, api.FeedReply{}, ctx.Err()
	}
	begun.Data = slices.Clip(begun.Data) // the caller may give it to another feed too
	f := &Feed{client: c, part: begun, ready: make(chan struct{}, 1), room: roomMax}
	c.mu.Lock()
	c.last++
	f.id = c.last
	c.feeds[f.id] = f
	c.mu.Unlock()
	r.To, r.Feed, r.Window = c.sub.Subject, f.id, c.window.Left()
	r.Sequence, r.Offset = begun.Sequence, uint32(len(begun.Data))
	reply, err := ask(ctx, r)
	if err == nil && reply.Relation == api.FeedGoesOn {
		c.mu.Lock()
		f.from = c.incoming(reply.Pace)
		c.mu.Unlock()
		if f.isHeld() { // which could not be told
			c.tell(f)
		}
		return f, reply, nil
	}
	c.mu.Lock()
	delete(c.feeds, f.id)
	c.mu.Unlock()
	return nil, reply, err
}

// incoming is called under the lock.
func (c *Client) incoming(pace string) *incoming {
	in := c.from[pace]
	if in == nil {
		in = &incoming{pace: pace, since: time.Now(), saidAt: time.Now()}
		c.from[pace] = in
	}
	return in
}

// take takes one frame.
func (c *Client) take(msg *nats.Msg) {
	frame, err := events.DecodeFeedFrame(msg.Data)
	if err != nil || msg.Reply == "" {
		c.log.Warn("a frame of a feed cannot be read", "error", err)
		return
	}
	c.mu.Lock()
	in := c.incoming(msg.Reply)
	lost := !in.heard.IsZero() && int64(frame.At) != in.taken
	in.heard, in.taken = time.Now(), int64(frame.At)+int64(len(msg.Data))
	c.mu.Unlock()
	if frame.Waited {
		c.window.used()
	}
	if lost {
		c.lose(msg.Reply, fmt.Errorf("a part of what was sent did not arrive: %w", ErrLost))
		return
	}
	var strays []uint32
	items, err := c.unpack.unpack(frame)
	if err == nil {
		err = events.FeedItems(items, func(i events.FeedItem) error {
			known, err := c.deliver(i)
			if !known && i.Kind != events.FeedEnd {
				strays = append(strays, i.Feed)
			}
			return err
		})
	}
	if err != nil {
		c.lose(msg.Reply, err)
		return
	}
	if len(strays) == 0 {
		c.pace(in, nil)
		return
	}
	slices.Sort(strays)
	strays = slices.Compact(strays)
	c.pace(in, func(said *api.FeedPace) { said.End = strays })
}

// deliver gives an item to its feed, if there is one: it may have been ended meanwhile, or who asked
// for it was gone before the answer came, and could not say so.
func (c *Client) deliver(i events.FeedItem) (known bool, err error) {
	c.mu.Lock()
	f := c.feeds[i.Feed]
	c.mu.Unlock()
	if f == nil {
		return false, nil
	}
	return true, c.give(f, i)
}

func (c *Client) give(f *Feed, i events.FeedItem) error {
	switch i.Kind {
	case events.FeedPiece:
		if err := f.piece(i); err != nil {
			return err
		}
		if f.crowded() {
			c.tell(f)
		}
	case events.FeedHead:
		fact, err := events.Unmarshal(i.Data)
		if err != nil {
			return fmt.Errorf("head of the source: %w", err)
		}
		if head, ok := fact.(*events.HeadAdvanced); ok {
			f.told(Head{head, i.Sequence, time.Now()})
		}
	case events.FeedEnd:
		var why rpc.Refusal
		if err := json.Unmarshal(i.Data, &why); err != nil {
			return fmt.Errorf("the end of a feed: %w: %w", events.ErrCorrupt, err)
		}
		c.drop(f)
		f.end(&fault.Error{Code: why.Code, Message: why.Message})
	}
	return nil
}

// lose ends the feeds that come from one process.
func (c *Client) lose(pace string, why error) {
	c.mu.Lock()
	delete(c.from, pace)
	var lost []*Feed
	for id, f := range c.feeds {
		if f.from != nil && f.from.pace == pace {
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

// pace says how far this process is, if that is news, or there is something to say of feeds.
func (c *Client) pace(in *incoming, ofFeeds func(*api.FeedPace)) {
	c.saying.Lock() // what is said last of a feed is how it is
	defer c.saying.Unlock()
	left := c.window.Left()
	c.mu.Lock()
	if ofFeeds == nil && in.taken-in.told < min(left, in.window)/4 && time.Since(in.saidAt) < paceAge {
		c.mu.Unlock()
		return
	}
	said := api.FeedPace{Taken: in.taken, Window: left / int64(max(c.busy(), 1)), Rate: int64(c.window.Rate())}
	in.told, in.window, in.saidAt = in.taken, said.Window, time.Now()
	c.mu.Unlock()
	if ofFeeds != nil {
		ofFeeds(&said)
	}
	data, _ := json.Marshal(said)   // numbers always encode
	_ = c.nc.Publish(in.pace, data) // fails only with the connection
}

// busy counts the processes from which much comes just now. It is called under the lock.
func (c *Client) busy() (n int) {
	for _, in := range c.from {
		if time.Since(in.heard) < paceAge && in.taken > in.told {
			n++
		}
	}
	return n
}

// silence is how long a process that feeds may say nothing, which says every second that it is there.
// What it said may be long on its way: only what had come by then counts.
const silence = 3500 * time.Millisecond

// keep says now and then that this process is there, and notices who is not any more.
func (c *Client) keep() {
	for {
		select {
		case <-wait.Tick(paceAge / 2):
		case <-c.done:
			return
		}
		var all []*incoming
		var silent []string
		came := c.window.Came()
		c.mu.Lock()
		for _, in := range c.from {
			if time.Since(in.heard) > 2*pulseAge {
				c.stir(in)
			}
			if came.Sub(later(in.heard, in.since)) > silence {
				silent = append(silent, in.pace)
			} else {
				all = append(all, in)
			}
		}
		c.mu.Unlock()
		for _, pace := range silent {
			c.lose(pace, fmt.Errorf("nothing was heard from there for %s: %w", silence, ErrLost))
		}
		for _, in := range all {
			c.pace(in, nil)
		}
	}
}

// stir rings for the feeds that come from one process. It is called under the lock.
func (c *Client) stir(in *incoming) {
	for _, f := range c.feeds {
		if f.from == in {
			f.stir.Notify()
		}
	}
}

// tell tells who feeds f how f is now.
func (c *Client) tell(f *Feed) {
	c.mu.Lock()
	in := f.from
	c.mu.Unlock()
	if in != nil {
		c.pace(in, f.state)
	}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// heard returns when anything came last from the process that feeds f.
func (c *Client) heard(f *Feed) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if f.from == nil {
		return time.Time{}
	}
	return f.from.heard
}
