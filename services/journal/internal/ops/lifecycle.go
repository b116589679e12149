package ops

import (
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/schedule"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
)

// imagesNamed bounds the images that the event of a directory's snapshot names.
const imagesNamed = 8

// announcement is a lifecycle event about an operation, without its time and position.
type announcement struct {
	what         events.Lifecycle
	with, detail string
}

// announcer prepares the lifecycle events for an operation, and returns a function that publishes them once the
// operation has finished. The names of images and snapshots are read now, because the operation may remove them.
// version is non-zero if a client is replaying the operation after the journal has lost it. Nothing is published then,
// because the events were published the first time. The caller holds the operation lock, and has validated the intent.
func (r *Runner) announcer(intent events.Event, version events.Position) func(Outcome) {
	var all []announcement
	if r.hooks.Announce && version == 0 {
		st := r.copy.Store
		all = slices.Concat(
			imageAnnouncements(st, intent),
			snapshotAnnouncements(st, events.EffectOf(intent)),
			historyAnnouncements(st, intent),
			scheduleAnnouncements(intent),
		)
	}
	return func(out Outcome) {
		for _, a := range all {
			r.copy.Dir.EmitAt(a.with, a.what, events.Mark{Position: out.Position, Time: out.At}, a.detail)
		}
	}
}

func announce(what events.Lifecycle, with, format string, args ...any) []announcement {
	return []announcement{{what: what, with: with, detail: fmt.Sprintf(format, args...)}}
}

func imageAnnouncements(st *store.Store, intent events.Event) []announcement {
	switch e := intent.(type) {
	case events.ImageCreated:
		return announce(events.ImageWasCreated, e.Name, "%s", quantity.Size(e.Size))
	case events.ImageCloned:
		return announce(events.ImageWasCreated, e.Name, "a clone of %s", snapshotName(st, e.Parent, e.Snapshot))
	case events.ImageResized:
		if image, ok := st.Image(e.Image); ok && image.Size() != e.Size {
			return announce(events.ImageWasResized, image.Name(), "from %s to %s", quantity.Size(image.Size()), quantity.Size(e.Size))
		}
	case events.ImageRenamed:
		return announce(events.ImageWasRenamed, e.To, "from %s", e.From)
	case events.ImageLinked:
		return announce(events.ImageWasLinked, e.Name, "to %s", imageName(st, e.Image))
	case events.ImageUnlinked:
		return announce(events.ImageWasUnlinked, e.Name, "")
	case events.ImageRemoved:
		return announce(events.ImageWasRemoved, imageName(st, e.Image), "")
	case events.ImageRestored:
		return announce(events.ImageWasRestored, e.Names[0], "%s", quantity.Size(e.Size))
	}
	return nil
}

func snapshotAnnouncements(st *store.Store, intent events.Event) []announcement {
	switch e := intent.(type) {
	case events.SnapshotsCreated:
		names := lists.Map(e.Images, func(id events.ImageID) string { return imageName(st, id) })
		if !e.Group && len(names) == 1 {
			return announce(events.SnapshotWasCreated, names[0]+"@"+e.Name, "")
		}
		return announce(events.SnapshotWasCreated, "@"+e.Name, "of %s", overview.Some(names, imagesNamed))
	case events.SnapshotRenamed:
		return announce(events.SnapshotWasRenamed, imageName(st, e.Image)+"@"+e.Name, "from %s", snapshotName(st, e.Image, e.Snapshot))
	case events.SnapshotRolledBack:
		return announce(events.SnapshotWasRolledBack, snapshotName(st, e.Image, e.Snapshot), "")
	case events.SnapshotRemoved:
		return announce(events.SnapshotWasRemoved, snapshotName(st, e.Image, e.Snapshot), "")
	}
	return nil
}

// historyAnnouncements returns the lifecycle events for an intent that changes the retention of the history, or sets or
// removes a named restore point. Restore points without a name get no events, because they are created and dropped
// automatically.
func historyAnnouncements(st *store.Store, intent events.Event) (all []announcement) {
	keep, points, _ := st.RestorePoints().Points()
	switch e := intent.(type) {
	case events.HistoryConfigured:
		if e != keep {
			return announce(events.HistoryWasConfigured, "", "keeps %s; before: %s", retentionText(e), retentionText(keep))
		}
	case events.RestorePointSet:
		if e.Name != "" {
			return announce(events.MarkWasCreated, e.Name, "")
		}
	case events.RestorePointsDropped:
		for _, p := range points {
			if p.Name != "" && slices.Contains(e.Points, p.Position) {
				all = append(all, announce(events.MarkWasRemoved, p.Name, "it was at %v", p.Position)...)
			}
		}
	}
	return all
}

func scheduleAnnouncements(intent events.Event) []announcement {
	switch e := intent.(type) {
	case events.ScheduleSet:
		keeps := schedule.KeepText(e.Settings.KeepCounts)
		if backups := schedule.BackupText(e.Settings.Backup); backups != "" {
			keeps += "; backs up to " + backups
		}
		return announce(events.ScheduleWasSet, e.Name, "%s; keeps %s", schedule.WhenText(e.Settings), keeps)
	case events.ScheduleRemoved:
		return announce(events.ScheduleWasRemoved, e.Name, "")
	}
	return nil
}

func retentionText(h events.HistoryConfigured) string {
	switch {
	case h.Keep == 0:
		return "nothing"
	case h.KeepBytes == 0:
		return h.Keep.String()
	}
	return fmt.Sprintf("%v, up to %s", h.Keep, quantity.Size(h.KeepBytes))
}

func imageName(st *store.Store, id events.ImageID) string {
	if image, ok := st.Image(id); ok {
		return image.Name()
	}
	return ""
}

// snapshotName returns IMAGE@SNAPSHOT.
func snapshotName(st *store.Store, id events.ImageID, snapshot events.SnapshotID) string {
	if image, ok := st.Image(id); ok {
		for _, s := range image.Snapshots() {
			if s.ID == snapshot {
				return image.Name() + "@" + s.Name
			}
		}
	}
	return ""
}
