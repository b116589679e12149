package cli

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/server"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/device"
	"tidemark/internal/stream/bus"
	"tidemark/internal/volume"
	"tidemark/internal/volume/dockerplugin"
)

func newDockerPlugin(c *cli) *cobra.Command {
	var cfg dockerplugin.Config
	var socket, devices string
	cmd := &cobra.Command{
		Use: "docker-plugin", Short: "Serve Docker's volumes on this host", Args: takes(0, 0),
		Long: `Runs the volume driver for 'docker volume create -d tidemark -o size=10G db'. Every
host with this plugin sees the same volumes, and one at a time can use each.
Prints one line that starts with "ready" when it listens, even if the site does
not answer yet.

It needs root, 'tidemark map serve' and a gateway on this host, and a key from
'access invite driver' if the site requires keys. No data passes through it, so
restarting it does not disturb a container.

The options of a volume are size, fs, mount-options, from, masters, history,
schedule and time-zone. A schedule takes freeze, backup, and the counts keep-last,
backup-keep-daily and so on, as in 'tidemark schedule create'.`,
		RunE: c.action(func(ctx context.Context, _ []string) (err error) {
			site := &siteConnection{cli: c}
			defer site.close()
			cfg.Connect = site.connect
			cfg.Devices = device.Remote{Socket: devices}
			cfg.Log = c.Logger(slog.LevelInfo)
			if cfg.Folder == "" || socket == "" {
				return fault.New(fault.Usage, "--mounts and --socket cannot be empty")
			}
			if cfg.Folder, err = filepath.Abs(cfg.Folder); err != nil {
				return err
			}
			plugin, err := dockerplugin.New(cfg)
			if err != nil {
				return err
			}
			if _, err := site.connect(); fault.CodeOf(err) == fault.Timeout {
				cfg.Log.Warn("the site does not answer yet", "error", err)
			} else if err != nil {
				return err
			}
			return server.ServeSocket(ctx, socket, cfg.Log, c.Out, plugin.Serve)
		}),
	}
	f := cmd.Flags()
	f.StringVar(&cfg.Pool, "pool", "docker", "the `pool` of the volumes")
	f.StringVar(&socket, "socket", "/run/docker/plugins/tidemark.sock", "the unix socket at `path` to listen on; its name is the driver's")
	f.StringVar(&cfg.Folder, "mounts", "/run/tidemark-volumes", "the `folder` in which volumes are mounted; each plugin needs its own")
	f.StringVar(&devices, "devices", device.SocketDefault, "the `socket` of 'tidemark map serve'")
	return cmd
}

// siteConnection connects to the site when it is first needed, and again if the site has ended the connection for good.
type siteConnection struct {
	cli *cli
	mu  sync.Mutex
	bus *bus.Bus
	pin bus.Pin // of all its connections
}

// connect returns the site for the Docker plugin's requests. It opens a connection if there is none yet, or if the last
// one has been closed for good.
func (s *siteConnection) connect() (_ *volume.Site, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bus == nil || s.bus.Conn().IsClosed() {
		cfg := s.cli.clientConfig()
		cfg.Pin = &s.pin
		if s.bus, err = admin.New(cfg).Connect(); err != nil {
			return nil, err
		}
	}
	return volume.NewSite(s.bus.Conn()), nil
}

func (s *siteConnection) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bus != nil {
		s.bus.Close()
	}
}
