package cli

import (
	"cmp"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/config"
	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/configfile"
	"tidemark/internal/base/fault"
	"tidemark/internal/gateway"
)

func newGateway(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "gateway --data DIR", Short: "Serve images next to their guests, through restarts and fail-overs", Args: takes(0, 0),
		Long: `Runs an NBD server for the images of a site, whichever node holds them. When that
node restarts or is replaced, guests see a pause. They get errors only after
--patience. Prints one line that starts with "ready" when it listens, even if no
site answers yet.

Each --context names one site. So does each --nats-url, with commas between the
servers of a cluster. Name two sites for guests to follow a directory that is
demoted at one and promoted at the other. Without these flags, TIDEMARK_NATS_URL
or else the selected context applies.

The gateway records the writes that it answers in a front log, in the --data folder.
It keeps them until they are safe at the owner, the node that serves the directory,
and delivers them even after its own restart. With --cache writeback it answers a
write before the owner has it. A flush is always answered by the owner.

With --in-site, the process of this host's site does the gateway's work, which is
faster. A restart of that site then disconnects the NBD clients. While the site is
down, the gateway serves by itself.

With --http it serves /metrics, /healthz and /readyz. It is ready while a site is
connected and no key or certificate is refused. It logs each refusal, and keeps
trying.

Every flag can also be set in a --config file: see 'tidemark help config'.
Sockets that a service manager passes (LISTEN_FDS) are served too.`,
	}
	s := newGatewaySettings(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		c.started = true
		if cmd.Flags().Changed(onlyAtFlag) {
			return fault.New(fault.Usage, "a gateway takes no --only-at: name its sites with --context or --nats-url")
		}
		if err := s.load(cmd, nil); err != nil {
			return err
		}
		if err := s.check(); err != nil {
			return s.locate(err)
		}
		log := c.Logger(s.cfg.LogLevel())
		s.warn(log, s.cfg.Doubts())
		return s.cfg.Run(cmd.Context(), c.timeouts.Timeouts, log, c.Out)
	}
	cmd.AddCommand(newGatewayForget(c))
	return cmd
}

// gatewaySettings are the gateway's flags, completed from the environment and a configuration file.
type gatewaySettings struct {
	sources
	cfg server.Gateway
}

// newGatewaySettings gives a command the flags of gateway.
func newGatewaySettings(cmd *cobra.Command) *gatewaySettings {
	s := &gatewaySettings{}
	s.cfg.Register(cmd.Flags())
	cmd.Flags().StringVar(&s.file, "config", "", "YAML or TOML `file` with values for the other flags (env "+gatewayVariable("config")+")")
	return s
}

// gatewayVariable returns the name of the environment variable for a setting of the gateway. The name differs from that
// of the same setting of `serve`, because the systemd units of both commands read one environment file.
func gatewayVariable(key string) string { return config.Variable("gateway-" + key) }

// scratchGateway returns a command that has the flags of `gateway`, and the settings that those flags fill. The command
// is never run. It serves to parse and inspect a gateway's settings.
func scratchGateway() (*cobra.Command, *gatewaySettings) {
	root := &cobra.Command{}
	cmd := &cobra.Command{}
	new(cli).register(root.PersistentFlags())
	root.AddCommand(cmd)
	return cmd, newGatewaySettings(cmd)
}

// load completes the gateway's flags from the environment and the configuration file. A flag overrides a variable, and
// a variable overrides the file.
func (s *gatewaySettings) load(cmd *cobra.Command, args []string) error {
	scratch, _ := scratchGateway()
	file, err := s.read(cmd, args, gatewayVariable("config"), scratch)
	if err != nil {
		return err
	}
	variable := func(key string) (name, value string) { return gatewayVariable(key), s.variable(gatewayVariable(key)) }
	if err := s.apply(cmd, file, variable); err != nil {
		return err
	}

	// Sites are named either by contexts, or by URLs with their keys. If one way is set by a stronger source than the
	// other way, such as by a flag and not by the file, the values of the other way are cleared.
	weakestFirst := []config.Source{config.FromDefault, config.FromFile, config.FromEnvironment, config.FromFlag}
	strength := func(key string) int { return slices.Index(weakestFirst, s.origins[key].Source) }
	rules := []struct{ key, replaces string }{
		{contextFlag, "nats-url"}, {contextFlag, "creds"}, {contextFlag, "nats-ca"}, {"nats-url", contextFlag},
	}
	for _, rule := range rules {
		list, isList := s.flags.Lookup(rule.replaces).Value.(pflag.SliceValue)
		if isList && strength(rule.key) > strength(rule.replaces) {
			s.origins[rule.replaces] = config.Origin{Source: config.FromDefault}
			err = cmp.Or(err, list.Replace(nil))
		}
	}
	return err
}

func (s *gatewaySettings) check() error { return s.cfg.Validate(s.flags) }

// loadAsGateway returns the settings that a gateway would get from the flags and the configuration file that were given
// to cmd, which is `config check` or `config show`. It fails if cmd was given a flag that a gateway does not have.
func loadAsGateway(cmd *cobra.Command, args []string) (_ *gatewaySettings, err error) {
	scratch, s := scratchGateway()
	cmd.Flags().Visit(func(f *pflag.Flag) {
		values := []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			values = list.GetSlice()
		}
		switch own := scratch.Flag(f.Name); {
		case f.Name == gatewayFlag, f.Name == "output":
		case own == nil:
			err = fault.New(fault.Usage, "--%s is not a flag of gateway", f.Name)
		default:
			own.Changed = true
			for _, value := range values {
				err = cmp.Or(err, own.Value.Set(value))
			}
		}
	})
	if err != nil {
		return nil, err
	}
	return s, s.load(scratch, args)
}

// isGatewayFile guesses whether a configuration file is for `gateway` rather than for `serve`. Each key that only a
// gateway has counts for the gateway. So do a connection key with several values, since only a gateway uses several
// sites, and the file name "gateway". Each key that only `serve` has counts against it.
func isGatewayFile(name string) bool {
	file, err := configfile.Read(name)
	if err != nil {
		return false // loading it reports that
	}
	gateway, _ := scratchGateway()
	ofGateway := settable(gateway)
	ofServe := settable(scratchServe())
	signs := 0
	ofGateway.VisitAll(func(f *pflag.Flag) {
		keyOnlyOfGateway := file.Has(f.Name) && ofServe.Lookup(f.Name) == nil
		severalSites := slices.Contains(connectionFlags(), f.Name) && file.Count(f.Name) > 1
		if keyOnlyOfGateway || severalSites {
			signs++
		}
	})
	ofServe.VisitAll(func(f *pflag.Flag) {
		if file.Has(f.Name) && ofGateway.Lookup(f.Name) == nil {
			signs--
		}
	})
	if strings.TrimSuffix(filepath.Base(name), filepath.Ext(name)) == "gateway" {
		signs++
	}
	return signs > 0
}

func newGatewayForget(c *cli) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use: "forget POOL/DIR --data DIR", Short: "Let a gateway serve an older history of a directory", Args: takes(1, 1),
		Long: `A gateway remembers which history of a directory it has served. It refuses a site with
an older one, such as a replaced primary or a restored backup. This command deletes
that record, so that the gateway accepts such a site. Shut the directory's guests down
first, because their disks go back in time.

If the gateway has the directory open, or has writes to deliver to it, stop the
gateway first. Those writes are then never delivered: the command moves them to the
folder "refused" in the --data folder. Run the command as the gateway's user.`,
		RunE: func(_ *cobra.Command, args []string) error {
			c.started = true
			name, err := admin.ParseDirectory(args[0])
			if err != nil {
				return err
			}
			if data == "" {
				return fault.New(fault.Usage, "name the gateway's folder with --data")
			}
			if err := gateway.Forget(data, name, c.Logger(slog.LevelInfo)); err != nil {
				return err
			}
			return c.Show(map[string]string{"forgotten": name.String()}, func(t *term.Table) { t.Row("forgotten:", name) })
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "the gateway's `folder`")
	return cmd
}
