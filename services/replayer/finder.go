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
	"tidemark/internal/base/fault"
	"tidemark/internal/mirror/link"
)

// finder chooses a directory's source among the peers of its pool, registers there, and leaves the one before.
type finder struct {
	Parts

	rate       *rate
	links      *link.Links
	departures *departures
	background background

	last     atomic.Pointer[remote] // the source that was followed last
	bookmark bookmark
}

// Last returns the source that was followed last, or nil.
func (f *finder) Last() *remote { return f.last.Load() }

// find asks the pool's peers for the directory and connects to its primary.
// While there is none, it connects to another follower: that may hold more of the
// history than this site, above all the demotion of the last primary. Of several primaries
// it connects to one whose history this copy's is of, if there is one; else the copy gives up
// claims for one for which that is enough (errRewound).
func (f *finder) find(ctx context.Context, own *ownCopy) (*remote, error) {
	of := f.binds(own)
	src, err := f.look(ctx, own, of)
	var parted []string // the UUIDs of those that cannot be followed
	var why, other error
	var claims *claimsError // what can be given up for one of them
	for ; err == nil && (src.primary || why == nil); src, err = f.look(ctx, own, of, parted...) {
		peer := src.siteID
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

// adopt makes a source the one that is followed, for as long as its site is a peer and no other is better.
func (f *finder) adopt(own *ownCopy, src *remote) *following {
	f.last.Store(src)
	f.standing.hearing.setSource(src.source)
	return &following{
		Parts: f.Parts, bookmark: &f.bookmark, own: own, src: src.source,
		terms: terms{
			whileWanted: func(ctx context.Context) error { return f.keepPeer(ctx, src) },
			whileBest:   func(ctx context.Context) error { return f.seekBetter(ctx, src) },
		},
	}
}

// keepPeer ends a following that is not wanted here any more.
func (f *finder) keepPeer(ctx context.Context, src *remote) error {
	for looks := f.dir.Stir.Poller(); ; {
		if !f.dir.Service.Clients.Peers.Has(f.dir.Name.Pool, src.siteID) {
			return fault.New(fault.NotReady, "site %s is no peer of pool %s any more", src.site, f.dir.Name.Pool)
		}
		if err := f.mirrored(binding{}); err != nil {
			return err
		}
		if !looks.Next(ctx, admitAge, true) {
			return nil
		}
	}
}

// look connects to the site that is best followed, but to none of some. The one that was
// followed last is asked to go on at once, if there is a copy that may.
func (f *finder) look(ctx context.Context, own *ownCopy, of binding, not ...string) (*remote, error) {
	if err := f.mirrored(of); err != nil {
		return nil, err
	}
	peers := slices.DeleteFunc(f.dir.peers(), func(p events.PeerAdded) bool {
		return slices.Contains(not, p.Peer)
	})
	if len(peers) == 0 {
		return nil, fault.New(fault.NotReady, "pool %s has no peer to follow; %s", f.dir.Name.Pool, f.alone(of))
	}
	return f.askAll(ctx, own, of, peers)
}

// mirrored returns an error while the pool is not mirrored here.
func (f *finder) mirrored(of binding) error {
	if f.dir.Service.Clients.Peers.Enabled(f.dir.Name.Pool) {
		return nil
	}
	if len(f.dir.peers()) == 0 {
		return fault.New(fault.NotReady, "%w; %s", errSwitchedOff, f.alone(of))
	}
	return fault.New(fault.NotReady, "%w; `%s` turns it on", errSwitchedOff, f.dir.here().Says("mirror", "enable", f.dir.Name.Pool))
}

// alone says what helps a replica that nobody else has: it was demoted, or a rescue left it without a copy.
func (f *finder) alone(b binding) string {
	if of := f.dir.Service.Clients.Peers.CopyOf(f.dir.Name.Pool); of != "" {
		return fmt.Sprintf("import a new token of the pool %s, or remove this copy", of)
	}
	if b.empty {
		return fmt.Sprintf("there is no complete copy here: add a peer that has one, or give the directory up with `%s`", f.dir.here().Says("mirror", "remove", f.dir.Name.String()))
	}
	return fmt.Sprintf("`%s` makes this site its primary", f.dir.here().Says("mirror", "promote", f.dir.Name.String()))
}

// askAll asks all peers at a time, so that one that is out of reach holds up nothing. It
// returns the first primary that answers, else another that has the directory, else why
// there is none. Where nothing says yet which directory is meant, it hears the others out.
func (f *finder) askAll(ctx context.Context, own *ownCopy, of binding, peers []events.PeerAdded) (found *remote, err error) {
	ctx, cancel := context.WithCancel(ctx)
	type answer struct {
		source *remote
		err    error
	}
	answers := make(chan answer, len(peers))
	var asking sync.WaitGroup
	for _, peer := range peers {
		asking.Go(func() {
			src, err := f.ask(ctx, own, of, peer)
			if err != nil {
				err = siteError{peer: peer, err: err}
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
			heard = append(heard, namesake{a.source.site, a.source.history})
			found, a.source = better(found, a.source)
			a.source.close()
			if found.primary && (!of.filling || of.history != "") {
				return found, nil
			}
			if enough == nil {
				enough = time.After(f.dir.timeouts.OtherPeers)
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
func better(a, b *remote) (follow, leave *remote) {
	if a == nil || b.beats(a.candidate) {
		return b, a
	}
	return a, b
}

// ask connects to a peer that has the directory.
func (f *finder) ask(ctx context.Context, own *ownCopy, of binding, peer events.PeerAdded) (*remote, error) {
	src, err := f.reach(ctx, peer)
	if err != nil {
		return nil, err
	}
	var going sync.WaitGroup
	going.Go(func() { f.bookmark.expect(ctx, src.source) })
	again := make(chan *resumed, 1)
	inner, cancel := context.WithCancel(ctx)
	defer cancel()
	going.Go(func() { again <- f.resume(inner, own, src) })
	if err = src.appraise(ctx, f.dir.Name); err != nil {
		cancel()
	}
	going.Wait()
	if err == nil && of.filling {
		src.history = src.identify(ctx, f.dir.Log)
		if of.excludes(src.history) {
			err = f.another(peer.Site)
		}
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

// reach joins the link to a peer. What it returns is to be closed.
func (f *finder) reach(ctx context.Context, peer events.PeerAdded) (*remote, error) {
	s, err := joinSource(ctx, f.links, peer, f.rate, f.dir.timeouts)
	if err != nil {
		return nil, err
	}
	s.client, s.clientSite = f.dir.Service.Clients.As(peer)
	return &remote{source: s, peer: peer}, nil
}
