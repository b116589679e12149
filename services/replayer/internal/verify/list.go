package verify

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/host/source"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

// Concurrency is how many rows are compared at a time. For an object that is changing, most of the time is spent
// waiting for this copy to reach the source's version.
const Concurrency = 8

// view is an image or a snapshot that both sides have.
type view struct {
	store.View
	image, snapshot string // their names
	objectSize      uint64
	skipped         atomic.Bool // it was removed meanwhile, or a side has quarantined it
}

func (w *view) mismatch(side api.DamagedSide, detail prose.Text) api.Mismatch {
	return api.Mismatch{Image: w.image, Snapshot: w.snapshot, Damaged: side, Detail: detail}
}

// viewsOf returns the views (images and snapshots) in outline, in the order in which they are compared: the snapshots
// from the oldest on, and then the images. A block that several views share is therefore repaired in the first snapshot
// that has it, which shows its correct content.
func viewsOf(outline store.Outline) (views []*view) {
	images := make(map[events.ImageID]store.ImageRecord, len(outline.Images))
	for _, img := range outline.Images {
		images[img.ID] = img
	}
	for _, s := range outline.Snapshots {
		img := images[s.Image]
		views = append(views, &view{
			View: store.View{Image: img.ID, Snapshot: s.ID}, image: img.Name, snapshot: s.Name, objectSize: img.ObjectSize,
		})
	}
	for _, img := range outline.Images {
		views = append(views, &view{View: store.View{Image: img.ID}, image: img.Name, objectSize: img.ObjectSize})
	}
	return views
}

// storeViews returns the views as the store names them.
func (v *verification) storeViews() []store.View {
	return lists.Map(v.views, func(w *view) store.View { return w.View })
}

// skipQuarantined reports a mismatch for an image that one side has quarantined, and for each of its snapshots. They
// are not compared.
func (v *verification) skipQuarantined(image events.ImageID, side api.DamagedSide, why prose.Text) {
	for _, w := range v.views {
		if w.Image == image && !w.skipped.Swap(true) {
			v.addMismatch(w.mismatch(side, why))
		}
	}
}

// row holds the objects with one index that either side has, by the position of their view. The values are the source's
// digests, or nil if it did not list the object.
type row map[int]*store.ObjectDigest

// rows holds the rows that are not compared yet, by index.
type rows map[uint64]row

func (rs rows) at(index uint64) row {
	if rs[index] == nil {
		rs[index] = row{}
	}
	return rs[index]
}

// list adds the digests of one page of the source's objects, from start on, to into. It returns the start of the next
// page, so the rows before that index are complete. After the last page, the index is [store.ObjectsMax].
func (v *verification) list(ctx context.Context, start source.VerifyCursor, into rows) (next source.VerifyCursor, err error) {
	request := source.VerifyDigestsRequest{Site: v.site(), Run: v.name, Views: v.storeViews(), Start: start}
	var page source.VerifyDigestsReply
	_, err = v.query(ctx, func(ctx context.Context, src *follow.Source) (at events.Position, err error) {
		page, err = source.VerifyObjects.Call(ctx, overBulk(src), request)
		return 0, err
	})
	if err != nil {
		return next, err
	}
	for image, why := range page.Quarantined {
		v.skipQuarantined(image, api.DamagedSource, prose.Plain(why))
	}
	for _, o := range page.Objects {
		if o.View < 0 || o.View >= len(v.views) {
			return next, fault.New(fault.Corrupt, "the source lists an object of view %d, of %d", o.View, len(v.views))
		}
		into.at(o.Index)[o.View] = &o.ObjectDigest
	}
	switch {
	case page.Next == nil:
		return source.VerifyCursor{Index: store.ObjectsMax}, nil
	case page.Next.Compare(start) <= 0:
		return next, fault.New(fault.Corrupt, "the source's list of objects does not advance: index %d follows %d", page.Next.Index, start.Index)
	}
	return *page.Next, nil
}

// compareObjects compares all objects that the replica or its source has. They are compared in rows, where a row is the
// objects with one index in all images and snapshots. Several rows are compared concurrently, and meanwhile the source
// reads its next page.
func (v *verification) compareObjects(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(Concurrency + 1) // one more for the goroutine that lists
	group.Go(func() error {
		pending := rows{}
		views := v.storeViews()
		for from := (source.VerifyCursor{}); from.Index < store.ObjectsMax; {
			next, err := v.list(ctx, from, pending)
			if err != nil {
				return err
			}
			v.addOwn(pending, views, from.Index, next.Index)
			for _, index := range slices.Sorted(maps.Keys(pending)) {
				if objects := pending[index]; index < next.Index {
					group.Go(func() error { return v.compareRow(ctx, index, objects) })
					delete(pending, index)
				}
			}
			from = next
		}
		return nil
	})
	return group.Wait()
}

// addOwn adds the objects that this copy has, but that the source has not listed, to the rows in into. They get a nil
// digest. It looks at the given views (images and snapshots), and at the indexes in [from, to).
func (v *verification) addOwn(into rows, views []store.View, from, to uint64) {
	for index, having := range v.own.Store.Reader().ObjectsOf(views, from) {
		if index >= to {
			return
		}
		objects := into.at(index)
		for _, i := range having {
			if _, listed := objects[i]; !listed {
				objects[i] = nil
			}
		}
	}
}

// compareRow compares the object with the given index in each view (image or snapshot) that has it. objects maps the
// number of each such view to the source's digest, or to nil if the source did not list the object. A view that was
// removed meanwhile is skipped: the journal removes it on both sides, so it cannot differ.
func (v *verification) compareRow(ctx context.Context, index uint64, objects row) error {
	for _, i := range slices.Sorted(maps.Keys(objects)) {
		c := comparison{verification: v, view: v.views[i], index: index}
		if c.view.skipped.Load() {
			continue
		}
		err := c.run(ctx, objects[i])
		switch {
		case isRemoved(err):
			c.view.skipped.Store(true)
			continue
		case err != nil:
			return fmt.Errorf("image %q: %w", c.view.image, err)
		}
		if err := v.pace.Admit(ctx, c.read); err != nil {
			return err
		}
		v.countCompared(c.read)
	}
	return nil
}
