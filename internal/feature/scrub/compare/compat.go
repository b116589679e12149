package compare

import (
	"context"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/host/repair"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// This file lets the hosts of releases 0.1.0 and 0.2.0 vote. They have no checksums, so their blocks are unproven.

// Others wraps sources so that they can vote in a comparison with the store own, even if they run a release without
// checksums. site is this site's UUID.
func Others(sources []*repair.Source, own *store.Store, site string) (all []Other) {
	for _, s := range sources {
		all = append(all, Other{s.Name, s.Short(), anyRelease{s, own, site}})
	}
	return all
}

// anyRelease is a source that falls back on the requests of `mirror verify`.
type anyRelease struct {
	*repair.Source
	own  *store.Store
	site string
}

// Offers implements [Copy]. If the source does not know the request, it runs an earlier release, and Offers builds the
// offers from that release's block digests. Such a release must read its data to answer, so the fallback is skipped at
// the depth that reads no data. It is also skipped for standbys, which answer no such requests in those releases.
func (s anyRelease) Offers(ctx context.Context, depth store.Depth, wanted ...store.Showing) ([]store.Offer, error) {
	offers, err := s.Source.Offers(ctx, depth, wanted...)
	if !rpc.IsNoResponder(err) || depth == store.ReadNothing || s.Seat.Node != "" {
		return offers, err
	}
	for _, w := range wanted {
		// An earlier release can be asked only about blocks that an image or a snapshot shows. It may have other blocks
		// too, and vote on them after its upgrade. So it gets an empty offer for those, instead of none.
		if w.View == (store.View{}) {
			offers = append(offers, store.Offer{Layer: w.Layer, Owner: w.Owner, Index: w.Index, Version: w.Version})
			continue
		}
		offer, ok, err := s.legacyOffer(ctx, w)
		if ok {
			offers = append(offers, offer)
			continue
		}
		code := fault.CodeOf(err)
		concernsObject := code == fault.NotFound || code == fault.Internal || isGone(err)
		if err != nil && !concernsObject { // the source would fail for the other objects too
			return nil, err
		}
	}
	return offers, nil
}

// legacyOffer builds an offer for a copy of an earlier release, which has digests of its blocks but no checksums. A
// block whose digest matches the local block gets the local checksum. Only the differing blocks are fetched to get
// theirs. All blocks are offered as unproven. ok is false if no offer could be made, for example because the blocks
// have changed at that copy meanwhile.
func (s anyRelease) legacyOffer(ctx context.Context, w store.Showing) (offer store.Offer, ok bool, err error) {
	object := api.VerifyObjectRequest{Site: s.site, Image: w.View.Image, Snapshot: w.View.Snapshot, Index: w.Index}
	theirs, err := repair.VerifyObject.Call(ctx, s.Source, api.VerifyDigestRequest{VerifyObjectRequest: object})
	if err != nil || uint64(len(theirs.Blocks)) != w.ObjectSize/store.BlockSize {
		return offer, false, err
	}
	ours, err := s.own.Integrity().Offer(w.Layer, w.Index, w.Blocks, store.OfferOptions{Depth: store.ReadData})
	if err != nil {
		return offer, false, err
	}

	hasTheirDigest := func(b store.OfferedBlock) bool {
		return b.Data != nil && store.BlockDigests(nil, b.Data)[0] == theirs.Blocks[b.Block]
	}
	sums := make([]store.Checksum, len(theirs.Blocks))
	var differing store.BlockSet
	for b := range ours.All() {
		sums[b.Block] = b.Sum
		if !hasTheirDigest(b) {
			differing.Add(b.Block)
		}
	}

	part := w
	for blocks := range differing.Chunks(repair.DataBlocksMax) {
		part.Blocks = blocks
		fetched, err := s.Source.Offers(ctx, store.ReadData, part)
		if err != nil || len(fetched) != 1 || !slices.Equal(fetched[0].Blocks, part.Blocks) {
			return offer, false, err
		}
		for b := range fetched[0].All() {
			if !hasTheirDigest(b) {
				return offer, false, nil
			}
			sums[b.Block] = b.Sum
		}
	}

	offer = store.Offer{Layer: w.Layer, Owner: w.Owner, Index: w.Index, Version: theirs.Version, AtMost: theirs.AtMost, Blocks: ours.Blocks}
	for block := range offer.Blocks.All() {
		offer.States = append(offer.States, store.BlockUnproven)
		offer.Sums = append(offer.Sums, sums[block])
	}
	return offer, true, nil
}
