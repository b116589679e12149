package host

import (
	"context"
	"fmt"

	"tidemark/events"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/store/lineage"
	"tidemark/internal/stream/bus"
)

// splitTags bounds the tags that a description of a split brain names for each side.
const splitTags = 8

// SplitBrain has the inputs for describing a split brain.
type Parting struct {
	Self    site.Node
	Name    events.DirectoryName
	Replica *store.Store
	Journal *bus.Log // ours
	Primary bool     // this site is primary
	Ours    lineage.History
	Theirs  lineage.History
	// TheirsPrimary is set if the other site is primary.
	TheirsPrimary bool
	Relation      lineage.Relation
	// Others are further sites that have a copy, as far as they are known.
	Others []events.PeerAdded
}

// Describe reports how the two histories have diverged, and how to resolve it. It omits what it cannot determine.
func (p Parting) Describe(ctx context.Context, at Holding) *api.Split {
	common := p.Relation.Common
	s := &api.Split{
		Peer: at.Peer.Site, Common: common.Position, CommonExact: p.Relation.Exact, CommonTime: p.commonTime(ctx),
		Ours:   p.side(p.Self.Site.Name, p.Primary, p.Ours.End, p.Relation.Ours, at.Peer),
		Theirs: p.side(at.Peer.Site, p.TheirsPrimary, p.Theirs.End, p.Relation.Theirs, at.Peer),
	}
	if at.Peer.SameSite {
		_, s.Ours.Site = events.CopyPeer(p.Self.Site.UUID, p.Self.Site.Name, p.Name.Pool)
	}
	s.Ours.Objects = p.Replica.ChangedSince(common.Position)
	s.Theirs.Objects, _ = at.changed(ctx, common.Position)
	s.Resolve = p.choices(at.Peer)
	return s
}

// choices returns the alternative command lines that resolve a split brain with a peer.
func (p Parting) choices(peer events.PeerAdded) []string {
	ours := hints.Place{Site: p.Self.Site.Name, URL: p.Self.URL, Primary: p.Primary}
	if peer.SameSite { // such a copy is never promoted
		return []string{hints.Resync(p.Name, ours, "") + " # keeps the history of " + peer.There(p.Name).String()}
	}
	theirs := hints.PlaceOf(peer)
	theirs.Primary = p.TheirsPrimary
	var others []hints.Place
	for _, o := range p.Others {
		if o.Peer != peer.Peer && o.Peer != p.Self.Site.UUID {
			others = append(others, hints.PlaceOf(o))
		}
	}
	choice := func(keep, giveUp hints.Place) string {
		line := fmt.Sprintf("%s # keeps the history of %s", hints.Keep(p.Name, keep, append([]hints.Place{giveUp}, others...)...), keep.Site)
		if p.Replica != nil && p.Replica.HasLocal() {
			line += ", and deletes the content of local images at " + giveUp.Site
		}
		return line
	}
	return []string{choice(theirs, ours), choice(ours, theirs)}
}

func (p Parting) side(name string, primary bool, end events.Mark, rest lineage.Rest, peer events.PeerAdded) api.SplitSide {
	side := api.SplitSide{
		Site: name, Primary: primary, End: end.Position, Tags: []api.SplitTag{}, Entries: rest.Entries, Bytes: rest.Bytes,
	}
	for _, t := range rest.Tags[:min(len(rest.Tags), splitTags)] {
		owner := t.Site
		switch owner {
		case p.Self.Site.UUID:
			owner = p.Self.Site.Name
		case peer.Peer:
			owner = peer.Site
		}
		side.Tags = append(side.Tags, api.SplitTag{Tag: t.Tag, Reason: t.Reason, Site: owner, At: t.Mark.Time})
	}
	return side
}

// commonTime returns when the common position was written, or zero if our journal no longer has it.
func (p Parting) commonTime(ctx context.Context) events.Instant {
	common := p.Relation.Common
	for _, t := range p.Ours.Tags {
		if t.Mark.Same(common) {
			return t.Mark.Time
		}
	}
	m, err := applier.Ending(ctx, p.Journal, common)
	if err != nil || m == nil {
		return 0
	}
	return m.Ends().Time
}

// SplitSummary describes a split brain in one line.
func Summary(s *api.Split) string {
	return fmt.Sprintf("the histories of %s and %s have diverged at %v: since then %d entries (%d bytes) here and %d entries (%d bytes) there",
		s.Ours.Site, s.Theirs.Site, s.Common, s.Ours.Entries, s.Ours.Bytes, s.Theirs.Entries, s.Theirs.Bytes)
}

// Owns reports whether the site with a UUID owns a history's last tag.
func Owns(h lineage.History, site string) bool {
	n := len(h.Tags)
	return n > 0 && h.Tags[n-1].Site == site && h.Tags[n-1].Reason != events.TagDemoted
}
