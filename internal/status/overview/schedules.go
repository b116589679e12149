package overview

import (
	"cmp"
	"math"
	"slices"
	"syscall"

	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// SnapshotAgeText formats the age of a schedule's newest snapshot.
func SnapshotAgeText(s api.Schedule) string {
	if s.Snapshots == 0 {
		return "none"
	}
	return agoText(s.AgeSeconds, s.AgeUnknown)
}

func agoText(seconds float64, unknown bool) string {
	text := quantity.Seconds(math.Round(seconds)) + " ago"
	if unknown {
		return "unknown, at least " + text
	}
	return text
}

// scheduleWarnings reports the schedules that cannot take a snapshot, all in one warning.
func (row Row) scheduleWarnings() []Warning {
	var overdue []prose.Text
	var first *hints.Diagnosis
	for _, s := range row.Schedules {
		if s.Overdue {
			overdue = append(overdue, prose.Sprintf("the snapshot of schedule %s is overdue (last good one: %s): %s",
				s.Name, SnapshotAgeText(s), s.Error))
			first = cmp.Or(first, s.Diagnosis)
		}
	}
	return row.warnOfSchedules(condition.SnapshotOverdue, overdue, first)
}

// BackupAgeText formats the age of a last good backup.
func BackupAgeText(b api.LastBackup) string {
	if b.ID == "" {
		return "none"
	}
	return agoText(b.AgeSeconds, b.AgeUnknown)
}

// backupWarnings reports the schedules whose backups fail, all in one warning.
func (row Row) backupWarnings() []Warning {
	var failing []prose.Text
	var first *hints.Diagnosis
	for _, b := range row.Backups {
		first = cmp.Or(first, b.Diagnosis)
		switch {
		case b.Overdue && b.ID == "": // the text says "known", because an unreadable repository may hold good backups
			failing = append(failing, prose.Sprintf("the backup of schedule %s is failing or overdue (no good one is known): %s", b.Schedule, b.Error))
		case b.Overdue:
			failing = append(failing, prose.Sprintf("the backup of schedule %s is failing or overdue (last good one: %s): %s",
				b.Schedule, BackupAgeText(b), b.Error))
		case b.Error != "":
			failing = append(failing, prose.Sprintf("schedule %s cannot %s", b.Schedule, b.Error))
		}
	}
	return slices.Concat(row.warnOfSchedules(condition.BackupOverdue, failing, first), row.continuousWarnings(), row.omissionWarnings())
}

// MomentAgeText formats the age of a continuous backup's newest moment, which is the latest point in time that it can
// restore.
func MomentAgeText(c api.ContinuousBackup) string {
	if c.ID != "" && c.AgeSeconds == 0 && !c.AgeUnknown {
		return "up to date"
	}
	return BackupAgeText(api.LastBackup{ID: c.ID, AgeSeconds: c.AgeSeconds, AgeUnknown: c.AgeUnknown})
}

// continuousWarnings reports the continuous backups that lag or fail, all in one warning.
func (row Row) continuousWarnings() []Warning {
	var failing []prose.Text
	for _, b := range row.Backups {
		switch c := b.Continuous; {
		case c == nil:
		case c.Late:
			failing = append(failing, prose.Sprintf("the continuous backup of schedule %s lags (newest known moment: %s): %s",
				b.Schedule, MomentAgeText(*c), c.Error))
		case c.Error != "":
			failing = append(failing, prose.Sprintf("the continuous backup of schedule %s cannot %s", b.Schedule, c.Error))
		}
	}
	if len(failing) == 0 {
		return nil
	}
	// The error may suggest `backup init`, but the advice does not repeat that. If the repository's volume is only
	// unmounted, that command would create an empty repository in place of the real one.
	do := hints.Do("remove the cause; it catches up by itself; see the schedules", hints.Here("schedule", "list", row.Directory))
	return []Warning{row.warning(condition.BackupLagging, do, "%s", prose.Join(failing, "; "))}
}

// omittedNamed bounds how many omitted images a warning names.
const omittedNamed = 5

// omissionWarnings reports the images that scheduled backups omit, with one warning for each cause.
func (row Row) omissionWarnings() (found []Warning) {
	var local, lacking []string
	for _, b := range row.Backups {
		local = append(local, b.OmittedLocal...)
		lacking = slices.Concat(lacking, b.OmittedQuarantined, b.OmittedAbsent)
	}
	warn := func(c condition.Name, kind string, images []string, do string) {
		if len(images) > 0 {
			slices.Sort(images)
			named := Some(slices.Compact(images), omittedNamed)
			found = append(found, row.warning(c, hints.Do(do), "its scheduled backups omit %s: %s", kind, named))
		}
	}
	warn(condition.BackupIncomplete, "images that are quarantined or not in their snapshot", lacking,
		"end any quarantine, here or at the primary; the backup of the next snapshot has them again")
	warn(condition.BackupOmitsLocal, "local images", local, "if they hold more than swap or scratch data, disable their feature local")
	return found
}

// warnOfSchedules joins messages about a directory's failing schedules into one warning of condition c. It returns nil
// if there are no messages. first is the diagnosis of the first schedule that has one, and supplies the remedies. If it
// is nil, the remedies are the commands that messages[0] quotes.
func (row Row) warnOfSchedules(c condition.Name, messages []prose.Text, first *hints.Diagnosis) []Warning {
	if len(messages) == 0 {
		return nil
	}
	if first.HasErrno(syscall.EMFILE) {
		return []Warning{fileLimitWarning(messages[0])}
	}
	show := hints.Here("schedule", "list", row.Directory)
	diagnosis := first.Or(messages[0])
	do := diagnosis.Remedies
	switch {
	case len(do) == 0:
		do = hints.Do("remove the cause; it is tried again by itself; see the schedules", show)
	case do[0].Steps.Runs("backup init"):
		// The repository's volume may only be unmounted. `backup init` would then create an empty repository in place of
		// the real one, so it is offered only as the second choice.
		do = hints.Do("mount the repository or correct its url; it is tried again by itself", show).
			Or("if it never existed or is gone for good", do[0].Steps...)
	}
	return []Warning{row.warning(c, do, "%s", prose.Join(messages, "; ")).because(diagnosis.Kind)}
}
