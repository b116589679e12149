package replayer

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/stream/bus"
)

// hearing keeps what is heard of a directory's primary, across sources and restarts.
type hearing struct {
	dir *directory

	mu    sync.Mutex
	heard heard
}

func newHearing(dir *directory) *hearing {
	now := time.Now()
	return &hearing{dir: dir, heard: heard{began: now, headAt: now}}
}

// snapshot returns what was heard so far.
func (h *hearing) snapshot() heard {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.heard
}

// setSource says who is followed; nil: nobody any more.
func (h *hearing) setSource(s *source) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.heard.source = s
	if s != nil {
		h.heard.lastSite, h.heard.newest = s.site, nil
	}
}

// setFeed says who tells heads; nil: nobody does any more.
func (h *hearing) setFeed(heads *feed.Feed) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.heard.keepStill()
	h.heard.feed, h.heard.toldAt = heads, time.Time{}
	if h.dir.Stir.Notify(); heads != nil {
		heads.StirWhenQuiet(h.dir.Stir)
	}
}

// HasFeed reports whether a feed of heads is open.
func (h *hearing) HasFeed() bool { return h.snapshot().feed != nil }

// Site returns the name of the primary's site according to the current source. It is empty if that is unknown.
func (h *hearing) Site() string {
	heard := h.snapshot()
	return heard.primary()
}

// HeadSince returns the primary's head if the primary was seen at or after t, and otherwise nil.
func (h *hearing) HeadSince(t time.Time) *events.HeadAdvanced {
	if heard := h.snapshot(); !heard.lastSaid().Before(t) {
		return heard.head
	}
	return nil
}

// noteHead takes a head of the source, which came at a time.
func (h *hearing) noteHead(own *ownCopy, head *events.HeadAdvanced, at time.Time) {
	applied := own.Tail.Marks().Applied.Position
	h.mu.Lock()
	defer h.mu.Unlock()
	h.heard.note(head, at, applied, h.isEcho(head))
	h.dir.Stir.Notify()
}

// isEcho reports whether a head says of the primary only what this site has said itself: sites that follow
// each other would hear it for ever.
func (h *hearing) isEcho(head *events.HeadAdvanced) bool {
	return head.Origin != nil && slices.Contains(head.Origin.Through, h.dir.Service.Node.Site.UUID) && !h.dir.followsOwnSite()
}

// origin returns what a follower passes on of the primary, nil when there is none: its
// history ends with a demotion.
func (h *hearing) origin(own *ownCopy, now time.Time) *events.Origin {
	if tag := own.Replica.Tag(); tag != nil && tag.Reason == events.TagDemoted {
		return nil
	}
	heard := h.snapshot()
	o := &events.Origin{Age: now.Sub(heard.lastSaid()), Site: heard.primary(), Through: []string{h.dir.Service.Node.Site.UUID}}
	if heard.newest != nil && heard.newest.Origin != nil && !heard.echo {
		o.Through = append(o.Through, heard.newest.Origin.Through...)
	}
	if heard.head != nil {
		o.Logged, o.At = heard.head.Logged, heard.head.At
	}
	if o.At != 0 {
		o.At += events.Instant(heard.still())
	}
	return o
}

// primaryTime returns what the primary's clock says, which writes the time into messages: as it was
// heard last, and what has passed since. So neither a clock that differs here, nor one that is set,
// changes a delay. Before the primary was heard this site's clock has to do.
func (h *hearing) primaryTime() time.Time {
	heard := h.snapshot()
	if !heard.atAll() {
		return time.Now()
	}
	return heard.head.At.Time().Add(time.Since(heard.headAt))
}

// primaryID returns the UUID of the source's site if that is the primary; else it is empty.
func (h *hearing) primaryID() string {
	if src := h.snapshot().source; src != nil && src.owns() {
		return src.siteID
	}
	return ""
}

// lastPrimary names the site that owned the directory when that was last heard, else the only one
// that may; empty if several may.
func (h *hearing) lastPrimary() string {
	heard := h.snapshot()
	if heard.head != nil && heard.head.Origin != nil && heard.head.Origin.Site != "" {
		return heard.head.Origin.Site
	}
	if peers := h.dir.peers(); heard.headOf == "" && len(peers) == 1 {
		return peers[0].Site
	}
	return heard.headOf
}

// headKept is how often the source's head is kept, if it has moved.
const headKept = 5 * time.Second

// keepHead keeps what is heard of the source for whoever asks after a restart what it had.
func (h *hearing) keepHead(ctx context.Context) error {
	var kept events.Position
	for looks, first := h.dir.Stir.Poller(), true; ; first = false {
		ended := !looks.Next(ctx, headKept, !first)
		fact := h.lastHeard()
		if fact.Head.Position != kept || ended && fact.Head.Position != 0 { // an idle primary is heard too
			kept = fact.Head.Position
			if err := h.publishHead(ctx, fact); err != nil {
				h.dir.Log.Warn("what was heard of the source is not kept", "error", err)
			}
		}
		if ended {
			return nil
		}
	}
}

func (h *hearing) lastHeard() events.HeadHeard {
	heard := h.snapshot()
	fact := events.HeadHeard{Directory: h.dir.ID, Client: h.dir.Service.Clients.Self(), Source: heard.headOf, At: events.InstantOf(heard.lastSaid())}
	if heard.head != nil {
		fact.Head = heard.head.Logged
		if heard.head.Origin != nil {
			fact.Primary = cmp.Or(heard.head.Origin.Site, heard.named)
		}
	}
	return fact
}

// publishHead keeps a head, also when the following has just ended.
func (h *hearing) publishHead(ctx context.Context, fact events.HeadHeard) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), h.dir.timeouts.Request)
	defer cancel()
	return h.dir.Tenure.Publish(ctx, &fact)
}

// recallHead brings back what an earlier process has heard of the source.
func (h *hearing) recallHead(ctx context.Context) {
	subject := events.HeardSubject(h.dir.ID, h.dir.Service.Clients.Self())
	m, err := h.dir.Service.Bus.Last(ctx, events.StreamPositions, subject)
	if err != nil {
		if !errors.Is(err, bus.ErrNotFound) {
			h.dir.Log.Warn("what was heard of the source is not known", "error", err)
		}
		return
	}
	fact, err := events.Unmarshal(m.Data)
	kept, ok := fact.(*events.HeadHeard)
	if err != nil || !ok {
		h.dir.Log.Warn("what was heard of the source cannot be read", "error", err)
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.heard.head == nil {
		h.heard.head, h.heard.headAt = &events.HeadAdvanced{Directory: h.dir.ID, Logged: kept.Head}, kept.At.Time()
		if kept.Primary != "" {
			h.heard.head.Origin = &events.Origin{Site: kept.Primary}
		}
		h.heard.headOf, h.heard.named = kept.Source, kept.Primary
	}
}
