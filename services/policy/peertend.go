package policy

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/api"
	"tidemark/internal/peers"
)

const (
	// visitTime bounds a visit at another site: connect, ask, and the visit that it pays back meanwhile.
	visitTime = 15 * time.Second
	// answerTime bounds the visit that pays back: who has asked waits for it.
	answerTime = 8 * time.Second
	// farewellAge is how often at most a former peer is tried that does not take its farewell.
	farewellAge = time.Hour
	never       = 365 * 24 * time.Hour
)

func (s *Service) tendHandlers() []api.Handler {
	pool := func(r api.Signed) string { return r.Pool }
	return []api.Handler{
		api.On(api.PeerContacts, s.peerContacts),
		api.OnShared(api.SharedGreets, pool, s.greeted),
		api.OnShared(api.SharedLeaves, pool, s.left),
	}
}

// tendPeers tells peers what they have to know of this site, until ctx ends: over one connection to each,
// however many pools they share.
func (s *Service) tendPeers(ctx context.Context) error {
	select {
	case <-s.ready:
	case <-ctx.Done():
		return nil
	}
	var tending sync.WaitGroup
	defer tending.Wait()
	for tended := []string{}; ; {
		changed := s.fold.Changed(events.StreamPools)
		var sites []string
		s.read(func(state *State) { sites = state.sites() })
		for _, site := range sites {
			if !slices.Contains(tended, site) {
				tended = append(tended, site)
				tending.Go(func() { s.tendPeer(ctx, site) })
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}

// tendPeer visits one site when that is due, and at once when something has changed.
func (s *Service) tendPeer(ctx context.Context, site string) {
	farewells := 0
	for ctx.Err() == nil {
		r := s.relationTo(site)
		wait := never
		switch {
		case r.peer.URL == "": // it comes here
			s.metrics.contacts.forget(site)
		case len(r.shared) == 0:
			if farewells++; farewells == 1 {
				s.metrics.contacts.forget(site)
			}
			s.logVisit(r, s.visit(ctx, r, false))
			wait = backOff(farewells, farewellAge)
		default:
			farewells = 0
			err := s.visit(ctx, r, false)
			s.logVisit(r, err)
			s.metrics.contacts.change(r.peer, func(c *contact) { wait = c.tried(err, time.Now()) })
		}
		s.awaitNews(ctx, r, jittered(wait))
	}
}

func (s *Service) logVisit(r relation, err error) {
	if err != nil {
		s.log.Debug("peer not greeted", "site", r.peer.Site, "error", err)
	}
}

func (s *Service) relationTo(site string) relation {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.relation(site, now())
}

// awaitNews returns when a relation is another than it was, or after a while.
func (s *Service) awaitNews(ctx context.Context, was relation, patience time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	_ = s.fold.Await(ctx, events.StreamPools, func() bool { // its end is as good as news
		return !reflect.DeepEqual(s.state.relation(was.site, now()), was)
	})
}

// visit tells a site what it has to know, and returns an error if it is not reached. answering: it has just
// asked, and does not ask back.
func (s *Service) visit(ctx context.Context, r relation, answering bool) error {
	greets := time.Since(s.metrics.contacts.look(r.peer).denied) >= deniedTime
	for _, pool := range r.shared {
		if !greets {
			break
		}
		r.about = pool
		if err := s.meet(ctx, r, func(ctx context.Context, at visitor) error {
			if err := at.exchange(ctx, answering); err != nil {
				return err
			}
			at.farewells(ctx)
			return nil
		}); !errors.Is(err, errNotGreeted) {
			return err
		}
	}
	if greets && len(r.shared) > 0 {
		s.metrics.contacts.change(r.peer, func(c *contact) { c.denied = time.Now() })
	}
	return s.meet(ctx, r, func(ctx context.Context, at visitor) error {
		at.farewells(ctx)
		return nil
	})
}

// errNotGreeted says that a site does not let a greeting about a pool through: it runs the first release, or does not
// share that pool any more. Nothing else can be asked over the connection then.
var errNotGreeted = errors.New("it does not let a greeting about this pool through")

// exchange greets a peer, and heeds what it answers. The first release knows no greetings: that is no failure.
func (v visitor) exchange(ctx context.Context, answering bool) error {
	reply, err := v.greet(ctx, answering)
	note := func(f func(*contact)) { v.s.metrics.contacts.change(v.at.peer, f) }
	if api.Nobody(err) {
		note(func(c *contact) { c.unheard++ })
		return nil
	}
	note(func(c *contact) { c.unheard = 0 })
	switch {
	case peers.Denied(ctx):
		return errNotGreeted
	case errors.As(err, new(refusal)):
		if now().Sub(v.at.peer.At) > joinTime { // else it is just being joined, and one of the two knows it first
			note(func(c *contact) { c.heardBack(api.Unreachable, "", err.Error()) })
		}
		return nil
	case err != nil:
		return err
	}
	note(func(c *contact) { c.heardBack(reply.Back, reply.BackURL, reply.BackError) })
	if !answering {
		_, _ = v.s.heard(ctx, v.at, reply.Address) // what came of it is noted with the contact
	}
	v.endings(ctx, reply.Ended)
	return nil
}

// meet connects to a site for as long as f takes.
func (s *Service) meet(ctx context.Context, r relation, f func(context.Context, visitor) error) error {
	ctx, cancel := context.WithTimeout(ctx, visitTime)
	defer cancel()
	nc, asking, leave, err := s.dialer.Visit(ctx, r.peer, s.node.Site.Name)
	if err != nil {
		return err
	}
	defer leave()
	return f(asking, visitor{s, nc, r})
}
