package cli

import (
	"context"
	"fmt"
	"log/slog"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/device"
)

// deviceFlags say where and how this host's devices are made.
type deviceFlags struct {
	host   device.Host
	driver string
	socket string
}

// register defines on cmd the named flags of the commands that map images as block devices. If a flag is not given, its
// value comes from the environment variable TIDEMARK_DEVICE_NAME, where NAME is the flag's name.
func (f *deviceFlags) register(cmd *cobra.Command, names ...string) {
	known := map[string]struct {
		value            *string
		otherwise, usage string
	}{
		"gateway": {&f.host.Gateway, device.GatewayDefault, "the gateway's unix `socket`"},
		"state":   {&f.host.State, device.StateDefault, "`folder` of the devices' records"},
		"links":   {&f.host.Links, device.LinksDefault, "`folder` of the devices' links"},
		"driver":  {&f.driver, "", "nbd or fuse; by default nbd if the kernel has it"},
		"socket":  {&f.socket, "", "ask the 'tidemark map serve' at this `socket`, whose settings then apply"},
	}
	for _, name := range names {
		variable := "TIDEMARK_DEVICE_" + strings.ToUpper(name)
		flag := known[name]
		cmd.Flags().StringVar(flag.value, name, flag.otherwise, flag.usage+" (env "+variable+")")
		*flag.value = envOr(variable, flag.otherwise)
	}
}

func (f *deviceFlags) localHost(c *cli) device.Host {
	f.host.Driver = device.Driver(strings.ToLower(f.driver))
	f.host.Log = c.Logger(slog.LevelInfo)
	return f.host
}

// action returns the run function of a command that works on this host's block devices. That function calls do with a
// mapper, which makes and removes the devices, and with a deadline of --timeout. The mapper works in this process or,
// with --socket, asks a running `tidemark map serve`.
func (f *deviceFlags) action(
	c *cli, do func(ctx context.Context, m device.Mapper, args []string) error,
) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		run := c.action(func(ctx context.Context, args []string) error {
			ctx, cancel := context.WithTimeout(ctx, c.timeout)
			defer cancel()
			if f.socket == "" {
				return do(ctx, f.localHost(c), args)
			}
			for _, name := range []string{"gateway", "state", "links", "driver"} {
				if cmd.Flags().Changed(name) {
					return fault.New(fault.Usage, "--%s does not go with --socket: give it to `tidemark map serve`", name)
				}
			}
			return do(ctx, device.Remote{Socket: f.socket, Log: c.Logger(slog.LevelInfo)}, args)
		})
		return run(cmd, args)
	}
}

func newMap(c *cli) *cobra.Command {
	var flags deviceFlags
	var readOnly, reuse bool
	cmd := &cobra.Command{
		Use: "map IMAGE[@SNAP]", Short: "Make an image a block device of this host", Args: takes(1, 1),
		Long: `Makes a block device of an image, through a gateway on this host, and prints its
path. The link /dev/tidemark/POOL/DIR/IMAGE leads to it. Run it as root.

The device has the right to write until it is unmapped. A second writer is refused,
unless the image is shared. A snapshot is always read-only.

A mounted file system sees a pause while the site or the gateway restarts, and
follows a fail-over. The device grows with its image. If the image loses a write or
is changed by another client, or the gateway is evicted, the device returns errors
until it is unmapped.

It uses the kernel's NBD client, or else a loop device on FUSE. A process named
'tidemark map helper' serves the device.`,
		RunE: flags.action(c, func(ctx context.Context, m device.Mapper, args []string) error {
			d, err := m.Map(ctx, device.Request{Image: args[0], ReadOnly: readOnly, Additional: !reuse})
			switch {
			case err != nil:
				return err
			case d.State == device.Failed || d.State == device.Dead:
				return fault.New(fault.Busy, "%s is mapped as %s, which returns errors (%s): unmap it first", d.Image, d.Path, d.Reason)
			}
			return c.Show(d, func(t *term.Table) { t.Line(d.Path) })
		}),
	}
	flags.register(cmd, "gateway", "state", "links", "driver", "socket")
	cmd.Flags().BoolVar(&readOnly, "read-only", false, "make a device that cannot be written, and needs no right to write")
	cmd.Flags().BoolVar(&reuse, "reuse", false, "if the image is mapped in this way already, print that device")
	cmd.AddCommand(newMapList(c), newMapServe(c), newMapShutdown(c))
	return cmd
}

func newUnmap(c *cli) *cobra.Command {
	var flags deviceFlags
	cmd := &cobra.Command{
		Use: "unmap IMAGE|DEVICE", Short: "Remove the block device of an image", Args: takes(1, 1),
		Long: `Removes a device that 'tidemark map' has made, flushes its writes, and gives up the
right to write. It refuses a device that is mounted or open. It also removes a device
that has failed, or whose helper was killed.`,
		RunE: flags.action(c, func(ctx context.Context, m device.Mapper, args []string) error {
			if err := m.Unmap(ctx, args[0]); err != nil {
				return err
			}
			return c.ShowDone("unmapped", args[0])
		}),
	}
	flags.register(cmd, "gateway", "state", "socket")
	return cmd
}

func newMapList(c *cli) *cobra.Command {
	var flags deviceFlags
	cmd := &cobra.Command{
		Use: "list", Short: "List the block devices of this host", Args: takes(0, 0),
		Long: `Lists the mapped images. A device is connected, or waiting for its gateway. One that
is failed or dead returns errors until it is unmapped.`,
		RunE: flags.action(c, func(ctx context.Context, m device.Mapper, _ []string) error {
			all, err := m.List(ctx)
			if err != nil {
				return err
			}
			return c.Show(term.List(all), func(t *term.Table) {
				t.Row("IMAGE", "DEVICE", "SIZE", "MODE", "STATE", "DRIVER", "PID", "REASON")
				for _, d := range all {
					image, mode := d.Image, "write"
					if d.NewName != "" {
						image = fmt.Sprintf("%s (now %s)", d.Image, d.NewName)
					}
					if d.ReadOnly {
						mode = "read"
					}
					t.Row(image, d.Path, quantity.Size(d.Size), mode, d.State, d.Driver, d.PID, d.Reason)
				}
			})
		}),
	}
	flags.register(cmd, "state", "socket")
	return cmd
}

func newMapShutdown(c *cli) *cobra.Command {
	var flags deviceFlags
	cmd := &cobra.Command{
		Use: "shutdown", Short: "End all block devices, before this host shuts down", Args: takes(0, 0),
		Long: `Unmounts and unmaps every device of this host. It waits for --timeout while a device
is in use. It then syncs all file systems, and makes the remaining devices fail, as in
a crash. Run it before the gateway stops: the unit tidemark-map-shutdown does.`,
		RunE: c.action(func(ctx context.Context, _ []string) error {
			if err := flags.localHost(c).ShutDown(ctx, c.timeout); err != nil {
				return err
			}
			return c.ShowDone("shut down", "all devices")
		}),
	}
	flags.register(cmd, "state")
	return cmd
}

func newMapServe(c *cli) *cobra.Command {
	var flags deviceFlags
	var socket string
	cmd := &cobra.Command{
		Use: "serve", Short: "Map and unmap images for other programs", Args: takes(0, 0),
		Long: `Makes devices for the programs that connect to its socket, such as a volume driver
in another container. The devices' helpers are then no children of that driver, which
can restart without harm to them. They also outlast this command, but not its
container. Prints one line that starts with "ready" when it listens.`,
		RunE: c.action(func(ctx context.Context, _ []string) error {
			return server.ServeDevices(ctx, socket, flags.localHost(c), c.Out)
		}),
	}
	flags.register(cmd, "gateway", "state", "links", "driver")
	cmd.Flags().StringVar(&socket, "socket", device.SocketDefault, "the unix `socket` to listen on, which only this user can reach")
	return cmd
}
