package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/mirror/link"
	"tidemark/services/replayer/internal/async"
	"tidemark/services/replayer/internal/follow"
)

// Selector chooses a directory's source among the peers of its pool, registers there, and unregisters at the previous
// one.
type Selector struct {
	follow.Parts

	rate       *follow.RateLimiter
	links      *link.Links
	departures *Departures
	background async.Background

	last     atomic.Pointer[Remote] // the source that was followed last
	bookmark follow.Bookmark
}

// Last returns the source that was followed last, or nil.
func (s *Selector) Last() *Remote { return s.last.Load() }

// Find queries the pool's peers for the directory and registers at its primary. While there is no primary it registers
// at another follower, which may have more of the history than this site, above all the last primary's demotion. Among
// several primaries it prefers one that continues this copy's history. Failing that, it rewinds the copy if dropping
// claims makes one of them followable (errRewound).
func (s *Selector) Find(ctx context.Context, own *follow.Copy) (*Remote, error) {
	binding := s.bindingOf(own)
	src, err := s.Connect(ctx, own, binding)
	var rejected []string // UUIDs of the sites that cannot be followed
	var why, other error
	var claims *claimsError // the claims to drop in order to follow one of them
	for ; err == nil && (src.primary || why == nil); src, err = s.Connect(ctx, own, binding, rejected...) {
		peer := src.SiteID
		if src, err = src.closeOnError(s.join(ctx, own, src)); err == nil {
			return src, nil
		}
		if claims == nil {
			errors.As(err, &claims)
		}
		if _, _, isStuck := follow.NeedsOperator(err); !isStuck && claims == nil {
			return nil, err
		}
		if errors.Is(err, follow.ErrOtherDirectory) {
			other = err // the right directory may be at another site
		} else if why == nil {
			why = err
		}
		rejected = append(rejected, peer)
	}
	src.Close()
	switch {
	case claims != nil:
		return nil, s.rewind(ctx, own, claims.after)
	case why != nil:
		return nil, why
	case other != nil && !errors.As(err, new(follow.UnreachableError)):
		return nil, other
	}
	return nil, err
}

// NewSession makes src the current source. The session ends when src stops being a peer or another site is better.
func (s *Selector) NewSession(own *follow.Copy, src *Remote) *follow.Session {
	s.last.Store(src)
	s.Status.Primary.SetSource(src.Source)
	return &follow.Session{
		Parts: s.Parts, Bookmark: &s.bookmark, Copy: own, Source: src.Source,
		Guards: follow.Guards{
			WhileWanted: func(ctx context.Context) error { return s.watchPeer(ctx, src) },
			WhileBest:   func(ctx context.Context) error { return s.watchForBetter(ctx, src) },
		},
	}
}

// watchPeer ends a session when its source is no longer a peer or mirroring is disabled.
func (s *Selector) watchPeer(ctx context.Context, src *Remote) error {
	for poller := s.Dir.Wakeup.Poller(); ; {
		if !s.Dir.Service.Clients.Peers.Has(s.Dir.Name.Pool, src.SiteID) {
			return fault.New(fault.NotReady, "site %s is no peer of pool %s any more", src.Site, s.Dir.Name.Pool)
		}
		if err := s.checkMirrored(Binding{}); err != nil {
			return err
		}
		if !poller.Next(ctx, follow.AdmissionInterval, true) {
			return nil
		}
	}
}

// Connect connects to the best source among the peers, except those whose UUIDs are in not. If own can resume, it
// registers at the previous source in the same round trip.
func (s *Selector) Connect(ctx context.Context, own *follow.Copy, binding Binding, not ...string) (*Remote, error) {
	if err := s.checkMirrored(binding); err != nil {
		return nil, err
	}
	peers := slices.DeleteFunc(s.Dir.Peers(), func(p events.PeerAdded) bool {
		return slices.Contains(not, p.Peer)
	})
	if len(peers) == 0 {
		return nil, fault.New(fault.NotReady, "pool %s has no peer to follow; %s", s.Dir.Name.Pool, s.noPeerHint(binding))
	}
	return s.queryAll(ctx, own, binding, peers)
}

// checkMirrored returns an error while mirroring of the pool is disabled at this site.
func (s *Selector) checkMirrored(binding Binding) error {
	if s.Dir.Service.Clients.Peers.Enabled(s.Dir.Name.Pool) {
		return nil
	}
	if len(s.Dir.Peers()) == 0 {
		return fault.New(fault.NotReady, "%w; %s", follow.ErrMirroringOff, s.noPeerHint(binding))
	}
	return fault.New(fault.NotReady, "%w; `%s` turns it on", follow.ErrMirroringOff, s.Dir.Here().Command("mirror", "enable", s.Dir.Name.Pool))
}

// noPeerHint returns the hint for a replica without peers: it was demoted, or a rescue left it without a copy.
func (s *Selector) noPeerHint(b Binding) string {
	if binding := s.Dir.Service.Clients.Peers.CopyOf(s.Dir.Name.Pool); binding != "" {
		return fmt.Sprintf("import a new token of the pool %s, or remove this copy", binding)
	}
	if b.empty {
		return fmt.Sprintf("there is no complete copy here: add a peer that has one, or give the directory up with `%s`", s.Dir.Here().Command("mirror", "remove", s.Dir.Name.String()))
	}
	return fmt.Sprintf("`%s` makes this site its primary", s.Dir.Here().Command("mirror", "promote", s.Dir.Name.String()))
}

// queryAll queries all peers concurrently, so that an unreachable one delays nothing. It returns the first primary that
// replies, otherwise the best other site that has the directory, otherwise the errors. If the binding does not identify
// the directory yet, it also waits for the other peers after a primary has replied.
func (s *Selector) queryAll(ctx context.Context, own *follow.Copy, binding Binding, peers []events.PeerAdded) (found *Remote, err error) {
	ctx, cancel := context.WithCancel(ctx)
	type answer struct {
		source *Remote
		err    error
	}
	answers := make(chan answer, len(peers))
	var queries sync.WaitGroup
	for _, peer := range peers {
		queries.Go(func() {
			src, err := s.query(ctx, own, binding, peer)
			if err != nil {
				err = follow.SiteError{Peer: peer, Err: err}
			}
			answers <- answer{src, err}
		})
	}
	defer func() {
		cancel()
		queries.Wait()
		close(answers)
		for late := range answers {
			late.source.Close()
		}
	}()
	var enough <-chan time.Time
	var histories []siteHistory
	var errs []error
	for range peers {
		select {
		case a := <-answers:
			if a.source == nil {
				errs = append(errs, a.err)
				continue
			}
			histories = append(histories, siteHistory{a.source.Site, a.source.history})
			found, a.source = better(found, a.source)
			a.source.Close()
			if found.primary && (!binding.filling || binding.history != "") {
				return found, nil
			}
			if enough == nil {
				enough = time.After(s.Dir.Timeouts.OtherPeers)
			}
		case <-enough:
			return s.unambiguous(found, binding, histories)
		}
	}
	if found == nil {
		return nil, follow.JoinSiteErrors(errs)
	}
	return s.unambiguous(found, binding, histories)
}

// better returns the source to follow and the one to leave.
func better(a, b *Remote) (follow, leave *Remote) {
	if a == nil || b.beats(a.candidate) {
		return b, a
	}
	return a, b
}

// query connects to one peer. It fails unless the peer has the directory.
func (s *Selector) query(ctx context.Context, own *follow.Copy, binding Binding, peer events.PeerAdded) (*Remote, error) {
	src, err := s.dial(ctx, peer)
	if err != nil {
		return nil, err
	}
	var going sync.WaitGroup
	going.Go(func() { s.bookmark.Preopen(ctx, src.Source) })
	again := make(chan *resumed, 1)
	inner, cancel := context.WithCancel(ctx)
	defer cancel()
	going.Go(func() { again <- s.resume(inner, own, src) })
	if err = src.queryState(ctx, s.Dir.Name); err != nil {
		cancel()
	}
	going.Wait()
	if err == nil && binding.filling {
		src.history = src.fetchHistoryID(ctx, s.Dir.Log)
		if binding.excludes(src.history) {
			err = s.otherDirectoryError(peer.Site)
		}
	}
	if err != nil {
		src.Close()
		return nil, err
	}
	if r := <-again; r != nil && r.directory == src.Directory {
		src.registered, src.Registration = true, r.begin
	}
	return src, nil
}

// dial joins the link to a peer. The caller must close the result.
func (s *Selector) dial(ctx context.Context, peer events.PeerAdded) (*Remote, error) {
	src, err := follow.Dial(ctx, s.links, peer, s.rate, s.Dir.Timeouts)
	if err != nil {
		return nil, err
	}
	src.Client, src.ClientSite = s.Dir.Service.Clients.IdentityAt(peer)
	return &Remote{Source: src, Peer: peer}, nil
}

// watchForBetter ends a session when another site is a better source. If the source becomes primary, the session
// continues.
func (s *Selector) watchForBetter(ctx context.Context, src *Remote) error {
	for !src.IsPrimary() && wait.Sleep(ctx, wait.Until(s.Dir.Timeouts.SourceSearch)) {
		now, err := src.currentState(ctx, s.Dir.Name)
		if err != nil {
			continue // the reader of heads detects a source that is down
		}
		if now.primary {
			s.Dir.Log.Info("the site that is followed has become primary", "site", src.Site)
			src.SetPrimary()
			continue
		}
		if s.hasBetterPeer(ctx, src, now) {
			return follow.ErrReconnect
		}
	}
	return nil
}

// hasBetterPeer reports whether another peer is a better source than src. A longer history counts only if src is cut
// off from the primary: sites that follow each other would wait forever for entries that a third site has.
func (s *Selector) hasBetterPeer(ctx context.Context, src *Remote, now candidate) bool {
	others := s.Dir.Peers()
	for _, peer := range others {
		if peer.Peer == src.SiteID {
			continue
		}
		other, err := s.dial(ctx, peer)
		if err != nil {
			continue
		}
		err = other.queryState(ctx, s.Dir.Name)
		is := other.candidate
		beats := err == nil && (is.primary || !now.inContact && is.beats(now)) && s.sameDirectory(ctx, other)
		other.Close()
		if beats {
			return true
		}
	}
	return false
}
