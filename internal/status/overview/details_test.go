package overview

import (
	"strings"
	"testing"

	"tidemark/internal/proto/api"
)

func TestWarningsAboutConnections(t *testing.T) {
	for info, warn := range map[*api.LogInfoReply]bool{
		{Sync: "files"}:                           false, // no limit is known
		{Connections: 79, ConnectionsMax: 100}:    false,
		{Connections: 80, ConnectionsMax: 100}:    true,
		{Connections: 1100, ConnectionsMax: 1000}: true,
		{RefusedFrontLogs: []string{"a file"}}:    true,
		{FullDisk: "the disk of /data is full"}:   true,
	} {
		if got := len(logWarnings(*info)) > 0; got != warn {
			t.Errorf("%+v: %v, want %v", info, got, warn)
		}
	}
}

func TestFullDiskOfAnotherNodeNeedsAttention(t *testing.T) {
	found := Details{Damaged: []api.DamagedBlocks{
		{Node: "n1", Log: &api.LogInfoReply{}}, {Node: "n2", Log: &api.LogInfoReply{FullDisk: "full"}},
	}}.warnings()
	if len(found) != 1 || !strings.HasPrefix(found[0].Message.String(), "at node n2: full") {
		t.Errorf("%+v", found)
	}
	if found = (Details{Log: api.LogInfoReply{FullDisk: "full"}}).warnings(); len(found) != 1 {
		t.Errorf("without reports of the nodes: %+v", found)
	}
}
