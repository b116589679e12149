package volume

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/volumeimage"
)

// Delete deletes a volume, unless it is in use. It is no error if the volume does not exist.
//
// The snapshots that schedules and backups have taken are deleted with the volume. If the volume has other snapshots,
// its image stays under another name until they are deleted too. The directory stays as long as it contains anything
// else.
//
// A running backup may be reading the volume together with images that stay. Delete then deletes the volume but keeps
// its data, and fails with busy. Repeat the call later to free the space.
func (s *Site) Delete(ctx context.Context, id ID) error {
	err := s.inDirectory(ctx, id, func(d directory, image string) error {
		if err := d.requirePrimary(); err != nil {
			return err
		}
		leftovers := inState(image, creating, deleted)
		v, err := d.find(ctx, image)
		if fault.CodeOf(err) == fault.NotFound { // an unfinished creation or deletion may still have left images
			if err := d.requireComplete(ctx); err != nil {
				return err
			}
			return d.removeLeftovers(ctx, leftovers)
		}
		if err != nil {
			return err
		}

		owns := ownsDirectory(v.image, v.metadata)
		if err := v.markDeleted(ctx); err != nil {
			return err
		}
		// The deletion of an image that owns its directory may also remove the directory's history and schedule. Deleted
		// volumes of this name that stay for their snapshots inherit that ownership.
		if owns {
			if err := d.setOwnership(ctx, inState(image, deleted), true); err != nil {
				return err
			}
		}
		return d.tidy(ctx, cleanup{selects: leftovers, schedule: owns, history: owns})
	})
	return fault.Ignore(fault.NotFound, err)
}

// markDeleted commits the deletion of a volume, by renaming its image to a name that marks it as deleted. It fails with
// busy if a client has the volume open.
func (v found) markDeleted(ctx context.Context) error {
	if err := v.requireUnused(ctx, v.image.Image); err != nil {
		return err
	}
	name := v.image.Image + deletedInfix + strconv.Itoa(int(v.image.ID))
	from := handle(v.image)
	if len(v.image.Names) > 1 { // a rename by UUID would change the image's oldest name, which may not be the volume's
		from = v.image.Image
	}
	if err := v.dir.rename(ctx, from, name); err != nil {
		// The failure does not count if another call has given the image that name already.
		if now, _ := v.dir.find(ctx, name); now.image.ID != v.image.ID {
			return err
		}
	}

	// No client can find the image any more, but one may have opened it just before the rename. In that case, the rename
	// is undone.
	err := v.requireUnused(ctx, name)
	if fault.CodeOf(err) == fault.Busy {
		err = errors.Join(err, v.dir.rename(ctx, name, v.image.Image))
	}
	return err
}

// requireUnused fails with busy if a client has the volume open, even a client that is disconnected at the moment. name
// is the current name of the volume's image, which may have been renamed since v was looked up.
func (v found) requireUnused(ctx context.Context, name string) error {
	sessions, err := api.SessionList.Call(ctx, v.dir, api.Nothing{})
	for _, s := range sessions {
		if s.Image == name || slices.Contains(v.image.Names, s.Image) {
			return fault.New(fault.Busy, "volume %s is in use by %s: see `%s`", v.ID, s.Client, hints.Command("client", "list", v.dir.name.String()))
		}
	}
	return err
}

// DeleteSnapshot deletes a snapshot. It is no error if the snapshot does not exist. With the last snapshot of a deleted
// volume, the rest of that volume is removed too.
//
// A volume and deleted volumes of the same name can have snapshots with the same id. If those snapshots were taken at
// different times, DeleteSnapshot refuses: it cannot tell which one the caller means, and a repeated call would delete
// both.
func (s *Site) DeleteSnapshot(ctx context.Context, id SnapshotID) error {
	volume, name := id.split()
	err := s.inDirectory(ctx, volume, func(d directory, image string) error {
		if err := d.requirePrimary(); err != nil {
			return err
		}
		all, err := d.findSnapshots(ctx, image, name)
		if err := fault.Ignore(fault.NotFound, err); err != nil {
			return err
		}
		ofOtherTime := func(other foundSnapshot) bool { return other.position != all[0].position }
		if i := slices.IndexFunc(all, ofOtherTime); i >= 0 {
			return fault.New(fault.Busy, "%s and %s have the same id: give the one that is to stay another name, with `tidemark snap rename`",
				all[0].fullName(), all[i].fullName())
		}

		// The directory's history may be removed only if a deleted volume of this name owns the directory. The image's
		// metadata say so. They are read first, because the site removes a deleted volume's image with its last snapshot.
		c := cleanup{selects: inState(image, deleted)}
		if c.history, err = d.ownedBy(ctx, c.selects); err != nil {
			return err
		}
		// The id refers to all[0]. That snapshot is removed last, so that the id never comes to refer to another one.
		for _, snapshot := range slices.Backward(all) {
			if err := d.removeSnapshot(ctx, handle(snapshot.of.image), snapshot.uuid); err != nil {
				return err
			}
		}
		return d.tidy(ctx, c)
	})
	return fault.Ignore(fault.NotFound, err)
}

// FinishDeletions frees the images that interrupted deletions of volumes have left in a pool. It is for a driver whose
// caller does not repeat a failed deletion. It never removes a directory's history or its snapshot schedule.
func (s *Site) FinishDeletions(ctx context.Context, pool string) error {
	_, err := gather(ctx, s.nc, pool, func(d directory) (none []api.Nothing, _ error) {
		if !d.primary {
			return none, nil
		}
		selects := inState(ownImage, deleted)
		images, err := d.images(ctx)
		if !slices.ContainsFunc(images, func(image api.Image) bool { return selects(image.Image) }) {
			return none, err
		}
		return none, d.tidy(ctx, cleanup{selects: selects})
	})
	return err
}

// cleanup says what [directory.tidy] may remove.
type cleanup struct {
	selects  func(image string) bool // only drafts and deleted volumes
	schedule bool                    // the volumes' schedule, if no volume stays
	history  bool                    // an empty directory even if it has a history, or a replica with its trash
}

// removeLeftovers removes the images that selects accepts, which must be unfinished or deleted volumes. The directory's
// snapshot schedule and history may be removed too, but only if one of those images owns them (see [ownsDirectory]).
func (d directory) removeLeftovers(ctx context.Context, selects func(image string) bool) error {
	owned, err := d.ownedBy(ctx, selects)
	if err != nil {
		return err
	}
	return d.tidy(ctx, cleanup{selects: selects, schedule: owned, history: owned})
}

// tidy removes the selected images unless they have snapshots to keep, and then what the directory no longer needs.
func (d directory) tidy(ctx context.Context, c cleanup) error {
	_, err := repeat(ctx, func() (none api.Nothing, _ error) { return none, d.tryTidy(ctx, c) })
	return err
}

// tryTidy makes one attempt to clean up a directory of volumes. It removes the images that c selects, which are
// unfinished or deleted volumes, unless they have snapshots that must be kept. It also removes the volumes' snapshot
// schedule if c permits that and no volume stays, and finally the directory itself if nothing needs it.
func (d directory) tryTidy(ctx context.Context, c cleanup) error {
	images, err := d.images(ctx)
	if err != nil {
		return err
	}
	status, err := d.status(ctx)
	if err != nil {
		return err
	}
	schedules := status.Schedules

	// If some images stay, a running backup may be reading them too, so its snapshots must not be removed. If all images
	// are removed, the backup may fail.
	var spared []api.Job
	if slices.ContainsFunc(images, func(image api.Image) bool { return !c.selects(image.Image) }) {
		spared = status.Jobs
	}

	// The schedule goes first, or it could take another snapshot.
	if i := slices.IndexFunc(schedules, isOwnSchedule); i >= 0 && c.schedule {
		if err := d.removeUnusedSchedule(ctx, schedules[i], c.selects); err != nil {
			return err
		}
	}

	kept := len(images)
	for _, image := range images {
		if !c.selects(image.Image) {
			continue
		}
		gone, err := d.discard(ctx, image, schedules, spared)
		if gone || fault.CodeOf(err) == fault.NotFound {
			kept--
		} else if err != nil {
			return err
		}
	}

	// The directory stays if it still has an image, or a schedule that is not inherited from a tree of directories. If it
	// has a replica, it stays unless its history may be removed.
	keepsDirectory := func(s api.Schedule) bool {
		removed := isOwnSchedule(s) && c.schedule
		return s.Tree == "" && !removed
	}
	if kept > 0 || slices.ContainsFunc(schedules, keepsDirectory) {
		return nil
	}
	if len(status.Replicas) > 0 && !c.history {
		return nil
	}
	return d.removeIfEmpty(ctx, c.history)
}

// hasVolume reports whether the directory has a volume, either complete or still being created. It ignores deleted
// volumes, and the images for which going returns true. A volume counts even if its image was renamed.
func (d directory) hasVolume(ctx context.Context, going func(image string) bool) (bool, error) {
	images, err := d.images(ctx)
	for _, image := range images {
		_, state := stateOf(image.Image)
		if state == deleted || going(image.Image) || image.ConflictOf != "" {
			continue
		}
		if state == creating {
			return true, nil
		}
		if _, err := d.describe(ctx, image); fault.CodeOf(err) != fault.NotFound { // not_found means that it is no volume
			return true, err
		}
	}
	return false, err
}

// removeUnusedSchedule removes the snapshot schedule s if the directory has no volume besides the images for which
// going returns true.
//
// A volume may be created concurrently, so removeUnusedSchedule checks again afterwards, and restores the schedule if
// it finds a volume. A creation makes its image before it reads the schedule. So either the second check sees the new
// image, or the creation sees that the schedule is missing and sets it.
func (d directory) removeUnusedSchedule(ctx context.Context, s api.Schedule, going func(image string) bool) error {
	if used, err := d.hasVolume(ctx, going); err != nil || used {
		return err
	}
	if err := fault.Ignore(fault.NotFound, api.ScheduleRemove.Do(ctx, d, api.ScheduleRequest{Name: s.Name})); err != nil {
		return err
	}
	if used, err := d.hasVolume(ctx, going); err != nil || !used {
		return err
	}
	return d.setSchedule(ctx, s.ScheduleSettings)
}

// discard removes the automatic snapshots of an unfinished or deleted volume, such as those of schedules and backups.
// If no other snapshot remains, it removes the image too, and reports that in gone. spared lists the jobs that must not
// fail: discard fails with busy rather than remove a snapshot that a backup among them is reading.
func (d directory) discard(ctx context.Context, listed api.Image, schedules []api.Schedule, spared []api.Job) (gone bool, _ error) {
	image := listed.Image // by name and not by UUID, because an image that was renamed since the listing must be kept
	if isDraftName(image) {
		if err := d.endCloning(ctx, image); err != nil {
			return false, err
		}
	} else {
		metadata, err := d.metadata(ctx, image)
		if err != nil {
			return false, err
		}
		if metadata[keyRecord] == "" { // an image that is no volume is never removed
			return false, nil
		}
	}

	snapshots, err := d.snapshots(ctx, image)
	if err != nil {
		return false, err
	}
	keepsSnapshots := false
	for _, s := range snapshots {
		if !isAutomatic(s, schedules) || len(listed.Names) > 1 {
			keepsSnapshots = true
			continue
		}
		for _, job := range spared {
			readsSnapshot := job.Type == events.JobBackup && job.Backup != nil && job.Backup.Position == s.Position
			if readsSnapshot {
				return false, fault.New(fault.Busy, "%s stays until backup %s has read it: repeat the request then", d.name.Join(image), job.ID)
			}
		}
		if err := d.removeSnapshot(ctx, image, s.Snapshot); err != nil {
			return false, err
		}
	}
	if keepsSnapshots {
		return false, nil
	}
	err = api.ImageRemove.Do(ctx, d, api.ImageRequest{Image: image})
	return err == nil, err
}

// endCloning stops the cloning into the image of an unfinished volume (a draft), so that the image can be removed. It
// removes the temporary snapshot that was taken of the source volume. If the site is still copying the source into the
// image, endCloning cancels that job and returns not_ready. The cancelled job removes the image, and the error makes
// the caller wait for that.
func (d directory) endCloning(ctx context.Context, image string) error {
	draft := image
	// While the site copies the source, the image has the draft's name with copyInfix and a suffix appended.
	if i := strings.LastIndex(image, copyInfix); i > strings.LastIndex(image, newInfix) {
		draft = image[:i]
	}
	metadata, err := d.metadata(ctx, image)
	if err != nil {
		return err
	}
	if err := NewSite(d.nc).removeWorkSnapshot(ctx, metadata[keySource], workSnapshotFor(d.name, draft)); err != nil {
		return err
	}
	if draft == image { // the site is not copying into this image
		return nil
	}

	err = api.JobControl.Do(ctx, d, api.JobVerbRequest{Image: draft, Verb: events.JobCancel})
	jobHasEnded := fault.CodeOf(err) == fault.NotFound || fault.CodeOf(err) == fault.Busy
	if err != nil && !jobHasEnded {
		return err
	}
	return fault.New(fault.NotReady, "the copy into %s has not ended yet", d.name.Join(draft))
}

// isAutomatic reports whether a snapshot was taken automatically, such as by a schedule or a backup, and is therefore
// deleted with its volume. A protected snapshot never counts as automatic.
func isAutomatic(s api.Snapshot, schedules []api.Schedule) bool {
	if s.Protected {
		return false
	}
	isTreeSchedule := func(name string) bool {
		return slices.ContainsFunc(schedules, func(one api.Schedule) bool { return one.Name == name && one.Tree != "" })
	}
	return volumeimage.IsAutomatic(s.Snapshot, s.Group, isTreeSchedule)
}

// removeIfEmpty removes the directory unless its past is still wanted. The directory stays if it is set to retain its
// past, if a moment of its history is marked, or if it keeps a history and withHistory is false. removeIfEmpty does not
// check for images first, because the site refuses to remove a directory that has any.
func (d directory) removeIfEmpty(ctx context.Context, withHistory bool) error {
	if d.retains {
		return nil
	}
	history, err := api.PastInfo.Call(ctx, d, api.Nothing{})
	if err != nil {
		return err
	}
	historyStays := history.KeepSeconds > 0 && !withHistory
	if len(history.Marks) > 0 || historyStays {
		return nil
	}

	err = api.DirectoryRemove.Do(ctx, policy(d.nc), api.Removal{DirectoryName: d.name})
	if fault.CodeOf(err) == fault.Busy {
		// The refusal does not count if another call has made a volume meanwhile, or has removed the directory.
		if images, listErr := d.images(ctx); listErr != nil || len(images) > 0 {
			return listErr
		}
	}
	return err
}
