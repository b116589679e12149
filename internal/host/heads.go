package host

import (
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/stream/bus"
)

// Heads tells who follows a directory how far its journal reaches. Feeds are told what is new.
// Who listens to the directory's own subject is told as well, and, as long as there is a follower of the
// first release, which no feed tells, once a second even if nothing is new.
type Heads struct {
	service *Service
	id      events.DirectoryID
	journal *feed.Journal

	mu   sync.Mutex
	last *events.HeadAdvanced // that feeds were told
}

// openHeads opens a journal to the followers of a directory.
func openHeads(d *Directory, log *bus.Log) *Heads {
	s, pool := d.Service, d.Name.Pool
	return &Heads{service: s, id: d.ID, journal: s.Feeds.Open(log, d.Stir, func(site string) error { return s.Admit(pool, site) })}
}

// Journal is where followers get the directory's journal.
func (h *Heads) Journal() *feed.Journal { return h.journal }

const (
	// headAge is how often a follower that no feed tells is sent a head, and headCalm how often it is
	// looked for something else that is news.
	headAge  = time.Second
	headCalm = 2 * time.Second
)

// tell says how far the journal reaches; last is the sequence of its last message, and moved says
// whether it has moved since the last time. make makes the head, if anybody follows. tell returns when
// it is to be called again; zero: when the directory stirs.
func (h *Heads) tell(last uint64, moved bool, make func() *events.HeadAdvanced) (again time.Duration, err error) {
	others := h.othersFollow()
	if !moved && !h.journal.Followed() && len(h.service.Clients.Others(h.id)) == 0 { // else a feed could begin with an old head
		return 0, nil
	}
	head := make()
	h.mu.Lock()
	news := moved || isNews(h.last, head)
	if news {
		h.last = head
	}
	h.mu.Unlock()
	switch {
	case news:
		h.journal.Head(head, last)
	case !others && head.Origin == nil && !head.Pressed: // those two change with time
		return 0, nil
	case !others:
		return headCalm, nil
	}
	if again = headAge; !others && head.Origin == nil {
		again = headCalm
	}
	return again, h.service.Bus.Send(head)
}

// originAge is how long ago an origin may have been heard that counts as heard all the time: it is
// every second.
const originAge = 2500 * time.Millisecond

// isNews reports whether a head says something besides the marks that the last one did not. An
// origin that is not heard is news all the time: what is not told is taken for being as it was.
func isNews(last, head *events.HeadAdvanced) bool {
	if last == nil || last.Pressed != head.Pressed || !slices.Equal(last.Disconnected, head.Disconnected) || (last.Origin == nil) != (head.Origin == nil) {
		return true
	}
	if head.Origin == nil {
		return false
	}
	was, is := last.Origin, head.Origin
	return was.Site != is.Site || !slices.Equal(was.Through, is.Through) || was.Logged != is.Logged || max(was.Age, is.Age) > originAge
}

// othersFollow reports whether there is a follower that no feed tells of heads.
func (h *Heads) othersFollow() bool {
	return slices.ContainsFunc(h.service.Clients.Others(h.id), func(c events.PositionCommitted) bool {
		if c.Site == h.service.Node.Site.UUID { // a copy here needs only what is news
			return false
		}
		if c.Reads > 0 { // who says what it reads asks for a feed, and listens to nothing while it has none
			return false
		}
		return c.State != events.ClientRemoved && !h.service.Clients.Awaited(c) && !h.journal.Feeds(c.Client)
	})
}
