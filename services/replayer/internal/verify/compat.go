package verify

import (
	"context"
	"errors"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host/repair"
	"tidemark/internal/host/source"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

// This file supports sources of releases 0.1.0 and 0.2.0. They have no checksums, so all their blocks are unproven.
// They list one view at a time, and read all that it shows. So only the images are listed, and the source is asked for
// an object of a snapshot only if it is not known from another view.

// listV020 returns the function that lists the source's objects page by page, for a source of release 0.1.0 or 0.2.0.
// Such a source lists one image or snapshot at a time and reads all of its data, so only the images are listed. Each
// call adds objects to into, and returns the object index before which all images are completely listed.
func (v *verification) listV020() listFunc {
	listed := map[int]uint64{} // for each image: the index before which it is listed
	for i, w := range v.views {
		if w.Snapshot == 0 {
			listed[i] = 0
		}
	}
	from := uint64(0)
	return func(ctx context.Context, into rows) (complete uint64, err error) {
		complete = store.ObjectsMax
		for i := range listed {
			if listed[i] == from {
				if listed[i], err = v.listImageV020(ctx, i, from, into); err != nil {
					return 0, err
				}
			}
			complete = min(complete, listed[i])
		}
		from = complete
		return complete, nil
	}
}

// listImageV020 requests one page of the objects of the image v.views[i], from the index from on, from a source of
// release 0.1.0 or 0.2.0. It adds their digests to into. It returns the index at which the next page starts, or
// [store.ObjectsMax] if there is nothing more to list.
func (v *verification) listImageV020(ctx context.Context, i int, from uint64, into rows) (next uint64, err error) {
	image := v.views[i]
	// Most of a clone's content is known from its parent, so the source is asked only from the first object that this
	// copy lacks.
	if image.clone {
		// The loop skips the run of objects that this copy has without a gap.
		for index := range v.own.Store.Reader().ObjectsOf([]store.View{image.View}, from) {
			if index != from {
				break
			}
			from++
		}
	}
	var page source.VerifyObjectsReply
	_, err = v.query(ctx, func(ctx context.Context, src *follow.Source) (at events.Position, err error) {
		page, err = source.VerifyObjectsV020.Call(ctx, overBulk(src), api.VerifyObjectsRequest{Site: v.site(), Image: image.Image, From: from})
		return 0, err
	})
	switch {
	case fault.CodeOf(err) == fault.ReadOnly:
		v.skipQuarantined(image.Image, api.DamagedSource, err.Error())
		return store.ObjectsMax, nil
	case isRemoved(err), isUnreadableV020(err): // requests for single objects tell which one is unreadable
		return store.ObjectsMax, nil
	case err != nil:
		return 0, err
	}
	for _, o := range page.Objects {
		into.at(o.Index)[i] = &o.ObjectDigest
	}
	switch {
	case page.Next == 0:
		return store.ObjectsMax, nil
	case page.Next <= from:
		return 0, notAdvancing(page.Next, from)
	}
	return page.Next, nil
}

// isUnreadableV020 reports whether the source has refused a digest because it cannot read the object.
func isUnreadableV020(err error) bool {
	var coded *fault.Error
	return errors.As(err, &coded) && fault.CodeOf(err) == fault.Internal && strings.Contains(err.Error(), "cannot read object")
}

// sourceDigestV020 requests the object's digest from a source of release 0.1.0 or 0.2.0. Such a source stores no
// checksums, so all its blocks are marked as unproven.
func (c *comparison) sourceDigestV020(ctx context.Context, src *follow.Source) (store.ObjectDigest, error) {
	d, err := repair.VerifyObject.Call(ctx, overBulk(src), api.VerifyDigestRequest{VerifyObjectRequest: c.request()})
	d.Unproven = store.BlockRange(0, uint64(len(d.Blocks)))
	return d, err
}

// compareV020 returns the function that compares one object with a source of release 0.1.0 or 0.2.0. objects has the
// digests that the source has listed for one object index, in the various images. The function gets the listed digest
// as sample, or nil if there is none, as for a snapshot. Such a source must read an object to give its digest, so the
// function remembers the digests, and does not ask again for an object whose content is already known.
func compareV020(ctx context.Context, objects row) func(*comparison, *store.ObjectDigest) error {
	var known []store.ObjectDigest // what the source has read in this row
	for _, sample := range objects {
		if sample != nil {
			known = append(known, *sample)
		}
	}
	return func(c *comparison, sample *store.ObjectDigest) error {
		if sample == nil {
			if same, err := c.isKnownV020(ctx, known); same || err != nil {
				return err
			}
		}
		source, err := c.run(ctx, sample)
		if isUnreadableV020(err) {
			c.addMismatch(c.mismatch(api.DamagedSource, err.Error()))
			return nil
		}
		known = append(known, source.Brief())
		return err
	}
}

// isKnownV020 reports whether the object can be taken as equal at the source without having the source read it. known
// has the digests of the objects at the same index that the source has read for other images or snapshots. One of them
// must have the local object's content. It must also have the same version, unless the local object has no stored block
// of its own. Finally the source must confirm the object's version, which costs it no read.
func (c *comparison) isKnownV020(ctx context.Context, known []store.ObjectDigest) (bool, error) {
	local, err := c.localDigest()
	if err != nil || local.Bad.Count() > 0 {
		return false, err
	}
	matches := func(d store.ObjectDigest) bool {
		return d.Content == local.Content && (d.Version == local.Version || local.Read == 0)
	}
	if !slices.ContainsFunc(known, matches) {
		return false, nil
	}

	// Request no blocks, so that the source replies with the object's version and reads no data.
	var empty store.ObjectCopy
	_, err = c.query(ctx, func(ctx context.Context, src *follow.Source) (at events.Position, err error) {
		empty, err = src.FetchBlocks(ctx, c.contentRequest(nil))
		return 0, err
	})
	if fault.CodeOf(err) == fault.Usage { // the image has shrunk
		return false, nil
	}
	return err == nil && empty.Version == local.Version, err
}
