package host

import (
	"context"
	"slices"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

const (
	// tagsPerPage bounds the tags of one reply. Each takes less than 1 KiB.
	tagsPerPage = 256
	// tagPagesMax bounds how many pages of another site's tags are requested.
	tagPagesMax = 64
)

// history serves [api.HistoryRead].
func (s SyncSource) history(_ context.Context, r api.HistoryRequest) (api.History, error) {
	if err := s.Followers.Admit(s.Name.Pool, r.Site); err != nil {
		return api.History{}, err
	}
	id, tags, end := s.Replica.History()
	reply := api.History{History: id, End: end}
	if s.FullDisk != nil {
		reply.FullDisk = s.FullDisk()
	}
	tags = tagsSince(tags, r.Known)
	if r.Below > 0 {
		tags = slices.DeleteFunc(tags, func(t events.TagClaimed) bool { return t.Tag >= r.Below })
	}
	first := max(0, len(tags)-tagsPerPage)
	reply.Tags, reply.More = tags[first:], first > 0
	if r.Changed {
		reply.Objects = s.Replica.ChangedSince(r.Since)
	}
	return reply, nil
}

// tagsSince drops the tags before the claim at known, if that is among them.
func tagsSince(tags []events.TagClaimed, known events.Mark) []events.TagClaimed {
	for i, t := range tags {
		if t.Mark.Same(known) {
			return tags[i:]
		}
	}
	return tags
}

// HistoryOf returns the history of a store.
func HistoryOf(r *store.Store) lineage.History {
	id, tags, end := r.History()
	return lineage.History{ID: id, Tags: tags, End: end}
}

// TipOf returns the end of a store's history, or nil if it has no tag.
func TipOf(r *store.Store) *api.Tip {
	id, tags, end := r.History()
	if len(tags) == 0 {
		return nil
	}
	return &api.Tip{History: id, Claim: tags[len(tags)-1], End: end}
}

// leadsThrough reports whether a history is known to contain the end of another.
func leadsThrough(h lineage.History, tip api.Tip) bool {
	return h.Covers(lineage.History{ID: tip.History, Tags: []events.TagClaimed{tip.Claim}, End: tip.End})
}

// RemoteCopy is a directory's copy at another site.
type Holding struct {
	Conn      *nats.Conn
	Directory events.DirectoryID // its id at that site
	Peer      events.PeerAdded
	Self      string // UUID of the calling site
}

// History fetches as much of the remote history as a comparison with ours needs.
func (h Holding) History(ctx context.Context, ours lineage.History) (lineage.History, error) {
	theirs, _, err := h.HistoryAndDisk(ctx, ours)
	return theirs, err
}

// HistoryAndDisk is History, and also returns which remote disk is too full to follow, or "".
func (h Holding) HistoryAndDisk(ctx context.Context, ours lineage.History) (theirs lineage.History, fullDisk string, err error) {
	request := api.HistoryRequest{Site: h.Self}
	if n := len(ours.Tags); n > 0 {
		request.Known = ours.Tags[n-1].Mark
	}
	for page := range tagPagesMax {
		reply, err := h.read(ctx, request)
		if err != nil {
			return theirs, fullDisk, err
		}
		if page == 0 {
			theirs.ID, theirs.End, fullDisk = reply.History, reply.End, reply.FullDisk
		}
		theirs.Tags = append(reply.Tags, theirs.Tags...)
		if !reply.More || len(reply.Tags) == 0 || sharesTag(reply.Tags, ours) {
			return theirs, fullDisk, nil
		}
		request.Below = reply.Tags[0].Tag
	}
	return theirs, fullDisk, nil
}

// Identity fetches the id of the remote history, because sites may have different directories of one name. It returns
// "" if the remote copy has no history yet.
func (h Holding) Identity(ctx context.Context) (history string, err error) {
	reply, err := h.read(ctx, api.HistoryRequest{Site: h.Self, Below: 1})
	return reply.History, err
}

// sharesTag reports whether one of tags is in our history too. Everything before such a tag is common.
func sharesTag(tags []events.TagClaimed, ours lineage.History) bool {
	return slices.ContainsFunc(tags, func(t events.TagClaimed) bool {
		return slices.ContainsFunc(ours.Tags, func(own events.TagClaimed) bool { return own.Mark.Same(t.Mark) })
	})
}

// changed fetches how many remote objects have changed after a position.
func (h Holding) changed(ctx context.Context, position events.Position) (uint64, error) {
	reply, err := h.read(ctx, api.HistoryRequest{Site: h.Self, Below: 1, Changed: true, Since: position})
	return reply.Objects, err
}

func (h Holding) read(ctx context.Context, r api.HistoryRequest) (api.History, error) {
	return rpc.Call[api.History](ctx, h.Conn, api.HostSubject(h.Directory, api.HistoryRead), r)
}
