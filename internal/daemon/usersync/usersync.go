// Package usersync keeps the users of a running NATS server in step with the site's control streams. A peer is admitted
// while it is a peer, and the bearer of a token until the token is used, expires or is revoked. An invited key is
// admitted until it is revoked. The guestbook (package restoreguard) keeps out those that a restore has brought back.
// Package grants decides the permissions.
package usersync

import (
	"context"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/wait"
	"tidemark/internal/daemon/restoreguard"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// Server is a NATS server whose users can be changed while it runs.
type Server interface {
	SetUsers(users []grants.User) error
}

// cooldownMin is the shortest pause after an update of the server. It batches changes, because a pool's directories are
// often created in quick succession. A change after the pause is applied at once.
const (
	cooldownMin = 20 * time.Millisecond
	// cooldownFactor is the pause as a multiple of the time that the update took. The grant of a peer with thousands of
	// directories is slow to apply.
	cooldownFactor = 9
	cooldownMax    = 5 * time.Second
)

// retryDelay is the wait after the server has rejected an update.
const retryDelay = time.Second

// Config describes the site whose users a server gets.
type Config struct {
	Bus  *bus.Bus
	Log  *slog.Logger
	Site string        // its name
	Own  []grants.User // its own users
	// Guestbook must run meanwhile.
	Guestbook *restoreguard.Guard
}

// Run keeps the users of a NATS server up to date until ctx ends. The server gets the site's own users, and the peers,
// tokens and invited keys that the control streams admit. Run does not change the server until it and the guestbook have
// read those streams to their ends. It retries an update that fails, and returns an error if a stream cannot be followed.
func Run(ctx context.Context, cfg Config, server Server) error {
	s := &syncer{Config: cfg, server: server, peerUsers: grants.NewPeerUsers(cfg.Site), changed: make(chan struct{}, 1)}
	var caughtUp sync.WaitGroup
	group, inner := errgroup.WithContext(ctx)
	for _, stream := range []string{events.StreamPools, events.StreamDirectories} {
		caughtUp.Add(1)
		group.Go(func() error { return cfg.Bus.FollowFacts(inner, stream, caughtUp.Done, s.evolve) })
	}
	group.Go(func() error { return s.run(inner, &caughtUp) })
	if err := group.Wait(); err != nil && ctx.Err() == nil {
		return err
	}
	return nil
}

type syncer struct {
	Config
	server  Server
	changed chan struct{}
	users   []grants.User // those that the server has
	synced  bool          // the server has received the users at least once, even if there are none

	mu        sync.Mutex
	peerUsers *grants.PeerUsers
}

// evolve applies a fact of a control stream to the admitted users, and wakes the loop that updates the NATS server if
// the fact may have changed them.
func (s *syncer) evolve(_ uint64, fact events.Fact) error {
	s.mu.Lock()
	s.peerUsers.Evolve(fact)
	s.mu.Unlock()
	switch fact.(type) {
	case *events.DemotionRequested, *events.PromotionProposed, *events.PromotionRequested, *events.DirectoryMapped:
		// These facts change no permission. Updating for them would be slow: a fail-over publishes them for every
		// directory, and each update takes longer the more directories there are.
	default:
		wait.Wake(s.changed)
	}
	return nil
}

// run updates the server after each change or expiry. It first waits until both streams are read to their ends, because
// a partial state would disconnect users that later facts admit.
func (s *syncer) run(ctx context.Context, caughtUp *sync.WaitGroup) error {
	read := make(chan struct{})
	go func() { // ends with the process if a stream is never read
		caughtUp.Wait()
		close(read)
	}()
	if !wait.Receive(ctx, read) || !wait.Receive(ctx, s.Guestbook.Ready()) {
		return nil
	}
	for {
		began := time.Now()
		keptOut, accepted := s.Guestbook.KeptOut()
		delay := s.update(keptOut)
		// Pause, so that a burst of changes leads to few updates. The slower an update is, the longer the pause.
		cooldown := max(cooldownMin, cooldownFactor*time.Since(began))
		wait.Sleep(ctx, min(cooldown, cooldownMax))
		timer := time.NewTimer(delay)
		select {
		case <-s.changed:
		case <-accepted:
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return nil
		}
		timer.Stop()
	}
}

// updateIntervalMax is the longest time between two updates.
const updateIntervalMax = 24 * time.Hour

// update gives the server the current users, and returns the time until the next update is due.
func (s *syncer) update(keptOut []api.Principal) time.Duration {
	now := time.Now()
	s.mu.Lock()
	s.peerUsers.KeepOut(keptOut)
	guests, next := s.peerUsers.Users(events.InstantOf(now))
	s.mu.Unlock()
	users := s.withOwnUsers(guests, keptOut)
	if !s.synced || !reflect.DeepEqual(users, s.users) {
		if err := s.server.SetUsers(users); err != nil {
			s.Log.Error("the users of the NATS server were not changed: new peers and keys may be refused, and removed ones admitted", "error", err)
			return retryDelay
		}
		s.Log.Info("the users of the NATS server were changed", "guests", len(guests))
		s.users = users
		s.synced = true
	}
	if next == 0 { // no user is due to expire
		return updateIntervalMax
	}
	return min(max(next.Time().Sub(now), 0), updateIntervalMax)
}

// withOwnUsers returns the site's own users followed by the peer users. It drops a peer user whose key belongs to one
// of the site's own users, because that key would get the wrong permissions. It also drops an own user that is kept out.
func (c Config) withOwnUsers(peerUsers []grants.User, keptOut []api.Principal) (all []grants.User) {
	taken := map[string]bool{}
	for _, u := range c.Own {
		taken[u.Key] = true
		if !slices.ContainsFunc(keptOut, func(p api.Principal) bool { return p.Kind == api.KindOwnUser && p.Key == u.Key }) {
			all = append(all, u)
		}
	}
	for _, u := range peerUsers {
		if !taken[u.Key] {
			all = append(all, u)
		}
	}
	return all
}

// admission returns the answer to [api.AccessAdmitted] for a server that has these users.
func (c Config) admission(users []grants.User, key string) api.Admitted {
	hasKey := func(u grants.User) bool { return u.Key == key }
	admitted := slices.ContainsFunc(users, hasKey)
	return api.Admitted{Admitted: admitted, Pending: !admitted && c.Guestbook.Lists(key)}
}
