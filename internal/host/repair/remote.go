package repair

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/mirror/bandwidth"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

// printSize is the length of a print in a reply, in bytes.
const printSize = 4

// The requests with which two sites compare their copies, from [events.LevelDigests] on.
var (
	// VerifyPage asks whether a page has the caller's digest.
	VerifyPage = api.OfHost[PageRequest, PageReply]("verify.page", rpc.Plain)
	// VerifyPrints asks for the states and prints of blocks.
	VerifyPrints = api.OfHost[printsRequest, printsReply]("verify.prints", rpc.Plain)
)

// printsRequest is the body of [VerifyPrints].
type printsRequest struct {
	Site string `json:"site"` // UUID of the calling site
	Reading
	Objects []object `json:"objects"`
}

// printsReply leaves out the objects that the copy does not have.
type printsReply struct {
	Offers []packedOffer `json:"offers"`
}

// packedOffer is an offer in less than 0.2% of the size of its blocks. It has no Sums, and no States if all are good.
type packedOffer struct {
	store.Offer
	Prints []byte `json:"prints"`
}

// answer reads the requested blocks.
func (r printsRequest) answer(ctx context.Context, in *store.Integrity) (reply printsReply, _ error) {
	if len(r.Objects) > ObjectsMax {
		return reply, fault.New(fault.Usage, "%d objects are more than one request may ask for", len(r.Objects))
	}
	named := func(o object) store.Showing { return store.Showing{Layer: o.Layer, Index: o.Index, Blocks: o.Blocks} }
	offers, err := r.Read(ctx, in, lists.Map(r.Objects, named), nil)
	for _, o := range offers {
		if o != nil {
			reply.Offers = append(reply.Offers, pack(*o))
		}
	}
	return reply, stopping(err)
}

func pack(o store.Offer) packedOffer {
	p := packedOffer{Offer: o}
	for _, sum := range o.Sums {
		p.Prints = binary.LittleEndian.AppendUint32(p.Prints, uint32(sum))
	}
	p.Sums = nil
	if !slices.ContainsFunc(o.States, func(s store.BlockState) bool { return s != store.BlockGood }) {
		p.States = nil
	}
	return p
}

func (p packedOffer) unpack() (store.Offer, error) {
	o := p.Offer
	for rest := p.Prints; len(rest) >= printSize; rest = rest[printSize:] {
		o.Sums = append(o.Sums, store.Checksum(binary.LittleEndian.Uint32(rest)))
	}
	if o.States == nil {
		o.States = slices.Repeat([]store.BlockState{store.BlockGood}, len(o.Sums))
	}
	return o, o.Validate()
}

// Remote is the other copy of a comparison. What it receives counts towards the peer's cap.
type Remote struct {
	To   api.Target
	Site string // this site's UUID
	// Lane returns the lane that keeps the cap, or nil. It is nil for a copy at this site.
	Lane func() *bandwidth.Lane

	level events.Level // of the copy's host, as of the last call of Exact
}

// HasPages reports whether the other copy takes [VerifyPage] and salts. It is known after [Remote.Exact].
func (r *Remote) HasPages() bool { return r.level >= events.LevelDigests }

// history fetches the other copy's history, from our newest claim on, and its host's level.
func (r *Remote) history(ctx context.Context, ours lineage.History) (lineage.History, events.Level, error) {
	request := api.HistoryRequest{Site: r.Site}
	if n := len(ours.Tags); n > 0 {
		request.Known = ours.Tags[n-1].Mark
	}
	theirs, err := api.HistoryRead.Call(ctx, r.To, request)
	if err != nil {
		return lineage.History{}, 0, err
	}
	return lineage.History{ID: theirs.History, Tags: withCommonTags(theirs.Tags, ours.Tags), End: theirs.End}, theirs.Level, nil
}

// Exact is [Source.Exact].
func (r *Remote) Exact(ctx context.Context, ours lineage.History) (after, upTo events.Position, err error) {
	theirs, level, err := r.history(ctx, ours)
	if err != nil {
		return 0, 0, err
	}
	r.level = level
	after, upTo = lineage.ExactVersions(ours, theirs)
	return after, upTo, nil
}

// Page sends [VerifyPage].
func (r *Remote) Page(ctx context.Context, request PageRequest) (PageReply, error) {
	request.Site = r.Site
	reply, err := VerifyPage.Call(ctx, r.To, request)
	if err != nil {
		return reply, err
	}
	return reply, r.charge(ctx, reply)
}

// Prints returns the other copy's offers of at most [ObjectsMax] objects, as [Reading.Read] makes them. It omits the
// objects that the copy does not have.
func (r *Remote) Prints(ctx context.Context, reading Reading, wanted ...store.Showing) ([]store.Offer, error) {
	if !r.HasPages() && reading.Salt == "" {
		return r.Offers(ctx, reading.Depth, wanted...)
	}
	reply, err := VerifyPrints.Call(ctx, r.To, printsRequest{Site: r.Site, Reading: reading, Objects: objectsOf(wanted)})
	if err != nil {
		return nil, err
	}
	offers := make([]store.Offer, len(reply.Offers))
	for i, packed := range reply.Offers {
		if offers[i], err = packed.unpack(); err != nil {
			return nil, err
		}
	}
	return offers, r.charge(ctx, reply)
}

// Offers is [Source.Offers], without the data of standbys.
func (r *Remote) Offers(ctx context.Context, depth store.Depth, wanted ...store.Showing) ([]store.Offer, error) {
	offers, err := request{Site: r.Site, Objects: objectsOf(wanted), Depth: depth}.send(ctx, r.To)
	if err != nil {
		return nil, err
	}
	return offers, r.charge(ctx, offers)
}

// charge waits until the peer's cap has room for a reply that has arrived.
func (r *Remote) charge(ctx context.Context, reply any) error {
	if r.Lane == nil || r.Lane().Rate() == 0 {
		return nil
	}
	encoded, err := json.Marshal(reply)
	if err != nil {
		return err
	}
	return r.Lane().Take(ctx, int64(len(encoded)))
}
