package source

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host/repair"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

const (
	// digestsAtOnce bounds the verify requests that one source serves at a time.
	digestsAtOnce = 4
	// ownRepairTimeout bounds a source's attempt to repair itself before it looks at what a follower offers.
	ownRepairTimeout = 5 * time.Second
)

// Requests with which a follower compares its copy with its source's, and repairs the source.
var (
	VerifyOutlineDigest = api.OfHost[api.VerifyOutlineRequest, OutlineDigest]("verify.outline_digest", rpc.Plain)
	VerifyRepair        = api.OfHost[VerifyRepairRequest, api.Nothing]("verify.repair", rpc.Plain)
)

// OutlineDigest stands for a copy's metadata at a position, which are large if there are many snapshots.
type OutlineDigest struct {
	At     events.Position `json:"at"`
	Digest []byte          `json:"digest"`
}

// DigestOutline returns the digest of an outline.
func DigestOutline(o store.Outline) (OutlineDigest, error) {
	at := o.Mark.Position
	o.Mark = events.Mark{}
	if len(o.Unfinished) == 0 {
		o.Unfinished = nil
	}
	data, err := json.Marshal(o)
	digest := sha256.Sum256(data)
	return OutlineDigest{At: at, Digest: digest[:]}, err
}

// VerifyRepairRequest tells a source that some of its blocks are bad, and offers the follower's.
type VerifyRepairRequest struct {
	Site  string      `json:"site"` // UUID of the follower's site
	Offer store.Offer `json:"offer"`
}

// verifier serves followers that compare their copies with this one.
type verifier struct {
	source Server
	slots  chan struct{}
	runs   *verifyRuns
}

// verifyHandlers returns the handlers of the requests that a follower sends to verify its copy.
func (s Server) verifyHandlers() []rpc.Handler {
	runs := &verifyRuns{store: s.Store, bySite: map[string]verifyRun{}}
	v := verifier{source: s, slots: make(chan struct{}, digestsAtOnce), runs: runs}
	return []rpc.Handler{
		api.VerifyOutline.Handle(s.ID, v.outline),
		VerifyOutlineDigest.Handle(s.ID, v.outlineDigest),
		VerifyObjects.Handle(s.ID, v.digests),
		VerifyObject.Handle(s.ID, v.object),
		api.VerifyContent.Handle(s.ID, v.content),
		VerifyRepair.Handle(s.ID, v.takeOffer),
	}
}

// admit checks that the site may follow, and waits for a free slot.
func (v verifier) admit(ctx context.Context, site string) (release func(), err error) {
	s := v.source
	if err := s.Followers.Admit(s.Name.Pool, site); err != nil {
		return nil, err
	}
	if !s.Complete() {
		return nil, fault.New(fault.NotReady, "the copy of %s at site %s is not complete yet", s.Name, s.Site)
	}
	select {
	case v.slots <- struct{}{}:
		return func() { <-v.slots }, nil
	case <-ctx.Done():
		return nil, v.interrupted(ctx)
	}
}

// interrupted returns why a reply cannot be completed, or nil while it can continue. A stopping source returns
// [fault.NotReady], so that the caller retries with its successor.
func (v verifier) interrupted(ctx context.Context) error {
	if errors.Is(ctx.Err(), context.Canceled) {
		return fault.New(fault.NotReady, "site %s stops serving the copy of %s: %w", v.source.Site, v.source.Name, ctx.Err())
	}
	return ctx.Err()
}

// outline serves [api.VerifyOutline]: it sends the store's [store.Store.Outline] to a follower that verifies its copy,
// as JSON and in parts.
func (v verifier) outline(ctx context.Context, r api.VerifyOutlineRequest, send func([]byte) error) error {
	release, err := v.admit(ctx, r.Site)
	if err != nil {
		return err
	}
	defer release()
	outline, err := v.source.Store.Outline()
	if err != nil {
		return err
	}
	data, err := json.Marshal(outline)
	if err != nil {
		return err
	}
	return sendParts(api.SyncObjectRequest{}, store.ObjectCopy{Data: data}, send)
}

// outlineDigest serves [VerifyOutlineDigest].
func (v verifier) outlineDigest(ctx context.Context, r api.VerifyOutlineRequest) (OutlineDigest, error) {
	release, err := v.admit(ctx, r.Site)
	if err != nil {
		return OutlineDigest{}, err
	}
	defer release()
	outline, err := v.source.Store.Outline()
	if err != nil {
		return OutlineDigest{}, err
	}
	return DigestOutline(outline)
}

// takeOffer serves [VerifyRepair], with which a follower reports that blocks of this copy are bad, and offers its own.
//
// A peer must not be able to change a block that can be read, so the request is only a hint. The blocks are checked
// here, and only bad blocks are repaired. They are first repaired like any damage, from the copies that this site can
// reach. This site cannot reach a peer that only receives, so the offer is used for the remaining blocks, but only
// where this copy can recognise the bytes (see [store.Trust]). That check stops only accidents, because a
// checksum can be forged. So the sender must also be trusted with the content.
func (v verifier) takeOffer(ctx context.Context, r VerifyRepairRequest) (api.Nothing, error) {
	release, err := v.admit(ctx, r.Site)
	if err != nil {
		return api.Nothing{}, err
	}
	defer release()
	st := v.source.Store
	offer := &r.Offer
	if err := offer.Validate(); err != nil {
		return api.Nothing{}, err
	}

	// Reading the blocks records any damage.
	in := st.Integrity()
	if _, err := in.Offer(offer.Layer, offer.Index, offer.Blocks, store.OfferOptions{Depth: store.ReadAll}); err != nil {
		return api.Nothing{}, codeNotFound(err)
	}
	offeredFor := func() []store.Damage {
		return slices.DeleteFunc(in.Damaged(), func(d store.Damage) bool {
			return d.Index != offer.Index || d.Blocks.Intersect(offer.Blocks) == nil
		})
	}
	damage := offeredFor()
	if len(damage) == 0 {
		return api.Nothing{}, nil
	}

	waiting, cancel := context.WithTimeout(ctx, ownRepairTimeout)
	defer cancel()
	_, _ = v.source.Repairs.Repair(waiting, damage...) // the offer is used for the blocks that stay bad
	if refusal := v.source.Senders.CheckRepairer(ctx, v.source.Name.Pool, r.Site); refusal != nil {
		if len(offeredFor()) > 0 {
			return api.Nothing{}, refusal
		}
		_, err = st.Checkpoint(ctx)
		return api.Nothing{}, err
	}
	// The follower has seen the blocks bad at a version that it has reached, so its bytes are not out of date.
	repaired, err := in.Repair(waiting, store.Trust{Exact: AllVersions(st), LastResort: true, Guarded: true}, *offer)
	layers := in.Layers()
	if i := slices.IndexFunc(layers, func(l store.ReferencedLayer) bool { return l.Layer == offer.Layer }); i >= 0 {
		v.source.Repairs.Record(RepairedBy(layers[i], offer, repaired, "a replica"))
	}
	if err == nil {
		_, err = st.Checkpoint(ctx)
	}
	return api.Nothing{}, err
}

// AllVersions returns the [store.Trust].Exact between a copy and the one that it follows, or that follows it. A
// verification takes each version for the same content in both.
func AllVersions(st *store.Store) func() (after, upTo events.Position) {
	return func() (after, upTo events.Position) { return 0, st.Applied().Position }
}

// RepairedBy describes the repair that another copy's offer has made in a layer.
func RepairedBy(l store.ReferencedLayer, offer *store.Offer, done store.Repaired, source string) repair.Repaired {
	blocks := slices.Collect(offer.Blocks.All())
	if len(blocks) == 0 {
		return repair.Repaired{}
	}
	first := blocks[0]
	last := blocks[len(blocks)-1]
	return repair.Repaired{
		Image: l.Name, Offset: offer.Index*l.ObjectSize + first*store.BlockSize, Length: (last - first + 1) * store.BlockSize,
		Blocks: done.Blocks, Source: source,
	}
}

// codeNotFound adds [fault.NotFound] to the error of a missing view.
func codeNotFound(err error) error {
	if errors.Is(err, store.ErrNotFound) {
		return fault.New(fault.NotFound, "%w", err)
	}
	return err
}

// RefuseVerify returns a handler that rejects the verification of a directory that is primary here.
func RefuseVerify(id events.DirectoryID, name events.DirectoryName) rpc.Handler {
	return api.MirrorVerify.Handle(id, func(context.Context, api.VerifyRequest) (api.Verified, error) {
		return api.Verified{}, fault.New(fault.Busy,
			"directory %s is primary at this site, and is what others are compared with; verify it at a site that follows it", name)
	})
}
