package cli

import (
	"context"
	"log/slog"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/internal/admin"
	"tidemark/internal/base/lists"
	"tidemark/internal/gateway"
	"tidemark/internal/guest"
	"tidemark/internal/guest/hypervisor"
)

func newGuestWatch(c *cli) *cobra.Command {
	o := guest.WatchOptions{URI: hypervisor.DefaultURI}
	cmd := &cobra.Command{
		Use: "watch", Short: "Resume and start this host's guests, and report on them", Args: takes(0, 0),
		Long: `tidemark-guest-watch.service runs this as root at each hypervisor. It resumes
guests that an outage has paused, repeats starts that came too early, and tells
the sites what needs attention. It also notes each domain's disks for the
gateway. It runs until it is stopped.

It reports to the gateway's sites, with the gateway's keys. So it reads the same
variables, such as TIDEMARK_GATEWAY_CONTEXT. --context or --nats-url names one
site instead.`,
	}
	cmd.RunE = c.action(func(ctx context.Context, _ []string) error {
		o.Log = c.Logger(slog.LevelInfo)
		o.Sites = c.gatewaySites
		guest.Watch(ctx, o)
		return nil
	})
	return cmd
}

func newGuestPrepareGateway(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "prepare-gateway", Short: "Note what the gateway must know about the running domains", Args: takes(0, 0),
		Long: `tidemark-gateway.service runs this as root before each start. The gateway's own
user may not see the domains. From the note it learns which disks each qemu may
open. With --in-site, it stays out of its site's process if a restart would give
one of its guests I/O errors.`,
		RunE: c.action(func(context.Context, []string) error { return guest.PrepareGateway() }),
	}
}

func newGuestAwaitResumes(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "await-resumes", Short: "Wait until the watcher has resumed this host's paused guests", Args: takes(0, 0), Hidden: true,
		RunE: c.action(func(ctx context.Context, _ []string) error {
			ctx, cancel := context.WithTimeout(ctx, c.timeout)
			defer cancel()
			conn, err := hypervisor.Connect(ctx, hypervisor.DefaultURI)
			if err != nil {
				return err
			}
			defer conn.Close()
			return guest.Host{Conn: conn}.AwaitResumes(ctx)
		}),
	}
}

// gatewaySites returns the sites that `guest watch` reports to. If a flag names a site, that is the only site.
// Otherwise they are the sites that this host's gateway service would use, according to the gateway's environment
// variables and configuration file.
func (c *cli) gatewaySites() ([]admin.Config, error) {
	if slices.ContainsFunc(append(connectionFlags(), contextFlag), c.site.changed) {
		return []admin.Config{c.clientConfig()}, nil
	}
	cmd, settings := scratchGateway()
	if err := cmd.ParseFlags(strings.Fields(envOr(gatewayVariable("flags"), ""))); err != nil {
		return nil, err
	}
	if err := settings.load(cmd, nil); err != nil {
		return nil, err
	}
	sites, err := settings.cfg.Sites()
	return lists.Map(sites, func(s gateway.Site) admin.Config {
		return admin.Config{URL: s.URL, Creds: s.Creds, CA: s.CA, Pin: s.Pin, Options: s.Options, Timeouts: c.timeouts.Timeouts}
	}), err
}
