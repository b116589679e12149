package cli

import (
	"testing"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

func TestRemovalIsAdvisedFirstOnlyAfterAWholeBackup(t *testing.T) {
	damaged := api.Backup{ID: "a", Directory: "vms/db", State: "complete", Time: 2, Position: 1, Damage: "lost"}
	for _, c := range []struct {
		other api.Backup
		want  string
	}{
		{api.Backup{Directory: "vms/db", State: "complete", Time: 3}, "backup remove a"},
		{api.Backup{Directory: "vms/db", State: "complete", Time: 1}, "backup create vms/db"},
		{api.Backup{Directory: "vms/db", State: "complete", Time: 1 << 62}, "backup create vms/db"},
		{api.Backup{Directory: "vms/db", State: "complete", Time: 3, Damage: "lost"}, "backup create vms/db"},
		{api.Backup{Directory: "vms/db", State: "unfinished", Time: 3}, "backup create vms/db"},
		{api.Backup{Directory: "vms/web", State: "complete", Time: 3}, "backup create vms/db"},
	} {
		advice := damageAdvice("r", []api.DamagedBackup{{ID: "a"}}, []api.Backup{damaged, c.other})
		if steps := advice.Commands(); len(steps) == 0 || !hints.StepOf(steps[0]).Is(c.want) {
			t.Errorf("beside %+v: %s", c.other, advice)
		}
	}
}
