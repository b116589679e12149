package cli

import (
	"fmt"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

func TestStatusFitsOneScreen(t *testing.T) {
	t.Parallel()
	troubles := []api.Status{
		{State: "error", Error: prose.Plain(strings.Repeat("the disk is on fire ", 9))},
		{Split: &api.Split{Peer: "west"}},
		{FullDisk: "the disk is full"},
		{Bytes: 99, BytesLimit: 100},
		{Mirrored: true},
		{Schedules: []api.Schedule{{Overdue: true}}},
		{Mismatches: 1},
	}
	for _, c := range []struct{ directories, pools int }{{20, 1}, {2000, 1}, {2000, 20}} {
		var survey admin.Survey
		for i := range c.directories {
			pool, status := fmt.Sprint("pool", i%c.pools), troubles[i%len(troubles)]
			if i < c.pools {
				survey.Map.Pools = append(survey.Map.Pools, api.Pool{Pool: pool, Directories: c.directories / c.pools})
			}
			status.Name, status.Role = fmt.Sprint(pool, "/guest", i), events.Master
			survey.Rows = append(survey.Rows, overview.RowOfStatus(api.ReportedStatus{Status: status}))
		}
		var out strings.Builder
		table := term.NewTable(&out, screenColumns)
		statusOf(survey).screen(table)
		err := table.Flush()
		lines := strings.Split(strings.TrimSpace(out.String()), "\n")
		if err != nil || table.Height(screenColumns, lists.Map(lines, prose.Plain)...) > screenLines || !strings.HasPrefix(lines[0], "CRITICAL") || !strings.Contains(out.String(), "not shown: ") {
			t.Errorf("%+v: %v\n%s", c, err, &out)
		}
	}
}
