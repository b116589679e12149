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

// listV020 is [verification.list] for such a source.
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

// listImageV020 adds a page of an image's objects to rows, and returns the start of the next.
func (v *verification) listImageV020(ctx context.Context, i int, from uint64, into rows) (next uint64, err error) {
	image := v.views[i]
	if image.clone { // most of what it shows is known from its parent, so look only for objects that this copy lacks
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

func (c *comparison) sourceDigestV020(ctx context.Context, src *follow.Source) (store.ObjectDigest, error) {
	d, err := repair.VerifyObject.Call(ctx, overBulk(src), api.VerifyDigestRequest{VerifyObjectRequest: c.request()})
	d.Unproven = store.BlockRange(0, uint64(len(d.Blocks)))
	return d, err
}

// compareV020 returns the function that compares each object of a row.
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

// isKnownV020 reports whether the object is one that the source has read for another view, and is equal here. That
// needs the same version there, or no stored block of its own here. The source must also confirm the object's version,
// which costs it no read.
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
