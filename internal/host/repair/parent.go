package repair

import (
	"context"
	"slices"

	"tidemark/internal/store"
)

// This file repairs a cloned directory from its parent, the directory that it was cloned from. All copies of a clone
// descend from the files of one copy of the parent, so a block that was bad there is bad in all of them. The two have
// neither layers nor versions in common, so they name a block by its checksum.

// askParent repairs the blocks of a cloned directory from the copies of its parent, the directory that it was cloned
// from. It takes only bytes that match this copy's checksums. It does nothing if the directory is not a clone.
func (a *attempt) askParent(ctx context.Context) {
	if a.Others.Parent == nil {
		return
	}
	for _, sources := range [][]*Source{a.Others.Parent.Site(), a.Others.Parent.Peers()} {
		if len(sources) == 0 || a.finished() {
			continue
		}
		names, blocks := a.soughtBlocks()
		find := func(ctx context.Context, s *Source) answer { return a.find(ctx, s, names, blocks) }
		for got := range askAll(ctx, sources, find) {
			a.take(ctx, got, store.Trust{})
			if a.finished() {
				break
			}
		}
	}
}

// soughtBlocks describes the blocks that are still damaged, for a request to the directory that this one was cloned
// from. names identifies them by this copy's layers and objects. blocks has, in the same order, each block's number in
// its image and its checksum, by which the other directory can find it.
func (a *attempt) soughtBlocks() (names []store.Showing, blocks []sought) {
	for _, d := range a.left {
		names = nameOnce(names, a.in.ShownBy(d))
	}
	names = slices.DeleteFunc(names, func(n store.Showing) bool {
		ours, err := a.in.Offer(n.Layer, n.Index, n.Blocks, store.OfferOptions{})
		for b := range ours.All() {
			inImage := n.Index*(n.ObjectSize/store.BlockSize) + b.Block
			blocks = append(blocks, sought{inImage, b.Sum})
		}
		return err != nil
	})
	return names, blocks
}

// find requests blocks, by their checksums, from a copy of the directory that this one was cloned from. names
// identifies the same blocks by this copy's layers and objects, and the blocks that are found are returned as offers
// for those. The offers mark the blocks as unproven, so that the store takes only bytes that match its checksums.
func (a *attempt) find(ctx context.Context, s *Source, names []store.Showing, blocks []sought) answer {
	defer s.Close()
	ctx, cancel := a.bound(ctx, s)
	defer cancel()
	got := answer{source: &Source{Name: s.copies.Name.String() + " at " + s.Name}, names: names}
	found, err := VerifyFind.Call(ctx, s, findRequest{Site: s.copies.Self, Blocks: blocks})
	if err != nil || len(found.Data) != len(blocks) {
		return got
	}

	// The reply has one entry for each block, in the order of the request. A block that the parent lacks has no data.
	for _, n := range names {
		content := store.ObjectCopy{Version: n.Version}
		for block := range n.Blocks.All() {
			if data := found.Data[0]; len(data) == store.BlockSize {
				(*store.BlockSet)(&content.Blocks).Add(block)
				content.Data = append(content.Data, data...)
			}
			found.Data = found.Data[1:]
		}
		if offer, err := store.UnprovenOffer(n, content); err == nil {
			got.offers = append(got.offers, offer)
		}
	}
	return got
}
