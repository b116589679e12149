package history

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

const (
	// activitySpanMax bounds how far before and after a time the journal is read.
	activitySpanMax = 24 * time.Hour
	// operationsMax bounds the operations in one reply.
	operationsMax = 10_000
	// stepsMax bounds the steps with writes in one reply, and countsMax those of all images while the journal is read.
	stepsMax  = 5_000
	countsMax = 100 * stepsMax
)

// activity serves [api.PastAround]. It reads the journal around a time, and returns the operations of that period and
// the amount of writes in each step of time.
func (hm *Manager) activity(ctx context.Context, r api.ActivityRequest, onProgress func(rpc.Progress)) (api.Activity, error) {
	if r.Span <= 0 || r.Span > activitySpanMax {
		return api.Activity{}, fault.New(fault.Usage, "the journal is read up to %v before and after a time, not %v", activitySpanMax, r.Span)
	}
	if r.Step < 0 || r.Step%time.Second != 0 {
		return api.Activity{}, fault.New(fault.Usage, "a step is a whole number of seconds, not %v", r.Step)
	}
	from := r.Time - events.Instant(r.Span)
	summary := newActivitySummary(r)
	summary.collectNames(hm.copy.Store)
	err := hm.readBetween(ctx, from, r.Time+events.Instant(r.Span), func(m events.JournalMessage) error {
		onProgress(rpc.Progress{})
		if b, ok := m.(*events.Batch); ok {
			summary.add(b, b.End.Time >= from)
		}
		if len(summary.operations) > operationsMax {
			return fault.New(fault.Usage, "more than %d operations happened then: ask for a shorter span", operationsMax)
		}
		if len(summary.counts) > countsMax {
			return errTooManySteps()
		}
		return nil
	})
	if err != nil {
		return api.Activity{}, err
	}
	out, err := summary.result(hm.copy.Dir.Name)
	out.StepSeconds = r.Step.Seconds()
	return out, err
}

// activitySummary summarizes journal messages for an operator.
type activitySummary struct {
	step  time.Duration
	image string // the name that selects images; empty: all are counted as one

	counts     []imageCount
	latest     map[events.ImageID]int // index in counts
	operations []imageOperation

	images    map[events.ImageID]string
	selected  map[events.ImageID]bool
	snapshots map[events.SnapshotID]string
	jobs      map[events.Position]string
	jobImages map[events.Position][]events.ImageID
	started   map[events.Position]events.Event
}

type imageCount struct {
	image events.ImageID
	api.Minute
}

type imageOperation struct {
	images []events.ImageID
	api.Operation
}

func newActivitySummary(r api.ActivityRequest) *activitySummary {
	return &activitySummary{
		step:      cmp.Or(r.Step, time.Minute),
		image:     r.Image,
		latest:    map[events.ImageID]int{},
		images:    map[events.ImageID]string{},
		selected:  map[events.ImageID]bool{},
		snapshots: map[events.SnapshotID]string{},
		jobs:      map[events.Position]string{},
		jobImages: map[events.Position][]events.ImageID{},
		started:   map[events.Position]events.Event{},
	}
}

// collectNames learns the names of images, snapshots and jobs, because most journal entries have only their IDs. It
// takes them from the store's jobs, its restore points and its current state, in that order, so the newest name wins.
func (a *activitySummary) collectNames(st *store.Store) {
	collect := func(images []store.ImageRecord, snapshots []store.SnapshotRecord) {
		for _, image := range images {
			for _, link := range image.Links {
				a.name(image.ID, link)
			}
			a.name(image.ID, image.Name)
		}
		for _, s := range snapshots {
			a.snapshots[s.ID] = s.Name
		}
	}
	jobs, _ := st.Jobs().All()
	for _, job := range jobs {
		a.jobs[job.ID()] = strings.TrimSpace(string(job.Intent.Type) + " " + job.Name)
		if job.Intent.Image != 0 {
			a.name(job.Intent.Image, job.Name)
			a.jobImages[job.ID()] = []events.ImageID{job.Intent.Image, job.Parent}
		}
		if job.Parent != 0 {
			a.name(job.Parent, job.Base)
		}
	}
	_, points, _ := st.RestorePoints().Points()
	for _, point := range points {
		collect(point.Images, point.Snapshots)
	}
	if now, err := st.Outline(); err == nil {
		collect(now.Images, now.Snapshots)
	}
}

// add adds the next batch of journal entries to the summary. inSpan is false for a batch before the requested period.
// Such a batch is not counted, but it may name images, or start an operation that finishes within the period.
func (a *activitySummary) add(b *events.Batch, inSpan bool) {
	for i, entry := range b.Entries {
		switch e := entry.Event.(type) {
		case events.OperationStarted:
			a.started[b.Position(i)] = events.EffectOf(e.Intent)
		case events.OperationFinished:
			intent := a.started[e.Started]
			delete(a.started, e.Started)
			what := a.describe(intent, b.Position(i)) // also before the span, because it records names
			if what != "" && e.Failure == "" && inSpan {
				at := api.ResolvedPoint{Time: b.End.Time, Position: b.Position(i)}
				operation := api.Operation{ResolvedPoint: at, Before: at.Position - 1, What: what}
				a.operations = append(a.operations, imageOperation{a.imagesOf(intent, at.Position), operation})
			}
		default:
			if inSpan {
				a.count(e, b.Position(i), b.End.Time)
			}
		}
	}
}

// count adds a write, a discard or a zeroing to the totals of the time step that contains at. It ignores other events.
func (a *activitySummary) count(e events.Event, position events.Position, at events.Instant) {
	image, _, length, changes := events.Range(e)
	if !changes {
		return
	}
	if a.image == "" { // no image was requested, so all images are counted together
		image = 0
	}
	stepBegins := at - at%events.Instant(a.step)
	i, known := a.latest[image]
	if !known || a.counts[i].Time != stepBegins {
		i = len(a.counts)
		a.latest[image] = i
		a.counts = append(a.counts, imageCount{image, api.Minute{Time: stepBegins, Before: position - 1}})
	}
	step := &a.counts[i]
	step.Writes++
	switch e.(type) {
	case events.Discarded, events.Zeroed:
		step.Discarded += length
	default:
		step.Bytes += length
	}
}

// name records a name of an image, and selects the image if that is the requested name.
func (a *activitySummary) name(image events.ImageID, name string) {
	a.images[image] = name
	a.selected[image] = a.selected[image] || name == a.image
}

// imagesOf returns the images that an operation at a position concerns, or nil if it concerns the whole directory.
func (a *activitySummary) imagesOf(intent events.Event, position events.Position) []events.ImageID {
	switch e := intent.(type) {
	case events.ImageCreated:
		return []events.ImageID{e.Image}
	case events.ImageCloned:
		return []events.ImageID{e.Image, e.Parent}
	case events.JobCreated:
		if e.Image != 0 && a.jobImages[position] == nil {
			a.jobImages[position] = []events.ImageID{e.Image}
		}
		return a.jobImages[position]
	case events.JobBecameReady:
		return a.jobImages[e.Job]
	case events.JobDecided:
		return a.jobImages[e.Job]
	}
	return store.ImagesOf(intent)
}

// result returns the summary, limited to the requested image if there is one. The filter can be applied only after all
// entries were read, because a later entry, such as a rename, may reveal that an image had the requested name.
func (a *activitySummary) result(directory events.DirectoryName) (api.Activity, error) {
	out := api.Activity{Minutes: []api.Minute{}, Operations: []api.Operation{}}
	selected := func(image events.ImageID) bool { return a.image == "" || a.selected[image] }
	anySelected := slices.Contains(slices.Collect(maps.Values(a.selected)), true)
	if a.image != "" && !anySelected {
		return out, fault.New(fault.NotFound, "%s has no image %.100q, and its history of that time names none", directory, a.image)
	}
	for _, c := range a.counts {
		if selected(c.image) {
			out.Minutes = append(out.Minutes, c.Minute)
		}
	}
	for _, o := range a.operations {
		// An operation without images concerns the whole directory, and so every image.
		if len(o.images) == 0 || slices.ContainsFunc(o.images, selected) {
			out.Operations = append(out.Operations, o.Operation)
		}
	}
	if len(out.Minutes) > stepsMax {
		return out, errTooManySteps()
	}
	return out, nil
}

func errTooManySteps() error {
	return fault.New(fault.Usage, "too many steps have writes: ask for a shorter span, or a longer step")
}

// describe returns a description of an operation and records the names that it assigned. It returns "" for bookkeeping
// operations.
func (a *activitySummary) describe(intent events.Event, position events.Position) string {
	image := ""
	if ids := store.ImagesOf(intent); len(ids) > 0 {
		image = cmp.Or(a.images[ids[0]], fmt.Sprint("#", ids[0]))
	}
	switch e := intent.(type) {
	case events.ImageCreated:
		a.name(e.Image, e.Name)
		return "image " + e.Name + " created"
	case events.ImageCloned:
		a.name(e.Image, e.Name)
		return "image " + e.Name + " cloned from " + a.images[e.Parent] + "@" + a.snapshots[e.Snapshot]
	case events.ImageRenamed:
		a.name(e.Image, e.From)
		a.name(e.Image, e.To)
		return "image " + e.From + " renamed to " + e.To
	case events.ImageResized:
		return "image " + image + " resized to " + quantity.Size(e.Size)
	case events.ImageRemoved:
		return "image " + image + " removed"
	case events.SnapshotsCreated:
		for i := range e.Images {
			a.snapshots[e.First+events.SnapshotID(i)] = e.Name
		}
		if e.Group {
			return "snapshot " + e.Name + " taken of all images"
		}
		return "snapshot " + image + "@" + e.Name + " taken"
	case events.SnapshotRemoved:
		return "snapshot " + image + "@" + a.snapshots[e.Snapshot] + " removed"
	case events.SnapshotRolledBack:
		return "image " + image + " rolled back to " + a.snapshots[e.Snapshot]
	case events.RestorePointSet:
		if e.Name != "" {
			return "mark " + e.Name + " set"
		}
	case events.ScheduleSet:
		return "schedule " + e.Name + " set"
	case events.ScheduleRemoved:
		return "schedule " + e.Name + " removed"
	case events.JobCreated:
		a.jobs[position] = cmp.Or(a.jobs[position], strings.TrimSpace(string(e.Type)+" "+a.images[e.Image]))
		return "job " + a.jobs[position] + " created"
	case events.JobBecameReady:
		return "job " + a.jobs[e.Job] + " ready"
	case events.JobDecided:
		return fmt.Sprintf("job %s %s", a.jobs[e.Job], e.Ending)
	}
	if image != "" {
		return "names or settings of image " + image + " changed"
	}
	return ""
}
