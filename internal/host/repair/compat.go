package repair

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// This file asks the hosts of releases 0.1.0 and 0.2.0, which have no checksums, and answers those of 0.3.0.

// votesForV030 returns the part of an offer that a scrub of release 0.3.0 may count as a vote on the right content.
//
// That release treats each copy's vote as independent, even if one copy was filled from the other. Its own unproven
// blocks (which no checksum confirms) could thus win the vote and overrule a third copy. Where that can happen, the
// offer omits its unproven blocks, and the scrub waits.
func votesForV030(o store.Offer) store.Offer {
	if !o.Origin.Further && !o.Origin.Inherited {
		return o
	}
	return o.Only(o.Blocks.Except(blocksIn(o, store.BlockUnproven)))
}

// legacyOffers fetches blocks from a copy of release 0.1.0 or 0.2.0, and returns them as offers. These releases have no
// checksums, so all blocks count as unproven. They can name blocks only by image or snapshot, so a wanted layer that is
// neither (and so has no View) is skipped.
func (s *Source) legacyOffers(ctx context.Context, wanted []store.Showing) (offers []store.Offer, err error) {
	for _, w := range wanted {
		if w.View == (store.View{}) {
			continue
		}
		content, err := s.legacyContent(ctx, w)
		switch code := fault.CodeOf(err); {
		case err == nil:
		case code == fault.Timeout || code == fault.NotReady || code == fault.Denied:
			return nil, noAnswer(err)
		default: // it lacks the view, or cannot read this object
			continue
		}
		offer, err := store.UnprovenOffer(w, content)
		if err != nil {
			return nil, err
		}
		offers = append(offers, offer)
	}
	return offers, nil
}

// legacyContent fetches some blocks of an object from a copy of release 0.1.0 or 0.2.0. The reply arrives in several
// parts, which it joins.
func (s *Source) legacyContent(ctx context.Context, w store.Showing) (store.ObjectCopy, error) {
	words := (w.ObjectSize/store.BlockSize + 63) / 64 // an earlier release insists on a bitmap of the whole object
	object := store.ObjectCopy{Blocks: make([]uint64, words)}
	copy(object.Blocks, w.Blocks)
	parts, err := api.VerifyContent.Open(api.ToSeat(s.conn, s.Seat), api.VerifyContentRequest{
		Site: s.copies.Self, Image: w.View.Image, Snapshot: w.View.Snapshot, Index: w.Index,
		Blocks: object.Blocks,
	})
	if err != nil {
		return object, err
	}
	defer parts.Close()
	for next := uint32(0); ; next++ {
		data, err := parts.Next(ctx)
		if rpc.IsNoResponder(err) {
			return object, fault.New(fault.Timeout, "%w", err)
		}
		if err != nil {
			return object, err
		}
		part, err := events.DecodeObjectPart(data)
		if err != nil {
			return object, err
		}
		object.Version = part.Version
		object.AtLeast = part.AtLeast
		object.AtMost = part.AtMost
		object.Data = append(object.Data, part.Data...)
		switch {
		case part.Part != next || len(object.Data) > w.Blocks.Count()*store.BlockSize:
			return object, fault.New(fault.Corrupt, "its reply does not match the request")
		case next+1 == part.Parts:
			return object, nil
		}
	}
}
