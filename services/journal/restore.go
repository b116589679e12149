package journal

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// beforeRestore, and the job's number, end the name of an image that had to make way.
const beforeRestore = ".before-restore-"

// restore starts a job that puts the directory back to a moment.
func (js *jobs) restore(ctx context.Context, r api.RestoreRequest) (api.Job, error) {
	job, err := newJob(events.JobRestore, r.Pacing)
	if err != nil {
		return api.Job{}, err
	}
	return js.create(ctx, excluding, func() (store.Job, error) { // in the turn, no restore point goes
		if err := cmp.Or(js.vacant(events.JobRestore), js.replica.Whole()); err != nil {
			return job, err
		}
		if len(js.replica.Unfinished()) > 0 {
			return job, fault.New(fault.Busy, "another operation on the directory is under way")
		}
		moment, err := js.cfg.Copy.Past.Find(ctx, js.cfg.Catalog, r.At)
		job.Intent.Moment = moment.Position
		return job, err
	}, func() error {
		uses := func(k sessionKey) bool { return k.snapshot == 0 }
		if err := js.cfg.Checks.unheld(uses); err != nil {
			return err
		}
		if n := js.cfg.Sessions.count(uses); n > 0 {
			return fault.New(fault.Busy, "its images are open in %d NBD sessions, whose content would change under them: end them first", n)
		}
		return nil
	})
}

// restoreTo makes the directory what it was at a position, from whatever it is now: so it is simply done again
// after a crash, and undone by a restore to the job's own restore point. The entries between the restore point and
// the position are played into a fork first. What the journal gets is their sum, which needs no snapshot, name or
// number that may be gone by now.
func (w *worker) restoreTo(ctx context.Context, position events.Position) (err error) {
	fork, _, err := w.cfg.Copy.Past.Fork(ctx, position, w.dir.Folder(), w.replica.Identity(), func(rpc.Progress) {})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, fork.Discard()) }()
	now := w.replica.Images()
	then, spared := restorable(now, fork.Images())
	left := uint64(0)
	for _, image := range then {
		left += image.Bytes
	}
	w.meter.set(0, left)
	ending := beforeRestore
	if position == w.id { // the names with the other one may be taken
		ending = ".undone-restore-"
	}
	if err := w.makeTrue(ctx, clearing(now, then, spared, ending+w.id.String())...); err != nil {
		return err
	}
	for _, image := range then {
		if err := w.restoreImage(ctx, fork, image); err != nil {
			return err
		}
	}
	if position != w.id {
		return nil
	}
	return w.makeTrue(ctx, returning(w.replica.Images(), fork.Images(), beforeRestore+w.id.String())...)
}

// returning decides what gives images that were spared the names back that a restore has taken from them.
func returning(now []store.ImageInfo, then []store.ForkedImage, ending string) (facts []events.Event) {
	has := map[events.ImageID][]string{}
	for _, image := range now {
		has[image.ID] = image.Names
	}
	for _, image := range then {
		for _, name := range image.Restored.Names {
			if moved := events.DeriveName(name, ending); slices.Contains(has[image.ID], moved) {
				facts = append(facts, events.ImageRenamed{Image: image.ID, From: moved, To: name})
			}
		}
	}
	return facts
}

// restorable leaves out, and spares, the images that are local or were: the history has nothing of their content.
func restorable(now []store.ImageInfo, then []store.ForkedImage) (_ []store.ForkedImage, spared map[events.ImageID]bool) {
	spared = map[events.ImageID]bool{}
	for _, image := range now {
		spared[image.ID] = image.Local()
	}
	return slices.DeleteFunc(then, func(image store.ForkedImage) bool {
		spared[image.ID] = spared[image.ID] || slices.Contains(image.Features, events.FeatureLocal)
		return spared[image.ID]
	}), spared
}

// clearing decides what makes way for the images of a moment. One that came later goes, unless it has snapshots
// or is spared; a name that another had then gets an ending.
func clearing(now []store.ImageInfo, then []store.ForkedImage, spared map[events.ImageID]bool, ending string) (facts []events.Event) {
	owners, restored := map[string]events.ImageID{}, map[events.ImageID]bool{}
	for _, image := range then {
		restored[image.ID] = true
		for _, name := range image.Restored.Names {
			owners[name] = image.ID
		}
	}
	for _, image := range now {
		if !restored[image.ID] && image.Snapshots == 0 && !spared[image.ID] {
			facts = append(facts, events.ImageRemoved{Image: image.ID})
			continue
		}
		for _, name := range image.Names {
			if owner, wanted := owners[name]; wanted && owner != image.ID {
				facts = append(facts, events.ImageRenamed{Image: image.ID, From: name, To: events.DeriveName(name, ending)})
			}
		}
	}
	return facts
}

// makeTrue logs facts, one after the other, for as long as the job is not decided otherwise.
func (w *worker) makeTrue(ctx context.Context, facts ...events.Event) error {
	for _, fact := range facts {
		if err := w.pacer.await(ctx); err != nil {
			return err
		}
		if err := w.turn(ctx, w.id, excluding, func(store.Job) (events.Event, error) { return fact, nil }); err != nil {
			return err
		}
	}
	return nil
}

func (w *worker) restoreImage(ctx context.Context, fork *store.Fork, then store.ForkedImage) error {
	if _, err := w.replica.Check(then.Restored); err != nil {
		then.Restored.Parent = 0 // that snapshot is gone, or the image's own by now; its layer is there all the same
	}
	if err := w.makeTrue(ctx, then.Restored); err != nil {
		return err
	}
	image, ok := w.replica.Image(then.ID)
	if !ok {
		return fault.New(fault.Internal, "image %d is not there after it was restored", then.ID)
	}
	var changes underWay
	err := fork.Changes(then.ID, func(change events.Event) error {
		parts, err := w.cfg.Writer.changes(image, change)
		if err != nil || changes.Failed() {
			return cmp.Or(err, changes.wait())
		}
		bytes := uint64(0)
		if _, frees := change.(events.Discarded); !frees {
			_, _, bytes, _ = events.Range(change)
		}
		return w.pacer.own(ctx, bytes, func() { w.cfg.Writer.submitRun(ctx, parts, changes.add()) })
	})
	if err = cmp.Or(err, changes.wait()); err != nil {
		return err
	}
	return w.makeTrue(ctx, settings(image.Metadata(), image.Info(), then.ImageRecord)...)
}

// settings decides what gives an image that was restored the metadata, the limit and the features that it had.
func settings(metadata map[string]string, now store.ImageInfo, then store.ImageRecord) (facts []events.Event) {
	for _, key := range slices.Sorted(maps.Keys(metadata)) {
		if _, had := then.Metadata[key]; !had {
			facts = append(facts, events.MetadataRemoved{Image: then.ID, Key: key})
		}
	}
	for _, key := range slices.Sorted(maps.Keys(then.Metadata)) {
		if value, has := metadata[key]; !has || value != then.Metadata[key] {
			facts = append(facts, events.MetadataSet{Image: then.ID, Key: key, Value: then.Metadata[key]})
		}
	}
	if limit := max(then.SnapshotLimit, uint32(now.Snapshots)); limit != now.SnapshotLimit {
		facts = append(facts, events.SnapshotLimitChanged{Image: then.ID, Limit: limit})
	}
	for _, feature := range then.Features {
		facts = append(facts, events.FeatureChanged{Image: then.ID, Feature: feature, Enabled: true})
	}
	return facts
}
