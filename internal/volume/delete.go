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
	"tidemark/internal/proto/volumeimage"
)

// Delete deletes a volume, unless it is in use. One that does not exist is no error.
//
// The snapshots that schedules and backups have taken go with it. Its image stays under another name for as long as it
// has other snapshots, and its directory for as long as that has anything else. While a backup reads it together with
// images that stay, the volume is gone, but the error is busy: repeat the call to free its space.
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
		if owns { // the directory goes back to the deleted volumes of this name
			if err := d.setOwnership(ctx, inState(image, deleted), true); err != nil {
				return err
			}
		}
		return d.tidy(ctx, cleanup{selects: leftovers, schedule: owns, history: owns})
	})
	return fault.Ignore(fault.NotFound, err)
}

// markDeleted renames the volume's image, which commits its deletion.
func (v found) markDeleted(ctx context.Context) error {
	if err := v.requireUnused(ctx, v.image.Image); err != nil {
		return err
	}
	name := v.image.Image + deletedInfix + strconv.Itoa(int(v.image.ID))
	from := handle(v.image)
	if len(v.image.Names) > 1 { // a UUID stands for the oldest name
		from = v.image.Image
	}
	if err := v.dir.rename(ctx, from, name); err != nil {
		// The failure does not count if another call has given the image that name already.
		if now, _ := v.dir.find(ctx, name); now.image.ID != v.image.ID {
			return err
		}
	}

	// A client may have opened the image before the rename, which is then undone. From now on none finds it.
	err := v.requireUnused(ctx, name)
	if fault.CodeOf(err) == fault.Busy {
		err = errors.Join(err, v.dir.rename(ctx, name, v.image.Image))
	}
	return err
}

// requireUnused refuses a volume that a client has open, even one that is away. name is its image's current name.
func (v found) requireUnused(ctx context.Context, name string) error {
	sessions, err := api.SessionList.Call(ctx, v.dir, api.Nothing{})
	for _, s := range sessions {
		if s.Image == name || slices.Contains(v.image.Names, s.Image) {
			return fault.New(fault.Busy, "volume %s is in use by %s: see `tidemark client list %s`", v.ID, s.Client, v.dir.name)
		}
	}
	return err
}

// DeleteSnapshot deletes a snapshot. One that does not exist is no error. A deleted volume's last snapshot takes the rest
// of the volume with it. An id that fits snapshots of two times is refused: the caller may hold it for either, and a
// repeated call would delete both.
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

		// The ownership is read first, because the site removes a deleted volume's image with its last snapshot.
		c := cleanup{selects: inState(image, deleted)}
		if c.history, err = d.ownedBy(ctx, c.selects); err != nil {
			return err
		}
		for _, snapshot := range slices.Backward(all) { // so that the id never passes to a deleted volume
			if err := d.removeSnapshot(ctx, handle(snapshot.of.image), snapshot.uuid); err != nil {
				return err
			}
		}
		return d.tidy(ctx, c)
	})
	return fault.Ignore(fault.NotFound, err)
}

// FinishDeletions frees the images that interrupted deletions have left in a pool, for a driver whose caller does not
// repeat them. It removes no history and no schedule.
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

// removeLeftovers removes drafts or deleted volumes, and the schedule and the history only if one of them owns those.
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

// tryTidy is one attempt of [directory.tidy].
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

	// A backup must not fail if it also reads images that stay. A backup of nothing but what goes may fail.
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

	// The directory stays for an image, for a schedule of its own that was not removed, or for a replica.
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

// hasVolume reports whether the directory has a volume or the draft of one, besides the images that are going. A
// volume whose image was renamed counts.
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

// removeUnusedSchedule removes the volumes' schedule if no volume stays. It then looks again, and restores the schedule
// for a volume that was being created meanwhile. A creation makes its draft before it looks at the schedule, so either
// this call or the creation sets the schedule.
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

// discard removes the automatic snapshots of an image, and the image if it has no others. gone reports whether it has
// removed the image. It refuses if that would make a backup among the spared jobs fail.
func (d directory) discard(ctx context.Context, listed api.Image, schedules []api.Schedule, spared []api.Job) (gone bool, _ error) {
	image := listed.Image // not its UUID: an image that has been renamed since is wanted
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

// endCloning removes the snapshot that was taken for a draft. If the image is still a copy on its way, it cancels the job,
// which then removes the image, and returns not_ready to wait for that.
func (d directory) endCloning(ctx context.Context, image string) error {
	draft := image
	if i := strings.LastIndex(image, copyInfix); i > strings.LastIndex(image, newInfix) { // a copy is named after its draft
		draft = image[:i]
	}
	metadata, err := d.metadata(ctx, image)
	if err != nil {
		return err
	}
	if err := NewSite(d.nc).removeWorkSnapshot(ctx, metadata[keySource], workSnapshotFor(d.name, draft)); err != nil {
		return err
	}
	if draft == image { // no copy is on its way
		return nil
	}

	err = api.JobControl.Do(ctx, d, api.JobVerbRequest{JobRequest: api.JobRequest{Image: draft}, Verb: events.JobCancel})
	jobHasEnded := fault.CodeOf(err) == fault.NotFound || fault.CodeOf(err) == fault.Busy
	if err != nil && !jobHasEnded {
		return err
	}
	return fault.New(fault.NotReady, "the copy into %s has not ended yet", d.name.Join(draft))
}

// isAutomatic reports whether a snapshot goes with its volume.
func isAutomatic(s api.Snapshot, schedules []api.Schedule) bool {
	if s.Protected {
		return false
	}
	isTreeSchedule := func(name string) bool {
		return slices.ContainsFunc(schedules, func(one api.Schedule) bool { return one.Name == name && one.Tree != "" })
	}
	return volumeimage.IsAutomatic(s.Snapshot, s.Group, isTreeSchedule)
}

// removeIfEmpty removes the directory, unless it has a mark, a retention, or a history that is to stay. The site itself
// refuses if it has an image.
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
