package replayer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/api"
	"tidemark/internal/bus"
	"tidemark/internal/fault"
	"tidemark/internal/feed"
	"tidemark/internal/holder"
	"tidemark/internal/link"
)

const (
	// askTime bounds one question to another site, beyond tripsMax times what an answer takes now.
	askTime  = 5 * time.Second
	tripsMax = 4
)

// errLost says that the link to a source is gone, or that it says nothing any more.
var errLost = feed.ErrLost

// source is a site whose journal of a directory is followed, over the link that all directories
// share which are followed there.
type source struct {
	peer      events.PeerAdded
	link      *link.Link
	ended     context.Context    //nolint:containedctx // ends when it is left, or the link ends
	leave     func()             // may be called again
	directory events.DirectoryID // at the source
	candidate                    // as it stood when it was chosen
	promoted  atomic.Bool        // it has become primary since then
	before    uint64             // how many bytes had travelled over the link when it was joined
	// from is where its journal goes on that was followed before; zero if that is not known.
	from  place
	begin holder.SyncBeginReply
	// begun is set if begin was answered while it was asked how the source stands.
	begun   bool
	journal *bus.Log
	made    time.Time // when the journal was that is fed; zero: none is yet
	rate    *rate     // nil: no bound
}

// reach joins the link to a peer. What it returns is to be closed.
func (f *follower) reach(ctx context.Context, peer events.PeerAdded) (*source, error) {
	links := f.service.links
	joined, err := links.Join(ctx, peer)
	if err != nil {
		return nil, err
	}
	s := &source{peer: peer, link: joined, rate: f.rate}
	var end context.CancelFunc
	s.ended, end = context.WithCancel(joined.Ended)
	s.leave = sync.OnceFunc(func() { end(); links.Leave(joined) })
	s.before = s.onLink()
	return s, nil
}

// findSource asks the pool's peers for the directory and connects to its primary.
// While there is none, it connects to another follower: that may hold more of the
// history than this site, above all the demotion of the last primary. Of several primaries
// it connects to one whose history this copy's is of, if there is one; else the copy gives up
// claims for one for which that is enough (errRewound).
func (f *follower) findSource(ctx context.Context, own *ownCopy) (*source, error) {
	of := f.binds(own)
	src, err := f.look(ctx, own, of)
	var parted []string // the UUIDs of those that cannot be followed
	var why, other error
	var claims *claimsError // what can be given up for one of them
	for ; err == nil && (src.primary || why == nil); src, err = f.look(ctx, own, of, parted...) {
		peer := src.peer.Peer
		if src, err = src.unless(f.join(ctx, own, src)); err == nil {
			return src, nil
		}
		if claims == nil {
			errors.As(err, &claims)
		}
		if _, _, isStuck := stuck(err); !isStuck && claims == nil {
			return nil, err
		}
		if errors.Is(err, errOtherLife) {
			other = err // the right one may be at another site
		} else if why == nil {
			why = err
		}
		parted = append(parted, peer)
	}
	src.close()
	switch {
	case claims != nil:
		return nil, f.rewind(ctx, own, claims.behind)
	case why != nil:
		return nil, why
	case other != nil && !errors.As(err, new(awayError)):
		return nil, other
	}
	return nil, err
}

// unless returns the source, or closes it because of an error.
func (s *source) unless(err error) (*source, error) {
	if err == nil {
		return s, nil
	}
	s.close()
	return nil, siteError{s.peer, err}
}

// look connects to the site that is best followed, but to none of some. The one that was
// followed last is asked to go on at once, if there is a copy that may.
func (f *follower) look(ctx context.Context, own *ownCopy, of binding, not ...string) (*source, error) {
	if err := f.mirrored(); err != nil {
		return nil, err
	}
	peers := slices.DeleteFunc(f.service.clients.Peers.Receivable(f.dir.Name.Pool), func(p events.PeerAdded) bool {
		return slices.Contains(not, p.Peer)
	})
	if len(peers) == 0 {
		return nil, fault.New(fault.NotReady, "pool %s has no peer to follow; %s", f.dir.Name.Pool, f.alone())
	}
	found, err := f.askAll(ctx, own, of, peers)
	if found == nil {
		return nil, err
	}
	return found, nil
}

// errSwitchedOff says that an operator turned mirroring of the pool off at this site.
var errSwitchedOff = errors.New("mirroring is off at this site")

// mirrored returns an error while the pool is not mirrored here.
func (f *follower) mirrored() error {
	if f.service.clients.Peers.Enabled(f.dir.Name.Pool) {
		return nil
	}
	if len(f.service.clients.Peers.Receivable(f.dir.Name.Pool)) == 0 {
		return fault.New(fault.NotReady, "%w; %s", errSwitchedOff, f.alone())
	}
	return fault.New(fault.NotReady, "%w; `%s` turns it on", errSwitchedOff, f.here().Says("mirror", "enable", f.dir.Name.Pool))
}

// alone says what helps a directory that was demoted where nobody else has it.
func (f *follower) alone() string {
	if of := f.service.clients.Peers.CopyOf(f.dir.Name.Pool); of != "" {
		return fmt.Sprintf("import a new token of the pool %s, or remove this copy", of)
	}
	return fmt.Sprintf("`%s` makes this site its primary", f.here().Says("mirror", "promote", f.dir.Name.String()))
}

// othersTime is how long the other peers are waited for when one has answered that is no
// primary.
const othersTime = time.Second

// askAll asks all peers at a time, so that one that is out of reach holds up nothing. It
// returns the first primary that answers, else another that has the directory, else why
// there is none. Where nothing says yet which directory is meant, it hears the others out.
func (f *follower) askAll(ctx context.Context, own *ownCopy, of binding, peers []events.PeerAdded) (found *source, err error) {
	ctx, cancel := context.WithCancel(ctx)
	type answer struct {
		source *source
		err    error
	}
	answers := make(chan answer, len(peers))
	var asking sync.WaitGroup
	for _, peer := range peers {
		asking.Go(func() {
			src, err := f.ask(ctx, own, of, peer)
			if err != nil {
				err = siteError{peer, err}
			}
			answers <- answer{src, err}
		})
	}
	defer func() {
		cancel()
		asking.Wait()
		close(answers)
		for late := range answers {
			late.source.close()
		}
	}()
	var enough <-chan time.Time
	var heard []namesake
	var errs []error
	for range peers {
		select {
		case a := <-answers:
			if a.source == nil {
				errs = append(errs, a.err)
				continue
			}
			heard = append(heard, namesake{a.source.peer.Site, a.source.history})
			found, a.source = better(found, a.source)
			a.source.close()
			if found.primary && (!of.filling || of.history != "") {
				return found, nil
			}
			if enough == nil {
				enough = time.After(othersTime)
			}
		case <-enough:
			return f.only(found, of, heard)
		}
	}
	if found == nil {
		return nil, unfound(errs)
	}
	return f.only(found, of, heard)
}

// better returns which of two sources is to be followed, and the other one.
func better(a, b *source) (follow, leave *source) {
	if a == nil || b.beats(a.candidate) {
		return b, a
	}
	return a, b
}

// ask connects to a peer that has the directory.
func (f *follower) ask(ctx context.Context, own *ownCopy, of binding, peer events.PeerAdded) (*source, error) {
	src, err := f.reach(ctx, peer)
	if err != nil {
		return nil, err
	}
	var going sync.WaitGroup
	going.Go(func() { f.expect(ctx, src) })
	again := make(chan *resumed, 1)
	inner, cancel := context.WithCancel(ctx)
	defer cancel()
	going.Go(func() { again <- f.resume(inner, own, src) })
	if err = src.appraise(ctx, f.dir.Name); err != nil {
		cancel()
	}
	going.Wait()
	if err == nil && of.filling {
		src.history = src.identify(ctx, f)
		err = of.check(f, namesake{peer.Site, src.history})
	}
	if err != nil {
		src.close()
		return nil, err
	}
	if r := <-again; r != nil && r.directory == src.directory {
		src.begun, src.begin = true, r.begin
	}
	return src, nil
}

// during returns a context for one question: it ends after limit, or when the source does, whose
// answer does not come then. A link that is slow, or busy, is given its time.
func (s *source) during(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := s.while(ctx)
	ctx, done, err := s.link.Ask(ctx)
	if err != nil { // ctx has ended
		return ctx, cancel
	}
	ctx, stop := context.WithTimeout(ctx, limit+tripsMax*s.link.Window.Trip())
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
	ctx, cancel := s.during(ctx, askTime)
	defer cancel()
	return api.CallReading[Reply](ctx, s.link.Talk.Conn(), api.HolderSubject(s.directory, kind), reads, request)
}

// report tells the source how far its client has come. twice: another copy does so in its name.
func (s *source) report(ctx context.Context, position events.PositionCommitted, reads events.Revision) (twice bool, err error) {
	reply, err := askReading[api.PositionReportReply](ctx, s, reads, api.PositionReport, api.PositionReportRequest{Position: position})
	return reply.Twice, err
}

// close leaves the source; one that is none has none.
func (s *source) close() {
	if s != nil {
		s.leave()
	}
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
