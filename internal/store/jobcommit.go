package store

import (
	"cmp"
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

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

// pair returns the images of an active commit.
func (js *Jobs) pair(j Job) (clone, parent *Image, err error) {
	clone, parent = js.catalogue.images[j.Intent.Image], js.catalogue.images[j.Parent]
	if clone == nil || parent == nil || clone == parent || clone.mirror.Load() != nil || clone.objectSize != parent.objectSize {
		return nil, nil, fault.New(fault.NotFound, "the images of job %v are gone: %w", j.ID(), ErrNotFound)
	}
	return clone, parent, nil
}

// checkInherit checks that a clone can take over its parent's snapshots, plus more additional ones.
func checkHeir(clone, parent *Image, more int) error {
	names := make(map[string]bool, len(parent.snapshots))
	for _, s := range parent.snapshots {
		names[s.name] = true
	}
	for _, s := range clone.snapshots {
		if names[s.name] {
			return fault.New(fault.Busy, "both %q and its parent %q have a snapshot %q: rename one", clone.names[0], parent.names[0], s.name)
		}
	}
	if n := len(clone.snapshots) + len(parent.snapshots) + more; n > events.SnapshotsMax {
		return fault.New(fault.NoSpace, "%q and its parent have %d snapshots together; an image can have %d", clone.names[0], n, events.SnapshotsMax)
	}
	return nil
}

func keptSnapshot(j Job, e events.JobBecameReady) events.SnapshotsCreated {
	return events.SnapshotsCreated{Name: e.Keep, First: e.Snapshot, Images: []events.ImageID{j.Parent}}
}

func (js *Jobs) checkReady(j Job, e events.JobBecameReady) error {
	clone, parent, err := js.pair(j)
	if err == nil && parent.mirror.Load() != nil {
		err = fault.New(fault.Busy, "image %q shows another of its clones", parent.names[0])
	}
	if err != nil || e.Keep == "" {
		return err
	}
	if _, taken := clone.attributes.snapshot(e.Keep); taken {
		return fault.New(fault.Exists, "snapshot %q of image %q %w", e.Keep, clone.names[0], ErrExists)
	}
	return cmp.Or(js.catalogue.checkSnapshots(keptSnapshot(j, e)), checkHeir(clone, parent, 1))
}

func (js *Jobs) checkDecision(j Job, e events.JobDecided) error {
	heir := j.Intent.Image
	if j.Mirrors() {
		clone, parent, err := js.pair(j)
		if err == nil && e.Ending == events.JobPivoted {
			err = checkHeir(clone, parent, 0)
		}
		if err != nil {
			return err
		}
	}
	if j.Intent.Type == events.JobFlatten && e.Ending == events.JobCompleted {
		if err := js.catalogue.check(events.ImageFlattened{Image: heir}); err != nil {
			return err
		}
	}
	clones := js.catalogue.children()
	if e.Ending == events.JobPivoted {
		clones[js.catalogue.images[heir].parent]--
	}
	for i, id := range e.Remove {
		s := js.catalogue.snapshots[id]
		switch {
		case s == nil || !j.About(s.image.id) || slices.Contains(e.Remove[:i], id):
			return fault.New(fault.NotFound, "there is no snapshot %d: %w", id, ErrNotFound)
		case clones[s] > 0:
			return fault.New(fault.Busy, "snapshot %q has %d clones", s.name, clones[s])
		}
	}
	return nil
}

func (js *Jobs) becomeReady(j Job, e events.JobBecameReady, at stamp) error {
	clone, parent, _ := js.pair(j) // it was checked
	if e.Keep != "" {
		if err := js.catalogue.createSnapshots(keptSnapshot(j, e), at); err != nil {
			return err
		}
	}
	parent.mirror.Store(clone)
	return js.catalogue.copyImage(parent, clone, at)
}

// decide applies the effects of a job's ending.
func (js *Jobs) decide(j Job, e events.JobDecided, at stamp) (err error) {
	cat := js.catalogue
	clone, parent, _ := js.pair(j) // validated for the endings that use the pair
	switch e.Ending {
	case events.JobCompleted:
		if j.Intent.Type == events.JobFlatten {
			err = cat.makeTrue(events.ImageFlattened{Image: j.Intent.Image}, at)
		}
	case events.JobPivoted:
		cat.inherit(clone, parent, at)
	case events.JobStopped:
		if clone.aside != nil { // the parent stays as it was when the job became ready
			parent.setAside(lacking(clone, j.Ready.Position+1, j.Ready.Time))
		}
		err = cat.copyImage(parent, clone, at)
		parent.mirror.Store(nil)
	case events.JobAbandoned:
		parent.mirror.Store(nil)
	case events.JobCancelled, events.JobFailed:
	}
	for _, id := range e.Remove {
		s := cat.snapshots[id]
		cat.removeSnapshot(s)
		s.image.version.Store(uint64(at.version))
	}
	return err
}

// copyImage gives an image the size and content that another has now, by closing the other's layer.
func (cat *catalogue) copyImage(to, from *Image, at stamp) error {
	closed, err := cat.closeLayer(from)
	if err != nil {
		return err
	}
	if from.aside != nil {
		to.setAside(lacking(from, at.position, at.time))
	}
	to.version.Store(uint64(at.version))
	to.change(func(a *attributes) { a.grafted = true })
	return cat.standOn(to, closed, closed.size, blockEnd(closed.size), at)
}

// inheritedQuarantine returns the quarantine for the parent of a quarantined clone.
func lacking(clone *Image, from events.Position, since events.Instant) Aside {
	return Aside{From: from, Since: since, Cause: "what was committed into it is not here: " + clone.aside.Cause}
}

// inherit makes a clone replace its parent. The clone keeps serving the parent's remaining readers.
func (cat *catalogue) inherit(heir, parent *Image, at stamp) {
	was := parent.attributes
	if slices.ContainsFunc(was.snapshots, (*Snapshot).lacks) {
		heir.setAside(Aside{From: at.position, Since: at.time, Absent: true, Cause: "its parent was not whole here: " + was.aside.Cause})
	}
	heir.change(func(a *attributes) {
		for _, name := range a.names {
			delete(cat.names, name)
		}
		for _, name := range was.names {
			cat.names[name] = heir
		}
		for _, s := range was.snapshots {
			s.image, s.stale = heir, true
		}
		a.names, a.parent, a.grafted = was.names, was.parent, true
		a.snapshots = slices.SortedFunc(slices.Values(slices.Concat(was.snapshots, a.snapshots)), func(a, b *Snapshot) int { return cmp.Compare(a.id, b.id) })
		a.limit = max(was.limit, uint32(len(a.snapshots)))
		a.metadata = inheritedMetadata(was.metadata, a.metadata)
		parent.snapshots = nil
	})
	heir.version.Store(uint64(at.version))
	cat.removeImage(parent, at, false)
}

// inheritedMetadata returns the clone's metadata, plus as much of the parent's as fits.
func inheritedMetadata(parent, heir map[string]string) map[string]string {
	if len(parent) == 0 {
		return heir
	}
	all := make(map[string]string)
	maps.Copy(all, heir)
	for _, key := range slices.Sorted(maps.Keys(parent)) {
		if _, own := all[key]; !own && len(all) < MetadataMax {
			all[key] = parent[key]
		}
	}
	return all
}
