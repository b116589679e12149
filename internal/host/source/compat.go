package source

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// This file serves replicas below [events.LevelDigests], which verify their copies view by view. It goes with that gate,
// and [store.Digester] with it.

const (
	// digestedMax and digestedBytesMax bound one page of digests, by objects and by the bytes that were read for it.
	digestedMax      = 1024
	digestedBytesMax = 32 << 20
	// runIdleTimeout is how long a source remembers the digests of a verification after its last request.
	runIdleTimeout = time.Minute
)

// The requests for the digests of objects.
var (
	VerifyObjects = api.OfHost[VerifyDigestsRequest, VerifyDigestsReply]("verify.objects", rpc.Plain)
	VerifyObject  = api.OfHost[api.VerifyDigestRequest, store.ObjectDigest]("verify.object", rpc.Plain)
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

// checkQuarantine rejects an image that is quarantined here. It must not serve as a reference or a source.
func (v verifier) checkQuarantine(id events.ImageID) error {
	if image, ok := v.source.Store.Image(id); ok && image.Quarantine() != nil {
		return fault.New(fault.ReadOnly, "site %s has quarantined the image: %s", v.source.Site, image.Quarantine().Cause)
	}
	return nil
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
