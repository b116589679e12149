package ops

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/writer"
)

// importer executes one import request.
type importer struct {
	ImportConfig
	copy    *host.Copy
	writer  *writer.Writer
	runner  *Runner
	results []importResult // one for each event
	stopped atomic.Bool    // an event has failed, so no later one is executed
	pending sync.WaitGroup // submitted changes that are not logged yet
}

// ImportConfig is what [Runner.Import] needs from the other parts of the directory.
type ImportConfig struct {
	Local LocalImages
	Check func() error        // called under the lock; an error refuses the import
	Begin func() (end func()) // called once the writer is paused
}

type importResult struct {
	done    bool
	ignored bool // the event's effect was already present
	err     error
}

// Import executes events exported from a journal, in order, as new requests to this one: data events as changes, and
// intents as operations. All other writers wait meanwhile. The import stops at the first event that fails, which the
// reply reports.
func (r *Runner) Import(ctx context.Context, entries []api.ImportEntry, cfg ImportConfig) (api.JournalImportReply, error) {
	i := &importer{ImportConfig: cfg, copy: r.copy, writer: r.writer, runner: r, results: make([]importResult, len(entries))}
	if err := r.WithLock(ctx, func(ctx context.Context) error { return i.run(ctx, entries) }); err != nil {
		return api.JournalImportReply{}, err
	}
	return i.reply(), nil
}

// run pauses the writer and executes the entries, up to the first that fails. Such a failure is not returned, but
// stored in i.results. The caller holds the operation lock.
func (i *importer) run(ctx context.Context, entries []api.ImportEntry) error {
	if err := i.Check(); err != nil {
		return err
	}
	w := i.writer
	if err := w.Pause(); err != nil {
		return err
	}
	defer w.Resume()
	end := i.Begin()
	defer end()

	for n, entry := range entries {
		i.execute(ctx, &i.results[n], entry)
		if i.stopped.Load() {
			break
		}
	}
	i.pending.Wait()
	return nil
}

// reply counts the events up to the first that failed. No later event was logged: positions are assigned in order, and
// all changes after a refused one are refused too.
func (i *importer) reply() api.JournalImportReply {
	var reply api.JournalImportReply
	for _, r := range i.results {
		switch {
		case r.err != nil:
			reply.Refused = &rpc.Refusal{Code: fault.CodeOf(r.err), Message: prose.Of(r.err)}
			return reply
		case r.ignored:
			reply.Ignored++
		case r.done:
			reply.Executed++
		}
	}
	return reply
}

// execute executes one event, and stores its outcome in result. A change of data is only submitted, so its outcome is
// known only after i.pending.Wait has returned.
func (i *importer) execute(ctx context.Context, result *importResult, e api.ImportEntry) {
	entry, err := events.DecodeEntry(e.Entry)
	if err != nil {
		i.finish(result, fault.New(fault.Corrupt, "the event does not decode: %w", err))
		return
	}
	if _, _, _, isChange := events.Range(entry.Event); isChange {
		i.change(ctx, result, e.Image, entry.Event)
		return
	}
	i.pending.Wait() // an operation must follow all earlier changes
	if i.stopped.Load() {
		return
	}
	result.ignored, err = i.executeOperation(e, entry.Event)
	i.finish(result, err)
}

func (i *importer) finish(result *importResult, err error) {
	result.done = true
	result.err = err
	if err != nil {
		i.stopped.Store(true)
	}
}

// change submits a change of data, clipped to the image's current size.
func (i *importer) change(ctx context.Context, result *importResult, name string, event events.Event) {
	image, err := FindImage(i.copy.Store, name)
	if err != nil {
		i.finish(result, err)
		return
	}
	// A client with the right to write relies on being the only writer, so the change is refused if there is one.
	writers := i.copy.Store.Clients().Holds(func(h clienttable.Hold) bool { return h.Image == image.ID() && h.Mode >= events.Writing })
	err = i.Local.CheckMirrored(image)
	if len(writers) > 0 {
		err = ErrHeld(i.copy, writers[0], "writes to %s")
	}
	if err != nil {
		i.finish(result, err)
		return
	}

	parts, err := i.writer.Split(image, event)
	switch {
	case err != nil:
		i.finish(result, err)
		return
	case len(parts) == 0: // the range lies beyond the image's end
		result.ignored = true
		return
	}
	if compared, ok := event.(events.CompareWritten); ok {
		switch err := i.compare(ctx, image, compared); {
		case fault.CodeOf(err) == fault.VersionMismatch, errors.Is(err, store.ErrRange):
			result.ignored = true
			return
		case err != nil:
			i.finish(result, err)
			return
		}
	}

	i.pending.Add(1)
	i.writer.SubmitParts(ctx, parts, &i.stopped, func(err error) {
		i.finish(result, err)
		i.pending.Done()
	})
}

// compare does the comparison of a compare-and-write, after all earlier changes are logged.
func (i *importer) compare(ctx context.Context, image *store.Image, e events.CompareWritten) error {
	i.pending.Wait()
	return i.copy.Repairs.Read(ctx, func() error { return writer.Compare(image, e.Offset, e.Compare) })
}

// executeOperation executes an operation that was exported from another journal. ignored is true if the operation is
// skipped, because its effect is already present or because it switches an image between local and mirrored.
func (i *importer) executeOperation(e api.ImportEntry, intent events.Event) (ignored bool, err error) {
	if e, ok := intent.(events.FeatureChanged); ok && e.Feature == events.FeatureLocal {
		// The entries around this one carry the image's content, and they can be imported only into a mirrored image.
		return true, nil
	}
	isolation := isolationOf(intent)
	if isolation == 0 {
		return false, fault.New(fault.Usage, "an event of type %T cannot be imported", intent)
	}

	op := Operation{
		Isolation: isolation, paused: true, Destroys: isolation == Exclusive,
		Intend: func() (events.Event, error) { return translator{i.copy.Store}.translate(e, intent) },
	}
	_, err = i.runner.Execute(op)
	if alreadyApplied(intent, fault.CodeOf(err)) {
		return true, nil
	}
	return false, err
}

// alreadyApplied reports whether an error code means that an intent's effect is already present. That happens when a
// journal is imported over its own result.
func alreadyApplied(intent events.Event, code fault.Code) bool {
	switch intent.(type) {
	case events.ImageCreated, events.ImageCloned, events.ImageLinked, events.ImageRenamed,
		events.SnapshotsCreated, events.SnapshotRenamed:
		return code == fault.Exists
	case events.ImageRemoved, events.ImageUnlinked, events.MetadataRemoved, events.SnapshotRemoved:
		return code == fault.NotFound
	case events.SnapshotProtected:
		return code == fault.Busy
	case events.SnapshotUnprotected, events.ImageFlattened, events.SnapshotLimitChanged:
		return code == fault.Usage
	}
	return false
}

// isolationOf returns the isolation of the operation for an intent, or zero if the intent cannot be imported.
func isolationOf(intent events.Event) Isolation {
	switch intent.(type) {
	case events.ImageResized, events.ImageRemoved, events.FeatureChanged, events.SnapshotRolledBack:
		return Exclusive
	case events.SnapshotsCreated:
		return Ordered
	case events.ImageCreated, events.ImageCloned, events.ImageRenamed, events.ImageLinked, events.ImageUnlinked,
		events.ImageFlattened, events.MetadataSet, events.MetadataRemoved, events.SnapshotRemoved,
		events.SnapshotRenamed, events.SnapshotProtected, events.SnapshotUnprotected, events.SnapshotLimitChanged:
		return Shared
	}
	return 0
}

// translator adapts imported intents to a store.
type translator struct{ store *store.Store }

// translate replaces the image and snapshot IDs in an intent of another journal by the ones of this store.
func (t translator) translate(e api.ImportEntry, intent events.Event) (events.Event, error) {
	switch f := intent.(type) {
	case events.ImageCreated:
		f.Image = t.store.NewImageID()
		return f, errors.Join(api.CheckImage(f.Name, f.Size, f.ObjectSize), CheckImageLimit(t.store))
	case events.SnapshotsCreated:
		return t.translateSnapshotsCreated(e, f)
	}

	image, err := FindImage(t.store, e.Image)
	if err != nil {
		return nil, t.orAlreadyRenamed(err, intent)
	}
	if resized, ok := intent.(events.ImageResized); ok {
		if err := api.CheckImageSize(resized.Size); err != nil {
			return nil, err
		}
	}
	if translated := translateImageIntent(image, e.Image, intent); translated != nil {
		return translated, nil
	}

	snapshot, err := FindSnapshot(image, e.Snapshot)
	if err != nil {
		if renamed, ok := intent.(events.SnapshotRenamed); ok {
			if _, exists := image.Snapshot(renamed.Name); exists {
				return nil, fault.New(fault.Exists, "snapshot %q was renamed to %q already", e.Snapshot, renamed.Name)
			}
		}
		return nil, err
	}
	return t.translateSnapshotIntent(image, snapshot, intent)
}

// orAlreadyRenamed turns the error for a missing image into [fault.Exists] if intent is a rename that was already done.
func (t translator) orAlreadyRenamed(err error, intent events.Event) error {
	if renamed, ok := intent.(events.ImageRenamed); ok {
		if _, exists := t.store.Lookup(renamed.To); exists {
			return fault.New(fault.Exists, "it was renamed to %q already: %w", renamed.To, err)
		}
	}
	return err
}

// translateSnapshotsCreated translates a snapshot of one or more images.
func (t translator) translateSnapshotsCreated(e api.ImportEntry, f events.SnapshotsCreated) (events.Event, error) {
	if len(e.Images) != len(f.Images) || len(e.Images) == 0 {
		return nil, fault.New(fault.Corrupt, "a snapshot event has %d image IDs but %d image names", len(f.Images), len(e.Images))
	}
	f.First = t.store.NextSnapshotID()
	f.Images = nil
	for _, name := range e.Images {
		image, err := FindImage(t.store, name)
		if err != nil {
			return nil, err
		}
		f.Images = append(f.Images, image.ID())
	}
	return f, CheckName(f.Name)
}

// translateImageIntent returns an imported intent with the image ID of this directory in place of the other journal's
// ID. image is the image that was found here under name. The result is nil if the intent refers to a snapshot, which
// the caller must translate separately.
func translateImageIntent(image *store.Image, name string, intent events.Event) events.Event {
	switch f := intent.(type) {
	case events.ImageResized, events.ImageRemoved, events.ImageLinked, events.ImageUnlinked:
		return events.About(f, func(events.ImageID) events.ImageID { return image.ID() })
	case events.ImageRenamed:
		f.Image = image.ID()
		f.From = name
		return f
	case events.ImageFlattened:
		f.Image = image.ID()
		return f
	case events.FeatureChanged:
		f.Image = image.ID()
		return f
	case events.MetadataSet:
		f.Image = image.ID()
		return f
	case events.MetadataRemoved:
		f.Image = image.ID()
		return f
	case events.SnapshotLimitChanged:
		f.Image = image.ID()
		return f
	}
	return nil
}

// translateSnapshotIntent returns an imported intent that refers to a snapshot, with the IDs of the given image and
// snapshot in place of the other journal's IDs. A clone also gets a new image ID.
func (t translator) translateSnapshotIntent(image *store.Image, snapshot *store.Snapshot, intent events.Event) (events.Event, error) {
	switch f := intent.(type) {
	case events.ImageCloned:
		f.Image = t.store.NewImageID()
		f.Parent, f.Snapshot = image.ID(), snapshot.ID()
		return f, errors.Join(CheckName(f.Name), CheckImageLimit(t.store))
	case events.SnapshotRemoved:
		f.Image, f.Snapshot = image.ID(), snapshot.ID()
		return f, nil
	case events.SnapshotRenamed:
		f.Image, f.Snapshot = image.ID(), snapshot.ID()
		return f, nil
	case events.SnapshotProtected:
		f.Image, f.Snapshot = image.ID(), snapshot.ID()
		return f, nil
	case events.SnapshotUnprotected:
		f.Image, f.Snapshot = image.ID(), snapshot.ID()
		return f, nil
	case events.SnapshotRolledBack:
		f.Image, f.Snapshot = image.ID(), snapshot.ID()
		return f, nil
	}
	return nil, fault.New(fault.Usage, "an event of type %T cannot be imported", intent)
}
