package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"path"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/device"
	"tidemark/internal/guest"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/proto/hints"
)

// hookInputBytesMax is the longest string of libvirt's protocol.
const hookInputBytesMax = 4 << 20

func newGuest(c *cli) *cobra.Command {
	return group("guest", "Protect libvirt guests, and start them at any host",
		newGuestProtect(c), newGuestReload(c), newGuestRelease(c), newGuestRetire(c), newGuestStart(c),
		newGuestDisk(c), newGuestRollback(c), newGuestExclude(c), newGuestGrant(c), newGuestSync(c),
		newGuestList(c), newGuestWatch(c), newGuestHook(c),
		newGuestPrepareGateway(c), newGuestAwaitResumes(c),
	)
}

// guestFlags name a hypervisor.
type guestFlags struct{ connect, gateway string }

func (f *guestFlags) registerConnect(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.connect, "connect", "", "libvirt's `URI` (env LIBVIRT_DEFAULT_URI; default: "+hypervisor.DefaultURI+")")
}

func (f *guestFlags) register(cmd *cobra.Command) {
	f.registerConnect(cmd)
	cmd.Flags().StringVar(&f.gateway, "gateway", "", "the gateway's NBD `socket` at that host (default: the guest's, or "+device.GatewayDefault+")")
}

func (f *guestFlags) open(ctx context.Context) (guest.Host, error) {
	socket := strings.TrimPrefix(f.gateway, "unix:")
	if socket != "" && !path.IsAbs(socket) {
		return guest.Host{}, fault.New(fault.Usage, "--gateway %q: give the socket's absolute path at the hypervisor", f.gateway)
	}
	conn, err := hypervisor.Connect(ctx, f.connect)
	return guest.Host{Conn: conn, Gateway: socket}, err
}

// atHypervisor gives cmd the flags --connect and --gateway, which name a hypervisor. It makes cmd connect to that
// hypervisor's libvirt, and call f with the site and the hypervisor.
func (c *cli) atHypervisor(cmd *cobra.Command, f func(context.Context, guest.Site, guest.Host, []string) error) *cobra.Command {
	var flags guestFlags
	flags.register(cmd)
	cmd.RunE = c.withClient(func(ctx context.Context, s *admin.Client, args []string) error {
		host, err := flags.open(ctx)
		if err != nil {
			return err
		}
		defer host.Conn.Close()
		return f(ctx, guest.Site{Client: s, Timeout: c.timeout}, host, args)
	})
	return cmd
}

func newGuestStart(c *cli) *cobra.Command {
	var o guest.StartOptions
	var networks []string
	var file string
	cmd := &cobra.Command{
		Use: "start POOL/DIR", Short: "Define and start a directory's guest at this host", Args: takes(1, 1),
		Long: `Defines the guest from its stored definition, and starts it. From then on, no
other host may run it. Whatever would reach this host's files, devices or
programs is left out, and named.

It refuses a replica, and a guest whose disks another host has open.

The guest of a clone, or of a backup that was restored under another name, gets
its own name, UUID and MAC addresses, so it can run next to the original.

If this host cannot run the definition, edit what --print-xml prints, and give
it to --xml. Nothing is left out of that file, and it is stored for other hosts.

With --backup it needs no site: the disks are those of 'backup serve --scratch',
whose socket is --gateway. 'guest protect' later moves the guest into a site.`,
	}
	flags := cmd.Flags()
	flags.StringArrayVar(&networks, "network", nil, "`OLD=NEW` replaces a network; NEW is a network, a bridge, or direct:DEVICE (repeatable)")
	flags.StringVar(&o.Name, "name", "", "the domain's name at this host")
	flags.StringVar(&o.Backup, "backup", "", "start from this `moment` of 'backup serve': latest, a backup's ID, or a time")
	flags.BoolVar(&o.KeepIdentity, "keep-identity", false, "give a clone the original's name, UUID and MAC addresses")
	flags.BoolVar(&o.Force, "force", false, "start although the guest may run elsewhere, or is not completely protected")
	flags.BoolVar(&o.DryRun, "dry-run", false, "only check the definition against this host; also at a replica")
	flags.BoolVar(&o.Draft, "print-xml", false, "only print the definition for this host, even if a start would be refused")
	flags.StringVar(&file, "xml", "", "start with the definition in this `file`, or - for standard input")
	return c.atHypervisor(cmd, func(ctx context.Context, site guest.Site, host guest.Host, args []string) error {
		name, err := admin.ParseDirectory(args[0])
		if err != nil {
			return err
		}
		if o.Networks, err = parseNetworkFlags(networks); err != nil {
			return err
		}
		if cmd.Flags().Changed("xml") {
			if o.Own, err = c.readOwnXML(file, o); err != nil {
				return err
			}
		}
		o.DryRun = o.DryRun || o.Draft

		started, err := guest.Start(ctx, site, host, name, o)
		c.Warn(lists.Map(started.Omitted, func(part string) string { return "left out: " + part })...)
		c.Warn(started.Warnings...)
		if err != nil {
			return err
		}
		return c.showStarted(started, o)
	})
}

// readOwnXML reads the libvirt definition that the user gives to `guest start --xml`, in place of the guest's stored
// definition. The file "-" is standard input. It fails if --network is given too, because that flag does not change the
// user's file.
func (c *cli) readOwnXML(file string, o guest.StartOptions) (*guest.OwnXML, error) {
	if len(o.Networks) > 0 {
		return nil, fault.New(fault.Usage, "--network does not change the file of --xml: name the network in that file")
	}
	from := c.In
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return nil, fault.New(fault.Usage, "--xml: %w", err)
		}
		defer func() { _ = f.Close() }() // it was only read
		from = f
	}
	own, err := guest.ReadOwnXML(from)
	if err != nil {
		return nil, fault.New(fault.Usage, "--xml %s: %w", file, err)
	}
	return own, nil
}

// showStarted prints the result of `guest start`. With --print-xml (o.Draft), it prints the guest's libvirt definition
// instead.
func (c *cli) showStarted(started guest.Started, o guest.StartOptions) error {
	result := "started"
	switch {
	case o.Draft && c.JSON():
		withXML := struct {
			guest.Started
			XML string `json:"xml"`
		}{Started: started, XML: started.XML}
		return c.Show(withXML, func(*term.Table) {})
	case o.Draft:
		_, err := fmt.Fprintln(c.Out, strings.TrimSpace(started.XML))
		return err
	case o.DryRun:
		result = "checked"
	case started.AlreadyRunning:
		result = "already running"
	case started.NewGeneration:
		c.Warn(started.Name + " has a new generation ID")
	}
	return c.Show(started, func(t *term.Table) {
		t.Row("DOMAIN", "DIRECTORY", "HOST", "RESULT")
		t.Row(started.Name, started.Directory, started.Host, result)
	})
}

// parseNetworkFlags parses the values OLD=NEW of --network, and returns the new networks by the names of the old ones.
func parseNetworkFlags(pairs []string) (map[string]definition.Network, error) {
	networks := map[string]definition.Network{}
	for _, pair := range pairs {
		from, name, _ := strings.Cut(pair, "=")
		from = strings.TrimSpace(from)
		to := definition.Network{Name: strings.TrimSpace(name)}
		for _, kind := range []definition.NetworkKind{definition.Virtual, definition.Bridge, definition.Direct} {
			if name, found := strings.CutPrefix(to.Name, string(kind)+":"); found {
				to = definition.Network{Kind: kind, Name: name}
			}
		}
		if _, twice := networks[from]; twice || from == "" || to.Name == "" {
			return nil, fault.New(fault.Usage, "--network %q: write OLD=NEW, once for each OLD", pair)
		}
		networks[from] = to
	}
	return networks, nil
}

func newGuestSync(c *cli) *cobra.Command {
	return c.atHypervisor(&cobra.Command{
		Use: "sync [DOMAIN]", Short: "Store the definitions of this host's protected guests", Args: takes(0, 1),
		Long: `Stores the definition, UEFI variables and TPM state of each protected guest that
this host may run, if they have changed. tidemark-guest-sync.timer runs it.
It fails if a guest has a disk that is neither protected nor skipped, or was
redefined or undefined.

Without DOMAIN, it defers a directory that has taken no write since its site
started, while a site that may have replaced it does not follow it.`,
	}, func(ctx context.Context, site guest.Site, host guest.Host, args []string) (err error) {
		all := make([]guest.Synced, 1)
		if len(args) == 0 {
			all, err = guest.Sync(ctx, site, host)
		} else {
			all[0], err = guest.SyncDomain(ctx, site, host, args[0])
		}
		if err != nil {
			return err
		}
		err = c.Show(term.List(all), func(t *term.Table) {
			t.Row("DOMAIN", "DIRECTORY", "RESULT", "UNPROTECTED")
			for _, g := range all {
				t.Row(g.Domain, g.Directory, string(g.Outcome), disksOutside(g.Unprotected, g.Skipped))
			}
		})
		for _, g := range all {
			c.warnOfGuest(g.Domain, g.Directory, g.Error, g.Unprotected)
		}
		incomplete := lists.Count(all, func(g guest.Synced) bool { return g.Error != "" || len(g.Unprotected) > 0 })
		if incomplete > 0 {
			return fmt.Errorf("%s not completely protected", quantity.Count(incomplete, "guest is", "guests are"))
		}
		return err
	})
}

// warnOfGuest prints the warnings about one guest: failure, unless that is empty, and the guest's unprotected disks.
// Those disks are not in the guest's directory, so the guest would start without them at another host.
func (c *cli) warnOfGuest(domain, directory string, failure prose.Text, unprotected []string) {
	if failure != "" {
		c.Warnf("%s: %s", directory, failure.Without(directory))
	}
	if len(unprotected) > 0 {
		c.Warnf("%s would start elsewhere without %s: run `%s` at its host, with --skip if that is meant",
			domain, strings.Join(unprotected, ", "), hints.Command("guest", "protect", domain, directory))
	}
}

func newGuestHook(c *cli) *cobra.Command {
	var call guest.HookCall
	cmd := &cobra.Command{
		Use: "hook DOMAIN OPERATION STEP REASON", Short: "Answer a call of libvirt's hook for qemu", Args: takes(4, 4),
		Long: `libvirt runs this through ` + guest.HookFile + `, with the
domain's XML as input. It refuses to start a protected guest that another host
may run, and installs and stores UEFI variables and TPM state. It also notes each
domain's disks for the gateway. It needs no key.`,
		RunE: c.action(func(ctx context.Context, args []string) error {
			input, err := io.ReadAll(io.LimitReader(c.In, hookInputBytesMax))
			if err != nil {
				return err
			}
			call.Operation = args[1]
			call.Reason = args[3]
			call.XML = string(input)
			if err := guest.Hook(ctx, call); err != nil {
				return err
			}
			_, err = io.WriteString(c.Out, call.Amended())
			return err
		}),
	}
	flagvalue.DurationVar(cmd.Flags(), &call.Timeout, "wait", guest.HookTimeoutDefault, "how long a start waits for the gateway and its site")
	return cmd
}
