package source

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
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
	// digestedMax and digestedBytesMax bound one page of digests, by objects and by the bytes that were read for it.
	digestedMax      = 1024
	digestedBytesMax = 32 << 20
	// runIdleTimeout is how long a source remembers the digests of a verification after its last request.
	runIdleTimeout = time.Minute
	// ownRepairTimeout bounds a source's attempt to repair itself before it looks at what a follower offers.
	ownRepairTimeout = 5 * time.Second
)

// Requests with which a follower compares its copy with its source's, and repairs the source.
var (
	VerifyObjects = api.OfHost[VerifyDigestsRequest, VerifyDigestsReply]("verify.objects", rpc.Plain)
	VerifyObject  = api.OfHost[api.VerifyDigestRequest, store.ObjectDigest]("verify.object", rpc.Plain)
	VerifyRepair  = api.OfHost[VerifyRepairRequest, api.Nothing]("verify.repair", rpc.Plain)
)

// VerifyDigestsRequest asks for the digests of the objects of several views: by index, and for each index in the order
// of Views. Objects without a version are skipped.
type VerifyDigestsRequest struct {
	Site  string       `json:"site"` // UUID of the follower's site
	Run   string       `json:"run"`  // as in [api.VerifyDigestRequest]
	Views []store.View `json:"views"`
	Start VerifyCursor `json:"start"`

	// Release 0.6.0 sends these as zeroes, and a request with an unknown field is refused.
	Image    uint64 `json:"image,omitempty"`
	Snapshot uint64 `json:"snapshot,omitempty"`
	From     uint64 `json:"from,omitempty"`
}

// VerifyCursor names an object of one of the requested views.
type VerifyCursor struct {
	Index uint64 `json:"index"`
	View  int    `json:"view"` // its position in the request
}

// Compare orders cursors like the objects of a list.
func (c VerifyCursor) Compare(other VerifyCursor) int {
	return cmp.Or(cmp.Compare(c.Index, other.Index), cmp.Compare(c.View, other.View))
}

// VerifyDigestsReply is one page of a list of objects.
type VerifyDigestsReply struct {
	Objects []VerifiedObject `json:"objects"`
	// Next is the start of the next page, or nil if the list is complete.
	Next *VerifyCursor `json:"next,omitempty"`
	// Quarantined says why the objects of some images are not listed.
	Quarantined map[events.ImageID]string `json:"quarantined,omitempty"`
}

// VerifiedObject is an object of a list, without the digests of its blocks.
type VerifiedObject struct {
	VerifyCursor
	store.ObjectDigest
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
		VerifyObjects.Handle(s.ID, v.digests),
		VerifyObject.Handle(s.ID, v.object),
		api.VerifyContent.Handle(s.ID, v.content),
		VerifyRepair.Handle(s.ID, v.takeOffer),
	}
}

// verifyRuns has a digester for each running verification, so that its requests together read each stored block once.
type verifyRuns struct {
	store *store.Store

	mu     sync.Mutex
	bySite map[string]verifyRun
}

type verifyRun struct {
	name     string
	digester *store.Digester
	expiry   *time.Timer
}

// digester returns the digester for a site's verification with the given name. All requests of one verification share
// the digester, so that each stored block is read only once. A site has one digester at a time, which is dropped after
// runIdleTimeout without a request. The caller must have admitted the site.
func (rs *verifyRuns) digester(site, name string) (*store.Digester, error) {
	if name == "" { // such a caller would not know that a digest can be that of a bad block
		return nil, fault.New(fault.Usage, "a request for digests must name its verification")
	}
	rs.mu.Lock()
	defer rs.mu.Unlock()
	run, ok := rs.bySite[site]
	if !ok {
		run.expiry = time.AfterFunc(runIdleTimeout, func() {
			rs.mu.Lock()
			defer rs.mu.Unlock()
			delete(rs.bySite, site)
		})
	}
	if !ok || run.name != name {
		run.name = name
		run.digester = rs.store.NewDigester()
	}
	run.expiry.Reset(runIdleTimeout)
	rs.bySite[site] = run
	return run.digester, nil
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

// checkQuarantine rejects an image that is quarantined here. It must not serve as a reference or a source.
func (v verifier) checkQuarantine(id events.ImageID) error {
	if image, ok := v.source.Store.Image(id); ok && image.Quarantine() != nil {
		return fault.New(fault.ReadOnly, "site %s has quarantined the image: %s", v.source.Site, image.Quarantine().Cause)
	}
	return nil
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

// digests returns one page of the digests of the objects of the requested views (images and snapshots), for a follower
// that verifies its copy. It skips quarantined images, and names them in the reply.
func (v verifier) digests(ctx context.Context, r VerifyDigestsRequest) (VerifyDigestsReply, error) {
	reply := VerifyDigestsReply{Objects: []VerifiedObject{}, Quarantined: map[events.ImageID]string{}}
	release, err := v.admit(ctx, r.Site)
	if err != nil {
		return reply, err
	}
	defer release()
	for _, view := range r.Views {
		if err := v.checkQuarantine(view.Image); err != nil {
			reply.Quarantined[view.Image] = err.Error()
		}
	}

	digester, err := v.runs.digester(r.Site, r.Run)
	if err != nil {
		return reply, err
	}
	read := uint64(0) // bytes, for this page
	for index, having := range v.source.Store.Reader().ObjectsOf(r.Views, r.Start.Index) {
		for _, i := range having {
			at := VerifyCursor{Index: index, View: i}
			if at.Compare(r.Start) < 0 || reply.Quarantined[r.Views[i].Image] != "" {
				continue
			}
			if len(reply.Objects) == digestedMax || read >= digestedBytesMax || ctx.Err() != nil {
				reply.Next = &at
				return reply, v.interrupted(ctx)
			}
			object, err := digester.Digest(r.Views[i], index)
			if errors.Is(err, store.ErrNotFound) {
				continue // the view was removed meanwhile
			}
			if err != nil {
				return reply, err
			}
			read += object.Read
			reply.Objects = append(reply.Objects, VerifiedObject{at, object.Brief()})
		}
	}
	return reply, nil
}

// object returns the digests of one object's blocks, for a follower that verifies its copy.
func (v verifier) object(ctx context.Context, r api.VerifyDigestRequest) (store.ObjectDigest, error) {
	release, err := v.admit(ctx, r.Site)
	if err != nil {
		return store.ObjectDigest{}, err
	}
	defer release()
	digester, err := v.runs.digester(r.Site, r.Run)
	if err != nil {
		return store.ObjectDigest{}, err
	}
	if r.Reread {
		digester.Forget(r.Index)
	}
	object, err := digester.Digest(store.View{Image: r.Image, Snapshot: r.Snapshot}, r.Index)
	return object, codeNotFound(err)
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

// content serves [api.VerifyContent]: it sends another copy the requested blocks of one object of an image or a
// snapshot.
func (v verifier) content(ctx context.Context, r api.VerifyContentRequest, send func([]byte) error) error {
	release, err := v.admit(ctx, r.Site)
	if err != nil {
		return err
	}
	defer release()
	if err := v.checkQuarantine(r.Image); err != nil {
		return err
	}
	object, err := v.source.Store.Reader().ReadBlocks(store.View{Image: r.Image, Snapshot: r.Snapshot}, r.Index, r.Blocks)
	if err != nil {
		return codeNotFound(err)
	}
	return sendParts(api.SyncObjectRequest{}, object, send)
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
