package repair

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

const (
	// ObjectsMax bounds the objects of one request.
	ObjectsMax = 256
	// DataBlocksMax bounds the blocks of a request for data, so that the reply fits into a message of any server, and takes
	// a slow link only seconds.
	DataBlocksMax = 64
	// standbysTimeout is how long a host waits for its standbys on behalf of a peer.
	standbysTimeout = 2 * time.Second
)

// Requests from one copy to another. Any copy serves them, also a standby.
var (
	// VerifyBlocks asks for the states, checksums or data of blocks.
	VerifyBlocks = api.OfHost[request, reply]("verify.blocks", rpc.Plain)
	// VerifyVotes is VerifyBlocks at the depth [store.ReadAll], for a scrub. Its offers have a [store.Origin].
	VerifyVotes = api.OfHost[request, reply]("verify.votes", rpc.Plain)
	// VerifyFind asks for blocks by their checksums, on behalf of a clone.
	VerifyFind = api.OfHost[findRequest, findReply]("verify.find", rpc.Plain)
)

// request is the body of [VerifyBlocks] and [VerifyVotes].
type request struct {
	Site    string      `json:"site"` // UUID of the calling site
	Objects []object    `json:"objects"`
	Depth   store.Depth `json:"depth"`
	// Standbys makes the owner add its standbys' blocks where its own are not good. A peer cannot reach those.
	Standbys bool `json:"standbys,omitempty"`
}

// object names blocks of an object as a referenced layer shows them. No blocks means all that have data.
type object struct {
	Layer  store.LayerID  `json:"layer"`
	Index  uint64         `json:"index"`
	Blocks store.BlockSet `json:"blocks,omitempty"`
}

// reply is the reply to a [request].
type reply struct {
	Offers []store.Offer `json:"offers"`
}

// kind returns the request that has r as its body.
func (r request) kind() api.HostRequest[request, reply] {
	if r.Depth == store.ReadAll {
		return VerifyVotes
	}
	return VerifyBlocks
}

// objectsOf names blocks for a request.
func objectsOf(wanted []store.Showing) []object {
	return lists.Map(wanted, func(s store.Showing) object { return object{s.Layer, s.Index, s.Blocks} })
}

// send sends the request, and validates the offers in the reply.
func (r request) send(ctx context.Context, to api.Target) ([]store.Offer, error) {
	answer, err := r.kind().Call(ctx, to, r)
	if err != nil {
		return nil, err
	}
	for i := range answer.Offers {
		if err := answer.Offers[i].Validate(); err != nil {
			return nil, fmt.Errorf("its reply: %w", err)
		}
	}
	return answer.Offers, nil
}

// validate checks the limits of a request.
func (r request) validate() error {
	blocks := 0
	for _, o := range r.Objects {
		blocks += o.Blocks.Count()
		if r.Depth == store.ReadData && o.Blocks.Count() == 0 {
			return fault.New(fault.Usage, "a request for data names its blocks")
		}
	}
	tooMuchData := r.Depth == store.ReadData && blocks > DataBlocksMax
	if r.Depth > store.ReadData || len(r.Objects) > ObjectsMax || tooMuchData {
		return fault.New(fault.Usage, "%d blocks of %d objects at depth %d are more than one request may ask for",
			blocks, len(r.Objects), r.Depth)
	}
	return nil
}

// Handlers returns the handlers with which a copy serves the others. admit returns an error if a site may not ask now.
func Handlers(in *store.Integrity, others Copies, admit func(site string) error) []rpc.Handler {
	return []rpc.Handler{
		offersHandler(VerifyBlocks, in, others, admit), offersHandler(VerifyVotes, in, others, admit), findHandler(in, others, admit),
		VerifyPage.Handle(others.Directory, func(ctx context.Context, r PageRequest) (PageReply, error) {
			if err := admit(r.Site); err != nil {
				return PageReply{}, err
			}
			return r.Answer(ctx, in)
		}),
		VerifyPrints.Handle(others.Directory, func(ctx context.Context, r printsRequest) (printsReply, error) {
			if err := admit(r.Site); err != nil {
				return printsReply{}, err
			}
			return r.answer(ctx, in)
		}),
	}
}

// offersHandler returns the handler that answers another copy's request for blocks with this copy's offers. kind is
// [VerifyBlocks] or [VerifyVotes]. If the request asks for it, the owner adds its standbys' blocks in place of its own
// bad blocks. admit returns an error if the calling site may not ask now.
func offersHandler(kind api.HostRequest[request, reply], in *store.Integrity, others Copies, admit func(site string) error) rpc.Handler {
	return kind.Handle(others.Directory, func(ctx context.Context, r request) (reply, error) {
		if err := admit(r.Site); err != nil {
			return reply{}, err
		}
		if err := r.validate(); err != nil {
			return reply{}, err
		}
		if kind != r.kind() { // such a scrub would count a copy and its source as two votes
			return reply{}, fault.New(fault.Usage, "%s does not answer at depth %d", kind.Name, r.Depth)
		}

		offers, err := ownOffers(ctx, in, r)
		isOwner := others.Owner == nil
		wantsStandbys := r.Standbys && r.Depth == store.ReadData
		if err == nil && isOwner && wantsStandbys {
			offers = append(offers, standbysOffers(ctx, others, offers)...)
		}
		for _, o := range offers {
			if o.Origin != nil {
				o.Origin.Further = len(others.Site())+len(others.Peers()) > 1 // there are copies besides the caller's and this one
			}
		}
		return reply{offers}, err
	})
}

// ownOffers reads the requested objects that this copy has.
func ownOffers(ctx context.Context, in *store.Integrity, r request) (offers []store.Offer, err error) {
	for _, o := range r.Objects {
		offer, err := in.Offer(o.Layer, o.Index, o.Blocks, store.OfferOptions{Depth: r.Depth})
		switch {
		case ctx.Err() != nil:
			return nil, fault.New(fault.NotReady, "it stops serving its copy: %w", ctx.Err())
		case err == nil:
			offers = append(offers, offer)
		case !IsGone(err):
			return nil, err
		}
	}
	return offers, nil
}

// IsGone reports whether the error of an offer means that this copy lacks the layer, or that the blocks lie outside it.
// That happens if they were removed or cut off since they were named, or if only one copy has applied a resize so far.
func IsGone(err error) bool {
	return errors.Is(err, store.ErrNotFound) || (err != nil && fault.CodeOf(err) == fault.Usage)
}

// standbysOffers asks this site's standbys for the blocks that are bad in own, the offers of this copy, and returns
// offers with the good blocks that they have. It serves a peer, which cannot reach the standbys itself. It does not
// wait for this copy's own repair, which may in turn be waiting for that peer.
func standbysOffers(ctx context.Context, others Copies, own []store.Offer) (offers []store.Offer) {
	r := request{Site: others.Self, Depth: store.ReadData}
	for _, o := range own {
		if bad := blocksIn(o, store.BlockBad); bad.Count() > 0 {
			r.Objects = append(r.Objects, object{o.Layer, o.Index, bad})
		}
	}
	if len(r.Objects) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, standbysTimeout)
	defer cancel()
	ask := func(ctx context.Context, s *Source) []store.Offer {
		theirs, _ := r.send(ctx, s) // the caller asks again later
		return theirs
	}
	missing := slices.Clone(r.Objects)
	for theirs := range askAll(ctx, others.Site(), ask) {
		for _, o := range theirs {
			i := slices.IndexFunc(missing, func(m object) bool { return m.Layer == o.Layer && m.Index == o.Index })
			if i < 0 {
				continue
			}
			good := blocksIn(o, store.BlockGood)
			if useful := good.Intersect(missing[i].Blocks); useful.Count() > 0 {
				offers = append(offers, o.Only(useful))
				missing[i].Blocks = missing[i].Blocks.Except(good)
			}
		}
		if !slices.ContainsFunc(missing, func(m object) bool { return m.Blocks.Count() > 0 }) {
			break
		}
	}
	return offers
}

// findRequest is the body of [VerifyFind].
type findRequest struct {
	Site   string   `json:"site"` // UUID of the calling site
	Blocks []sought `json:"blocks"`
}

// sought names a block by its number in its image, and the checksum that its bytes must fit.
type sought struct {
	Number uint64         `json:"number"`
	Sum    store.Checksum `json:"sum"`
}

// findReply has the bytes of each block of a [findRequest], or nil.
type findReply struct {
	Data [][]byte `json:"data"`
}

// findHandler returns the handler of [VerifyFind], with which a clone of this directory requests blocks by their
// checksums to repair itself. admit returns an error if the calling site may not ask now.
func findHandler(in *store.Integrity, others Copies, admit func(site string) error) rpc.Handler {
	return VerifyFind.Handle(others.Directory, func(_ context.Context, r findRequest) (found findReply, _ error) {
		if err := admit(r.Site); err != nil {
			return found, err
		}
		if len(r.Blocks) > DataBlocksMax {
			return found, fault.New(fault.Usage, "%d blocks are more than one request may ask for", len(r.Blocks))
		}
		for _, b := range r.Blocks {
			data, err := in.Find(b.Number, b.Sum)
			if err != nil {
				return findReply{}, err
			}
			found.Data = append(found.Data, data)
		}
		return found, nil
	})
}
