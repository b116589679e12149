package main

import (
	"context"
	"sync/atomic"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// A process that is stopping while another one starts is not the one that syncs its log: the
// next is asked.
func TestEmbedderIsAskedAgain(t *testing.T) {
	at := sitetest.Start(t, "east")
	var asked atomic.Int64
	stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log, rpc.On(api.LogInfo, func(context.Context, api.Nothing) (api.LogInfoReply, error) {
		if asked.Add(1) == 1 {
			return api.LogInfoReply{}, fault.New(fault.NotReady, "stopping")
		}
		return api.LogInfoReply{Sync: "files"}, nil
	}))
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	if info, err := queryEmbedder(t.Context(), at.Bus, sitetest.Patience); err != nil || info.Sync != "files" {
		t.Errorf("%+v, %v", info, err)
	}
}
