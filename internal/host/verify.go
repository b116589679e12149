package host

import (
	"context"
	"encoding/json"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

const (
	// digestsAtOnce bounds the verify requests that one source serves at a time.
	digestsAtOnce = 4
	// digestedMax and digestedBytesMax bound one page of digests, by objects and by the
	// bytes that were read for it.
	digestedMax      = 1024
	digestedBytesMax = 32 << 20
)

// VerifyObjectsReply lists objects in ascending order, without the digests of their blocks. Next is the start of the
// next page, or zero if the list is complete.
type VerifyObjectsReply struct {
	Objects []VerifiedObject `json:"objects"`
	Next    uint64           `json:"next"`
}

// VerifiedObject is an object of a list.
type VerifiedObject struct {
	Index uint64 `json:"index"`
	store.ObjectDigest
}

// verifier serves followers that compare their copies with this one.
type verifier struct {
	source SyncSource
	slots  chan struct{}
}

// verifyHandlers returns the handlers of VerifyOutline, VerifyObjects, VerifyObject and VerifyContent.
func (s SyncSource) verifyHandlers() []rpc.Handler {
	v := verifier{source: s, slots: make(chan struct{}, digestsAtOnce)}
	return []rpc.Handler{
		rpc.OnSeries(api.HostSubject(s.ID, api.VerifyOutline), v.outline),
		rpc.On(api.HostSubject(s.ID, api.VerifyObjects), v.objects),
		rpc.On(api.HostSubject(s.ID, api.VerifyObject), v.object),
		rpc.OnSeries(api.HostSubject(s.ID, api.VerifyContent), v.content),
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

func (v verifier) objects(ctx context.Context, r api.VerifyObjectsRequest) (VerifyObjectsReply, error) {
	reply := VerifyObjectsReply{Objects: []VerifiedObject{}}
	release, err := v.admit(ctx, r.Site)
	if err != nil {
		return reply, err
	}
	defer release()
	view := store.View{Image: r.Image, Snapshot: r.Snapshot}
	if err := v.checkQuarantine(r.Image); err != nil {
		return reply, err
	}
	for from, read := r.From, 0; ; {
		index, ok, err := v.source.Store.Reader().NextObject(view, from)
		switch {
		case err != nil:
			return reply, codeNotFound(err)
		case !ok:
			return reply, nil
		case len(reply.Objects) == digestedMax || read >= digestedBytesMax || ctx.Err() != nil:
			reply.Next = index
			return reply, v.interrupted(ctx)
		}
		object, err := v.digest(view, index)
		if err != nil {
			return reply, err
		}
		if object.Content != (store.Digest{}) {
			read += len(object.Blocks) * store.BlockSize
		}
		object.Blocks = nil
		reply.Objects = append(reply.Objects, VerifiedObject{index, object})
		from = index + 1
	}
}

func (v verifier) object(ctx context.Context, r api.VerifyObjectRequest) (store.ObjectDigest, error) {
	release, err := v.admit(ctx, r.Site)
	if err != nil {
		return store.ObjectDigest{}, err
	}
	defer release()
	return v.digest(store.View{Image: r.Image, Snapshot: r.Snapshot}, r.Index)
}

// digest returns the digests of an object, or an error if part of it is unreadable.
func (v verifier) digest(view store.View, index uint64) (store.ObjectDigest, error) {
	object, err := v.source.Store.Reader().Digest(view, index)
	if err == nil && object.Failure != nil {
		err = fault.New(fault.Internal, "site %s cannot read object %d of %v: %w", v.source.Site, index, view, object.Failure)
	}
	return object, codeNotFound(err)
}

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
	return rpc.On(api.HostSubject(id, api.MirrorVerify), func(context.Context, api.VerifyRequest) (api.Verified, error) {
		return api.Verified{}, fault.New(fault.Busy,
			"directory %s is primary at this site, and is what others are compared with; verify it at a site that follows it", name)
	})
}
