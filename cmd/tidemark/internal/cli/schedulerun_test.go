package cli

import (
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/proto/api"
)

func TestRunAtAReplicaSaysIfItHasNothingToDo(t *testing.T) {
	for snapshot, idle := range map[string]bool{"": true, "monday": false} {
		var out strings.Builder
		table := term.NewTable(&out, 0)
		scheduleRunRows(table, api.ScheduleResult{Directory: "vms/a", BackupOnly: true, Snapshot: snapshot})
		if err := table.Flush(); err != nil || strings.Contains(out.String(), "nothing to back up: vms/a") != idle {
			t.Error(out.String(), err)
		}
	}
}
