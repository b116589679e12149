package store

import (
	"cmp"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// jobsMax is how many jobs are retained. Beyond it, the oldest concluded job is dropped.
const jobsMax = 1024

// JobTransition locates the entry with which a job changed state. It is zero if that has not happened.
type Turn struct {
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

	Created   Turn `json:"created"`
	Stopped   Turn `json:"stopped"` // the last time that an error paused it
	Ready     Turn `json:"ready"`
	Concluded Turn `json:"concluded"`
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
	case j.Mirrors() && j.Paused:
		return events.JobIsStandby
	case j.Mirrors():
		return events.JobIsReady
	case j.Paused:
		return events.JobIsPaused
	}
	return events.JobIsRunning
}

// Open reports whether the job is not concluded.
func (j Job) Open() bool { return j.Concluded == Turn{} }

// Mirrors reports whether the job makes a clone serve its parent's reads.
func (j Job) Mirrors() bool { return j.Ready != Turn{} && j.Ending == "" }

// Restores reports whether the job is an unfinished restore, during which the directory is between two points in time.
func (j Job) Restores() bool { return j.Open() && j.Intent.Type == events.JobRestore }

// Involves reports whether the job involves an image. A restore involves all images.
func (j Job) About(image events.ImageID) bool {
	return j.Intent.Type == events.JobRestore || j.Intent.Image == image || j.Parent == image
}

// endings returns the endings that the job's state allows.
func (j Job) endings() []events.JobEnding {
	switch {
	case j.Ending != "":
		return nil
	case j.Mirrors():
		return []events.JobEnding{events.JobPivoted, events.JobStopped, events.JobAbandoned}
	case j.Intent.Type == events.JobActiveCommit:
		return []events.JobEnding{events.JobCancelled, events.JobFailed}
	}
	return []events.JobEnding{events.JobCompleted, events.JobCancelled, events.JobFailed}
}

// Jobs holds the jobs of a store's history, as of the applied messages, and applies their decisions to images. The
// owner does the work between the entries.
type Jobs struct {
	core      *core
	catalogue *catalogue
	past      *Past

	// Guarded by core.mu; changing them also requires applying. all is replaced, never modified.
	all     []Job // by number
	changed chan struct{}

	// Guarded by core.applying.
	surplus []surplus // replaced, never changed
	stale   bool      // differs from the metadata
}

// All returns the jobs, oldest first, and a channel that is closed when they change. The caller must not modify them.
func (js *Jobs) All() ([]Job, <-chan struct{}) {
	js.core.mu.RLock()
	defer js.core.mu.RUnlock()
	return js.all, js.changed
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

// set replaces all jobs. applying is held.
func (js *Jobs) set(all []Job) {
	js.core.mu.Lock()
	defer js.core.mu.Unlock()
	close(js.changed)
	js.all, js.changed = all, make(chan struct{})
	js.stale, js.core.altered = true, true
}

// adopt installs the jobs from the metadata or from a source. Their images must exist.
func (js *Jobs) adopt(all []Job) error {
	for _, j := range all {
		if !j.Mirrors() {
			continue
		}
		clone, parent, err := js.pair(j)
		if err != nil {
			return corrupt("job %v is ready: %w", j.ID(), err)
		}
		parent.mirror.Store(clone)
	}
	js.set(slices.Clone(all))
	return nil
}

// put stores a job's new state, and drops jobs that concluded long ago.
func (js *Jobs) put(j Job, now events.Instant) {
	all := slices.DeleteFunc(slices.Clone(js.all), func(o Job) bool {
		return o.ID() == j.ID() || !o.Open() && now.Sub(o.Concluded.Time) > events.JobsKept
	})
	if i := slices.IndexFunc(all, func(o Job) bool { return !o.Open() }); i >= 0 && len(all) >= jobsMax {
		all = slices.Delete(all, i, i+1)
	}
	all = append(all, j)
	slices.SortFunc(all, func(a, b Job) int { return cmp.Compare(a.ID(), b.ID()) })
	js.set(all)
}

// jobOf returns the job that a fact continues.
func jobOf(fact events.Event) (id events.Position, ok bool) {
	switch e := fact.(type) {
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

// check checks that a fact of [events.RevisionJobs] can be applied. applying is held.
func (js *Jobs) check(fact events.Event) error {
	if e, ok := fact.(events.JobCreated); ok {
		return js.checkNew(e)
	}
	id, ok := jobOf(fact)
	if !ok {
		return js.past.check(fact)
	}
	j, ok := js.Get(id)
	if !ok {
		return fault.New(fault.NotFound, "there is no job %v: %w", id, ErrNotFound)
	}
	fits := j.Open()
	switch e := fact.(type) {
	case events.JobBecameReady:
		if fits = j.Intent.Type == events.JobActiveCommit && j.State() == events.JobIsRunning; fits {
			return js.checkReady(j, e)
		}
	case events.JobDecided:
		if fits = slices.Contains(j.endings(), e.Ending); fits {
			return js.checkDecision(j, e)
		}
	case events.JobConcluded:
		fits = fits && j.Ending != ""
	}
	if !fits {
		return fault.New(fault.Busy, "job %v is %s: %T does not follow", id, j.State(), fact)
	}
	return nil
}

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
		return checkHeir(img, img.parent.image, 0)
	default:
		return fault.New(fault.Usage, "there is no job %.40q on images", e.Type)
	}
}

// apply applies a fact of [events.RevisionJobs].
func (js *Jobs) apply(fact events.Event, at stamp) error {
	if err := js.check(fact); err != nil {
		return corrupt("entry %v cannot be applied: %w", at.position, err)
	}
	if e, ok := fact.(events.JobCreated); ok {
		return js.create(e, at)
	}
	id, ok := jobOf(fact)
	if !ok {
		return js.past.apply(fact, at)
	}
	j, _ := js.Get(id)
	turn := Turn{at.position, at.time}
	var err error
	switch e := fact.(type) {
	case events.JobChanged:
		if e.Paused && !j.Paused && e.Error != "" {
			j.Stopped = turn
		}
		j.Paused, j.Intent.Bandwidth, j.Code, j.Error = e.Paused, e.Bandwidth, fault.Code(e.Code), e.Error
	case events.JobBecameReady:
		j.Ready, j.Kept = turn, e.Keep
		err = js.becomeReady(j, e, at)
	case events.JobDecided:
		j.Ending, j.Paused, j.Code, j.Error = e.Ending, false, fault.Code(e.Code), e.Error
		err = js.decide(j, e, at)
	case events.JobConcluded:
		j.Concluded, j.Done = turn, e.Bytes
	}
	js.put(j, at.time)
	js.trackSurplus(j)
	if err == nil && !j.Open() && j.Intent.Type == events.JobRestore {
		err = js.past.set(RestorePoint{Restored: true}, at)
	}
	return err
}

// create adds a job. A restore first sets a restore point, with the job's number, for the state that it replaces.
func (js *Jobs) create(e events.JobCreated, at stamp) error {
	j, cat := Job{Intent: e, Created: Turn{at.position, at.time}}, js.catalogue
	if e.Type == events.JobRestore {
		if err := js.past.set(RestorePoint{}, at); err != nil {
			return err
		}
	} else {
		j.Name = cat.images[e.Image].names[0]
	}
	switch e.Type {
	case events.JobCommit:
		j.Base, j.Top = cat.snapshots[e.Base].name, cat.snapshots[e.Top].name
	case events.JobActiveCommit:
		parent := cat.images[e.Image].parent.image
		j.Parent, j.Base = parent.id, parent.names[0]
	default:
	}
	js.put(j, at.time)
	js.trackSurplus(j)
	return nil
}
