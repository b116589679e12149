package host

import (
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/stream/bus"
)

// Heads publishes to a directory's followers how far its journal reaches. Changes go to the feeds and to the
// directory's head subject. A follower of release 0.1.0 has no feed, so while there is one, the head is also sent to
// the subject once a second without a change.
type Heads struct {
	service *Service
	id      events.DirectoryID
	journal *feed.Journal

	mu   sync.Mutex
	last *events.HeadAdvanced // the last head sent to the feeds
}

// openHeads opens a journal to the followers of a directory.
func openHeads(d *Directory, log *bus.Log) *Heads {
	s, pool := d.Service, d.Name.Pool
	return &Heads{service: s, id: d.ID, journal: s.Feeds.Open(log, d.Stir, func(site string) error { return s.Admit(pool, site) })}
}

// Journal returns the source of the followers' feeds.
func (h *Heads) Journal() *feed.Journal { return h.journal }

const (
	// headInterval is how often a follower without a feed is sent a head. headIdleInterval is how often a head is checked
	// for other changes.
	headInterval     = time.Second
	headIdleInterval = 2 * time.Second
)

// publish sends the head if it is due. last is the sequence of the journal's last message, and moved is whether the
// journal has advanced since the previous call. build builds the head; it is skipped for an idle journal without
// followers. publish returns the delay before the next call, or zero to wait for [Directory.Wakeup].
func (h *Heads) publish(last uint64, moved bool, build func() *events.HeadAdvanced) (again time.Duration, err error) {
	legacy := h.hasLegacyFollower()
	if !moved && !h.journal.Followed() && len(h.service.Clients.Others(h.id)) == 0 { // otherwise a feed could start with a stale head
		return 0, nil
	}
	head := build()
	h.mu.Lock()
	changed := moved || headChanged(h.last, head)
	if changed {
		h.last = head
	}
	h.mu.Unlock()
	switch {
	case changed:
		h.journal.Head(head, last)
	case !legacy && head.Origin == nil && !head.Pressed: // those two fields change with time alone
		return 0, nil
	case !legacy:
		return headIdleInterval, nil
	}
	if again = headInterval; !legacy && head.Origin == nil {
		again = headIdleInterval
	}
	return again, h.service.Bus.Send(head)
}

// originTimeout is the age up to which an origin counts as continuously in contact. It sends every second.
const originTimeout = 2500 * time.Millisecond

// headChanged reports whether a head differs from the last one in more than its marks. A head with a silent origin
// always counts as changed, because followers assume that nothing has changed unless they receive a head.
func headChanged(last, head *events.HeadAdvanced) bool {
	if last == nil || last.Pressed != head.Pressed || !slices.Equal(last.Disconnected, head.Disconnected) || (last.Origin == nil) != (head.Origin == nil) {
		return true
	}
	if head.Origin == nil {
		return false
	}
	was, is := last.Origin, head.Origin
	return was.Site != is.Site || !slices.Equal(was.Through, is.Through) || was.Logged != is.Logged || max(was.Age, is.Age) > originTimeout
}

// hasLegacyFollower reports whether a follower of release 0.1.0, which has no feed, depends on the head subject.
func (h *Heads) hasLegacyFollower() bool {
	return slices.ContainsFunc(h.service.Clients.Others(h.id), func(c events.PositionCommitted) bool {
		if c.Site == h.service.Node.Site.UUID { // a copy at this site needs only changes
			return false
		}
		if c.Reads > 0 { // a follower that reports its revision uses a feed, and never subscribes to the subject
			return false
		}
		return c.State != events.ClientRemoved && !h.service.Clients.Awaited(c) && !h.journal.Feeds(c.Client)
	})
}
