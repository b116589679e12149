package admin

import (
	"context"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

func TestLossIsUnknownWithoutTheListOfPeers(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "west")
	c := &Client{bus: at.Bus, cfg: Config{Timeouts: program.Timeouts{Settle: time.Minute, Loss: time.Minute}}}
	serve(t, at, api.DirectoryResolve.Spec, func(context.Context) any { return api.Directory{ID: "d", Role: events.Slave} })
	serve(t, at, api.DirectoryStatus.Spec, func(context.Context) any {
		return api.Status{Ahead: &api.Ahead{Known: true, Site: "east", LastSeen: events.InstantOf(time.Now())}}
	})
	peers := make(chan any, 1)
	serve(t, at, api.PeerList.Spec, func(context.Context) any { return <-peers })
	for known, reply := range map[bool]any{true: []api.Peer{}, false: "no list"} {
		peers <- reply
		if lost := c.PromotionLoss(t.Context(), events.DirectoryName{Pool: "vms"}); lost.Known != known {
			t.Errorf("with the peers %v: %s", reply, lost)
		}
	}
}
