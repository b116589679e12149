package source

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// This file supports followers of earlier releases.

// errTooOldFor returns the error that refuses a bad block to a follower of release 0.2.0 or earlier, which has no
// checksums and would take the block for good. The code is [fault.NotReady], so the follower shows the text and tries
// again. With [fault.NotFound] it would skip the object, and with [fault.Corrupt] it would drop its copy.
func (s Server) errTooOldFor(bad store.DamagedRange) error {
	others := slices.Concat(bad.Snapshots, bad.Clones)
	if bad.RestorePoints > 0 {
		others = append(others, "the history")
	}
	if bad.Trash {
		others = append(others, "the trash")
	}
	cure := "it is overwritten"
	if len(others) > 0 {
		cure += " and no longer in " + strings.Join(others, ", ")
	}
	return fault.New(fault.NotReady, "image %s has a bad block at %d at site %s, which this version of Tidemark would take for good: "+
		"copying goes on once the block is repaired, or %s, or this site is updated",
		s.Name.Join(cmp.Or(bad.Image, "(removed)")), bad.Offset, s.Site, cure)
}

// VerifyObjectsV020 is [VerifyObjects] as releases up to 0.2.0 send and answer it.
var VerifyObjectsV020 = api.Retyped[api.VerifyObjectsRequest, VerifyObjectsReply](VerifyObjects)

// VerifyObjectsReply lists one view's objects in ascending order. Next is the start of the next page, or zero if the
// list is complete.
type VerifyObjectsReply struct {
	Objects []VerifiedObject `json:"objects"`
	Next    uint64           `json:"next"`
}

// objects serves [VerifyObjects]. Releases up to 0.2.0 name one image in place of a list of views.
func (v verifier) objects(ctx context.Context, r VerifyDigestsRequest) (any, error) {
	if r.Image != 0 {
		return v.objectsV020(ctx, r.VerifyObjectsRequest)
	}
	return v.digests(ctx, r)
}

// objectsV020 returns one page of the digests of the objects of a single image or snapshot, for the verification of a
// follower of release 0.2.0 or earlier.
func (v verifier) objectsV020(ctx context.Context, r api.VerifyObjectsRequest) (VerifyObjectsReply, error) {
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

	var read uint64 // bytes, for this page
	for from := r.From; ; {
		index, ok, err := v.source.Store.Reader().NextObject(view, from)
		switch {
		case err != nil:
			return reply, codeNotFound(err)
		case !ok:
			return reply, nil
		case len(reply.Objects) == digestedMax || read >= digestedBytesMax || ctx.Err() != nil:
			// The page ends here. If it is merely full, interrupted returns nil, and the follower asks for the next page.
			reply.Next = index
			return reply, v.interrupted(ctx)
		}
		object, err := v.digestV020(view, index)
		if err != nil {
			return reply, err
		}
		read += object.Read
		reply.Objects = append(reply.Objects, VerifiedObject{VerifyCursor{Index: index}, object.Brief()})
		from = index + 1
	}
}

// digestV020 returns the digests of an object for a follower of release 0.2.0 or earlier. It returns an error if the
// object has a bad block here, because that follower would take the differing digest for a fault in its own copy.
func (v verifier) digestV020(view store.View, index uint64) (store.ObjectDigest, error) {
	object, err := v.source.Store.NewDigester().Digest(view, index)
	if bad := object.Bad.Count(); bad > 0 {
		err = fault.New(fault.Internal, "site %s cannot read object %d of %v: %d of its blocks are bad", v.source.Site, index, view, bad)
	}
	object.Good = nil
	object.Unproven = nil
	object.Bad = nil
	return object, codeNotFound(err)
}
