package feed

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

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
	ctx     context.Context    //nolint:containedctx // the life of the line, which its requests outlive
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
		l.server.log.Debug("a follower says what is not understood", "error", err)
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
