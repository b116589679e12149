package volume

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// Delete deletes a volume, unless it is in use. One that does not exist is no error.
//
// The snapshots that schedules and backups have taken go with it. Its image stays under another name for as long as it
// has other snapshots, and its directory for as long as that has anything else. While a backup reads it together with
// images that stay, the volume is gone, but the error is busy: repeat the call to free its space.
func (s *Site) Delete(ctx context.Context, id ID) error {
	return unless(fault.NotFound, s.inDirectory(ctx, id, func(d directory, image string) error {
		if err := d.requirePrimary(); err != nil {
			return err
		}
		v, err := d.find(ctx, image)
		if err == nil {
			err = v.markDeleted(ctx)
		}
		if err := unless(fault.NotFound, err); err != nil {
			return err
		}
		return d.tidy(ctx, func(name string) bool {
			base, state := stateOf(name)
			return base == image && state != present
		})
	}))
}

// markDeleted renames the volume's image, which commits its deletion.
func (v found) markDeleted(ctx context.Context) error {
	if err := v.requireUnused(ctx, v.image.Image); err != nil {
		return err
	}
	name := v.image.Image + deletedInfix + strconv.Itoa(int(v.image.ID))
	if err := v.dir.rename(ctx, v.image.Image, name); err != nil {
		return err
	}
	// A client may have opened it in between. From now on none finds it.
	err := v.requireUnused(ctx, name)
	if fault.CodeOf(err) == fault.Busy {
		err = errors.Join(err, v.dir.rename(ctx, name, v.image.Image))
	}
	return err
}

// requireUnused refuses a volume that a client has open, even one that is away. name is its image's current name.
func (v found) requireUnused(ctx context.Context, name string) error {
	sessions, err := call[[]api.Session](ctx, v.dir, api.SessionList, api.Nothing{})
	for _, s := range sessions {
		if s.Image == name || slices.Contains(v.image.Names, s.Image) {
			return fault.New(fault.Busy, "volume %s is in use by %s: see `tidemark client list %s`", v.ID, s.Client, v.dir.name)
		}
	}
	return err
}

// DeleteSnapshot deletes a snapshot. One that does not exist is no error. A deleted volume's last snapshot takes the rest
// of the volume with it.
func (s *Site) DeleteSnapshot(ctx context.Context, id SnapshotID) error {
	volume, name := id.split()
	return unless(fault.NotFound, s.inDirectory(ctx, volume, func(d directory, image string) error {
		if err := d.requirePrimary(); err != nil {
			return err
		}
		all, err := d.findSnapshots(ctx, image, name)
		if err := unless(fault.NotFound, err); err != nil {
			return err
		}
		for _, snapshot := range slices.Backward(all) { // so that the id never passes to a deleted volume
			// By the image's UUID, because the volume's deletion may rename it.
			if err := d.removeSnapshot(ctx, snapshot.of.image.UUID, name); err != nil {
				return err
			}
		}
		return d.tidyDeleted(ctx, image)
	}))
}

// Tidy does what is left of earlier deletions of a volume, such as one that was interrupted, or whose snapshots an operator
// has removed since. It changes no volume that exists or is being created.
func (s *Site) Tidy(ctx context.Context, id ID) error {
	return unless(fault.NotFound, s.inDirectory(ctx, id, func(d directory, image string) error {
		if !d.primary {
			return nil
		}
		return d.tidyDeleted(ctx, image)
	}))
}

func (d directory) tidyDeleted(ctx context.Context, image string) error {
	return d.tidy(ctx, func(name string) bool {
		base, state := stateOf(name)
		return base == image && state == deleted
	})
}

// tidy removes the selected images unless they have snapshots to keep, and then what the directory no longer needs. It
// must select only drafts and deleted volumes.
func (d directory) tidy(ctx context.Context, selects func(image string) bool) error {
	_, err := repeat(ctx, func() (none api.Nothing, _ error) { return none, d.tryTidy(ctx, selects) })
	return err
}

func (d directory) tryTidy(ctx context.Context, selects func(image string) bool) error {
	images, err := d.images(ctx)
	if err != nil {
		return err
	}
	status, err := d.status(ctx)
	if err != nil {
		return err
	}
	schedules := status.Schedules
	var spared []api.Job // a backup of nothing but what goes may fail
	if slices.ContainsFunc(images, func(image api.Image) bool { return !selects(image.Image) }) {
		spared = status.Jobs
	}
	// The schedule goes first, or it could take another snapshot.
	if i := slices.IndexFunc(schedules, isOwnSchedule); i >= 0 {
		if err := d.removeUnusedSchedule(ctx, schedules[i], selects); err != nil {
			return err
		}
	}
	kept := len(images)
	for _, image := range images {
		if selects(image.Image) {
			gone, err := d.discard(ctx, image.Image, schedules, spared)
			if gone || fault.CodeOf(err) == fault.NotFound {
				kept--
			} else if err != nil {
				return err
			}
		}
	}
	if kept > 0 || slices.ContainsFunc(schedules, func(s api.Schedule) bool { return s.Tree == "" && !isOwnSchedule(s) }) {
		return nil
	}
	return d.removeIfEmpty(ctx)
}

// hasVolume reports whether the directory has a volume or the draft of one, besides the images that are going.
func (d directory) hasVolume(ctx context.Context, going func(image string) bool) (bool, error) {
	images, err := d.images(ctx)
	for _, image := range images {
		base, state := stateOf(image.Image)
		if state == deleted || going(image.Image) || nameIn(d.name, base) == "" {
			continue
		}
		if state == creating {
			return true, nil
		}
		if _, err := d.describe(ctx, image); fault.CodeOf(err) != fault.NotFound {
			return true, err
		}
	}
	return false, err
}

// removeUnusedSchedule removes the volumes' schedule if no volume stays. It restores it for a volume that was being created
// meanwhile: that has its draft before it looks at the schedule, so one of the two sets it.
func (d directory) removeUnusedSchedule(ctx context.Context, s api.Schedule, going func(image string) bool) error {
	if used, err := d.hasVolume(ctx, going); err != nil || used {
		return err
	}
	if err := unless(fault.NotFound, d.do(ctx, api.ScheduleRemove, api.ScheduleRequest{Name: s.Name})); err != nil {
		return err
	}
	if used, err := d.hasVolume(ctx, going); err != nil || !used {
		return err
	}
	return d.setSchedule(ctx, s.ScheduleSettings)
}

// discard removes the automatic snapshots of an image, and the image if it has no others. It refuses if that would make
// a backup among the spared jobs fail.
func (d directory) discard(ctx context.Context, image string, schedules []api.Schedule, spared []api.Job) (gone bool, _ error) {
	if _, state := stateOf(image); state == creating {
		if err := d.endCloning(ctx, image); err != nil {
			return false, err
		}
	}
	snapshots, err := d.snapshots(ctx, image)
	if err != nil {
		return false, err
	}
	gone = true
	for _, s := range snapshots {
		if !isAutomatic(s, schedules) {
			gone = false
			continue
		}
		for _, job := range spared {
			if job.Type == events.JobBackup && job.Backup != nil && job.Backup.Position == s.Position {
				return false, fault.New(fault.Busy, "%s stays until backup %s has read it: repeat the request then", d.name.Join(image), job.ID)
			}
		}
		if err := d.removeSnapshot(ctx, image, s.Snapshot); err != nil {
			return false, err
		}
	}
	if !gone {
		return false, nil
	}
	err = d.do(ctx, api.ImageRemove, api.ImageRequest{Image: image})
	return err == nil, err
}

// endCloning removes the snapshot that was taken for a draft. If the image is still a copy on its way, it cancels the job,
// which then removes the image, and returns not_ready to wait for that.
func (d directory) endCloning(ctx context.Context, image string) error {
	draft := image
	if i := strings.LastIndex(image, copyInfix); i > strings.LastIndex(image, newInfix) {
		draft = image[:i]
	}
	metadata, err := d.metadata(ctx, image)
	if err != nil {
		return err
	}
	if err := NewSite(d.nc).removeWorkSnapshot(ctx, metadata[keySource], workSnapshotFor(d.name, draft)); err != nil || draft == image {
		return err
	}
	err = d.do(ctx, api.JobControl, api.JobVerbRequest{JobRequest: api.JobRequest{Image: draft}, Verb: events.JobCancel})
	if err := unless(fault.NotFound, unless(fault.Busy, err)); err != nil { // those say that the job has ended
		return err
	}
	return fault.New(fault.NotReady, "the copy into %s has not ended yet", d.name.Join(draft))
}

var (
	scheduledName = regexp.MustCompile(`^(.+)-[0-9]{8}T[0-9]{6}Z(-[0-9]+)?$`)
	backupName    = regexp.MustCompile(`^backup-.+-[0-9]{8}T[0-9]{6}Z-[0-9a-f]{16}$`)
)

// isAutomatic reports whether a snapshot goes with its volume: one of this package, of the volumes' schedule or a tree's,
// or the base of the next backup. Protecting a snapshot keeps it.
func isAutomatic(s api.Snapshot, schedules []api.Schedule) bool {
	if s.Protected || !s.Group {
		return !s.Protected && strings.HasPrefix(s.Snapshot, workPrefix)
	}
	if m := scheduledName.FindStringSubmatch(s.Snapshot); m != nil {
		return m[1] == scheduleName || slices.ContainsFunc(schedules, func(one api.Schedule) bool { return one.Name == m[1] && one.Tree != "" })
	}
	return backupName.MatchString(s.Snapshot)
}

// removeIfEmpty removes the directory, unless it has a mark or a retention. The site itself refuses if it has an image.
func (d directory) removeIfEmpty(ctx context.Context) error {
	if d.retains {
		return nil
	}
	history, err := call[api.RetainedHistory](ctx, d, api.PastInfo, api.Nothing{})
	if err != nil || len(history.Marks) > 0 {
		return err
	}
	_, err = callPolicy[any](ctx, d.nc, api.DirectoryRemove, api.Removal{DirectoryName: d.name})
	if fault.CodeOf(err) == fault.Busy {
		if images, listErr := d.images(ctx); listErr != nil || len(images) > 0 { // another call has made a volume, or removed it all
			return listErr
		}
	}
	return err
}
