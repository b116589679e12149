// Package verify is `mirror verify`: it compares a replica with its source on request, while both continue to change. It
// compares the metadata (the outline) at one position, and the blocks with a thorough [compare.Pair]. It reports the
// differences and which side is damaged, and repairs either side if requested.
package verify

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/scrub"
	"tidemark/internal/feature/scrub/compare"
	"tidemark/internal/host"
	"tidemark/internal/host/repair"
	"tidemark/internal/host/source"
	"tidemark/internal/job"
	"tidemark/internal/mirror/bandwidth"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

// mismatchesListedMax limits the mismatches that a verification lists. All are counted.
const mismatchesListedMax = 1000

// Verifier compares a directory's copy with its source on request.
type Verifier struct {
	dir    *follow.Directory
	status *follow.Status
	busy   atomic.Bool
}

// New returns the verifier of a directory.
func New(dir *follow.Directory, status *follow.Status) *Verifier {
	return &Verifier{dir: dir, status: status}
}

// Running reports whether a verification is running.
func (vr *Verifier) Running() bool { return vr.busy.Load() }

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
	v.source = v.remote()
	v.pair = compare.Pair{
		Store: own.Store, Other: v.source, Thorough: true,
		Await: v.await, Found: v.report, Read: v.countRead, Skip: v.skips,
	}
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

	vr.dir.Scrubs.Known.Record(scrub.Verified{
		Peer: v.peer(), Mismatches: v.found.MismatchesTotal - v.found.Repaired, Bytes: v.damaged, Undecided: v.undecided,
		Incomplete: v.pair.Incomplete, LeftOut: v.leftOut || len(v.quarantined) > 0,
	})
	return v.found, nil
}

// verification is one comparison of this copy with its source.
type verification struct {
	dir      *follow.Directory
	status   *follow.Status
	own      *follow.Copy
	repair   bool
	silence  time.Duration // how long the source may fail to answer
	progress func(rpc.Progress)
	source   *repair.Remote
	pair     compare.Pair
	meter    *follow.Meter // the progress, which the status shows like that of a sync
	pace     *job.Meter

	// These two are as of the last request.
	sourceSite string
	lane       *bandwidth.Lane

	quarantined map[events.ImageID]bool // at either side
	leftOut     bool                    // this copy stores objects that are skipped
	damaged     uint64                  // bytes that differ and were not repaired
	undecided   compare.Finding         // those of them that no checksum decides

	mu    sync.Mutex // protects the fields below while objects are read
	found api.Verified
	done  rpc.Progress // in stored objects
}

// peer returns the name under which scrubs know the source.
func (v *verification) peer() string {
	for _, p := range v.own.Repairs.Others.Peers() {
		if p.Peer.Site == v.sourceSite {
			return p.Short()
		}
	}
	return v.sourceSite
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

// run compares the metadata, and then the blocks.
func (v *verification) run(ctx context.Context) error {
	if _, _, err := v.source.Exact(ctx, host.HistoryOf(v.own.Store)); err != nil { // to learn the source's level
		return err
	}
	outline, err := v.compareOutline(ctx)
	if err != nil {
		return err
	}
	v.found.Position = outline.Mark.Position
	v.found.Images = len(outline.Images)
	v.found.Snapshots = len(outline.Snapshots)
	if err := v.skipQuarantined(ctx, outline); err != nil {
		return err
	}
	v.meter = follow.NewJobMeter(v.count(ctx))
	v.status.Jobs.Meter.Store(v.meter)

	if err := v.pair.Run(ctx, store.Cursor{}); err != nil {
		return err
	}
	if v.repair && v.found.MismatchesTotal > 0 {
		_, err = v.own.Store.Checkpoint(ctx) // makes the repairs durable
	}
	return err
}

// count counts the objects that this copy stores, and those that its images and snapshots show. It returns their bytes.
func (v *verification) count(ctx context.Context) (stored uint64) {
	in := v.own.Store.Integrity()
	layers := in.Layers()
	shown := map[store.LayerID]bool{} // the layers that have the current index
	countRow := func() {
		for _, l := range layers {
			shown[l.Layer] = shown[l.Layer] || shown[l.Below]
			if shown[l.Layer] && l.View != (store.View{}) {
				v.found.Objects++
			}
		}
		clear(shown)
	}
	var index uint64
	for at := (store.Cursor{}); at != repair.End() && ctx.Err() == nil; {
		var page []store.Showing
		page, at = repair.Reading{}.Page(in, at, repair.End())
		v.leftOut = v.leftOut || slices.ContainsFunc(page, v.skips)
		for _, s := range slices.DeleteFunc(page, v.skips) {
			if s.Index != index {
				countRow()
				index = s.Index
			}
			shown[s.Layer] = true
			stored += uint64(s.Blocks.Count()) * store.BlockSize
			v.done.ObjectsTotal++
		}
	}
	countRow()
	return stored
}

// skips reports whether an object is left out, because it is quarantined, or in neither an image nor a snapshot.
func (v *verification) skips(s store.Showing) bool {
	return s.View == store.View{} || v.quarantined[s.View.Image]
}

// skipQuarantined reports a mismatch for each image of an outline that one side has quarantined.
func (v *verification) skipQuarantined(ctx context.Context, outline store.Outline) error {
	theirs, err := api.DirectoryStatus.Call(ctx, v.source.To, api.Nothing{})
	if err != nil {
		return err
	}
	ours := v.own.Damage().Quarantined
	v.quarantined = map[events.ImageID]bool{}
	for _, image := range outline.Images {
		named := func(q api.Quarantine) bool { return q.Image == image.Name }
		m := api.Mismatch{Image: image.Name, Damaged: api.DamagedReplica, Detail: "it is quarantined here; " + needsResync()}
		switch there := slices.IndexFunc(theirs.Quarantined, named); {
		case slices.ContainsFunc(ours, named):
		case there >= 0:
			m.Damaged = api.DamagedSource
			m.Detail = prose.Sprintf("site %s has quarantined the image: %s", v.sourceSite, theirs.Quarantined[there].Cause)
		default:
			continue
		}
		v.quarantined[image.ID] = true
		v.addMismatch(m)
	}
	return nil
}

// compareOutline compares the outline (the metadata of all images and snapshots) with the source's, at the same journal
// position, and records the differences. It returns this copy's. The source's is fetched only if its digest differs.
func (v *verification) compareOutline(ctx context.Context) (store.Outline, error) {
	request := api.VerifyOutlineRequest{Site: v.source.Site}
	if v.source.HasPages() {
		var theirs source.OutlineDigest
		outline, err := v.outlineAt(ctx, func(ctx context.Context) (_ events.Position, err error) {
			theirs, err = source.VerifyOutlineDigest.Call(ctx, v.source.To, request)
			return theirs.At, err
		})
		if err != nil {
			return outline, err
		}
		if ours, err := source.DigestOutline(outline); err != nil || bytes.Equal(ours.Digest, theirs.Digest) {
			return outline, err
		}
	}

	var theirs store.Outline
	outline, err := v.outlineAt(ctx, func(ctx context.Context) (events.Position, error) {
		err := v.query(ctx, func(src *follow.Source) (err error) {
			theirs, err = src.FetchOutline(ctx, request.Site)
			return err
		})
		return theirs.Mark.Position, err
	})
	if err != nil {
		return outline, err
	}
	for _, d := range outline.Differences(&theirs) {
		v.addMismatch(api.Mismatch{Image: d.Image, Snapshot: d.Snapshot, Damaged: api.DamagedUnknown, Detail: prose.Sprintf("%s; %s", d.What, needsResync())})
	}
	return outline, nil
}

// outlineAt returns this copy's outline at the position that send returns. If the copy is past that, it asks again.
func (v *verification) outlineAt(ctx context.Context, send queryFunc) (store.Outline, error) {
	for try := 0; ; try++ {
		var at events.Position
		release, err := v.queryAhead(ctx, try, func(ctx context.Context) (_ events.Position, err error) {
			at, err = send(ctx)
			return at, err
		})
		if err != nil {
			return store.Outline{}, err
		}
		w, passed := v.own.Store.Waiters().OutlineAt(at)
		release()
		if passed {
			continue
		}
		if err := v.await(ctx, func() bool { return v.own.Applier.Marks().Applied.Position >= at }); err != nil {
			return store.Outline{}, err
		}
		if wait.Fired(w.Done()) {
			return w.Outline, nil
		}
	}
}

// report records a difference as a mismatch, and first repairs it if that was requested.
func (v *verification) report(ctx context.Context, d compare.Difference) (err error) {
	blocks := slices.Collect(d.Blocks.All())
	first, last, count := blocks[0], blocks[len(blocks)-1], uint64(len(blocks))
	m := api.Mismatch{
		Image: d.Name, Object: d.Index, Offset: d.Index*d.ObjectSize + first*store.BlockSize, Length: (last - first + 1) * store.BlockSize,
		Blocks: count, Bytes: count * store.BlockSize, Damaged: damagedSide(d),
	}
	if d.View.Snapshot != 0 {
		m.Image, m.Snapshot, _ = strings.Cut(d.Name, "@")
	}
	if slices.Contains(d.Ours.States, store.BlockBad) || slices.Contains(d.Theirs.States, store.BlockBad) {
		m.Detail = "it fails its checksum, or cannot be read"
	}
	if v.repair {
		if d, m.Detail, err = v.repairObject(ctx, d); err != nil {
			return err
		}
		m.Repaired = m.Detail == ""
	}
	v.undecided.Add(d.Showing, d.Undecided())
	v.addMismatch(m)
	return nil
}

// needsResync returns the hint for a difference that a repair cannot fix.
func needsResync() prose.Text {
	return "this cannot be repaired here: see `" + hints.Command("mirror", "resync", "POOL/DIR") + "`"
}

// addMismatch counts and logs a mismatch, and lists it unless the list is full. The first one also raises an event.
func (v *verification) addMismatch(m api.Mismatch) {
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

// countRead counts an object and the bytes that were read for it, once the limit admits them, and reports the progress.
func (v *verification) countRead(ctx context.Context, read uint64) error {
	if err := v.pace.Admit(ctx, read); err != nil {
		return err
	}
	v.mu.Lock()
	v.found.Bytes += read
	v.done.Objects++
	v.done.ObjectsTotal = max(v.done.ObjectsTotal, v.done.Objects)
	v.done.Bytes = v.found.Bytes
	done := v.done
	v.mu.Unlock()
	v.meter.AddDone(read)
	v.progress(done)
	return nil
}
