package repair

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"math"
	"slices"

	"golang.org/x/sync/errgroup"

	"tidemark/internal/base/fault"
	"tidemark/internal/store"
)

const (
	// pageObjectsMax ends a page. So does pageBlocksMax or, if only checksums are read, pageChecksumsMax.
	pageObjectsMax   = 1024
	pageBlocksMax    = 32 << 20 / store.BlockSize
	pageChecksumsMax = 512 << 20 / store.BlockSize
	// readsInFlight is how many objects are read at a time.
	readsInFlight = 4
)

// Reading says how both copies of a comparison describe their blocks. Each block gets a print of 32 bits.
type Reading struct {
	// Depth is how much is read. Without Salt, the prints are the checksums.
	Depth store.Depth `json:"depth"`
	// Salt makes a print a part of the SHA-256 of the salt and the block, which no regularity of data makes equal for
	// different blocks. All data are then read, no damage is recorded, and only images and snapshots count.
	Salt string `json:"salt,omitempty"`
}

// ReadsData reports whether the blocks are checked against their checksums.
func (r Reading) ReadsData() bool { return r.Depth >= store.ReadAll }

// Read returns this copy's offers of some objects, in order, with prints in place of checksums. The offer of an object
// that is gone is nil. each, unless it is nil, is called after each object with the bytes of data that were read. It
// may block, and calls may overlap.
func (r Reading) Read(
	ctx context.Context, in *store.Integrity, objects []store.Showing, each func(ctx context.Context, bytes uint64) error,
) ([]*store.Offer, error) {
	options := store.OfferOptions{Depth: min(r.Depth, store.ReadAll)}
	if r.Salt != "" {
		options = store.OfferOptions{Depth: store.ReadData, Quiet: true}
	}
	offers := make([]*store.Offer, len(objects))
	reading, ctx := errgroup.WithContext(ctx)
	reading.SetLimit(readsInFlight)
	for i, s := range objects {
		reading.Go(func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			offer, err := in.Offer(s.Layer, s.Index, s.Blocks, options)
			switch {
			case IsGone(err):
				return nil
			case err != nil:
				return err
			case r.Salt != "":
				offer.Sums = r.prints(&offer)
				offer.Data = nil
			}
			offers[i] = &offer
			if each == nil || !r.ReadsData() {
				return nil
			}
			return each(ctx, uint64(offer.Blocks.Count())*store.BlockSize)
		})
	}
	return offers, reading.Wait()
}

// prints returns the salted prints of an offer's data. A hole has that of zeroes.
func (r Reading) prints(o *store.Offer) []store.Checksum {
	prints := make([]store.Checksum, 0, len(o.Sums))
	salted := []byte(r.Salt)
	for b := range o.All() {
		var digest [1]store.Digest
		store.BlockDigests(digest[:0], b.Data)
		salted = append(salted[:len(r.Salt)], digest[0][:]...)
		sum := sha256.Sum256(salted)
		prints = append(prints, store.Checksum(binary.LittleEndian.Uint32(sum[:])))
	}
	return prints
}

// A page is a run of a copy's stored objects, by index and then by the layer that names them ([store.Integrity.Names]).
// Each stored block is in one page, however many snapshots show it. Copies that have applied the same entries have the
// same pages, whatever they have merged, unless one has yet to copy the data of a flattened clone, or retains more.

// End is the cursor after the last page.
func End() store.Cursor { return store.Cursor{Index: math.MaxUint64} }

// CursorOf returns the place of an object in the order of pages.
func CursorOf(s store.Showing) store.Cursor { return store.Cursor{Index: s.Index, Layer: s.Layer} }

// CompareCursors orders cursors like the objects of pages.
func CompareCursors(a, b store.Cursor) int {
	return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(a.Layer, b.Layer))
}

// Page returns the objects after a cursor, as far as upTo or as a page goes, and the cursor that it has reached.
func (r Reading) Page(in *store.Integrity, after, upTo store.Cursor) (page []store.Showing, reached store.Cursor) {
	blocksLeft := pageChecksumsMax
	if r.ReadsData() {
		blocksLeft = pageBlocksMax
	}
	for at, ok := in.Next(store.Cursor{Index: after.Index}); ok && at.Index <= upTo.Index; {
		var row []store.Showing
		for index := at.Index; ok && at.Index == index; at, ok = in.Next(at) {
			row = append(row, in.Names(at)...)
		}
		for _, s := range joined(row) {
			inRange := CompareCursors(after, CursorOf(s)) < 0 && CompareCursors(CursorOf(s), upTo) <= 0
			switch {
			case !inRange, r.Salt != "" && s.View == store.View{}:
				continue
			case blocksLeft <= 0 || len(page) == pageObjectsMax:
				return page, CursorOf(page[len(page)-1])
			}
			page = append(page, s)
			blocksLeft -= s.Blocks.Count()
		}
	}
	return page, upTo
}

// joined sorts the names of the objects with one index, and joins those of one layer.
func joined(row []store.Showing) (all []store.Showing) {
	slices.SortFunc(row, func(a, b store.Showing) int { return cmp.Compare(a.Layer, b.Layer) })
	for _, s := range row {
		if last := len(all) - 1; last >= 0 && all[last].Layer == s.Layer {
			all[last].Blocks = all[last].Blocks.Union(s.Blocks)
		} else {
			all = append(all, s)
		}
	}
	return all
}

// Digest returns the digest of the places and prints in some offers. It is zero, which matches nothing, if an offer has a
// bad block.
func Digest(offers ...*store.Offer) store.Digest {
	hash := sha256.New()
	var encoded []byte
	for _, o := range offers {
		if o == nil {
			continue
		}
		if slices.Contains(o.States, store.BlockBad) {
			return store.Digest{}
		}
		encoded = encoded[:0]
		for _, number := range []uint64{uint64(o.Layer), uint64(o.Owner), o.Index, uint64(len(o.Sums))} {
			encoded = binary.LittleEndian.AppendUint64(encoded, number)
		}
		for b := range o.All() {
			encoded = binary.LittleEndian.AppendUint64(encoded, b.Block<<32|uint64(b.Sum))
		}
		hash.Write(encoded)
	}
	return store.Digest(hash.Sum(nil))
}

// PageRequest is the body of [VerifyPage].
type PageRequest struct {
	Site string `json:"site"` // UUID of the calling site
	Reading
	After  store.Cursor `json:"after"`
	UpTo   store.Cursor `json:"up_to"`
	Digest store.Digest `json:"digest"` // of the caller's objects in that range
}

// PageReply says that the copies agree in a page, or else lists the objects that the other copy has in it.
type PageReply struct {
	Same    bool         `json:"same,omitempty"`
	Objects []PageObject `json:"objects,omitempty"`
	// Reached is less than the request's UpTo if that copy has more there than fits into a page.
	Reached store.Cursor `json:"reached,omitzero"`
}

// PageObject is an object of a page, with the [Digest] of its offer.
type PageObject struct {
	store.Cursor
	Blocks store.BlockSet `json:"blocks"`
	Digest store.Digest   `json:"digest"`
	// Stored is, with a salt, the digest of the stored checksums.
	Stored store.Digest `json:"stored,omitzero"`
}

// Answer reads this copy's objects in the request's range.
func (r PageRequest) Answer(ctx context.Context, in *store.Integrity) (PageReply, error) {
	page, reached := r.Page(in, r.After, r.UpTo)
	offers, err := r.Read(ctx, in, page, nil)
	if err != nil {
		return PageReply{}, stopping(err)
	}
	if reached == r.UpTo && r.Digest != (store.Digest{}) && r.Digest == Digest(offers...) {
		return PageReply{Same: true}, nil
	}

	stored := make([]*store.Offer, len(page))
	if r.Salt != "" {
		stored, err = Reading{}.Read(ctx, in, page, nil)
	}
	reply := PageReply{Reached: reached}
	for i, s := range page {
		o := PageObject{Cursor: CursorOf(s), Blocks: s.Blocks}
		if offers[i] != nil {
			o.Digest = Digest(offers[i])
		}
		if stored[i] != nil && o.Digest != (store.Digest{}) && !slices.Contains(stored[i].States, store.BlockUnproven) {
			o.Stored = Digest(stored[i])
		}
		reply.Objects = append(reply.Objects, o)
	}
	return reply, stopping(err)
}

// stopping lets the caller retry with this host's successor, if a request was cancelled here.
func stopping(err error) error {
	if errors.Is(err, context.Canceled) {
		return fault.New(fault.NotReady, "it stops serving its copy: %w", err)
	}
	return err
}
