package mirror

import (
	"cmp"
	"context"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// A peer that has not taken failuresMax explanations in a row gets one only each unheardInterval.
const (
	failuresMax     = 5
	unheardInterval = 15 * time.Second
)

// listener is a peer that is told of hindrances. Its lock is held during a request.
type listener struct {
	sync.Mutex
	failures int
	tried    time.Time
}

// explain tells the primary why the replica does not follow or keep up, until ctx ends. A replica without a source does
// not know which peer is primary, so it tries each. A peer that is slow to answer delays no other.
func (s *Selector) explain(ctx context.Context) {
	var telling sync.WaitGroup
	defer telling.Wait()
	listeners := map[string]*listener{} // by UUID
	s.Status.Explain(ctx, func(e api.Explanation) {
		primary := s.Status.Primary.Site()
		for _, peer := range s.Dir.Peers() {
			l := cmp.Or(listeners[peer.Peer], new(listener))
			listeners[peer.Peer] = l
			if primary != "" && peer.Site != primary {
				continue
			}
			if !l.TryLock() { // the previous request to this peer is still under way
				continue
			}
			telling.Go(func() {
				defer l.Unlock()
				if l.failures >= failuresMax && time.Since(l.tried) < unheardInterval {
					return
				}
				l.tried = time.Now()
				if err := s.tell(ctx, peer, e); err != nil {
					l.failures++
					s.Dir.Log.Debug("a peer was not told why this replica waits", "site", peer.Site, "error", err)
				} else {
					l.failures = 0
				}
			})
		}
	})
}

// tell sends e, the reason why this replica does not keep up, to a peer. It sends nothing if that peer is not the
// directory's primary.
func (s *Selector) tell(ctx context.Context, peer events.PeerAdded, e api.Explanation) error {
	src, err := s.dial(ctx, peer)
	if err != nil {
		return err
	}
	defer src.Close()
	// If the peer was the last source, reuse the directory's ID there. Asking for it would add traffic that no bandwidth
	// cap limits.
	if last := s.Last(); last != nil && s.Status.Primary.SiteID() == peer.Peer {
		src.Directory = last.Directory
	} else {
		at, err := src.resolve(ctx, s.Dir.Name)
		if err != nil || at.Role != events.Master {
			return err
		}
		src.Directory = at.ID
	}
	e.Site = src.FollowerSite
	return api.SyncExplain.Do(ctx, src.Source, e)
}
