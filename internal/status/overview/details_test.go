package overview

import (
	"testing"

	"tidemark/internal/proto/api"
)

func TestWarningsAboutConnections(t *testing.T) {
	for info, warn := range map[*api.LogInfoReply]bool{
		{Sync: "files"}:                           false, // of a version that does not say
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
