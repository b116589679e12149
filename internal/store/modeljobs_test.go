package store

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"tidemark/events"
)

// modelJob is a job that is not concluded.
type modelJob struct {
	id     events.Position
	intent events.JobCreated
	parent events.ImageID
	ready  bool
	ending events.JobEnding
}

func (j modelJob) mirrors() bool { return j.ready && j.ending == "" }

// engaged reports whether the owner refuses operations on an image because of a job.
func (m *model) engaged(image events.ImageID) bool {
	return slices.ContainsFunc(m.jobs, func(j modelJob) bool {
		return j.ending == "" && j.intent.Type != events.JobFlatten && (j.intent.Image == image || j.parent == image)
	})
}

// shownFor returns the image that the readers of one get.
func (m *model) shownFor(image events.ImageID) *modelImage {
	for _, j := range m.jobs {
		if j.mirrors() && j.parent == image {
			return m.images[j.intent.Image]
		}
	}
	return m.images[image]
}

// ownerOf returns the image that has a snapshot, 0 if none has.
func (m *model) ownerOf(snapshot events.SnapshotID) events.ImageID {
	for id, img := range m.images {
		if img.snapshot(snapshot) != nil {
			return id
		}
	}
	return 0
}

// doJob carries out an intent about jobs or the past.
func (m *model) doJob(e events.Event, at events.Position) {
	id, _ := jobOf(e)
	m.jobs = slices.Clone(m.jobs)
	i := slices.IndexFunc(m.jobs, func(j modelJob) bool { return j.id == id })
	switch e := e.(type) {
	case events.JobCreated:
		job := modelJob{id: at, intent: e}
		if e.Type == events.JobRestore {
			m.setPoint(at)
		} else if e.Type == events.JobActiveCommit {
			job.parent = m.ownerOf(m.images[e.Image].parent)
		}
		m.jobs = append(m.jobs, job)
	case events.JobBecameReady:
		m.jobs[i].ready = true
		if e.Keep != "" {
			m.do(events.SnapshotsCreated{Name: e.Keep, First: e.Snapshot, Images: []events.ImageID{m.jobs[i].parent}}, at)
		}
		m.copyClone(m.jobs[i], at)
	case events.JobDecided:
		m.jobs[i].ending = e.Ending
		m.decide(m.jobs[i], e.Remove, at)
	case events.JobConcluded:
		restore := m.jobs[i].intent.Type == events.JobRestore
		if m.jobs = slices.Delete(m.jobs, i, i+1); restore {
			m.setPoint(at)
		}
	case events.RestorePointSet:
		m.setPoint(at)
	case events.RestorePointsDropped:
		m.points = maps.Clone(m.points)
		maps.DeleteFunc(m.points, func(p events.Position, _ *model) bool { return slices.Contains(e.Points, p) })
	case events.ImageRestored:
		if m.images[e.Image] == nil {
			m.images[e.Image] = &modelImage{objectSize: e.ObjectSize, limit: events.SnapshotsMax}
		}
		img := m.images[e.Image]
		img.names, img.parent, img.readOnly = slices.Clone(e.Names), e.Parent, false
		img.restore(m.below[fmt.Sprint(e)], at)
	}
}

func (m *model) setPoint(at events.Position) {
	points := map[events.Position]*model{at: m.clone()}
	points[at].points = nil
	maps.Copy(points, m.points)
	m.points = points
}

func (m *model) copyClone(j modelJob, at events.Position) {
	clone := m.images[j.intent.Image]
	m.images[j.parent].restore(&modelSnapshot{size: clone.size, data: clone.data, allocated: clone.allocated}, at)
}

func (m *model) decide(j modelJob, remove []events.SnapshotID, at events.Position) {
	img := m.images[j.intent.Image]
	switch {
	case j.ending == events.JobCompleted && j.intent.Type == events.JobFlatten:
		img.do(events.ImageFlattened{}, at)
	case j.ending == events.JobStopped:
		m.copyClone(j, at)
	case j.ending == events.JobPivoted:
		parent := m.images[j.parent]
		img.names, img.parent, img.version = parent.names, parent.parent, at
		img.snapshots = slices.Concat(parent.snapshots, img.snapshots)
		slices.SortFunc(img.snapshots, func(a, b *modelSnapshot) int { return cmp.Compare(a.id, b.id) })
		img.limit = max(parent.limit, uint32(len(img.snapshots)))
		metadata := map[string]string{}
		maps.Copy(metadata, parent.metadata)
		maps.Copy(metadata, img.metadata)
		img.metadata = metadata
		delete(m.images, j.parent)
	}
	for _, id := range remove {
		m.images[m.ownerOf(id)].do(events.SnapshotRemoved{Snapshot: id}, at)
	}
}

// forked returns what a fork at the model's position is.
func (m *model) forked(at events.Position) *model {
	out := m.clone()
	for _, j := range m.jobs {
		if j.mirrors() {
			out.copyClone(j, at)
		}
	}
	out.jobs, out.points, out.unfinished = nil, nil, nil
	out.trash, out.below = map[events.ImageID]*modelImage{}, map[string]*modelSnapshot{}
	return out
}

// jobsAndPointsDiffer compares the open jobs, and the content of all restore points that the store still has.
func (m *model) jobsAndPointsDiffer(r *Store) error {
	if got := r.jobs.open(); !slices.EqualFunc(got, m.jobs, func(a Job, b modelJob) bool {
		return a.ID() == b.id && a.Parent == b.parent && a.ServesParentReads() == b.mirrors() && a.Ending == b.ending
	}) {
		return fmt.Errorf("the jobs %+v where the model has %+v", got, m.jobs)
	}
	_, points, _ := r.RestorePoints().Points()
	for _, point := range points {
		if err := m.points[point.Position].pointDiffers(r, point); err != nil {
			return fmt.Errorf("restore point %v: %w", point.Position, err)
		}
	}
	return nil
}

func (m *model) pointDiffers(r *Store, point *RestorePoint) error {
	if m == nil || len(point.Images) != len(m.images) || len(point.Snapshots) != m.snapshots() {
		return fmt.Errorf("the model has no such point with %d images and %d snapshots", len(point.Images), len(point.Snapshots))
	}
	if point.Partial {
		return nil
	}
	for _, img := range point.Images {
		got, want := contentOf(r.layers.byID[img.Layer], img.Size, blockEnd(img.Size)), m.images[img.ID]
		if i := firstDifference(got.data, want.data); i >= 0 {
			return fmt.Errorf("byte %d of image %d differs", i, img.ID)
		}
	}
	for _, s := range point.Snapshots {
		if i := firstDifference(contentOf(r.layers.byID[s.Layer], s.Size, blockEnd(s.Size)).data, m.find(s.Image, s.ID).data); i >= 0 {
			return fmt.Errorf("byte %d of snapshot %d differs", i, s.ID)
		}
	}
	return nil
}

// contentOf returns what an image of a size holds that shows overlap bytes of a layer.
func contentOf(l *layer, size, overlap uint64) *modelSnapshot {
	img := &modelImage{objectSize: l.objectSize}
	img.fit(size)
	for at := uint64(0); at < overlap; at += BlockSize {
		index, from := at/l.objectSize, at%l.objectSize
		if holder, _ := l.holder(index, from/BlockSize, from/BlockSize+1); holder == nil {
			continue
		}
		img.allocated[at/BlockSize] = true
		if err := l.read(index, from, img.data[at:min(at+BlockSize, size)]); err != nil {
			panic(err)
		}
	}
	return &modelSnapshot{size: size, data: img.data, allocated: img.allocated}
}

// at returns the model as of a position, of a journal that began with a model. A run that it cuts is void.
func (j *journal) at(first *model, position events.Position) *model {
	m := first.clone()
	var run []func()
	for _, message := range j.messages {
		b, ok := message.(*events.Batch)
		for i := 0; ok && i < len(b.Entries) && b.Position(i) <= position; i++ {
			e := b.Entries[i]
			if e.Part.Index == 0 {
				run = nil
			}
			run = append(run, func() { m.do(e.Event, b.Position(i)) })
			if e.Part.Count == 0 || e.Part.Last() {
				for _, do := range run {
					do()
				}
			}
		}
	}
	return m
}
