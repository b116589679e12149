package ops

import (
	"context"
	"errors"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/volumeimage"
	"tidemark/internal/store"
)

// errNothingToFree is for an image that is gone, or must stay.
var errNothingToFree = errors.New("there is nothing to free")

// deletedVolumeOf checks whether an intent removes a snapshot of a deleted volume, which is an image that a storage
// driver has deleted but that remains because it has snapshots. If so, it returns the image's ID, so that the caller
// can try to remove the image too. Otherwise it returns zero. The temporary snapshot of an export does not count,
// because reading an image must not cause its removal.
func deletedVolumeOf(st *store.Store, intent events.Event) events.ImageID {
	e, ok := intent.(events.SnapshotRemoved)
	if !ok {
		return 0
	}
	image, ok := st.Image(e.Image)
	if !ok || !volumeimage.IsDeleted(image.Names(), image.Metadata()) {
		return 0
	}
	isOfExport := func(s store.SnapshotInfo) bool { return s.ID == e.Snapshot && api.IsExportSnapshot(s.Name) }
	if slices.ContainsFunc(image.Snapshots(), isOfExport) {
		return 0
	}
	return e.Image
}

// freeDeletedVolume removes the image of a volume that a storage driver has deleted, together with its automatic
// snapshots, unless it still has a snapshot to keep. The owner does this itself, because no driver learns when an
// operator removes the last such snapshot. Each step is decided under the operation lock, so an image that is renamed
// meanwhile stays.
func (r *Runner) freeDeletedVolume(ctx context.Context, id events.ImageID) {
	intend := func() (events.Event, error) { return r.nextRemoval(id) }
	var err error
	for err == nil { // until nextRemoval returns errNothingToFree, or a step fails
		_, err = intend() // first without the lock: an image that stays should pause no writer
		if err == nil {
			_, err = r.run(ctx, Operation{Isolation: Exclusive, Destroys: true, Frees: true, Intend: intend})
		}
	}
	if !errors.Is(err, errNothingToFree) && ctx.Err() == nil {
		r.copy.Dir.Log.Warn("the image of a deleted volume cannot be removed yet", "image", imageName(r.copy.Store, id), "error", err)
	}
}

// nextRemoval returns the next step in removing the image of a volume that a storage driver has deleted: the removal of
// an automatic snapshot, or finally of the image. It returns errNothingToFree if the image is gone or is no deleted
// volume, or if one of its snapshots must stay.
func (r *Runner) nextRemoval(id events.ImageID) (events.Event, error) {
	image, ok := r.copy.Store.Image(id)
	if !ok || !volumeimage.IsDeleted(image.Names(), image.Metadata()) {
		return nil, errNothingToFree
	}

	schedules := r.copy.Store.Schedules()
	ofTree := func(name string) bool {
		one, _ := schedules.Find(name)
		return one.Tree != ""
	}
	var next events.Event = events.ImageRemoved{Image: id}
	for _, s := range image.Snapshots() {
		// An automatic snapshot that is in use stays for now. Its later removal leads to this check again.
		if s.Protected || !volumeimage.IsAutomatic(s.Name, s.Group, ofTree) || r.inUse(s.Position) != nil {
			return nil, errNothingToFree
		}
		next = events.SnapshotRemoved{Image: id, Snapshot: s.ID}
	}
	if r.hooks.Allow == nil {
		return next, nil
	}
	// Check the image's removal before each step, because a driver takes back the deletion of a volume that is in use.
	return next, r.hooks.Allow(events.ImageRemoved{Image: id})
}

// removesVolume reports whether an intent removes the image of a storage driver's volume, although the driver has not
// deleted that volume.
func removesVolume(st *store.Store, intent events.Event) bool {
	e, ok := intent.(events.ImageRemoved)
	if !ok {
		return false
	}
	image, ok := st.Image(e.Image)
	return ok && volumeimage.IsPresent(image.Name(), image.Metadata())
}

// copiesVolume reports whether a request sets a storage driver's volume record, a metadata key, on an image that no
// driver has made. A restore from a backup or from the trash does that. Such an image would be mistaken for a volume of
// release 0.3.0. Those volumes count as owning their directory, so deleting one may remove the directory's history.
func copiesVolume(st *store.Store, r api.MetadataRequest) bool {
	if r.Key != volumeimage.KeyRecord || !volumeimage.IsDriversRecord(r.Value) {
		return false
	}
	image, ok := st.Lookup(r.Image)
	if !ok || strings.Contains(image.Name(), volumeimage.DraftInfix) { // a driver has made the draft
		return false
	}
	return !volumeimage.IsDriversRecord(image.Metadata()[r.Key])
}

// disownVolumes marks the remaining volumes of storage drivers, including unfinished ones, as not owning the directory.
// It is called after the image of a volume was removed without its driver. Deleting a volume that owns its directory
// may remove the directory's history, from which the removed image could still be restored.
func (r *Runner) disownVolumes(ctx context.Context) {
	for _, info := range r.copy.Store.Images() {
		image, ok := r.copy.Store.Image(info.ID)
		if !ok || !volumeimage.OwnsDirectory(r.copy.Store.Identity().ImageUUID(info.ID), image.Metadata()) {
			continue
		}
		_, err := r.run(ctx, Operation{Isolation: Shared, Frees: true, Intend: func() (events.Event, error) {
			return events.MetadataSet{Image: info.ID, Key: volumeimage.KeyOwnsDirectory, Value: volumeimage.Disowned}, nil
		}})
		if err != nil && ctx.Err() == nil {
			r.copy.Dir.Log.Warn("deleting this volume may remove the history of a removed one", "image", info.Name, "error", err)
		}
	}
}
