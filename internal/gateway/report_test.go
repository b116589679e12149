package gateway

import (
	"context"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

func TestReportOfQemusWaitsForTheOwnersLevel(t *testing.T) {
	t.Parallel()
	nc := sitetest.Start(t, "east").Bus.Conn()
	reports := make(chan *api.SiteReport, 1)
	serveAt(t, nc, api.ClientAttach.Handle("owner", func(_ context.Context, req api.AttachRequest) (api.AttachReply, error) {
		reports <- req.Report
		return api.AttachReply{}, nil
	}))
	at := pathThrough(nc).site
	env := &clientEnv{sites: []*site{at}, refusalsChanged: new(wait.Signal), admitsQemu: func() bool { return true }}
	l := &link{clientEnv: env, paths: []path{{site: at}}}
	for level, want := range map[events.Level]bool{events.LevelOldest: false, events.LevelQemuReports: true} {
		go l.keepReporting(t.Context(), route{id: "owner"}, level, t.Context().Done())
		if r := <-reports; r.AdmitsQemu != want || !r.OneSite {
			t.Errorf("an owner at level %d gets %+v", level, r)
		}
	}
}
