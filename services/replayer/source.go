package replayer

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/mirror/link"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

// tripsMax is how many of the link's present round trips a request may take beyond its timeout.
const tripsMax = 4

// admitAge is how often a source is asked whether it may still be followed, and admitCalm how often one
// that feeds is.
const (
	admitAge  = 3 * time.Second
	admitCalm = 30 * time.Minute
)

// source is the holder of another copy of a directory, at any site. It gives its journal, heads and objects, and
// takes positions.
type source struct {
	site, siteID       string             // name and UUID of its site
	directory          events.DirectoryID // there
	client, clientSite string             // the name, and the site's UUID, by which its journal knows this copy
	owner              atomic.Bool        // it is the directory's primary

	link     *link.Link
	timeouts *Timeouts
	rate     *rate           // nil: no bound
	before   uint64          // how many bytes had travelled over the link when it was joined
	ended    context.Context //nolint:containedctx // ends when it is left, or the link ends
	leave    func()          // may be called again

	begin   host.SyncBeginReply // its answer to the registration
	journal *bus.Log
	from    place     // where its journal goes on that was followed before; zero: not known
	made    time.Time // when the journal was that is fed; zero: none is yet
}

// joinSource joins the link to a site. What it returns is to be left.
func joinSource(ctx context.Context, links *link.Links, peer events.PeerAdded, rate *rate, timeouts *Timeouts) (*source, error) {
	joined, err := links.Join(ctx, peer)
	if err != nil {
		return nil, err
	}
	s := &source{site: peer.Site, siteID: peer.Peer, link: joined, rate: rate, timeouts: timeouts}
	var end context.CancelFunc
	s.ended, end = context.WithCancel(joined.Ended)
	s.leave = sync.OnceFunc(func() { end(); links.Leave(joined) })
	s.before = s.onLink()
	return s, nil
}

// OnSameLink returns a source for single requests about a directory over the link of s. It needs no Leave.
func (s *source) OnSameLink(directory events.DirectoryID) *source {
	return &source{link: s.link, timeouts: s.timeouts, ended: s.ended, directory: directory}
}

// place is where a message stands in a source's journal.
type place struct {
	siteID, stream string
	sequence       uint64
	ends           events.Mark
	made           time.Time // when the stream was; zero: not known
}

// in reports whether a journal has the place.
func journalHas(ctx context.Context, journal *bus.Log, sequence uint64, ends events.Mark) bool {
	m, err := journal.Get(ctx, sequence)
	if err != nil {
		return false
	}
	message, err := events.DecodeJournal(m.Data)
	return err == nil && message.Ends().Same(ends)
}

// owns reports whether the source is the directory's primary, now.
func (s *source) owns() bool { return s.owner.Load() }

// SetPrimary records that the source is the directory's primary.
func (s *source) SetPrimary() { s.owner.Store(true) }

// register makes this site known to the source, which then trims nothing that it needs.
func (s *source) register(ctx context.Context, committed events.Mark, copying bool) (err error) {
	ctx, cancel := s.during(ctx, s.timeouts.Request)
	defer cancel()
	s.begin, err = askSource[host.SyncBeginReply](ctx, s, api.SyncBegin,
		api.SyncBeginRequest{Client: s.client, Site: s.clientSite, Mark: committed, Copying: copying})
	if err != nil {
		return err
	}
	if s.begin.Disconnected {
		return errDisconnected
	}
	return nil
}

// openJournal opens the journal that a source has named.
func (s *source) openJournal(ctx context.Context) (err error) {
	if s.journal == nil || s.journal.Name() != s.begin.Stream {
		s.journal, err = s.existingLog(ctx, s.begin.Stream)
	}
	return err
}

// existingLog opens a journal at the source.
func (s *source) existingLog(ctx context.Context, stream string) (*bus.Log, error) {
	ctx, cancel := s.during(ctx, s.timeouts.Request)
	defer cancel()
	return s.link.Bulk.ExistingLog(ctx, stream)
}

// askFeed asks the source's holder to feed this site.
func (s *source) askFeed(ctx context.Context, r api.FeedRequest, begun feed.Part) (*feed.Feed, api.FeedReply, error) {
	r.Client, r.Site = s.client, s.clientSite
	return s.link.Feeds.Open(ctx, r, begun, func(ctx context.Context, r api.FeedRequest) (api.FeedReply, error) {
		return askSource[api.FeedReply](ctx, s, api.SyncFeed, r)
	})
}

// holds renews a hold, and reports whether the source has held its layers together ever since it gave that.
func (s *source) holds(ctx context.Context, hold uint64) bool {
	if hold == 0 {
		return false
	}
	_, err := askSource[api.SyncObjectsReply](ctx, s, api.SyncObjects, api.SyncObjectsRequest{Hold: hold})
	return fault.CodeOf(err) == fault.NotFound // there is no layer zero, but the hold is there
}

// report tells the source how far its client has come. twice: another copy does so in its name.
func (s *source) report(ctx context.Context, position events.PositionCommitted, reads events.Revision) (twice bool, err error) {
	reply, err := askReading[api.PositionReportReply](ctx, s, reads, api.PositionReport, api.PositionReportRequest{Position: position})
	return reply.Twice, err
}

// sayRemoved puts the word that this client is none any more over the last one that the
// source has on it, as long as ctx lasts. A registration that comes in between stands.
func (s *source) sayRemoved(ctx context.Context) error {
	bounded, cancel := s.during(ctx, s.timeouts.Request)
	defer cancel()
	for {
		over, err := s.lastWord(bounded)
		if fault.CodeOf(err) == fault.NotFound {
			return nil // it is none there
		}
		if err == nil {
			err = s.removeOver(bounded, over)
		}
		if !errors.Is(err, bus.ErrOvertaken) {
			return err
		}
	}
}

// lastWord returns the sequence of the source's last word on this client.
func (s *source) lastWord(ctx context.Context) (uint64, error) {
	reply, err := askSource[api.PositionLastReply](ctx, s, api.PositionLast, api.PositionLastRequest{Client: s.client})
	return reply.Sequence, err
}

// removeOver says that this client is none any more, if over is the last word on it;
// [bus.ErrOvertaken] if it is not.
func (s *source) removeOver(ctx context.Context, over uint64) error {
	reply, err := askSource[api.PositionReportReply](ctx, s, api.PositionReport, api.PositionReportRequest{
		Position: events.PositionCommitted{
			Client: s.client, Site: s.clientSite, Role: events.Slave,
			State: events.ClientRemoved, At: events.InstantOf(time.Now()),
		},
		Over: over,
	})
	if reply.Overtaken {
		return bus.ErrOvertaken
	}
	return err
}

// patience returns a limit with the time added that a slow or busy link needs.
func (s *source) patience(limit time.Duration) time.Duration {
	return limit + tripsMax*s.link.Window.Trip()
}

// during returns a context for one question: it ends after limit, or when the source does, whose
// answer does not come then. A link that is slow, or busy, is given its time.
func (s *source) during(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := s.while(ctx)
	ctx, done, err := s.link.Ask(ctx)
	if err != nil { // ctx has ended
		return ctx, cancel
	}
	ctx, stop := context.WithTimeout(ctx, s.patience(limit))
	return ctx, sync.OnceFunc(func() { stop(); cancel(); done() })
}

// while returns a context that ends when the source does.
func (s *source) while(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(s.ended, cancel)
	return ctx, func() { stop(); cancel() }
}

// askSource asks the source's holder of the directory. An answer that does not come in time
// never will: it is lost when the source ends, and starts again, before it was sent.
func askSource[Reply any](ctx context.Context, s *source, kind string, request any) (Reply, error) {
	return askReading[Reply](ctx, s, events.RevisionNewest, kind, request)
}

// askReading is askSource for a copy that speaks for its followers, too.
func askReading[Reply any](ctx context.Context, s *source, reads events.Revision, kind string, request any) (Reply, error) {
	ctx, cancel := s.during(ctx, s.timeouts.Request)
	defer cancel()
	return rpc.CallReading[Reply](ctx, s.link.Talk.Conn(), api.HostSubject(s.directory, kind), reads, request)
}

// travelled returns how many bytes have come and gone over the link since the source was joined: those of
// other directories too.
func (s *source) travelled() (bytes uint64) { return s.onLink() - s.before }

func (s *source) onLink() (bytes uint64) {
	for _, w := range []*link.Wire{s.link.Talk, s.link.Bulk} {
		stats := w.Conn().Stats()
		bytes += stats.InBytes + stats.OutBytes
	}
	return bytes
}
