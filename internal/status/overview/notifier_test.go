package overview_test

import (
	"context"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
)

// A notifier asks JetStream for the backlog of its webhooks, which is slow during an election.
func TestSlowNotifierIsNotMissing(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	serve := func(handlers ...rpc.Handler) {
		stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log, handlers...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(stop)
	}
	serve(api.SiteInfo.Handle(func(context.Context, api.Nothing) (api.Site, error) { return api.Site{}, nil }),
		api.PoolList.Handle(func(context.Context, api.Nothing) ([]api.Pool, error) { return nil, nil }))
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	if m, err := overview.FetchOutline(ctx, at.Bus.Conn()); err != nil || !m.NoNotifier {
		t.Errorf("without a notifier: %+v, %v", m, err)
	}
	serve(api.WebhookList.Handle(func(context.Context, api.Nothing) ([]api.Webhook, error) {
		giveUp()
		<-t.Context().Done()
		return nil, nil
	}))
	if m, err := overview.FetchOutline(ctx, at.Bus.Conn()); err != nil || m.NoNotifier {
		t.Errorf("with a slow notifier: %+v, %v", m, err)
	}
}
