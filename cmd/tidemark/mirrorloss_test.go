package main

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
)

// A forced promotion is never silent about its loss, however policy answers the question before it.
func TestForcedPromotionSaysItsLoss(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		delay time.Duration
		err   error
		says  string
	}{
		"policy is slow": {delay: program.DefaultTimeouts().Loss + RetryDelay, says: "gives up 3 entries"},
		"policy fails":   {err: fault.New(fault.Timeout, "read the state of the site"), says: "how much is not known"},
	} {
		t.Run(name, func(t *testing.T) {
			if c.delay > 0 {
				sitetest.Long(t)
			}
			site := sitetest.Start(t, "west")
			stop, err := rpc.Serve(t.Context(), site.Bus.Conn(), slog.New(slog.DiscardHandler),
				rpc.On(api.DirectoryResolve, func(ctx context.Context, _ events.DirectoryName) (api.Directory, error) {
					wait.Sleep(ctx, c.delay)
					return api.Directory{ID: "d", Role: events.Slave, State: overview.Mapped}, c.err
				}),
				rpc.On(api.MirrorPromote, func(context.Context, api.Promote) (api.Directory, error) {
					return api.Directory{ID: "d", Role: events.Master, State: overview.Mapped}, nil
				}),
				rpc.On(api.HostSubject("d", api.DirectoryStatus), func(context.Context, api.Nothing) (api.Status, error) {
					return api.Status{Role: events.Master, Ahead: &api.Ahead{Known: true, Entries: 3}}, nil
				}))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(stop)
			code, _, messages := tidemark(t, "", "mirror", "promote", "--force", "vms/db", "--nats-url", site.Server.URL())
			if code != 0 || !strings.Contains(messages, c.says) {
				t.Errorf("exit code %d: %q, want %q", code, messages, c.says)
			}
		})
	}
}
