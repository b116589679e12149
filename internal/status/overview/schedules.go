package overview

import (
	"cmp"
	"fmt"
	"math"
	"strings"

	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/hints"
)

// SnapshotAgeText formats the age of a schedule's newest snapshot.
func SnapshotAgeText(s api.Schedule) string {
	if s.Snapshots == 0 {
		return "none"
	}
	return Seconds(math.Round(s.AgeSeconds)) + " ago"
}

// scheduleWarnings reports the schedules that cannot take a snapshot, all in one warning.
func (row Row) scheduleWarnings() []Warning {
	var overdue []string
	for _, s := range row.Schedules {
		if s.Overdue {
			overdue = append(overdue, fmt.Sprintf("the snapshot of schedule %s is overdue (last good one: %s): %s", s.Name, SnapshotAgeText(s), s.Error))
		}
	}
	if len(overdue) == 0 {
		return nil
	}
	message := strings.Join(overdue, "; ")
	do := cmp.Or(commandsIn(overdue[0]), "remove the cause; it is tried again by itself: "+hints.Command("schedule", "list", row.Directory))
	return []Warning{row.warning(condition.SnapshotOverdue, do, "%s", message)}
}
