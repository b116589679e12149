package store

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// owner makes a history with jobs and restore points as the journal service does: it asks its copy what can be
// logged, and applies that.
type owner struct {
	t     *testing.T
	rng   *rand.Rand
	j     *journal
	first *model // before the journal
	r     *Store
}

func newOwner(t *testing.T, rng *rand.Rand, r *Store, now *model) *owner {
	o := &owner{t: t, rng: rng, r: r, first: now.clone(), j: &journal{intN: rng.IntN, now: now, mark: r.Applied()}}
	o.j.claim(1)
	o.apply()
	return o
}

func (o *owner) must(err error) {
	o.t.Helper()
	if err != nil {
		o.t.Fatal(err)
	}
}

func (o *owner) apply() {
	o.t.Helper()
	o.must(replay(o.r, o.j.messages))
}

// operation appends a message with the start and the finish of an intent, and returns the position of that.
func (j *journal) operation(intent events.Event) events.Position {
	j.batch(events.OperationStarted{Intent: intent}, events.OperationFinished{Started: j.mark.Position + 1})
	return j.mark.Position
}

// log logs and applies intents.
func (o *owner) log(intents ...events.Event) events.Position {
	o.t.Helper()
	for _, intent := range intents {
		o.j.operation(intent)
		o.apply()
	}
	return o.j.mark.Position
}

// try logs an intent that the copy does not refuse, in one message with writes around it.
func (o *owner) try(intent events.Event) bool {
	o.t.Helper()
	if _, err := o.r.Check(intent); err != nil {
		return false
	}
	j, b, at := o.j, events.NewBatchBuilder(nil), o.j.mark.Position
	add := func(e events.Event) events.Position {
		at++
		b.Append(events.Entry{Before: j.now.before(e), Event: e})
		j.now.do(e, at)
		position := at
		for len(j.now.images) > 0 && o.rng.IntN(2) == 0 {
			write := j.io()
			at++
			b.Append(events.Entry{Before: j.now.before(write), Event: write})
			j.now.do(write, at)
		}
		return position
	}
	add(events.OperationFinished{Started: add(events.OperationStarted{Intent: intent})})
	j.seal(b)
	o.apply()
	return true
}

func anyOf[T any](rng *rand.Rand, all []T) T { return all[rng.IntN(len(all))] }

// step logs something at random.
func (o *owner) step() {
	now := o.j.now
	switch roll := o.rng.IntN(40); {
	case len(now.images) == 0 || roll < 10:
		o.j.random(6)
	case roll < 12:
		o.j.across()
	case roll < 14:
		o.clone()
	case roll < 18:
		o.dismantle()
	case roll < 21:
		o.try(anyOf(o.rng, []events.Event{
			events.RestorePointSet{},
			events.RestorePointSet{},
			events.RestorePointSet{Name: fmt.Sprint("m", o.rng.IntN(3))},
			events.HistoryConfigured{Keep: time.Duration(o.rng.IntN(3)) * time.Hour},
		}))
	case roll < 25:
		if points := slices.Sorted(maps.Keys(now.points)); len(points) > o.rng.IntN(3) {
			o.try(events.RestorePointsDropped{Points: []events.Position{anyOf(o.rng, points), points[0]}})
		}
	case roll < 28 && len(now.jobs) == 0:
		o.restore()
	case roll < 31 || len(now.jobs) == 0:
		o.startJob()
	default:
		o.advanceJob(anyOf(o.rng, now.jobs))
	}
	o.apply()
}

// tryIntent is try for an intent that the model has to allow, too.
func (o *owner) tryIntent(intent events.Event) bool { return o.j.now.allows(intent) && o.try(intent) }

func (o *owner) clone() {
	id, s := o.j.image(), o.j.now.nextSnapshot
	_ = o.tryIntent(events.SnapshotsCreated{Name: fmt.Sprint("s", s), First: s, Images: []events.ImageID{id}}) &&
		o.tryIntent(events.SnapshotProtected{Image: id, Snapshot: s}) &&
		o.tryIntent(events.ImageCloned{Image: o.j.now.next, Name: fmt.Sprint("clone", o.j.now.next), Parent: id, Snapshot: s})
}

// dismantle removes what it can of the snapshots of an image, and sometimes the image.
func (o *owner) dismantle() {
	id := o.j.image()
	for _, s := range o.j.now.images[id].snapshots {
		o.tryIntent(events.SnapshotUnprotected{Image: id, Snapshot: s.id})
		o.tryIntent(events.SnapshotRemoved{Image: id, Snapshot: s.id})
	}
	if o.rng.IntN(3) == 0 {
		o.tryIntent(events.ImageRemoved{Image: id})
	}
}

func (o *owner) startJob() {
	now, id := o.j.now, o.j.image()
	img := now.images[id]
	parent := now.ownerOf(img.parent)
	if slices.ContainsFunc(now.jobs, func(j modelJob) bool {
		return j.intent.Image == id || j.parent == id || parent != 0 && (j.intent.Image == parent || j.parent == parent)
	}) {
		return
	}
	switch {
	case parent != 0 && o.rng.IntN(4) > 0:
		o.try(events.JobCreated{Type: events.JobActiveCommit, Image: id})
	case parent != 0:
		o.try(events.JobCreated{Type: events.JobFlatten, Image: id})
	case len(img.snapshots) > 1:
		if plan, err := o.r.Compactor().PlanCommit(id, anyOf(o.rng, img.snapshots).id, 0, o.rng.IntN(2) == 0); err == nil {
			o.try(events.JobCreated{Type: events.JobCommit, Image: id, Base: plan.Base, Top: plan.Top})
		}
	}
}

func (o *owner) advanceJob(job modelJob) {
	decided := events.JobDecided{Job: job.id, Ending: events.JobCompleted}
	switch {
	case job.ending != "":
		o.log(events.JobConcluded{Job: job.id})
		return
	case o.rng.IntN(8) == 0:
		o.log(events.JobChanged{Job: job.id, Paused: true}, events.JobChanged{Job: job.id, Bandwidth: 1})
		return
	case job.ready:
		decided.Ending = anyOf(o.rng, []events.JobEnding{events.JobPivoted, events.JobPivoted, events.JobStopped, events.JobAbandoned})
		removing := decided
		removing.Remove = []events.SnapshotID{o.j.now.images[job.intent.Image].parent}
		if decided.Ending == events.JobPivoted && o.rng.IntN(2) == 0 && o.try(removing) {
			return
		}
	case o.rng.IntN(8) == 0:
		decided.Ending = events.JobFailed
	case job.intent.Type == events.JobActiveCommit:
		if o.try(o.ready(job)) {
			return
		}
	case job.intent.Type == events.JobCommit:
		plan, _ := o.r.Compactor().PlanCommit(job.intent.Image, job.intent.Top, job.intent.Base, false)
		for _, s := range plan.Removed {
			decided.Remove = append(decided.Remove, s.ID)
		}
	}
	if !o.try(decided) {
		o.log(events.JobDecided{Job: job.id, Ending: events.JobCancelled})
	}
}

// ready returns the entry that makes an active commit ready, and demands that it loses nothing of the parent.
func (o *owner) ready(job modelJob) events.Event {
	e, now := events.JobBecameReady{Job: job.id}, o.j.now
	if _, differs := o.r.catalogue.images[job.parent].DivergedFrom(o.r.catalogue.images[job.intent.Image]); differs {
		e.Keep, e.Snapshot = fmt.Sprint("kept", now.nextSnapshot), now.nextSnapshot
		return e
	}
	parent := now.images[job.parent]
	if o.r.catalogue.images[job.parent].grafted {
		return e // it may hold what an earlier commit of the clone gave it
	}
	if !slices.ContainsFunc(parent.snapshots, func(s *modelSnapshot) bool { return s.size == parent.size && slices.Equal(s.data, parent.data) }) {
		o.t.Fatalf("image %d holds what none of its snapshots does, and that is not kept", job.parent)
	}
	return e
}

// moment returns a random position that a copy can go back to, and the restore point before it.
func (o *owner) moment(r *Store) (from, until events.Position, ok bool) {
	_, points, _ := r.RestorePoints().Points()
	if len(points) == 0 {
		return 0, 0, false
	}
	point := anyOf(o.rng, points)
	all := []events.Position{point.Position}
	if job, ok := r.Jobs().Get(point.Position); ok && job.Intent.Type == events.JobRestore {
		return point.Position, point.Position, !point.Partial
	}
	for _, m := range o.j.messages {
		end := m.Ends().Position
		for p := m.Ends().Position; p > point.Position && p <= r.Applied().Position && p.Tag() == end.Tag(); p-- {
			if all = append(all, p); p == firstOf(m) {
				break
			}
		}
	}
	next, restored := events.Position(0), false
	for _, job := range r.jobs.all {
		if job.Intent.Type == events.JobRestore && job.ID() > point.Position && !restored {
			next, restored = job.ID(), true
		}
	}
	all = slices.DeleteFunc(all, func(p events.Position) bool { return restored && p > next })
	return point.Position, anyOf(o.rng, all), !point.Partial
}

func firstOf(m events.JournalMessage) events.Position {
	if b, ok := m.(*events.Batch); ok {
		return b.Position(0)
	}
	return m.Ends().Position
}

// fork returns a copy's fork at a position, and what that has to be.
func (o *owner) fork(r *Store, dir string, from, until events.Position) (*Fork, *model) {
	o.t.Helper()
	f, err := r.Fork(dir, cloneIdentity(), from, until)
	o.must(err)
	for _, m := range o.j.messages {
		o.must(f.Replay(m))
	}
	o.must(f.FinishReplay())
	want := o.j.at(o.first, until).forked(until)
	if err := want.differs(f.store); err != nil {
		o.t.Fatalf("the fork from %v at %v: %v", from, until, err)
	}
	return f, want
}

// restore runs a restore job to its end; one in three is undone.
func (o *owner) restore() {
	from, until, ok := o.moment(o.r)
	if !ok {
		return
	}
	for len(o.j.now.unfinished) > 0 {
		o.j.batch(o.j.finished())
	}
	job := o.log(events.JobCreated{Type: events.JobRestore, Moment: until})
	o.restoreTo(from, until)
	if o.rng.IntN(3) > 0 {
		o.log(events.JobDecided{Job: job, Ending: events.JobCompleted})
	} else {
		o.log(events.JobDecided{Job: job, Ending: events.JobCancelled})
		o.restoreTo(job, job)
	}
	o.log(events.JobConcluded{Job: job})
}

func (o *owner) restoreTo(from, until events.Position) {
	o.t.Helper()
	f, want := o.fork(o.r, o.r.dir, from, until)
	for _, img := range o.r.Images() {
		if want.images[img.ID] == nil && img.Snapshots == 0 {
			o.log(events.ImageRemoved{Image: img.ID})
			continue
		}
		for i, name := range img.Names {
			o.log(events.ImageRenamed{Image: img.ID, From: name, To: fmt.Sprintf("aside%d-%d", o.j.mark.Position, i)})
		}
	}
	for _, then := range f.Images() {
		e := then.Restored
		if _, err := o.r.Check(e); err != nil {
			e.Parent = 0
		}
		below := &layer{objectSize: e.ObjectSize}
		if e.Layer != 0 {
			below = o.r.layers.byID[LayerID(e.Layer)]
		}
		o.j.now.below[fmt.Sprint(e)] = contentOf(below, e.Size, e.Overlap)
		o.log(e)
		o.must(f.Changes(then.ID, func(change events.Event) error {
			o.j.batch(change)
			return nil
		}))
		o.apply()
		got, want := o.j.now.images[then.ID], want.images[then.ID]
		if !slices.Equal(got.data, want.data) || !slices.Equal(got.allocated, want.allocated) || !slices.Equal(got.names, want.names) {
			o.t.Fatalf("image %d was restored from %v to %v, and is not what it was then", then.ID, from, until)
		}
		compactAnyhow(o.t, o.r, o.rng)
	}
	o.must(f.Discard())
}

// workLikeJobs takes some steps of Merge, Lift or Pull, of any image.
func workLikeJobs(t *testing.T, r *Store, rng *rand.Rand) (err error) {
	images, c := r.Images(), r.Compactor()
	if len(images) == 0 {
		return nil
	}
	img, _ := r.Image(anyOf(rng, images).ID)
	snapshots, index := img.Snapshots(), uint64(0)
	_, _, _ = c.ToMerge(img.id), c.ToPull(img.id), r.RestorePoints().Bytes()
	roll := rng.IntN(3)
	if rng.IntN(4) == 0 {
		abandonPull(c, img.id)
	}
	for steps := 1 + rng.IntN(3); steps > 0 && err == nil; steps-- {
		switch {
		case roll == 0:
			_, _, err = c.PullBytes(t.Context(), img.id, uint64(steps)*BlockSize)
		case roll == 1 && len(snapshots) > 1:
			if plan, refused := c.PlanCommit(img.id, snapshots[len(snapshots)-1].ID, 0, false); refused == nil {
				_, index, _, err = c.Lift(t.Context(), plan, index, uint64(1+steps)*BlockSize)
			}
		default:
			_, _, err = c.Merge(t.Context(), img.id)
		}
	}
	if errors.Is(err, ErrNotFound) || fault.CodeOf(err) == fault.NotReady { // it went during a checkpoint, or layers are pinned
		return nil
	}
	return err
}

// compactAnyhow takes small steps of any kind of compaction, so that much is left half done.
func compactAnyhow(t *testing.T, r *Store, rng *rand.Rand) {
	t.Helper()
	r.compactor.step = stepSize{bytes: uint64(1+rng.IntN(4)) * BlockSize, objects: 1 + rng.IntN(4)}
	for err := error(nil); rng.IntN(3) > 0; {
		if rng.IntN(2) == 0 {
			err = workLikeJobs(t, r, rng)
		} else {
			_, err = r.Compactor().Compact(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}
