package replayer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// mismatchesListed bounds the mismatches that a comparison lists; all are counted.
const mismatchesListed = 1000

// verifier compares a directory's copy with its source on request, and remembers the last result.
type verifier struct {
	dir      *directory
	standing *standing
	busy     atomic.Bool              // a comparison is under way
	last     atomic.Pointer[verified] // nil: none has ended since the directory is held
}

// verified is what the last comparison of a directory found, for the metrics.
type verified struct {
	at         time.Time
	mismatches uint64 // that were not repaired
	bytes      uint64 // in those
}

// New returns the verifier of a directory.
func NewVerifier(dir *directory, status *standing) *verifier {
	return &verifier{dir: dir, standing: status}
}

// Running reports whether a verification is running.
func (vr *verifier) Running() bool { return vr.busy.Load() }

// Last returns the result of the last verification, or nil if none has completed since this node acquired the directory.
func (vr *verifier) Last() *verified { return vr.last.Load() }

// verify compares the copy with its source, one comparison at a time.
func (vr *verifier) verify(ctx context.Context, own *ownCopy, r api.VerifyRequest, tell func(rpc.Progress)) (api.Verified, error) {
	if !vr.busy.CompareAndSwap(false, true) {
		return api.Verified{}, fault.New(fault.Busy, "directory %s is being verified already", vr.dir.Name)
	}
	defer vr.busy.Store(false)
	if !own.complete() || vr.standing.isIn(Resyncing) {
		return api.Verified{}, fault.New(fault.NotReady, "the copy of %s here is not complete yet: verify it when `tidemark mirror status` shows it as replaying", vr.dir.Name)
	}
	if _, err := vr.standing.followed(); errors.Is(err, errPaused) {
		return api.Verified{}, fmt.Errorf("verify %s: %w", vr.dir.Name, err)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	vr.standing.settleFirstSync(ctx, own)
	if err := vr.standing.jobs.beginVerifying(ctx, func() { cancel(errCancelled) }); err != nil {
		return api.Verified{}, err
	}
	go func() { // nothing is held up that ends the copy
		select {
		case <-own.Ended():
			cancel(nil)
		case <-ctx.Done():
		}
	}()
	v := &verification{dir: vr.dir, standing: vr.standing, own: own, repair: r.Repair, tell: tell}
	v.found.Mismatches = []api.Mismatch{}
	vr.dir.Note(events.VerifyStarted, "")
	started := time.Now()
	err := v.run(ctx)
	v.found.Seconds = time.Since(started).Seconds()
	if err != nil && errors.Is(context.Cause(ctx), errCancelled) {
		err = fault.New(fault.Busy, "%w", errCancelled)
	}
	ending, why := v.ending(ctx, err)
	vr.standing.jobs.end(ctx, ending, why, events.JobVerify)
	vr.dir.Note(events.VerifyEnded, v.summary(err))
	if err != nil {
		return api.Verified{}, fmt.Errorf("verify %s: %w", vr.dir.Name, err)
	}
	vr.last.Store(&verified{time.Now(), v.found.MismatchesTotal - v.found.Repaired, v.damaged})
	return v.found, nil
}

// verification is one comparison of this copy with what it follows, while both go on.
//
// An object's version says which entry changed it last, so two copies of an object in the
// same version must hold the same, wherever their replicas stand. The source says how an
// object is now, and in which version; this copy, which is behind, waits until it has the
// object in exactly that version, and compares then ([store.Witnesses.DigestAt]). If it
// turns out to be ahead, because the source's answer took its time, it asks again, and
// after a few times holds its own replay for as long as it asks. So each comparison ends.
// What is not data is compared in the same way, at the end of one message.
//
// Content is compared as images and snapshots show it. Layers are not, because they are
// merged at another time at every copy.
type verification struct {
	dir      *directory
	standing *standing
	own      *ownCopy
	repair   bool
	tell     func(rpc.Progress)
	images   map[events.ImageID]store.ImageRecord
	meter    *meter     // of the job
	pacing   sync.Mutex // is held by who waits for the limit

	mu      sync.Mutex // protects what follows
	found   api.Verified
	damaged uint64 // bytes that differ and were not repaired
	total   uint64 // objects to be compared, about
}

// ending says how the job has ended. It has failed if it leaves a difference.
func (v *verification) ending(ctx context.Context, err error) (events.JobEnding, error) {
	switch left := v.found.MismatchesTotal - v.found.Repaired; {
	case err != nil && ctx.Err() != nil:
		return events.JobFailed, errors.New("the copy was closed: verify again")
	case err != nil:
		return events.JobFailed, err
	case left > 0:
		return events.JobFailed, fault.New(fault.Corrupt, "%d of %d differences to the source are left", left, v.found.MismatchesTotal)
	}
	return events.JobCompleted, nil
}

func (v *verification) summary(err error) string {
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("%d objects at %v, %d differed, %d repaired", v.found.Objects, v.found.Position, v.found.MismatchesTotal, v.found.Repaired)
}

// run compares everything: first what is not data, then snapshots, the oldest first, then
// images. A block that an image shares with a snapshot is thus repaired where the snapshot
// shows what belongs there.
func (v *verification) run(ctx context.Context) error {
	outline, err := v.outline(ctx)
	if err != nil {
		return err
	}
	var views []store.View
	for _, s := range outline.Snapshots {
		views = append(views, store.View{Image: s.Image, Snapshot: s.ID})
	}
	v.images = make(map[events.ImageID]store.ImageRecord, len(outline.Images))
	for _, img := range outline.Images {
		views = append(views, store.View{Image: img.ID})
		v.images[img.ID] = img
	}
	v.found.Position, v.found.Images, v.found.Snapshots = outline.Mark.Position, len(outline.Images), len(outline.Snapshots)
	objects, bytes, err := v.count(ctx, views)
	if err != nil {
		return err
	}
	v.total, v.meter = objects, NewJobMeter(bytes)
	v.standing.jobs.progress.Store(v.meter)
	names := map[events.SnapshotID]string{}
	for _, s := range outline.Snapshots {
		names[s.ID] = s.Name
	}
	for _, view := range views {
		c := comparison{verification: v, view: view, image: v.images[view.Image], snapshot: names[view.Snapshot]}
		if image, ok := v.own.Replica.Image(view.Image); ok && image.Aside() != nil {
			c.unknown("it was set aside here; " + needsResync)
			continue
		}
		if err := c.run(ctx); err != nil {
			return err
		}
	}
	if v.found.Repaired > 0 {
		_, err = v.own.Replica.Checkpoint(ctx)
	}
	return err
}

// count returns how many objects this copy has, and how many bytes they stand for.
func (v *verification) count(ctx context.Context, views []store.View) (objects, bytes uint64, err error) {
	for _, view := range views {
		for index := uint64(0); ctx.Err() == nil; index++ {
			var ok bool
			index, ok, err = v.own.Replica.Reader().NextObject(view, index)
			if err != nil || !ok {
				break // a view that went meanwhile has none
			}
			objects++
			bytes += bytesInObject(v.images[view.Image].ObjectSize, v.images[view.Image].Size, index)
		}
	}
	return objects, bytes, ctx.Err()
}

// outline compares what is not data, and returns what both sides have.
func (v *verification) outline(ctx context.Context) (store.Outline, error) {
	for try := 0; ; try++ {
		var theirs store.Outline
		release, err := v.ahead(ctx, try, func(ctx context.Context, src *source) (at events.Position, err error) {
			theirs, err = src.outline(ctx, v.site())
			return theirs.Mark.Position, err
		})
		if err != nil {
			return store.Outline{}, err
		}
		w, passed := v.own.Replica.Witnesses().OutlineAt(theirs.Mark.Position)
		release()
		if passed {
			continue
		}
		reached, err := v.await(ctx, w.Done(), theirs.Mark.Position)
		switch {
		case err != nil:
			return store.Outline{}, err
		case reached:
			v.outlineDiffers(w.Outline.Differences(&theirs))
			return common(w.Outline, theirs), nil
		}
	}
}

func (v *verification) outlineDiffers(differences []store.Difference) {
	for _, d := range differences {
		v.add(api.Mismatch{Image: d.Image, Snapshot: d.Snapshot, Detail: d.What + "; " + needsResync})
	}
}

// needsResync says what to do about a difference that is not one of data.
const needsResync = "this cannot be repaired here: see `tidemark mirror resync`"

// common returns the images and snapshots of the first outline that the other has too.
func common(ours, theirs store.Outline) store.Outline {
	ours.Images = slices.DeleteFunc(ours.Images, func(r store.ImageRecord) bool {
		return !slices.ContainsFunc(theirs.Images, func(o store.ImageRecord) bool { return o.ID == r.ID && o.ObjectSize == r.ObjectSize })
	})
	ours.Snapshots = slices.DeleteFunc(ours.Snapshots, func(r store.SnapshotRecord) bool {
		there := slices.ContainsFunc(theirs.Snapshots, func(o store.SnapshotRecord) bool { return o.ID == r.ID })
		return !there || !slices.ContainsFunc(ours.Images, func(o store.ImageRecord) bool { return o.ID == r.Image })
	})
	return ours
}

// add counts a mismatch, and lists it as long as there is room.
func (v *verification) add(m api.Mismatch) {
	v.mu.Lock()
	first := v.found.MismatchesTotal == 0
	v.found.MismatchesTotal++
	if m.Repaired {
		v.found.Repaired++
	} else {
		v.damaged += m.Bytes
	}
	if len(v.found.Mismatches) < mismatchesListed {
		v.found.Mismatches = append(v.found.Mismatches, m)
	}
	v.mu.Unlock()
	v.dir.Log.Error("the copy differs from its source", "image", m.Image, "snapshot", m.Snapshot,
		"object", m.Object, "offset", m.Offset, "blocks", m.Blocks, "repaired", m.Repaired, "detail", m.Detail)
	if first {
		v.dir.Note(events.VerifyMismatched, fmt.Sprintf("image %q, object %d, %d blocks", m.Image, m.Object, m.Blocks))
	}
}

// compared counts an object, and says how far the comparison has come.
func (v *verification) compared(bytes uint64) {
	v.mu.Lock()
	v.found.Objects++
	v.found.Bytes += bytes
	p := rpc.Progress{Objects: v.found.Objects, ObjectsTotal: max(v.total, v.found.Objects), Bytes: v.found.Bytes}
	v.mu.Unlock()
	v.meter.finished(bytes)
	v.tell(p)
}

func (v *verification) site() string { return v.dir.Service.Node.Site.UUID }
