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
	// pulseAge is how often a line says at least that it is there, and that nothing else is new.
	pulseAge = time.Second
	// paceAge is how often a follower says at least how far it is, and paceSilence after which time
	// it is gone.
	paceAge     = 2 * time.Second
	paceSilence = 30 * time.Second
	// admitAge is how often it is looked whether followers may still follow.
	admitAge = 3 * time.Second
)

// line is the way to one process of another site.
type line struct {
	server  *Server
	to      string
	asks    *nats.Subscription // where the follower says how far it is
	ctx     context.Context    //nolint:containedctx // the life of the line, which its requests outlive
	cancel  context.CancelFunc
	readers readers
	running sync.WaitGroup
	out     outbox // of run alone

	mu      sync.Mutex
	feeds   map[uint32]*feed
	joined  bool     // a feed was added since they were admitted last
	heads   []*feed  // whose head is to be told, in turn
	ends    []ending // to be told
	sent    int64    // bytes, of all frames
	allowed int64    // that may have been sent
	window  int64
	rate    float64
	heard   time.Time     // when the follower said anything last
	wake    chan struct{} // something of this has changed
}

// line returns the way to where a follower wants its frames, which begins with the first request.
func (s *Server) line(r api.FeedRequest) (*line, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.lines[r.To]; l != nil && l.ctx.Err() == nil {
		return l, nil
	}
	packer, err := newPacker()
	if err != nil {
		return nil, err
	}
	l := &line{
		server: s, to: r.To, out: outbox{packer: packer}, readers: newReaders(),
		feeds: map[uint32]*feed{}, window: max(r.Window, 1), allowed: max(r.Window, 1),
		heard: time.Now(), wake: make(chan struct{}, 1),
	}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	if l.asks, err = s.nc.Subscribe(rpc.PaceSubject(), l.hear); err != nil {
		l.cancel()
		return nil, err
	}
	s.lines[r.To] = l
	l.running.Go(l.run)
	l.running.Go(l.watch)
	return l, nil
}

// add reports false if the line has ended.
func (l *line) add(f *feed) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() != nil {
		return false
	}
	l.feeds[f.id], l.joined = f, true
	return true
}

func (l *line) lastHeard() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.heard
}

// ending is a feed whose end is to be told, and why it ends.
type ending struct {
	feed *feed
	why  []byte
}

// end tells the follower of a feed why it ends, unless it did before.
func (l *line) end(f *feed, why *fault.Error) {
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

func (l *line) signal() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// hear takes what the follower says.
func (l *line) hear(msg *nats.Msg) {
	var said api.FeedPace
	if len(msg.Data) == 0 { // the server's word that nobody listens any more
		l.cancel()
		return
	}
	if err := json.Unmarshal(msg.Data, &said); err != nil {
		l.server.log.Debug("a follower says what is not understood", "error", err)
		return
	}
	l.mu.Lock()
	l.heard = time.Now()
	l.window, l.rate = max(said.Window, 1), float64(said.Rate)
	l.allowed = max(l.allowed, said.Taken+l.window)
	var resumed, held, ended []*feed
	for _, list := range []struct {
		ids   []uint32
		feeds *[]*feed
	}{{said.Resume, &resumed}, {said.Hold, &held}, {said.End, &ended}} {
		for _, id := range list.ids {
			if f := l.feeds[id]; f != nil {
				*list.feeds = append(*list.feeds, f)
			}
		}
	}
	l.mu.Unlock()
	for _, f := range held {
		f.setPaused(true)
	}
	for _, f := range resumed {
		f.setPaused(false)
		f.moved(f.journal.reached())
	}
	for _, f := range ended {
		l.end(f, nil)
	}
	l.signal()
}

func (f *feed) setPaused(on bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.held = on
}

// watch ends the line when its follower is gone, and feeds that are not allowed any more.
func (l *line) watch() {
	for changed := l.server.Admissions.Watch(); ; {
		select {
		case <-wait.Tick(admitAge):
		case <-l.ctx.Done():
			return
		}
		l.mu.Lock()
		gone := time.Since(l.heard) > paceSilence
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
