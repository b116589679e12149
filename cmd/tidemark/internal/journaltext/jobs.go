package journaltext

import (
	"cmp"
	"slices"

	"tidemark/events"
)

// job records the images of a job. The job's later entries have only its number.
type job struct {
	image        events.ImageID // 0: the entry that created it was not seen
	name, parent string         // the current names of its image and of that image's parent
	taken        []string       // the image's names after a pivot, saved when the pivot is undone
}

// pivot is the decision that gives a clone its parent's names. It has the numbers of both images, if earlier entries
// provide them.
type pivot struct {
	events.JobDecided
	clone, parent events.ImageID
}

// earlyRestore is a restore of an image to a point before the first entry that was seen. The image's names in between
// are unknown.
type earlyRestore struct{ events.ImageRestored }

// AddJob records the name of a job's image and, for an active commit, of its parent.
func (n *Names) AddJob(id, image, parent string) {
	n.jobs[id] = job{name: image, parent: parent}
}

// ofJob returns the names that belong to a fact about a job or a restore; false for another fact.
func (n *Names) ofJob(fact events.Event) (Named, bool) {
	var named Named
	var number events.Position
	switch e := fact.(type) {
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

// passJob is [Names.Pass] for the facts about jobs and restores. started is where the fact's operation began.
func (n *Names) passJob(started events.Position, fact events.Event) events.Event {
	switch e := fact.(type) {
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
			return n.passPivot(e)
		}
	case events.ImageRestored:
		n.images[e.Image] = slices.Clone(e.Names)
		if e.Point < n.since {
			return earlyRestore{e}
		}
	}
	return fact
}

func (n *Names) passPivot(e events.JobDecided) pivot {
	j := n.jobs[e.Job.String()]
	p := pivot{e, j.image, n.parents[j.image]}
	if p.clone == 0 {
		return p
	}
	if n.images[p.clone] = j.taken; len(n.images[p.parent]) > 0 {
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

// undoJob is [Names.Undo] for the facts about jobs and restores. A restore whose point was seen needs no undo: it set
// the names of an earlier time, and undoing the entries since then leaves those unchanged.
func (n *Names) undoJob(fact events.Event) {
	switch e := fact.(type) {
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

func (n *Names) undoPivot(p pivot) {
	j := n.jobs[p.Job.String()]
	if j.image = cmp.Or(p.clone, n.imageNamed(j.parent)); j.image == 0 {
		clear(n.images) // it may be any image, and no name is better than a wrong one
		return
	}
	j.taken = n.images[j.image]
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
