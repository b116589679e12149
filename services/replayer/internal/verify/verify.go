// Package verify compares a replica with its source on request, while both continue to change. It compares each object
// at the same version on both sides, and the metadata (the outline) at the same position. It reports the differences
// and which side is damaged, and repairs either side if requested.
//
// A view is one image or one snapshot, and a row is the objects with one index in all views. Content is compared as
// views show it. Layers are not compared, because each copy merges them at a different time. But both sides go row by
// row and remember the digests of the blocks that they have read ([store.Digester]), so each reads what it stores once.
package verify

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

// mismatchesListedMax limits the mismatches that a verification lists. All are counted.
const mismatchesListedMax = 1000

// Verifier compares a directory's copy with its source on request, and retains the last result.
type Verifier struct {
	dir    *follow.Directory
	status *follow.Status
	busy   atomic.Bool
	last   atomic.Pointer[Result]
}

// New returns the verifier of a directory.
func New(dir *follow.Directory, status *follow.Status) *Verifier {
	vr := &Verifier{dir: dir, status: status}
	vr.last.Store(loadResult(dir.Service.FS, dir.Folder()))
	return vr
}

// Running reports whether a verification is running.
func (vr *Verifier) Running() bool { return vr.busy.Load() }

// Last returns the result of the last verification, or nil if there is none or a resync has replaced the copy since. A
// result from before this node acquired the directory is known only if it had differences, because only such results
// are saved.
func (vr *Verifier) Last() *Result {
	last := vr.last.Load()
	if last != nil && last.isOfReplacedCopy(vr.dir.Service.FS, vr.dir.Folder()) {
		return nil
	}
	return last
}

// Verify compares the copy with its source. Only one verification runs at a time.
func (vr *Verifier) Verify(ctx context.Context, own *follow.Copy, r api.VerifyRequest, progress func(rpc.Progress)) (api.Verified, error) {
	if !vr.busy.CompareAndSwap(false, true) {
		return api.Verified{}, fault.New(fault.Busy, "directory %s is being verified already", vr.dir.Name)
	}
	defer vr.busy.Store(false)
	if !own.Consistent() || vr.status.IsIn(follow.Resyncing) {
		return api.Verified{}, fault.New(fault.NotReady,
			"the copy of %s here is not complete yet: verify it when `%s` shows it as replaying", vr.dir.Name, hints.Command("mirror", "status"))
	}
	if _, err := vr.status.Source(); errors.Is(err, follow.ErrPaused) {
		return api.Verified{}, fmt.Errorf("verify %s: %w", vr.dir.Name, err)
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	vr.status.FinishFirstSync(ctx, own)
	if err := vr.status.Jobs.BeginVerifying(ctx, func() { cancel(follow.ErrCancelled) }); err != nil {
		return api.Verified{}, err
	}
	go func() { // so that a verification never delays closing the copy
		if wait.Receive(ctx, own.Ended()) {
			cancel(nil)
		}
	}()

	v := &verification{dir: vr.dir, status: vr.status, own: own, repair: r.Repair, progress: progress, silence: vr.dir.Timeouts.Verify}
	if r.SilenceSeconds > 0 && r.SilenceSeconds < v.silence.Seconds() {
		v.silence = time.Duration(r.SilenceSeconds * float64(time.Second))
	}
	v.name = rand.Text()
	v.digester = own.Store.NewDigester()
	v.pace = job.NewMeter(job.Rule{}, v.limit)
	v.found.Mismatches = []api.Mismatch{}

	vr.dir.Emit(events.VerifyStarted, "")
	started := time.Now()
	err := v.run(ctx)
	v.found.Seconds = time.Since(started).Seconds()
	if err != nil && errors.Is(context.Cause(ctx), follow.ErrCancelled) {
		err = fault.New(fault.Busy, "%w", follow.ErrCancelled)
	}
	ending, why := v.ending(ctx, err)
	vr.status.Jobs.End(ctx, ending, why, events.JobVerify)
	vr.dir.Emit(events.VerifyEnded, v.summary(err))
	if err != nil {
		return api.Verified{}, fmt.Errorf("verify %s: %w", vr.dir.Name, err)
	}

	result := Result{At: time.Now(), Mismatches: v.found.MismatchesTotal - v.found.Repaired, Bytes: v.damaged}
	if err := result.save(vr.dir.Service.FS, vr.dir.Folder()); err != nil {
		vr.dir.Log.Warn("the result of a verification cannot be saved, so a restart forgets it", "error", err)
	} else {
		result.stored = result.Mismatches > 0 // save keeps a file only if differences remain
	}
	vr.last.Store(&result)
	return v.found, nil
}

// verification is one comparison of this copy with its source, while both continue to change.
//
// An object's version identifies the entry that last changed it, so two copies of an object with the same version must
// be equal, whatever the positions of their stores. The source reports an object's current digest and version. This
// copy, which lags, waits until it has exactly that version, and compares then ([store.Digester.DigestAt]). If it is
// already past that version because the reply was slow, it repeats the request, and after a few attempts pauses its own
// replay during the request. So every comparison terminates. Metadata are compared in the same way, at the end of one
// message.
type verification struct {
	dir      *follow.Directory
	status   *follow.Status
	own      *follow.Copy
	repair   bool
	silence  time.Duration // how long the source may fail to answer
	progress func(rpc.Progress)
	name     string // by which the source remembers what it has read for it
	digester *store.Digester
	views    []*view
	meter    *follow.Meter // the progress, which the status shows like that of a sync
	pace     *job.Meter

	sourceSite string

	mu      sync.Mutex // protects the fields below
	found   api.Verified
	damaged uint64 // bytes that differ and were not repaired
	total   uint64 // estimated number of objects to compare
}

// ending returns the job's outcome. The job has failed if a difference remains.
func (v *verification) ending(ctx context.Context, err error) (events.JobEnding, error) {
	left := v.found.MismatchesTotal - v.found.Repaired
	switch {
	case err != nil && ctx.Err() != nil:
		return events.JobFailed, errors.New("the copy was closed: verify again")
	case err != nil:
		return events.JobFailed, err
	case left > 0:
		return events.JobFailed, fault.New(fault.Corrupt, "%d of %d differences from the source remain", left, v.found.MismatchesTotal)
	}
	return events.JobCompleted, nil
}

func (v *verification) summary(err error) string {
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("%d objects at %v, %d differed, %d repaired",
		v.found.Objects, v.found.Position, v.found.MismatchesTotal, v.found.Repaired)
}

// run compares the metadata, and then the objects.
func (v *verification) run(ctx context.Context) error {
	outline, err := v.compareOutline(ctx)
	if err != nil {
		return err
	}
	v.found.Position = outline.Mark.Position
	v.found.Images = len(outline.Images)
	v.found.Snapshots = len(outline.Snapshots)
	v.views = viewsOf(outline)
	for _, image := range v.own.Store.QuarantinedImages() {
		v.skipQuarantined(image.ID, api.DamagedReplica, "it is quarantined here; "+needsResync())
	}
	v.views = slices.DeleteFunc(v.views, func(w *view) bool { return w.skipped.Load() })

	objects, bytes, err := v.count(ctx)
	if err != nil {
		return err
	}
	v.total = objects
	v.meter = follow.NewJobMeter(bytes)
	v.status.Jobs.Meter.Store(v.meter)

	if err := v.compareObjects(ctx); err != nil {
		return err
	}
	if v.repair && v.found.MismatchesTotal > 0 {
		_, err = v.own.Store.Checkpoint(ctx) // makes the repairs durable
	}
	return err
}

// count returns the number of objects in the views, and the stored bytes that they show.
func (v *verification) count(ctx context.Context) (objects, bytes uint64, err error) {
	reader := v.own.Store.Reader()
	views := v.storeViews()
	for index, having := range reader.ObjectsOf(views, 0) {
		if ctx.Err() != nil {
			break
		}
		objects += uint64(len(having))
		bytes += reader.StoredBytes(views, index)
	}
	return objects, bytes, ctx.Err()
}

// compareOutline compares the outline (the metadata of all images and snapshots) with the source's, at the same journal
// position, and records the differences. It returns the images and snapshots that both sides have.
func (v *verification) compareOutline(ctx context.Context) (store.Outline, error) {
	for try := 0; ; try++ {
		var remote store.Outline
		release, err := v.queryAhead(ctx, try, func(ctx context.Context, src *follow.Source) (at events.Position, err error) {
			remote, err = src.FetchOutline(ctx, v.site())
			v.sourceSite = src.Site
			return remote.Mark.Position, err
		})
		if err != nil {
			return store.Outline{}, err
		}

		// Take this copy's outline at the source's position. If the copy is past that already, ask again.
		w, passed := v.own.Store.Waiters().OutlineAt(remote.Mark.Position)
		release()
		if passed {
			continue
		}
		reached, err := v.await(ctx, w.Done(), remote.Mark.Position)
		switch {
		case err != nil:
			return store.Outline{}, err
		case reached:
			v.addDifferences(w.Outline.Differences(&remote))
			return common(w.Outline, remote), nil
		}
	}
}

func (v *verification) addDifferences(differences []store.Difference) {
	for _, d := range differences {
		v.addMismatch(api.Mismatch{Image: d.Image, Snapshot: d.Snapshot, Damaged: api.DamagedUnknown, Detail: prose.Sprintf("%s; %s", d.What, needsResync())})
	}
}

// needsResync returns the hint for a difference that a repair cannot fix.
func needsResync() prose.Text {
	return "this cannot be repaired here: see `" + hints.Command("mirror", "resync", "POOL/DIR") + "`"
}

// common returns the images and snapshots of local that remote has too.
func common(local, remote store.Outline) store.Outline {
	local.Images = slices.DeleteFunc(local.Images, func(r store.ImageRecord) bool {
		return !slices.ContainsFunc(remote.Images, func(o store.ImageRecord) bool { return o.ID == r.ID && o.ObjectSize == r.ObjectSize })
	})
	local.Snapshots = slices.DeleteFunc(local.Snapshots, func(r store.SnapshotRecord) bool {
		inBoth := slices.ContainsFunc(remote.Snapshots, func(o store.SnapshotRecord) bool { return o.ID == r.ID })
		return !inBoth || !slices.ContainsFunc(local.Images, func(o store.ImageRecord) bool { return o.ID == r.Image })
	})
	return local
}

// addMismatch counts and logs a mismatch, and lists it unless the list is full. The first one also raises an event.
func (v *verification) addMismatch(m api.Mismatch) {
	v.mu.Lock()
	first := v.found.MismatchesTotal == 0
	v.found.MismatchesTotal++
	if m.Repaired {
		v.found.Repaired++
	} else {
		v.damaged += m.Bytes
	}
	if len(v.found.Mismatches) < mismatchesListedMax {
		v.found.Mismatches = append(v.found.Mismatches, m)
	}
	v.mu.Unlock()
	v.dir.Log.Error("the copy differs from its source", "image", m.Image, "snapshot", m.Snapshot,
		"object", m.Object, "offset", m.Offset, "blocks", m.Blocks, "damaged", m.Damaged, "repaired", m.Repaired, "detail", m.Detail)
	if first {
		v.dir.Emit(events.VerifyMismatched, fmt.Sprintf("image %q, object %d, %d blocks", m.Image, m.Object, m.Blocks))
	}
}

// limit is a [job.LimitFunc]: a verification keeps to the directory's rate limit, and pauses with it.
func (v *verification) limit() (job.Limit, <-chan struct{}, error) {
	changed := v.dir.Config.Changed()
	settings := v.dir.Settings()
	return job.Limit{Bandwidth: settings.SyncRate, Paused: settings.Paused}, changed, nil
}

// countCompared counts an object and the bytes that were read for it, and reports the progress.
func (v *verification) countCompared(bytes uint64) {
	v.mu.Lock()
	v.found.Objects++
	v.found.Bytes += bytes
	p := rpc.Progress{Objects: v.found.Objects, ObjectsTotal: max(v.total, v.found.Objects), Bytes: v.found.Bytes}
	v.mu.Unlock()
	v.meter.AddDone(bytes)
	v.progress(p)
}

func (v *verification) site() string { return v.dir.Service.Node.Site.UUID }
