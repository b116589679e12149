package feed

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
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
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// Server feeds the followers of all directories that a service holds.
type Server struct {
	nc  *nats.Conn
	log *slog.Logger
	// Admissions is rung when it may have changed who may follow. Without one that is asked all the time.
	Admissions *wait.Signal

	mu       sync.Mutex
	lines    map[string]*line    // by where their frames go
	journals map[string]*Journal // by the name of their streams
}

// NewServer returns a server that feeds nobody yet.
func NewServer(nc *nats.Conn, log *slog.Logger) *Server {
	return &Server{nc: nc, log: log, lines: map[string]*line{}, journals: map[string]*Journal{}}
}

// Journal is a directory's journal while its holder has it open, and a little longer: a follower gets
// what is logged last, such as a demotion, and one that is opened again goes on to be fed.
type Journal struct {
	server *Server
	log    *bus.Log
	// admit returns an error if a site may not follow the directory now.
	admit func(site string) error
	stir  *wait.Signal // is rung when a feed has ended

	mu     sync.Mutex
	feeds  map[*feed]bool
	parted map[string]time.Time // when clients were heard last whose feeds have ended
	said   events.HeadAdvanced  // the newest head
	saidAt time.Time            // when it was so; zero: there is none yet
	head   []byte               // the same, encoded
	last   uint64               // the sequence that the journal reached then
	users  int                  // who have it open
	left   bool                 // see LetGo
	closed bool
}

// Open returns a journal that can be followed. It is to be closed.
func (s *Server) Open(log *bus.Log, stir *wait.Signal, admit func(site string) error) *Journal {
	s.mu.Lock()
	defer s.mu.Unlock()
	made, _ := log.Opened()
	if j := s.journals[log.Name()]; j != nil {
		if before, _ := j.log.Opened(); made.Equal(before) && j.reopen() {
			return j
		}
		go j.end() // it has expired, or its stream is gone
	}
	j := &Journal{server: s, log: log, admit: admit, stir: stir, feeds: map[*feed]bool{}, parted: map[string]time.Time{}, users: 1}
	s.journals[log.Name()] = j
	return j
}

func (j *Journal) reopen() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.users, j.left = j.users+1, false
	return !j.closed
}

// feed is what one follower is given of one directory.
type feed struct {
	line    *line
	journal *Journal
	id      uint32
	client  string // SITE.NODE
	site    string // its UUID
	pieces  bool   // of the journal; else it is given heads

	mu      sync.Mutex
	next    uint64 // the sequence that is read next
	offset  uint32 // what the follower has of that message
	reading bool
	told    bool // its head is in line to be told
	held    bool // the follower has enough for now
	ended   bool
	// unwanted: the follower has ended it. What ends in any other way, ends behind what was read.
	unwanted bool
}

// Start begins to feed a follower: see [api.FeedRequest]. applied is where the holder's replica stands.
func (j *Journal) Start(ctx context.Context, r api.FeedRequest, applied events.Mark) (api.FeedReply, error) {
	if err := events.CheckName(r.Client); err != nil {
		return api.FeedReply{}, fault.New(fault.Usage, "client: %w", err)
	}
	if !rpc.Answerable(r.To) || r.To == "" {
		return api.FeedReply{}, fault.New(fault.Usage, "a feed cannot go to %q", r.To)
	}
	if err := j.admit(r.Site); err != nil {
		return api.FeedReply{}, err
	}
	reply := api.FeedReply{Relation: api.FeedGoesOn}
	reply.Made, _ = j.log.Opened()
	if r.Journal {
		if err := j.find(ctx, r.Mark, applied, &reply); err != nil || reply.Relation != api.FeedGoesOn {
			return reply, err
		}
	}
	l, err := j.server.line(r)
	if err != nil {
		return api.FeedReply{}, err
	}
	reply.Pace = l.asks.Subject
	f := &feed{line: l, journal: j, id: r.Feed, client: r.Client, site: r.Site, pieces: r.Journal, next: reply.Sequence}
	if r.Sequence == reply.Sequence {
		f.offset = r.Offset
	}
	j.mu.Lock()
	closed := j.closed || j.users == 0
	if !closed {
		j.feeds[f] = true
	}
	j.mu.Unlock()
	if closed || !l.add(f) {
		j.forget(f)
		return api.FeedReply{}, fault.New(fault.NotReady, "the journal is being closed")
	}
	f.moved(j.reached())
	return reply, nil
}

// find says how the journal stands to a mark.
func (j *Journal) find(ctx context.Context, mark, applied events.Mark, reply *api.FeedReply) (err error) {
	reply.Sequence, err = applier.Find(ctx, j.log, mark)
	switch {
	case err == nil && applied.Position < mark.Position:
		// Find accepts any mark in an empty journal, so End tells the follower that it is ahead. The relation is not
		// FeedShorter: a follower of release 0.2.0 that resumes its feed would report that as a split brain.
		state, err := j.log.State(ctx)
		if err == nil && state.Last < state.First {
			reply.End = applied
		}
		return err
	case errors.Is(err, applier.ErrAhead):
		reply.Relation = api.FeedShorter
		state, err := j.log.State(ctx)
		if err != nil || state.Last < state.First {
			return err
		}
		m, err := j.log.Get(ctx, state.Last)
		if err != nil {
			return err
		}
		message, err := events.DecodeJournal(m.Data)
		if err != nil {
			return err
		}
		reply.End = message.Ends()
		return nil
	case errors.Is(err, applier.ErrDiverged):
		reply.Relation = api.FeedParted
		return nil
	case errors.Is(err, applier.ErrTrimmed):
		reply.Relation = api.FeedTrimmed
		return nil
	}
	return err
}

// Head tells all followers how far the journal reaches; last is the sequence of its last message.
func (j *Journal) Head(head *events.HeadAdvanced, last uint64) {
	data, err := events.Marshal(head)
	if err != nil {
		j.server.log.Error("head not sent", "error", err)
		return
	}
	j.mu.Lock()
	j.said, j.saidAt, j.head, j.last = *head, time.Now(), data, last
	feeds := slices.Collect(maps.Keys(j.feeds))
	j.mu.Unlock()
	for _, f := range feeds {
		f.moved(last)
	}
}

// newest returns the newest head as it would be said now, because nothing has changed since: who is told
// it late would take what it lacks for newer than it is. nil: there is none yet.
func (j *Journal) newest() (head []byte, last uint64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	age := time.Since(j.saidAt)
	if j.saidAt.IsZero() || age < pulseAge {
		return j.head, j.last
	}
	now := j.said
	now.At += events.Instant(age)
	if now.Origin != nil && now.Origin.At != 0 {
		origin := *now.Origin
		origin.At += events.Instant(age)
		now.Origin = &origin
	}
	if data, err := events.Marshal(&now); err == nil { // it was encoded before
		j.said, j.saidAt, j.head = now, j.saidAt.Add(age), data
	}
	return j.head, j.last
}

// Feeds reports whether a client is told of heads in this way.
func (j *Journal) Feeds(client string) bool {
	return j.any(func(f *feed) bool { return !f.pieces && f.client == client })
}

// Heard returns when a client has last said that it is there; zero if it was not fed lately.
func (j *Journal) Heard(client string) (heard time.Time) {
	j.mu.Lock()
	feeds, heard := slices.Collect(maps.Keys(j.feeds)), j.parted[client]
	j.mu.Unlock()
	for _, f := range feeds {
		if f.client == client {
			heard = later(heard, f.line.lastHeard())
		}
	}
	return heard
}

// Followed reports whether anybody is fed.
func (j *Journal) Followed() bool { return j.any(func(*feed) bool { return true }) }

// FeedsSite reports whether a site follows the journal just now.
func (j *Journal) FeedsSite(site string) bool {
	return j.any(func(f *feed) bool { return f.pieces && f.site == site })
}

func (j *Journal) any(is func(*feed) bool) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	for f := range j.feeds {
		if is(f) {
			return true
		}
	}
	return false
}

// reached returns the sequence that the journal reached when it was heard of last.
func (j *Journal) reached() uint64 {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.last
}

// partedTime is how long it is kept at least when a client was heard whose feed has ended: whoever the
// stir wakes has read it by then.
const partedTime = 10 * paceSilence

func (j *Journal) forget(f *feed) {
	heard := f.line.lastHeard()
	j.mu.Lock()
	defer j.mu.Unlock()
	delete(j.feeds, f)
	maps.DeleteFunc(j.parted, func(_ string, at time.Time) bool { return time.Since(at) > partedTime })
	j.parted[f.client] = later(j.parted[f.client], heard)
	j.stir.Notify()
}

// closeTime is how long a journal that was closed goes on to be fed.
const closeTime = 5 * time.Second

// Close says that the journal is no longer open. It may be opened again, and is fed on meanwhile.
func (j *Journal) Close() {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.users--; j.users > 0 {
		return
	}
	time.AfterFunc(closeTime, func() {
		j.mu.Lock()
		unused := j.users == 0
		j.closed = j.closed || unused // under the same lock, or Open could take it before it ends
		j.mu.Unlock()
		if unused {
			j.end()
		}
	})
}

// end ends all feeds of a journal.
func (j *Journal) end() {
	j.server.mu.Lock()
	if j.server.journals[j.log.Name()] == j {
		delete(j.server.journals, j.log.Name())
	}
	j.server.mu.Unlock()
	j.mu.Lock()
	j.closed = true
	feeds := slices.Collect(maps.Keys(j.feeds))
	j.mu.Unlock()
	for _, f := range feeds {
		f.line.end(f, errClosed())
	}
}

func errClosed() *fault.Error {
	return fault.New(fault.NotReady, "who fed the journal has let go of it")
}

// LetGo says that the directory of a journal, which was closed, may be another process's now, which logs
// more. So a follower must not take itself for level any longer, and is told as soon as it has all.
func (s *Server) LetGo(stream string) {
	s.mu.Lock()
	j := s.journals[stream]
	s.mu.Unlock()
	if j == nil {
		return
	}
	j.mu.Lock()
	j.left = j.users == 0
	feeds := slices.Collect(maps.Keys(j.feeds))
	j.mu.Unlock()
	for _, f := range feeds {
		if f.done() {
			f.line.end(f, errClosed())
		}
	}
}

// done reports whether a feed of a journal that was let go of has brought all that this held.
func (f *feed) done() bool {
	f.journal.mu.Lock()
	left, last := f.journal.left, f.journal.last
	f.journal.mu.Unlock()
	return left && (!f.pieces || f.from() > last)
}

// moved says that the journal reaches a sequence, or that there is a head to be told.
func (f *feed) moved(last uint64) {
	if !f.pieces {
		f.line.tellHead(f)
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.reading || f.held || f.ended || last < f.next || f.line.ctx.Err() != nil {
		return
	}
	f.reading = true
	f.line.running.Go(func() { f.read(f.line.ctx) })
}

// String names a feed in logs.
func (f *feed) String() string { return fmt.Sprintf("%s of %s", f.journal.log.Name(), f.client) }
