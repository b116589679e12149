package store

import (
	"cmp"
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/wait"
)

// jobsMax is how many jobs are retained. Beyond it, the oldest concluded job is dropped.
const jobsMax = 1024

// JobTransition locates the entry with which a job changed state. It is zero if that has not happened.
type JobTransition struct {
	Position events.Position `json:"position"`
	Time     events.Instant  `json:"time"`
}

// Job is the state of one job, as derived from its entries.
type Job struct {
	Intent events.JobCreated `json:"intent"` // with the current bandwidth
	Parent events.ImageID    `json:"parent"` // the target of an active commit

	// Name, Base and Top are the names of the image and the layers when the job was created. The base of an active commit
	// is the parent.
	Name string `json:"name"`
	Base string `json:"base"`
	Top  string `json:"top"`
	Kept string `json:"kept"` // see [events.JobBecameReady]

	Paused bool             `json:"paused"`
	Ending events.JobEnding `json:"ending"` // once it is decided
	Code   fault.Code       `json:"code"`
	Error  string           `json:"error"`
	Done   uint64           `json:"done"` // bytes, once it is concluded

	Created   JobTransition `json:"created"`
	Stopped   JobTransition `json:"stopped"` // the last time that an error paused it
	Ready     JobTransition `json:"ready"`
	Concluded JobTransition `json:"concluded"`
}

// ID returns the job's number.
func (j Job) ID() events.Position { return j.Created.Position }

// State returns the job's current state.
func (j Job) State() events.JobState {
	switch {
	case !j.Open():
		return events.JobIsConcluded
	case j.Ending == events.JobCancelled, j.Ending == events.JobFailed:
		return events.JobIsAborting
	case j.Ending != "":
		return events.JobIsFinalizing
	case j.ServesParentReads() && j.Paused:
		return events.JobIsStandby
	case j.ServesParentReads():
		return events.JobIsReady
	case j.Paused:
		return events.JobIsPaused
	}
	return events.JobIsRunning
}

// Open reports whether the job is not concluded.
func (j Job) Open() bool { return j.Concluded == JobTransition{} }

// ServesParentReads reports whether the job is an active commit, which merges a clone into its parent, and is in the
// phase in which the clone serves the parent's reads. That phase begins when the job becomes ready, includes pauses,
// and ends when the job's ending is decided.
func (j Job) ServesParentReads() bool { return j.Ready != JobTransition{} && j.Ending == "" }

// Restores reports whether the job is an unfinished restore, during which the directory is between two points in time.
func (j Job) Restores() bool { return j.Open() && j.Intent.Type == events.JobRestore }

// Involves reports whether the job involves an image. A restore involves all images.
func (j Job) Involves(image events.ImageID) bool {
	return j.Intent.Type == events.JobRestore || j.Intent.Image == image || j.Parent == image
}

// endings returns the ways in which the job may end from its present state, or nil if its ending is already decided. An
// active commit, which merges a clone into its parent, never simply completes. Once it is ready, it is pivoted (the
// clone replaces the parent), stopped (the parent gets the clone's content) or abandoned.
func (j Job) endings() []events.JobEnding {
	switch {
	case j.Ending != "":
		return nil
	case j.ServesParentReads():
		return []events.JobEnding{events.JobPivoted, events.JobStopped, events.JobAbandoned}
	case j.Intent.Type == events.JobActiveCommit:
		return []events.JobEnding{events.JobCancelled, events.JobFailed}
	}
	return []events.JobEnding{events.JobCompleted, events.JobCancelled, events.JobFailed}
}

// Jobs holds the jobs of a store's history, as of the applied messages, and applies their decisions to images. It
// copies no data: the directory's owner does that between a job's entries.
type Jobs struct {
	core          *core
	catalogue     *catalogue
	restorePoints *RestorePoints

	// Guarded by core.mu; changing them also requires applying. all is replaced, never modified.
	all     []Job // by number
	changed wait.Signal

	// Guarded by core.applying.
	surplus []surplus // replaced, never changed
	stale   bool      // differs from the metadata
}

// All returns the jobs, oldest first, and a channel that is closed when they change. The caller must not modify them.
func (js *Jobs) All() ([]Job, <-chan struct{}) {
	js.core.mu.RLock()
	defer js.core.mu.RUnlock()
	return js.all, js.changed.Watch()
}

// Find returns the newest job that matches.
func (js *Jobs) Find(match func(Job) bool) (Job, bool) {
	all, _ := js.All()
	for _, j := range slices.Backward(all) {
		if match(j) {
			return j, true
		}
	}
	return Job{}, false
}

// Get returns a job by its number.
func (js *Jobs) Get(id events.Position) (Job, bool) {
	return js.Find(func(j Job) bool { return j.ID() == id })
}

// open returns the jobs that are not concluded.
func (js *Jobs) open() []Job {
	all, _ := js.All()
	return slices.DeleteFunc(slices.Clone(all), func(j Job) bool { return !j.Open() })
}

// set replaces all jobs. The caller holds core.applying.
func (js *Jobs) set(all []Job) {
	js.core.mu.Lock()
	defer js.core.mu.Unlock()
	js.changed.Notify()
	js.all = all
	js.stale = true
	js.core.metaDirty = true
}

// adopt replaces the jobs with those from the metadata or from the source of a first sync. Their images must exist. For
// each job that commits a clone into its parent and is ready, it lets the clone serve the parent's reads again.
func (js *Jobs) adopt(all []Job) error {
	// Link the jobs in the order in which they became ready. The order matters, because pair rejects a job whose clone
	// already has its reads served by a further clone.
	byReadiness := func(a, b Job) int { return cmp.Compare(a.Ready.Position, b.Ready.Position) }
	for _, j := range slices.SortedFunc(slices.Values(all), byReadiness) {
		if !j.ServesParentReads() {
			continue
		}
		clone, parent, err := js.pair(j)
		if err != nil {
			// The cause is not wrapped, because its ErrNotFound would tell the callers of Open that there is no store.
			return corrupt("job %v is ready: %v", j.ID(), err)
		}
		parent.servedBy.Store(clone)
	}
	js.set(slices.Clone(all))
	return nil
}

// put stores a job's new state. It drops the jobs that concluded more than [events.JobsKept] before now, and also the
// oldest concluded job if there would be more than jobsMax.
func (js *Jobs) put(j Job, now events.Instant) {
	all := slices.DeleteFunc(slices.Clone(js.all), func(other Job) bool {
		expired := !other.Open() && now.Sub(other.Concluded.Time) > events.JobsKept
		return other.ID() == j.ID() || expired
	})
	oldestConcluded := slices.IndexFunc(all, func(other Job) bool { return !other.Open() })
	if oldestConcluded >= 0 && len(all) >= jobsMax {
		all = slices.Delete(all, oldestConcluded, oldestConcluded+1)
	}
	all = append(all, j)
	slices.SortFunc(all, func(a, b Job) int { return cmp.Compare(a.ID(), b.ID()) })
	js.set(all)
}

// jobOf returns the existing job that an intent concerns.
func jobOf(intent events.Event) (id events.Position, ok bool) {
	switch e := intent.(type) {
	case events.JobChanged:
		return e.Job, true
	case events.JobBecameReady:
		return e.Job, true
	case events.JobDecided:
		return e.Job, true
	case events.JobConcluded:
		return e.Job, true
	}
	return 0, false
}

// check returns an error unless an intent about a job or a restore point can be applied. An intent about an existing
// job must suit that job's state. The caller holds core.applying.
func (js *Jobs) check(intent events.Event) error {
	if e, ok := intent.(events.JobCreated); ok {
		return js.checkNew(e)
	}
	id, ok := jobOf(intent)
	if !ok {
		return js.restorePoints.check(intent)
	}
	j, ok := js.Get(id)
	if !ok {
		return fault.New(fault.NotFound, "there is no job %v: %w", id, ErrNotFound)
	}

	fits := j.Open() // whether the job's state allows the intent
	switch e := intent.(type) {
	case events.JobBecameReady:
		fits = j.Intent.Type == events.JobActiveCommit && j.State() == events.JobIsRunning
		if fits {
			return js.checkReady(j, e)
		}
	case events.JobDecided:
		fits = slices.Contains(j.endings(), e.Ending)
		if fits {
			return js.checkDecision(j, e)
		}
	case events.JobConcluded:
		fits = fits && j.Ending != ""
	}
	if !fits {
		return fault.New(fault.Busy, "job %v is %s: %T does not follow", id, j.State(), intent)
	}
	return nil
}

// checkNew checks that the images and snapshots of a new job exist, and suit its type.
func (js *Jobs) checkNew(e events.JobCreated) error {
	if e.Type == events.JobRestore {
		return nil
	}
	img := js.catalogue.images[e.Image]
	if img == nil {
		return fault.New(fault.NotFound, "there is no image %d: %w", e.Image, ErrNotFound)
	}
	switch e.Type {
	case events.JobCommit:
		return cmp.Or(js.catalogue.checkSnapshot(img, e.Base, e), js.catalogue.checkSnapshot(img, e.Top, e))
	case events.JobFlatten:
		return img.check(events.ImageFlattened{Image: e.Image})
	case events.JobActiveCommit:
		if img.parent == nil || img.parent.image == img {
			return fault.New(fault.Usage, "image %q has no parent", img.names[0])
		}
		return checkInherit(img, img.parent.image, 0)
	default:
		return fault.New(fault.Usage, "there is no job %.40q on images", e.Type)
	}
}

// apply validates and applies an intent about a job or a restore point. When a restore job concludes, it also sets a
// restore point for the restored state.
func (js *Jobs) apply(intent events.Event, at stamp) error {
	if err := js.check(intent); err != nil {
		return corrupt("entry %v cannot be applied: %w", at.position, err)
	}
	if e, ok := intent.(events.JobCreated); ok {
		js.create(e, at)
		return nil
	}
	id, ok := jobOf(intent)
	if !ok {
		return js.restorePoints.apply(intent, at)
	}

	j, _ := js.Get(id)
	transition := JobTransition{at.position, at.time}
	var err error
	switch e := intent.(type) {
	case events.JobChanged:
		if e.Paused && !j.Paused && e.Error != "" {
			j.Stopped = transition
		}
		j.Paused = e.Paused
		j.Intent.Bandwidth = e.Bandwidth
		j.Code = fault.Code(e.Code)
		j.Error = e.Error
	case events.JobBecameReady:
		j.Ready = transition
		j.Kept = e.Keep
		js.becomeReady(j, e, at)
	case events.JobDecided:
		j.Ending = e.Ending
		j.Paused = false
		j.Code = fault.Code(e.Code)
		j.Error = e.Error
		err = js.decide(j, e, at)
	case events.JobConcluded:
		j.Concluded = transition
		j.Done = e.Bytes
	}

	js.put(j, at.time)
	js.trackSurplus(j)
	if err == nil && !j.Open() && j.Intent.Type == events.JobRestore {
		js.restorePoints.set(RestorePoint{Restored: true}, at)
	}
	return err
}

// create adds a job, with the names that its image and snapshots have now. For a restore job it first sets a restore
// point, which preserves the state that the restore is about to replace. That point's position is the job's number.
func (js *Jobs) create(e events.JobCreated, at stamp) {
	j := Job{Intent: e, Created: JobTransition{at.position, at.time}}
	cat := js.catalogue
	if e.Type == events.JobRestore {
		js.restorePoints.set(RestorePoint{}, at)
	} else {
		j.Name = cat.images[e.Image].names[0]
	}
	switch e.Type {
	case events.JobCommit:
		j.Base = cat.snapshots[e.Base].name
		j.Top = cat.snapshots[e.Top].name
	case events.JobActiveCommit:
		parent := cat.images[e.Image].parent.image
		j.Parent = parent.id
		j.Base = parent.names[0]
	default:
	}
	js.put(j, at.time)
	js.trackSurplus(j)
}

// An active commit moves names, not data:
//
//	created    parent: [base] <- [own]          clone: [base] <- [a]
//	ready      parent: [base] <- [a] <- []      clone: [base] <- [a] <- [b]      own is dropped, or kept as a snapshot
//	stopped    parent: ... [b] <- []            clone: ... [b] <- [c]
//	pivoted    the parent is gone, and the clone has its names and snapshots
//
// While the job is ready, the clone serves the parent's reads ([Image.readTarget]). The parent's own layers, which
// copies compare and a first sync transfers, stay as they were when the job became ready. An abandoned job leaves that
// state.

// pair returns the two images of an active commit, a job that merges a clone into its parent. It fails if either image
// is gone, if their object sizes differ, or if the clone's own reads are served by a further clone.
func (js *Jobs) pair(j Job) (clone, parent *Image, err error) {
	clone = js.catalogue.images[j.Intent.Image]
	parent = js.catalogue.images[j.Parent]
	bothExist := clone != nil && parent != nil && clone != parent
	if !bothExist || clone.servedBy.Load() != nil || clone.objectSize != parent.objectSize {
		return nil, nil, fault.New(fault.NotFound, "the images of job %v are gone: %w", j.ID(), ErrNotFound)
	}
	return clone, parent, nil
}

// checkInherit returns an error unless a clone can take over its parent's snapshots. No snapshot name may occur in both
// images. Their snapshots together, plus a further number given by extra, must not exceed the maximum for one image.
func checkInherit(clone, parent *Image, extra int) error {
	names := make(map[string]bool, len(parent.snapshots))
	for _, s := range parent.snapshots {
		names[s.name] = true
	}
	for _, s := range clone.snapshots {
		if names[s.name] {
			return fault.New(fault.Busy, "both %q and its parent %q have a snapshot %q: rename one", clone.names[0], parent.names[0], s.name)
		}
	}
	if n := len(clone.snapshots) + len(parent.snapshots) + extra; n > events.SnapshotsMax {
		return fault.New(fault.NoSpace, "%q and its parent have %d snapshots together; an image can have %d",
			clone.names[0], n, events.SnapshotsMax)
	}
	return nil
}

// keptSnapshot returns the intent for the snapshot that keeps the parent's content when an active commit becomes ready.
func keptSnapshot(j Job, e events.JobBecameReady) events.SnapshotsCreated {
	return events.SnapshotsCreated{Name: e.Keep, First: e.Snapshot, Images: []events.ImageID{j.Parent}}
}

// checkReady returns an error unless an active commit, a job that merges a clone into its parent, can become ready.
// From then on the clone serves the parent's reads, so no other clone may be doing that. If e.Keep names a snapshot
// that is to preserve the parent's old content, it must be possible to take that snapshot, and to hand it to the clone
// later.
func (js *Jobs) checkReady(j Job, e events.JobBecameReady) error {
	clone, parent, err := js.pair(j)
	if err != nil {
		return err
	}
	if parent.servedBy.Load() != nil {
		return fault.New(fault.Busy, "image %q shows another of its clones", parent.names[0])
	}
	if e.Keep == "" {
		return nil
	}
	if _, taken := clone.attributes.snapshot(e.Keep); taken {
		return fault.New(fault.Exists, "snapshot %q of image %q %w", e.Keep, clone.names[0], ErrExists)
	}
	return cmp.Or(js.catalogue.checkSnapshots(keptSnapshot(j, e)), checkInherit(clone, parent, 1)) // 1 is for e.Keep
}

// checkDecision returns an error unless the job can end as e says. For a pivot, in which a clone replaces its parent,
// the clone must be able to take over the parent's snapshots. The snapshots in e.Remove must belong to the job's
// images, and must have no clones.
func (js *Jobs) checkDecision(j Job, e events.JobDecided) error {
	image := j.Intent.Image
	if j.ServesParentReads() {
		clone, parent, err := js.pair(j)
		if err == nil && e.Ending == events.JobPivoted {
			err = checkInherit(clone, parent, 0)
		}
		if err != nil {
			return err
		}
	}
	if j.Intent.Type == events.JobFlatten && e.Ending == events.JobCompleted {
		if err := js.catalogue.check(events.ImageFlattened{Image: image}); err != nil {
			return err
		}
	}

	clones := js.catalogue.children()
	if e.Ending == events.JobPivoted {
		clones[js.catalogue.images[image].parent]-- // after the pivot the image is no clone of that snapshot
	}
	for i, id := range e.Remove {
		s := js.catalogue.snapshots[id]
		switch {
		case s == nil || !j.Involves(s.image.id) || slices.Contains(e.Remove[:i], id):
			return fault.New(fault.NotFound, "there is no snapshot %d: %w", id, ErrNotFound)
		case clones[s] > 0:
			return fault.New(fault.Busy, "snapshot %q has %s", s.name, quantity.Count(clones[s], "clone", "clones"))
		}
	}
	return nil
}

// becomeReady makes an active commit ready, which is a job that merges a clone into its parent. If e.Keep is set, it
// first takes a snapshot of the parent under that name. It then gives the parent the clone's content, and lets the
// clone serve the parent's reads.
func (js *Jobs) becomeReady(j Job, e events.JobBecameReady, at stamp) {
	clone, parent, _ := js.pair(j) // it was checked
	if e.Keep != "" {
		js.catalogue.createSnapshots(keptSnapshot(j, e), at)
	}
	parent.servedBy.Store(clone)
	js.catalogue.copyImage(parent, clone, at)
}

// decide applies the ending of a job to its images, and removes the snapshots in e.Remove. A completed flatten job
// detaches the clone from its parent.
//
// Three endings belong to an active commit, during which a clone serves its parent's reads. After a pivot, the clone
// replaces the parent. After a stop, the parent has the clone's present content, and serves its own reads again. After
// the job is abandoned, the parent serves the content that it got when the job became ready.
func (js *Jobs) decide(j Job, e events.JobDecided, at stamp) (err error) {
	cat := js.catalogue
	clone, parent, _ := js.pair(j) // validated for the endings that use the pair
	switch e.Ending {
	case events.JobCompleted:
		if j.Intent.Type == events.JobFlatten {
			err = cat.execute(events.ImageFlattened{Image: j.Intent.Image}, at)
		}
	case events.JobPivoted:
		cat.inherit(clone, parent, at)
	case events.JobStopped:
		// A quarantined clone cannot give the parent its present content. So the parent is quarantined too, as lacking
		// everything after the entry at which the job became ready.
		if clone.quarantine != nil {
			parent.setQuarantine(inheritedQuarantine(clone, j.Ready.Position+1, j.Ready.Time))
		}
		cat.copyImage(parent, clone, at)
		parent.servedBy.Store(nil)
	case events.JobAbandoned:
		parent.servedBy.Store(nil)
	case events.JobCancelled, events.JobFailed:
	}
	for _, id := range e.Remove {
		s := cat.snapshots[id]
		cat.removeSnapshot(s)
		s.image.version.Store(uint64(at.version))
	}
	return err
}

// copyImage gives the image dst the current size and content of the image src. No data move: the layer that src writes
// to is closed, and both images get a new empty layer on top of it. If src is quarantined, dst is quarantined too.
func (cat *catalogue) copyImage(dst, src *Image, at stamp) {
	closed := cat.closeLayer(src)
	if src.quarantine != nil {
		dst.setQuarantine(inheritedQuarantine(src, at.position, at.time))
	}
	dst.version.Store(uint64(at.version))
	dst.change(func(a *attributes) { a.grafted = true })
	cat.rebase(dst, closed, closed.size, blockEnd(closed.size), at)
}

// inheritedQuarantine returns the quarantine for the parent of a quarantined clone.
func inheritedQuarantine(clone *Image, from events.Position, since events.Instant) Quarantine {
	cause := "the clone that was committed into it is not intact here: " + clone.quarantine.Cause
	return Quarantine{From: from, Since: since, Cause: cause}
}

// inherit lets a clone replace its parent, which ends the job that commits the clone (a pivot). The clone takes over
// the parent's names, snapshots and metadata, and the parent is removed. Callers that still hold the removed parent get
// their reads served by the clone.
func (cat *catalogue) inherit(clone, parent *Image, at stamp) {
	was := parent.attributes
	if slices.ContainsFunc(was.snapshots, (*Snapshot).lacksContent) {
		cause := "its parent was not intact here: " + was.quarantine.Cause
		clone.setQuarantine(Quarantine{From: at.position, Since: at.time, Absent: true, Cause: cause})
	}
	clone.change(func(a *attributes) {
		for _, name := range a.names {
			delete(cat.names, name)
		}
		for _, name := range was.names {
			cat.names[name] = clone
		}
		for _, s := range was.snapshots {
			s.image = clone
			s.stale = true
		}
		a.names = was.names
		a.parent = was.parent
		a.grafted = true
		snapshots := slices.Concat(was.snapshots, a.snapshots)
		a.snapshots = slices.SortedFunc(slices.Values(snapshots), func(x, y *Snapshot) int { return cmp.Compare(x.id, y.id) })
		a.limit = max(was.limit, uint32(len(a.snapshots)))
		a.metadata = inheritedMetadata(was.metadata, a.metadata)
		parent.snapshots = nil
	})
	clone.version.Store(uint64(at.version))
	cat.removeImage(parent, at, false)
}

// inheritedMetadata returns the clone's metadata, plus as much of the parent's as fits.
func inheritedMetadata(parent, clone map[string]string) map[string]string {
	if len(parent) == 0 {
		return clone
	}
	all := make(map[string]string)
	maps.Copy(all, clone)
	for _, key := range slices.Sorted(maps.Keys(parent)) {
		if _, own := all[key]; !own && len(all) < MetadataMax {
			all[key] = parent[key]
		}
	}
	return all
}

// surplus names a layer into which an aborted job has copied data of its ancestors: the top layer of a commit, or else
// the lowest layer of a clone. It is local state, not part of the history.
type surplus struct {
	Image events.ImageID    `json:"image"`
	Top   events.SnapshotID `json:"top"`
}

// trackSurplus updates the list of surplus after an entry has changed a flatten or commit job. Surplus is the data that
// an aborted job has needlessly copied into a layer, and that compaction frees again. An aborting job adds its layer to
// the list. An undecided job takes its layer off the list, because it needs the same blocks again.
//
// Only the owner runs jobs, but every copy tracks the surplus. Any copy may have been the owner, or may have copied the
// owner's layers. The caller holds core.applying.
func (js *Jobs) trackSurplus(j Job) {
	if j.Intent.Type != events.JobFlatten && j.Intent.Type != events.JobCommit {
		return
	}
	s := surplus{Image: j.Intent.Image, Top: j.Intent.Top}
	if j.State() == events.JobIsAborting {
		js.addSurplus(s)
	} else if j.Ending == "" {
		js.forgetSurplus(s)
	}
}

// addSurplus adds a layer to those that compaction must sweep. The caller holds core.applying.
func (js *Jobs) addSurplus(s surplus) {
	if !slices.Contains(js.surplus, s) {
		js.setSurplus(append(slices.Clone(js.surplus), s))
	}
}

func (js *Jobs) forgetSurplus(s surplus) {
	js.setSurplus(slices.DeleteFunc(slices.Clone(js.surplus), func(o surplus) bool { return o == s }))
}

func (js *Jobs) setSurplus(all []surplus) {
	js.surplus = all
	js.stale = true
	js.core.metaDirty = true
}
