package journal

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
)

// exportSnapshots removes the snapshots of `image export` commands that have stopped sending [api.SnapKeep], as killed
// ones have. It has a timer only while there is such a snapshot.
type exportSnapshots struct {
	store      *store.Store
	operations *ops.Runner
	timeout    time.Duration         // Timeouts.ExportSilence
	replaced   func() (may, is bool) // as for the scheduler: a removal would then make a resync necessary
	sweeping   sync.WaitGroup

	mu      sync.Mutex
	heard   map[string]time.Time // by the name of the snapshot
	timer   *time.Timer          // nil unless a sweep is to come
	stopped bool
}

// start begins to watch the temporary snapshots of `image export` commands that an earlier opening has left. Those
// commands may still be running, so each snapshot gets the whole timeout before it is removed. The returned function
// stops the watching, and waits for any removal that is under way.
func (e *exportSnapshots) start(context.Context) (stop func()) {
	for _, s := range e.find() {
		e.hear(s.name)
	}
	return func() {
		e.mu.Lock()
		e.stopped = true
		if e.timer != nil {
			e.timer.Stop()
		}
		e.mu.Unlock()
		e.sweeping.Wait()
	}
}

// keep serves [api.SnapKeep].
func (e *exportSnapshots) keep(_ context.Context, r api.SnapRequest) (api.Nothing, error) {
	if !api.IsExportSnapshot(r.Snapshot) {
		return api.Nothing{}, fault.New(fault.Usage, "%.100q is not the snapshot of an export", r.Snapshot)
	}
	e.hear(r.Snapshot)
	return api.Nothing{}, nil
}

// hear records that the export of a snapshot is still running.
func (e *exportSnapshots) hear(name string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	// The limit bounds the map. If a name is left out, the next sweep finds its snapshot and starts its timeout.
	if len(e.heard) < events.SnapshotsMax {
		e.heard[name] = time.Now()
	}
	e.sweepLater()
}

// sweepLater schedules a sweep, unless one is to come already. The caller holds mu.
func (e *exportSnapshots) sweepLater() {
	if e.timer == nil && !e.stopped {
		e.timer = time.AfterFunc(e.timeout/4, e.sweep)
	}
}

// exportSnapshot is a snapshot that an export has taken.
type exportSnapshot struct {
	name    string
	removal events.SnapshotRemoved
}

// find returns the snapshots of exports that the directory's images have.
func (e *exportSnapshots) find() (found []exportSnapshot) {
	for _, info := range e.store.Images() {
		image, ok := e.store.Image(info.ID)
		if !ok {
			continue
		}
		for _, s := range image.Bases() {
			if name := s.Name(); api.IsExportSnapshot(name) {
				found = append(found, exportSnapshot{name: name, removal: events.SnapshotRemoved{Image: info.ID, Snapshot: s.ID()}})
			}
		}
	}
	return found
}

// sweep removes the temporary snapshots of `image export` commands that have sent no sign of activity within the
// timeout. It removes nothing while this primary may have been replaced, because a new entry would then make a resync
// necessary. It schedules the next sweep if any export is still known.
func (e *exportSnapshots) sweep() {
	e.mu.Lock()
	if e.stopped {
		e.mu.Unlock()
		return
	}
	e.sweeping.Add(1)
	defer e.sweeping.Done()
	e.mu.Unlock()

	found := e.find()
	for _, s := range e.abandoned(found) {
		intend := func() (events.Event, error) {
			mayBeReplaced, isReplaced := e.replaced()
			if mayBeReplaced || isReplaced || !slices.Contains(e.find(), s) { // it may have been renamed meanwhile
				return nil, fault.New(fault.Busy, "the snapshot stays")
			}
			return s.removal, nil
		}
		// The removal fails if the snapshot is protected or open. The next sweep then tries again.
		_, _ = e.operations.Run(e.operations.Context(), ops.Operation{Isolation: ops.Shared, Frees: true, Intend: intend})
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	e.timer = nil
	if len(e.heard) > 0 {
		e.sweepLater()
	}
}

// abandoned returns the snapshots in found whose `image export` commands have not been heard from within the timeout.
// For a snapshot that is seen for the first time, the timeout starts now. abandoned also forgets the silent commands
// whose snapshots do not exist.
func (e *exportSnapshots) abandoned(found []exportSnapshot) (silent []exportSnapshot) {
	e.mu.Lock()
	defer e.mu.Unlock()
	exists := map[string]bool{}
	for _, s := range found {
		exists[s.name] = true
		if at, known := e.heard[s.name]; !known {
			e.heard[s.name] = time.Now()
		} else if time.Since(at) > e.timeout {
			silent = append(silent, s)
		}
	}
	maps.DeleteFunc(e.heard, func(name string, at time.Time) bool { return !exists[name] && time.Since(at) > e.timeout })
	return silent
}
