package journaltext

import (
	"cmp"
	"slices"

	"tidemark/events"
	"tidemark/internal/store"
)

// Named holds the names that an event refers to, as they were before it took effect.
type Named struct {
	Image    string   `json:"image_name,omitempty"`    // of the event's image; for a clone, of its parent
	Snapshot string   `json:"snapshot_name,omitempty"` // of the event's snapshot
	Images   []string `json:"image_names,omitempty"`   // of the images of new snapshots
	// Snapshots are those that a job's decision removes.
	Snapshots []string `json:"snapshot_names,omitempty"`
}

// Names tracks the names of a directory's images and snapshots at one point of its journal.
type Names struct {
	images    map[events.ImageID][]string
	snapshots map[events.SnapshotID]string
	intents   map[events.Position]events.Event  // of operations that are not finished
	jobs      map[string]job                    // by ID
	parents   map[events.ImageID]events.ImageID // of the clones whose creation Advance has seen
	since     events.Position                   // of the first entry that Advance has seen
}

// NewNames returns an empty set of names.
func NewNames() *Names {
	return &Names{
		images: map[events.ImageID][]string{}, snapshots: map[events.SnapshotID]string{}, intents: map[events.Position]events.Event{},
		jobs: map[string]job{}, parents: map[events.ImageID]events.ImageID{},
	}
}

// AddImage adds a name of an image.
func (n *Names) AddImage(image events.ImageID, name string) {
	if name != "" && !slices.Contains(n.images[image], name) {
		n.images[image] = append(n.images[image], name)
	}
}

// AddSnapshot sets the name of a snapshot.
func (n *Names) AddSnapshot(snapshot events.SnapshotID, name string) { n.snapshots[snapshot] = name }

// IntentOf returns the change that a journal event stands for. For the start or the end of an operation, that is the
// operation's intent. For any other event, it is the event itself. IntentOf returns nil for the end of an operation
// that has failed, or whose start [Names.Advance] has not seen. If the operation is a run of a snapshot schedule, the
// result is the creation of its snapshots.
func (n *Names) IntentOf(e events.Event) events.Event {
	switch e := e.(type) {
	case events.OperationStarted:
		return events.EffectOf(e.Intent)
	case events.OperationFinished:
		if e.Failure == "" {
			return n.intents[e.Started]
		}
		return nil
	}
	return e
}

// Of returns the names of the images and snapshots to which a journal event refers, as they were before the event. Call
// it before [Names.Advance] for that event.
func (n *Names) Of(e events.Event) Named {
	switch e := n.IntentOf(e).(type) {
	case events.ImageCreated:
		return Named{Image: e.Name}
	case events.ImageCloned:
		return Named{Image: n.image(e.Parent), Snapshot: n.snapshots[e.Snapshot]}
	case events.ImageRenamed:
		return Named{Image: e.From}
	case events.ImageUnlinked:
		return Named{Image: e.Name}
	case events.SnapshotsCreated:
		named := Named{}
		for _, image := range e.Images {
			named.Images = append(named.Images, n.image(image))
		}
		return named
	case nil:
		return Named{}
	default:
		if named, ok := n.ofJob(e); ok {
			return named
		}
		image, snapshot := subjectOf(e)
		return Named{Image: n.image(image), Snapshot: n.snapshots[snapshot]}
	}
}

// Complete reports whether n has all the names that an import of intent needs.
func (n Named) Complete(intent events.Event) bool {
	if _, several := intent.(events.SnapshotsCreated); several {
		return !slices.Contains(n.Images, "")
	}
	image, snapshot := subjectOf(intent)
	lacksImage := image != 0 && n.Image == ""
	lacksSnapshot := snapshot != 0 && n.Snapshot == ""
	return !lacksImage && !lacksSnapshot
}

// subjectOf returns the IDs of the existing image and snapshot that an event refers to, or zero for none.
func subjectOf(e events.Event) (events.ImageID, events.SnapshotID) {
	if image, _, _, ok := events.Range(e); ok {
		return image, 0
	}
	if clone, ok := e.(events.ImageCloned); ok {
		return clone.Parent, clone.Snapshot
	}
	return store.SubjectOf(e)
}

func (n *Names) image(id events.ImageID) string { return first(n.images[id]) }

func first(names []string) string {
	if len(names) > 0 {
		return names[0]
	}
	return ""
}

// Advance updates the names of images and snapshots with the journal event at position at. It returns the change that
// took effect, in a form that [Names.Undo] accepts. It returns nil if the event only starts an operation, or ends an
// operation that has failed or whose start is unknown.
func (n *Names) Advance(at events.Position, e events.Event) events.Event {
	intent := n.IntentOf(e)
	n.since = cmp.Or(n.since, at)
	switch e := e.(type) {
	case events.OperationStarted:
		n.intents[at] = intent
		return nil
	case events.OperationFinished:
		delete(n.intents, e.Started)
		at = e.Started
	}

	switch e := intent.(type) {
	case events.ImageCreated:
		n.images[e.Image] = []string{e.Name}
	case events.ImageCloned:
		n.images[e.Image] = []string{e.Name}
		n.parents[e.Image] = e.Parent
	case events.ImageRemoved:
		delete(n.images, e.Image)
	case events.ImageRenamed:
		n.rename(e.Image, e.From, e.To)
	case events.ImageLinked:
		n.AddImage(e.Image, e.Name)
	case events.ImageUnlinked:
		n.drop(e.Image, e.Name)
	case events.SnapshotsCreated:
		for i := range e.Images {
			n.snapshots[e.First+events.SnapshotID(i)] = e.Name
		}
	case events.SnapshotRenamed:
		n.snapshots[e.Snapshot] = e.Name
	case events.SnapshotRemoved:
		delete(n.snapshots, e.Snapshot)
	}
	return n.advanceJob(at, intent)
}

// Undo reverts the change of names that an intent has made, so that the names are as they were before it. The intent
// must be a result of [Names.Advance]. If the intent has removed a name without recording that name, as the removal of
// an image does, the name stays unknown.
func (n *Names) Undo(intent events.Event) {
	switch e := intent.(type) {
	case events.ImageCreated:
		delete(n.images, e.Image)
	case events.ImageCloned:
		delete(n.images, e.Image)
	case events.ImageRenamed:
		n.rename(e.Image, e.To, e.From)
	case events.ImageLinked:
		n.drop(e.Image, e.Name)
	case events.ImageUnlinked:
		n.AddImage(e.Image, e.Name)
	case events.SnapshotsCreated:
		for i := range e.Images {
			delete(n.snapshots, e.First+events.SnapshotID(i))
		}
	case events.SnapshotRenamed:
		delete(n.snapshots, e.Snapshot)
	default:
		n.undoJob(intent)
	}
}

// rename replaces the name from with the name to in an image's list of names. The new name takes the old name's place
// in the list, unless the list lacks the old name or has the new name already.
func (n *Names) rename(image events.ImageID, from, to string) {
	names := n.images[image]
	i := slices.Index(names, from)
	if i < 0 || slices.Contains(names, to) {
		n.drop(image, from)
		n.AddImage(image, to)
		return
	}
	names[i] = to
}

func (n *Names) drop(image events.ImageID, name string) {
	n.images[image] = slices.DeleteFunc(n.images[image], func(s string) bool { return s == name })
}

// job records the images of a job, because the job's later entries have only its ID.
type job struct {
	image        events.ImageID // 0: the entry that created it was not seen
	name, parent string         // the current names of its image and of that image's parent
	taken        []string       // the image's names after a pivot, saved when the pivot is undone
}

// pivot is the decision that ends an active commit: a clone replaces its parent, and takes the parent's names. It has
// the IDs of both images if earlier entries provide them, and otherwise zeroes.
type pivot struct {
	events.JobDecided
	clone, parent events.ImageID
}

// earlyRestore is a restore of an image to a point before the first entry that was seen. The image's names in between
// are unknown.
type earlyRestore struct{ events.ImageRestored }

// AddJob records the current name of the image on which a background job works. If the job is an active commit, which
// merges a clone into its parent, parent is the name of that parent.
func (n *Names) AddJob(id, image, parent string) {
	n.jobs[id] = job{name: image, parent: parent}
}

// ofJob returns the names of the image and the snapshots to which an intent refers, if the intent concerns a background
// job or the restore of an image. For any other intent, it returns false.
func (n *Names) ofJob(intent events.Event) (Named, bool) {
	var named Named
	var number events.Position
	switch e := intent.(type) {
	case events.ImageRestored:
		return Named{Image: first(e.Names)}, true
	case events.JobCreated:
		return Named{Image: n.image(e.Image)}, true
	case events.JobChanged:
		number = e.Job
	case events.JobBecameReady:
		number = e.Job
	case events.JobConcluded:
		number = e.Job
	case events.JobDecided:
		number = e.Job
		for _, snapshot := range e.Remove {
			named.Snapshots = append(named.Snapshots, n.snapshots[snapshot])
		}
	default:
		return named, false
	}
	j := n.jobs[number.String()]
	named.Image = cmp.Or(n.image(j.image), j.name)
	return named, true
}

// advanceJob updates the names for an intent that concerns a background job or the restore of an image, and ignores
// other intents. started is the position at which the intent's operation began, which is also the ID of a job that the
// intent creates. advanceJob returns the value to pass to [Names.Undo]: the intent itself, or a wrapper if the undo
// needs more information.
func (n *Names) advanceJob(started events.Position, intent events.Event) events.Event {
	switch e := intent.(type) {
	case events.JobCreated:
		j := n.jobs[started.String()]
		j.image = e.Image
		n.jobs[started.String()] = j
	case events.JobBecameReady:
		if e.Keep != "" {
			n.snapshots[e.Snapshot] = e.Keep
		}
	case events.JobDecided:
		for _, snapshot := range e.Remove {
			delete(n.snapshots, snapshot)
		}
		if e.Ending == events.JobPivoted {
			return n.advancePivot(e)
		}
	case events.ImageRestored:
		n.images[e.Image] = slices.Clone(e.Names)
		if e.Point < n.since {
			return earlyRestore{e}
		}
	}
	return intent
}

// advancePivot updates the names for a pivot: the end of an active commit, at which a clone replaces its parent. The
// clone takes the parent's names, the parent's own parent, and the parent's other clones. Nothing changes if the clone
// is unknown, because the entry that created the job was not seen. advancePivot returns the decision with the IDs of
// both images, for [Names.Undo].
func (n *Names) advancePivot(e events.JobDecided) pivot {
	j := n.jobs[e.Job.String()]
	p := pivot{JobDecided: e, clone: j.image, parent: n.parents[j.image]}
	if p.clone == 0 {
		return p
	}

	n.images[p.clone] = j.taken // the names that undoPivot has saved, in case the parent's names are not known
	if len(n.images[p.parent]) > 0 {
		n.images[p.clone] = n.images[p.parent]
	}
	n.parents[p.clone] = n.parents[p.parent]
	for clone, parent := range n.parents {
		if parent == p.parent && parent != 0 {
			n.parents[clone] = p.clone
		}
	}
	delete(n.images, p.parent)
	return p
}

// undoJob reverts the change of names that an intent about a background job or the restore of an image has made.
//
// A restore gives an image the names that it had at an earlier point of the journal. If that point is among the entries
// that were seen, nothing needs to be reverted: the names are already those of that point, and undoing the entries in
// between leaves them unchanged. If the point is earlier (an earlyRestore), the image's names are unknown, and are
// dropped.
func (n *Names) undoJob(intent events.Event) {
	switch e := intent.(type) {
	case events.JobBecameReady:
		if e.Keep != "" {
			delete(n.snapshots, e.Snapshot)
		}
	case earlyRestore:
		delete(n.images, e.Image)
	case pivot:
		n.undoPivot(e)
	}
}

// undoPivot reverts the change of names at a pivot: the end of an active commit, at which a clone replaces its parent
// and takes the parent's names. The clone gets its own name back. The parent, if its ID is known, gets back the names
// that the clone took.
func (n *Names) undoPivot(p pivot) {
	j := n.jobs[p.Job.String()]
	j.image = cmp.Or(p.clone, n.imageNamed(j.parent))
	if j.image == 0 {
		clear(n.images) // the clone may be any image, and a missing name is better than a wrong one
		return
	}
	j.taken = n.images[j.image] // saved for advancePivot, when the journal is read forward again
	n.jobs[p.Job.String()] = j
	delete(n.images, j.image)
	n.AddImage(j.image, j.name)
	if p.parent != 0 {
		n.images[p.parent] = slices.Clone(j.taken)
	}
}

// imageNamed returns the image that has a name, or 0.
func (n *Names) imageNamed(name string) events.ImageID {
	for image, names := range n.images {
		if slices.Contains(names, name) {
			return image
		}
	}
	return 0
}
