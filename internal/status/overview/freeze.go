package overview

import (
	"fmt"
	"strings"

	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// freezeWarnings reports, in one warning, the schedules that took their last snapshot without freezing the file systems
// on its images.
func (row Row) freezeWarnings() []Warning {
	var unfrozen []string
	for _, s := range row.Schedules {
		if s.Unfrozen != "" {
			unfrozen = append(unfrozen, fmt.Sprintf("the last snapshot of schedule %s is not frozen: %s", s.Name, s.Unfrozen))
		}
	}
	if len(unfrozen) == 0 {
		return nil
	}
	do := hints.Do("remove the cause; the next run tries again; see the schedules", hints.Here("schedule", "list", row.Directory))
	return []Warning{row.warning(condition.SnapshotUnfrozen, do, "%s", strings.Join(unfrozen, "; "))}
}
