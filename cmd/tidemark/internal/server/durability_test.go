package server

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

func TestEachOutsideServerMustSync(t *testing.T) {
	server := func(id, cluster string, syncs bool, size int) (m monitorReply) {
		m.ServerID, m.Cluster.Name, m.JetStream.Config.SyncAlways, m.JetStream.Meta.Size = id, cluster, syncs, size
		return m
	}
	a, b, c, away := server("a", "c", true, 3), server("b", "c", true, 3), server("c", "c", true, 3), monitorReply{err: errors.New("away")}
	for i, row := range []struct {
		all     []monitorReply
		founded bool
		want    string
	}{
		{[]monitorReply{a, b, c}, false, "<nil>"},
		{[]monitorReply{a, b, away}, true, "<nil>"},
		{[]monitorReply{a, b, away}, false, "away"},
		{[]monitorReply{a, away, away}, true, "away"},
		{[]monitorReply{a, b, b}, true, "names 2 of the 3"},
		{[]monitorReply{a, b, server("c", "c", false, 3)}, true, "sync_interval"},
		{[]monitorReply{a, b, server("c", "other", true, 3)}, true, "another cluster"},
		{[]monitorReply{server("a", "c", true, 2), server("b", "c", true, 2)}, false, "needs 3"},
	} {
		if _, err := checkClusterSyncs(row.all, "c", row.founded); !strings.Contains(fmt.Sprint(err), row.want) {
			t.Errorf("row %d: %v", i, err)
		}
	}
}

// A process that is stopping while another one starts is not the one that syncs its log: the
// next is asked.
func TestEmbedderIsAskedAgain(t *testing.T) {
	at := sitetest.Start(t, "east")
	var asked atomic.Int64
	stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log, api.LogInfo.Handle(func(context.Context, api.Nothing) (api.LogInfoReply, error) {
		if asked.Add(1) == 1 {
			return api.LogInfoReply{}, fault.New(fault.NotReady, "stopping")
		}
		return api.LogInfoReply{Sync: "files"}, nil
	}))
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	if info, err := queryEmbedder(t.Context(), at.Bus, sitetest.WaitTimeout); err != nil || info.Sync != "files" {
		t.Errorf("%+v, %v", info, err)
	}
}
