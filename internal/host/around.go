package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
)

const (
	// activitySpanMax bounds how far before and after a time the journal is read.
	activitySpanMax = 24 * time.Hour
	// operationsMax bounds the operations in one reply.
	operationsMax = 10_000
)

// activity serves [api.PastAround].
func (p *Past) activity(ctx context.Context, r api.AroundRequest, onProgress func(rpc.Progress)) (api.Around, error) {
	if r.Span <= 0 || r.Span > activitySpanMax {
		return api.Around{}, fault.New(fault.Usage, "the journal is read up to %v before and after a time, not %v", activitySpanMax, r.Span)
	}
	from, log := r.Time-events.Instant(r.Span), p.copy.Journal
	last, err := applier.LocateTime(ctx, log, r.Time+events.Instant(r.Span))
	if err != nil {
		return api.Around{}, p.unreachable(ctx, err)
	}
	first, err := applier.LocateTime(ctx, log, from)
	if errors.Is(err, applier.ErrTrimmed) {
		state, stateErr := log.State(ctx)
		first, err = state.First, stateErr
	}
	if err != nil {
		return api.Around{}, err
	}
	c := newActivitySummary(p.copy.Replica)
	err = p.read(ctx, first, last, func(m events.JournalMessage) error {
		onProgress(rpc.Progress{})
		if b, ok := m.(*events.Batch); ok {
			c.add(b, b.End.Time >= from)
		}
		if len(c.Operations) > operationsMax {
			return fault.New(fault.Usage, "more than %d operations happened then: ask for a shorter span", operationsMax)
		}
		return nil
	})
	return c.Around, err
}

// activitySummary summarizes journal messages for an operator.
type activitySummary struct {
	api.Around
	images    map[events.ImageID]string
	snapshots map[events.SnapshotID]string
	jobs      map[events.Position]string
	started   map[events.Position]events.Event
}

// newActivitySummary collects names from the store's jobs, restore points and current state. The newest name wins.
func newActivitySummary(r *store.Store) *activitySummary {
	c := &activitySummary{
		Around: api.Around{Minutes: []api.Minute{}, Operations: []api.Happened{}},
		images: map[events.ImageID]string{}, snapshots: map[events.SnapshotID]string{},
		jobs: map[events.Position]string{}, started: map[events.Position]events.Event{},
	}
	collect := func(images []store.ImageRecord, snapshots []store.SnapshotRecord) {
		for _, image := range images {
			c.images[image.ID] = image.Name
		}
		for _, s := range snapshots {
			c.snapshots[s.ID] = s.Name
		}
	}
	jobs, _ := r.Jobs().All()
	for _, job := range jobs {
		c.jobs[job.ID()] = strings.TrimSpace(string(job.Intent.Type) + " " + job.Name)
		c.images[job.Intent.Image] = job.Name
		if job.Parent != 0 {
			c.images[job.Parent] = job.Base
		}
	}
	_, points, _ := r.Past().Points()
	for _, point := range points {
		collect(point.Images, point.Snapshots)
	}
	if now, err := r.Outline(); err == nil {
		collect(now.Images, now.Snapshots)
	}
	return c
}

// add processes the next batch. A batch before the span does not count, but may start an operation.
func (c *activitySummary) add(b *events.Batch, counts bool) {
	for i, entry := range b.Entries {
		switch e := entry.Event.(type) {
		case events.OperationStarted:
			c.started[b.Position(i)] = e.Intent
		case events.OperationFinished:
			intent := c.started[e.Started]
			delete(c.started, e.Started)
			if what := c.describe(intent, b.Position(i)); what != "" && e.Failure == "" && counts {
				at := api.Reached{Time: b.End.Time, Position: b.Position(i)}
				c.Operations = append(c.Operations, api.Happened{Reached: at, Before: at.Position - 1, What: what})
			}
		default:
			if counts {
				c.count(e, b.Position(i), b.End.Time)
			}
		}
	}
}

func (c *activitySummary) count(e events.Event, position events.Position, at events.Instant) {
	_, _, length, changes := events.Range(e)
	if !changes {
		return
	}
	begins := at - at%events.Instant(time.Minute)
	if n := len(c.Minutes); n == 0 || c.Minutes[n-1].Time != begins {
		c.Minutes = append(c.Minutes, api.Minute{Time: begins, Before: position - 1})
	}
	minute := &c.Minutes[len(c.Minutes)-1]
	minute.Writes++
	switch e.(type) {
	case events.Discarded, events.Zeroed:
		minute.Discarded += length
	default:
		minute.Bytes += length
	}
}

// describe returns a description of an operation and records the names that it assigned. It returns "" for bookkeeping
// operations.
func (c *activitySummary) describe(intent events.Event, position events.Position) string {
	image := ""
	if ids := store.ImagesOf(intent); len(ids) > 0 {
		image = cmp.Or(c.images[ids[0]], fmt.Sprint("#", ids[0]))
	}
	switch e := intent.(type) {
	case events.ImageCreated:
		c.images[e.Image] = e.Name
		return "image " + e.Name + " created"
	case events.ImageCloned:
		c.images[e.Image] = e.Name
		return "image " + e.Name + " cloned from " + c.images[e.Parent] + "@" + c.snapshots[e.Snapshot]
	case events.ImageRenamed:
		c.images[e.Image] = e.To
		return "image " + e.From + " renamed to " + e.To
	case events.ImageResized:
		return "image " + image + " resized to " + overview.Size(e.Size)
	case events.ImageRemoved:
		return "image " + image + " removed"
	case events.SnapshotsCreated:
		for i := range e.Images {
			c.snapshots[e.First+events.SnapshotID(i)] = e.Name
		}
		if e.Group {
			return "snapshot " + e.Name + " taken of all images"
		}
		return "snapshot " + image + "@" + e.Name + " taken"
	case events.SnapshotRemoved:
		return "snapshot " + image + "@" + c.snapshots[e.Snapshot] + " removed"
	case events.SnapshotRolledBack:
		return "image " + image + " rolled back to " + c.snapshots[e.Snapshot]
	case events.RestorePointSet:
		if e.Name != "" {
			return "mark " + e.Name + " set"
		}
	case events.JobCreated:
		c.jobs[position] = cmp.Or(c.jobs[position], strings.TrimSpace(string(e.Type)+" "+c.images[e.Image]))
		return "job " + c.jobs[position] + " created"
	case events.JobBecameReady:
		return "job " + c.jobs[e.Job] + " ready"
	case events.JobDecided:
		return fmt.Sprintf("job %s %s", c.jobs[e.Job], e.Ending)
	}
	if image != "" {
		return "names or settings of image " + image + " changed"
	}
	return ""
}
