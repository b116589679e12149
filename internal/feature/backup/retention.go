package backup

import (
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/schedule"
	"tidemark/internal/feature/backup/choice"
	"tidemark/internal/feature/backup/repo"
)

// inventory is the images of a directory, by what a backup does with them. They have only their UUIDs and names.
type inventory struct{ included, local, quarantined []repo.Image }

// inventory sorts the copy's images by what a backup does with them. It waits for the applier, so a status must not call it.
func (c Copy) inventory() (v inventory) {
	for _, info := range c.Store.Images() {
		image := repo.Image{UUID: c.Store.Identity().ImageUUID(info.ID), Names: namesOf(info)}
		switch {
		case info.Local():
			v.local = append(v.local, image)
		case info.Quarantine != nil:
			v.quarantined = append(v.quarantined, image)
		default:
			v.included = append(v.included, image)
		}
	}
	return v
}

func (v inventory) all() []repo.Image { return slices.Concat(v.included, v.local, v.quarantined) }

// needsBackup reports whether the directory has any image that is not local.
func (v inventory) needsBackup() bool { return len(v.included)+len(v.quarantined) > 0 }

// holds reports whether a backup contains an image. It compares UUIDs, and falls back to names for the backups of
// release 0.3.0, which recorded no UUIDs.
func holds(b repo.Backup, image repo.Image) bool {
	return slices.ContainsFunc(b.Images, func(other repo.Image) bool {
		if image.UUID != "" && other.UUID != "" {
			return image.UUID == other.UUID
		}
		return slices.ContainsFunc(other.Names, func(name string) bool { return slices.Contains(image.Names, name) })
	})
}

// expired returns the IDs of the backups of a series that a schedule does not keep. The schedule's counts apply to several
// groups of backups, and a backup stays if any group keeps it. The groups are:
//   - the whole series;
//   - for each present image that the newest backup lacks, the backups that have that image;
//   - each of these without the backups that are damaged or have only drafts (images that were still being filled), so
//     that those displace no sound one;
//   - each of those without the outdated backups, so that these displace no run.
func expired(
	series []repo.Backup, s events.ScheduleSettings, present []repo.Image, damaged func(id string) bool,
) (ids []string, err error) {
	calendar, err := schedule.NewCalendar(s)
	if err != nil || len(series) == 0 {
		return nil, err
	}
	without := func(some []repo.Backup, drop func(repo.Backup) bool) []repo.Backup {
		return slices.DeleteFunc(slices.Clone(some), drop)
	}
	groups := [][]repo.Backup{series}
	for _, image := range present {
		if !holds(series[len(series)-1], image) {
			groups = append(groups, without(series, func(b repo.Backup) bool { return !holds(b, image) }))
		}
	}

	keptBy := map[string]int{} // by ID: how many groups keep the backup
	dueOf := func(b repo.Backup) time.Time { return b.Scheduled.Due.Time() }
	count := func(group []repo.Backup) {
		for _, b := range group {
			keptBy[b.ID]++
		}
		for _, b := range schedule.Expired(group, dueOf, s.Backup.KeepCounts, calendar.Zone()) {
			keptBy[b.ID]--
		}
	}
	for _, group := range groups {
		count(group)
		sound := without(group, func(b repo.Backup) bool { return damaged(b.ID) || choice.OnlyDrafts(b) })
		count(sound)
		count(without(sound, func(b repo.Backup) bool { return b.Scheduled.OutdatedFor != 0 }))
	}
	for _, b := range series {
		if keptBy[b.ID] == 0 {
			ids = append(ids, b.ID)
		}
	}
	return ids, nil
}

// lastBackupOf finds the images that lose their last backup if the backups with the given IDs are removed from a
// series, in that order. It returns the full names of those images, by the ID of that last backup.
func lastBackupOf(directory events.DirectoryName, series []repo.Backup, ids []string) map[string][]string {
	images := map[string][]string{}
	left := slices.Clone(series)
	for _, id := range ids {
		i := slices.IndexFunc(left, func(b repo.Backup) bool { return b.ID == id })
		removed := left[i]
		left = slices.Delete(left, i, i+1)
		for _, image := range removed.Images {
			if !slices.ContainsFunc(left, func(b repo.Backup) bool { return holds(b, image) }) {
				images[id] = append(images[id], directory.Join(image.Names[0]))
			}
		}
	}
	return images
}
