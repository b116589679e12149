package overview

import (
	"strings"
	"testing"

	"tidemark/internal/proto/api"
)

func TestOnlyStuckSoftWritesAreAWorry(t *testing.T) {
	found := Reports{SoftLogs: []api.SoftLog{
		{Node: "n1", Writes: 3},
		{Node: "n2", Unknown: true},
		{Node: "n3", Name: "vms/db", Writes: 2, Bytes: 1 << 20, Error: "no owner"},
		{Node: "n4", Folder: "/data/soft/d", Unknown: true, Error: "damaged"},
	}}.Worries()
	if len(found) != 2 || found[0].What != "vms/db" || !strings.Contains(found[0].Message, "n3 cannot deliver what only it has (1MiB, writes: 2): no owner") ||
		found[1].What != "n4" || !strings.Contains(found[1].Message, "cannot be opened: damaged") || !strings.Contains(found[1].Do, "/data/soft/d") {
		t.Errorf("%+v", found)
	}
}
