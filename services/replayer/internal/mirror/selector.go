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
	"tidemark/internal/mirror/link"
	"tidemark/internal/proto/hints"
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
	compared chan struct{} // see onCompared
}

// Last returns the source that was followed last, or nil.
func (s *Selector) Last() *Remote { return s.last.Load() }

// Find chooses a source for the copy own among the pool's peers, and registers there. It prefers the primary. While
// there is no primary, it registers at another replica, which may have more of the history than this site, in
// particular the last primary's demotion.
//
// Among several primaries, it prefers one that continues this copy's history. If none does, the copy may still be able
// to follow one by dropping its own last claims, which no entries follow. Find then drops those claims and returns
// errRewound, so that the copy is reopened.
func (s *Selector) Find(ctx context.Context, own *follow.Copy) (*Remote, error) {
	binding := s.bindingOf(own)
	src, err := s.Connect(ctx, own, binding)
	var rejected []string // UUIDs of the sites that cannot be followed
	var firstErr, otherDirectoryErr error
	var claims *claimsError // the claims to drop in order to follow one of them
	// Each round tries the best site that is not rejected yet.
	for ; err == nil; src, err = s.Connect(ctx, own, binding, rejected...) {
		// Once a site with this directory has proved impossible to follow (firstErr), only another primary is tried.
		if firstErr != nil && !src.primary {
			break
		}
		peer := src.SiteID
		joinErr := s.join(ctx, own, src)
		if src, err = src.closeOnError(joinErr); err == nil {
			return src, nil
		}

		// Skip a site that has only a history which a forced promotion has given up, if another peer is left to try.
		if errors.Is(err, errOverruled) && len(rejected)+1 < len(s.Dir.Peers()) {
			rejected = append(rejected, peer)
			continue
		}
		if claims == nil {
			errors.As(err, &claims)
		}
		if _, _, isStuck := follow.NeedsOperator(err); !isStuck && claims == nil {
			return nil, err
		}
		if errors.Is(err, follow.ErrOtherDirectory) {
			otherDirectoryErr = err // the right directory may be at another site
		} else if firstErr == nil {
			firstErr = err
		}
		rejected = append(rejected, peer)
	}
	src.Close()

	switch {
	case claims != nil:
		return nil, s.rewind(ctx, own, claims.after)
	case firstErr != nil:
		return nil, firstErr
	case otherDirectoryErr != nil && !errors.As(err, new(follow.UnreachableError)):
		return nil, otherDirectoryErr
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
			WhileBest:   func(ctx context.Context) error { return s.watchForBetter(ctx, own, src) },
		},
	}
}

// watchPeer ends a session when its source is no longer a peer or mirroring is disabled.
func (s *Selector) watchPeer(ctx context.Context, src *Remote) error {
	poller := s.Dir.Wakeup.Poller()
	for {
		if !s.Dir.Service.Followers.Peers.Has(s.Dir.Name.Pool, src.SiteID) {
			return fault.New(fault.NotReady, "site %s is no longer a peer of pool %s", src.Site, s.Dir.Name.Pool)
		}
		if err := s.checkMirrored(Binding{}); err != nil {
			return err
		}
		// true makes the next check also wait for a wake-up of the directory, since time alone changes neither
		// condition.
		if !poller.Next(ctx, follow.AdmissionInterval, true) {
			return nil
		}
	}
}

// Connect connects to the best source among the peers, except those whose UUIDs are in excluded. binding says which
// directory is meant, since peers may have unrelated ones of the same name. own is the open copy, or nil. If own can
// continue from its previous source, Connect also registers there in the same round trip. The caller must close the
// result.
func (s *Selector) Connect(ctx context.Context, own *follow.Copy, binding Binding, excluded ...string) (*Remote, error) {
	if err := s.checkMirrored(binding); err != nil {
		return nil, err
	}
	peers := slices.DeleteFunc(s.Dir.Peers(), func(p events.PeerAdded) bool {
		return slices.Contains(excluded, p.Peer)
	})
	if len(peers) == 0 {
		return nil, fault.New(fault.NotReady, "pool %s has no peer to follow; %w", s.Dir.Name.Pool, s.noPeerHint(binding))
	}
	return s.queryAll(ctx, own, binding, peers)
}

// checkMirrored returns an error while mirroring of the pool is disabled at this site.
func (s *Selector) checkMirrored(binding Binding) error {
	if s.Dir.Service.Followers.Peers.Enabled(s.Dir.Name.Pool) {
		return nil
	}
	if len(s.Dir.Peers()) == 0 {
		return fault.New(fault.NotReady, "%w; %w", follow.ErrMirroringOff, s.noPeerHint(binding))
	}
	return hints.Fault(fault.NotReady, "%w; `%s` turns it on", follow.ErrMirroringOff, s.Dir.Here().Step("mirror", "enable", s.Dir.Name.Pool))
}

// noPeerHint returns the advice for the operator of a replica that has no peer to follow. The advice depends on whether
// the pool mirrors another pool of this site, and on whether there is a complete copy here that could be promoted.
func (s *Selector) noPeerHint(b Binding) error {
	if sourcePool := s.Dir.Service.Followers.Peers.CopyOf(s.Dir.Name.Pool); sourcePool != "" {
		return fmt.Errorf("import a new token of the pool %s, or remove this copy", sourcePool)
	}
	if b.empty {
		remove := s.Dir.Here().Step("mirror", "remove", s.Dir.Name.String())
		return hints.Errorf("there is no complete copy here: add a peer that has one, or give the directory up with `%s`", remove)
	}
	return hints.Errorf("`%s` makes this site its primary", s.Dir.Here().Step("mirror", "promote", s.Dir.Here().NameOf(s.Dir.Name)))
}

// queryAll asks all peers for the directory concurrently, so that an unreachable peer delays nothing. It returns the
// first primary that replies, or else the best other site that has the directory, or else the peers' errors.
//
// In two cases it waits briefly for further peers even after a primary has replied. First, the site that made the
// copy's last claim (binding.owner) may have yet to reply, and would be the better primary. Second, a copy that is to
// be filled may not know its directory's history ID, and another peer may have an unrelated directory of that name.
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
				s.Status.RecordAnswer(ctx, peer, follow.Answer{}, err)
				err = follow.SiteError{Peer: peer, Err: err}
			} else {
				s.Status.RecordAnswer(ctx, peer, src.answer, nil)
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

	ownerAsked := slices.ContainsFunc(peers, func(p events.PeerAdded) bool { return p.Peer == binding.owner })
	var deadline <-chan time.Time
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
			mayAwaitOwner := ownerAsked && !found.owner
			historyOpen := binding.filling && binding.history == "" // the other peers may have a different directory
			if found.primary && !mayAwaitOwner && !historyOpen {
				return found, nil
			}
			if deadline == nil {
				deadline = time.After(s.Dir.Timeouts.OtherPeers)
			}
		case <-deadline:
			return s.unambiguous(found, binding, histories)
		}
	}
	if found == nil {
		return nil, follow.JoinSiteErrors(errs)
	}
	return s.unambiguous(found, binding, histories)
}

// better returns the source to follow and the one to leave. A replaced primary wins over an equal replica, because its
// advice depends on the sites that follow it directly.
func better(a, b *Remote) (follow, leave *Remote) {
	if a == nil || b.beats(a.candidate) {
		return b, a
	}
	if b.replaced && !a.replaced && !a.beats(b.candidate) {
		return b, a
	}
	return a, b
}

// query connects to one peer, and returns it as a possible source, with its role and position. It fails if the peer
// does not have the directory, has removed it, or has an unrelated directory of that name. It also fails for a primary
// that has been replaced, if the copy's last claim is from a different site (binding.owner).
func (s *Selector) query(ctx context.Context, own *follow.Copy, binding Binding, peer events.PeerAdded) (*Remote, error) {
	src, err := s.dial(ctx, peer)
	if err != nil {
		return nil, err
	}

	// Resuming shares a round trip with the query for the source's state.
	var resuming sync.WaitGroup
	var resumed *resumeReply
	inner, cancel := context.WithCancel(ctx)
	defer cancel()
	resuming.Go(func() { resumed = s.resume(inner, own, src) })
	resolveErr := src.refreshState(ctx, s.Dir.Name)
	if err = s.checkRemoval(ctx, src, resolveErr); err != nil {
		cancel()
	}
	resuming.Wait()

	src.CheckNode()
	src.owner = src.SiteID == binding.owner
	if src.replaced && !src.owner && binding.owner != "" {
		err = fault.New(fault.NotPrimary, "another site has replaced it as the primary")
	}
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
	if resumed != nil && resumed.directory == src.Directory {
		src.registered = true
		src.Registration = resumed.begin
	}
	return src, nil
}

// dial joins the link to a peer. The caller must close the result.
func (s *Selector) dial(ctx context.Context, peer events.PeerAdded) (*Remote, error) {
	src, err := follow.Dial(ctx, s.links, peer, s.rate, s.Dir.Timeouts)
	if err != nil {
		return nil, err
	}
	src.Follower, src.FollowerSite = s.Dir.Service.Followers.IdentityAt(peer)
	return &Remote{Source: src, Peer: peer, hasRivals: len(s.Dir.Peers()) > 1}, nil
}
