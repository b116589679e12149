package cli

import (
	"cmp"
	"context"
	"log/slog"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/config"
	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/base/configfile"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/daemon/telemetry"
)

func newServe(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "serve --data DIR",
		Short: "Run a site, or some services of one",
		Long: `Runs the services, an NBD server for their images, a NATS server for them unless
--nats-url names one, and HTTP with /metrics, /healthz and /readyz. Prints one line
that starts with "ready" when all of it is serving.

Every flag can also be set in a --config file: see 'tidemark help config'.
SIGHUP adds new backup repositories, as 'tidemark backup reload' does.

SIGTERM or SIGINT stops it in order: no new NBD requests, then the services, then NATS.
When it exits with 0, everything that was acknowledged is safe. A part that does not
stop in time (NBD 15s, each service 30s, NATS 30s) is abandoned, and the exit code
is 1. A second signal ends the process at once, with 1.`,
		Args: takes(0, 0),
	}
	s := newSettings(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := s.resolve(c, cmd, args); err != nil {
			return err
		}
		log := c.Logger(s.logLevel)
		s.warn(log, s.cfg.Doubts())
		s.cfg.Timeouts = c.timeouts
		s.cfg.BackupRepos = s.backupRepos
		return server.Run(cmd.Context(), s.cfg, log, c.Out)
	}
	return cmd
}

func newVersion(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Show the program's version", Args: takes(0, 0),
		RunE: c.action(func(context.Context, []string) error {
			v := server.Version()
			return c.Show(v, func(t *term.Table) {
				t.Row("tidemark " + v.Version)
				t.Row("revision:", cmp.Or(v.Revision, "unknown (build in a git clone with -buildvcs=true)"))
				t.Row("built with:", v.Go+" "+v.Platform)
				t.Row("message format:", v.Format)
			})
		}),
	}
}

// settings are serve's flags, completed from the environment and a configuration file.
type settings struct {
	sources
	cfg      server.Config
	level    string
	logLevel slog.Level // parsed from level
}

// newSettings gives a command the flags of serve.
func newSettings(cmd *cobra.Command) *settings {
	s := &settings{}
	s.cfg.Register(cmd.Flags())
	cmd.Flags().StringVar(&s.level, "log-level", "info", "debug, info, warn or error")
	cmd.Flags().StringVar(&s.file, "config", "", "YAML or TOML `file` with values for the other flags (env TIDEMARK_CONFIG)")
	return s
}

// settable returns the flags of a command that a configuration file can set, including the flags that all commands
// share.
func settable(cmd *cobra.Command) *pflag.FlagSet {
	flags := pflag.NewFlagSet(cmd.Name(), pflag.ContinueOnError)
	cmd.InheritedFlags().VisitAll(func(f *pflag.Flag) {
		if f.Name != contextFlag && f.Name != onlyAtFlag { // they are for commands that use a site
			flags.AddFlag(f)
		}
	})
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if f.Name != "help" && f.Name != "config" && f.Name != gatewayFlag {
			flags.AddFlag(f)
		}
	})
	return flags
}

// scratchServe returns a command with the flags of serve, which is never run.
func scratchServe() *cobra.Command {
	cmd := &cobra.Command{}
	new(cli).register(cmd.Flags())
	newSettings(cmd)
	return cmd
}

// load sets flags from the environment and the configuration file.
func (s *settings) load(cmd *cobra.Command, args []string) error {
	file, err := s.read(cmd, args, config.Variable("config"), scratchServe())
	if err != nil {
		return err
	}
	return s.apply(cmd, file, func(key string) (name, value string) { return config.Variable(key), s.variableFor(key, file) })
}

// variableFor returns the value of the environment variable for a setting of `serve`, or "" if that variable is to be
// ignored.
//
// Four variables apply only if the configuration file also has their key, because shells and deployments set them for
// other programs. TIDEMARK_NATS_URL is set for the client commands, and the other three for nats-server and the systemd
// units. By themselves, they must not change a site's NATS server or node name. TIDEMARK_SITE, which the units also
// set, applies only if there is a configuration file.
func (s *settings) variableFor(key string, file configfile.File) string {
	needsKeyInFile := slices.Contains([]string{"nats-url", "nats-listen", "nats-monitor", "node"}, key)
	if needsKeyInFile && !file.Has(key) {
		return ""
	}
	if key == "site" && s.file == "" {
		return ""
	}
	return s.variable(config.Variable(key))
}

// resolve loads and validates the configuration. Its errors name where the wrong value was set.
func (s *settings) resolve(c *cli, cmd *cobra.Command, args []string) error {
	c.started = true
	if err := s.load(cmd, args); err != nil {
		return err
	}
	return s.locate(s.check(c))
}

// check completes and validates the configuration. It reads the files that the configuration names, and writes none.
func (s *settings) check(c *cli) (err error) {
	if err := c.checkFlags(); err != nil {
		return err
	}
	cfg := &s.cfg
	if s.flags.Changed("nats-url") {
		cfg.NATSURL = c.natsURL
		if cfg.NATSURL != "" && s.flags.Changed("nats-listen") {
			return fault.New(fault.Usage, "--nats-url uses a NATS server, --nats-listen runs one: give one of them")
		}
	}
	cfg.Creds = c.creds
	cfg.NATSCA = c.natsCA
	cfg.ConnectTimeout = c.timeout
	if s.logLevel, err = telemetry.ParseLevel(s.level); err != nil {
		return fault.New(fault.Usage, "--log-level: %w", err)
	}
	return cfg.Validate(s.flags)
}

func newConfig(c *cli) *cobra.Command {
	cmd := group("config", "Check and show the configuration of serve or gateway", newConfigCheck(c), newConfigShow(c), newConfigRefusals(c))
	cmd.Long = `A configuration file is YAML (.yaml, .yml) or TOML (.toml), of at most 64 KiB. Its keys
are the flags of serve, with - or _ between words. A flag that can be repeated takes a
list. Relative paths start at the file's folder.

    data: /var/lib/tidemark/east
    site: east
    nbd: ["127.0.0.1:10809", "unix:/var/lib/tidemark/east/nbd.sock"]
    journal-max-bytes: 32GiB

A flag overrides an environment variable, and a variable overrides the file. The
variable for --log-level is TIDEMARK_LOG_LEVEL, and so on; commas separate the items
of a list. Other programs also use TIDEMARK_NATS_URL, TIDEMARK_NATS_LISTEN,
TIDEMARK_NATS_MONITOR and TIDEMARK_NODE. So these four can override a key that the
file sets, and are otherwise ignored. TIDEMARK_SITE is ignored if there is no
configuration file.

A gateway's file has the flags of gateway, and its variables begin with
TIDEMARK_GATEWAY_. A gateway uses TIDEMARK_NATS_URL, TIDEMARK_CREDS and TIDEMARK_NATS_CA
only if nothing else gives that setting. 'tidemark config' recognizes a gateway's file by
its keys, or by a name like gateway.yaml. If neither shows it, add --gateway.

    data: /var/lib/tidemark-gateway
    context: [east, west]
    http: 127.0.0.1:8081`
	return cmd
}

// gatewayFlag tells `config check` and `config show` which command a file is for.
const gatewayFlag = "gateway"

// loaded is the settings of serve or gateway.
type loaded struct {
	*sources
	command string
	check   func() error   // as the command does before it starts
	doubts  func() []error // after check
}

// newConfigLoader gives cmd, which is `config check` or `config show`, the flags of `serve` and the flag --gateway. It
// returns a function that loads the settings from those flags, the environment and the configuration file. That
// function loads a gateway's settings if --gateway says so or the file looks like a gateway's, and otherwise the
// settings of `serve`.
func newConfigLoader(c *cli, cmd *cobra.Command) func(args []string) (loaded, error) {
	s := newSettings(cmd)
	forGateway := cmd.Flags().Bool(gatewayFlag, false, "the settings are those of gateway (default: as the file's keys or name suggest)")
	return func(args []string) (loaded, error) {
		if !cmd.Flags().Changed(gatewayFlag) {
			*forGateway = isGatewayFile(cmp.Or(strings.Join(args, ""), s.file))
		}
		if !*forGateway {
			check := func() error {
				if err := s.check(c); err != nil {
					return err
				}
				return s.cfg.CheckStart()
			}
			return loaded{sources: &s.sources, command: "serve", check: check, doubts: s.cfg.Doubts}, s.load(cmd, args)
		}
		g, err := loadAsGateway(cmd, args)
		if err != nil {
			return loaded{}, err
		}
		return loaded{sources: &g.sources, command: "gateway", check: g.check, doubts: g.cfg.Doubts}, nil
	}
}

// firstError returns the first problem that `config check` finds in the settings, or nil. A problem is an error, or a
// doubt: a value that `serve` and `gateway` only warn about, but that is almost certainly a mistake. Doubts about how a
// value was written come first, because a misread value may cause the other problems.
func (s loaded) firstError() error {
	if err := cmp.Or(s.origins.Doubts(s.flags)...); err != nil {
		return err
	}
	if err := s.check(); err != nil {
		return err
	}
	return cmp.Or(s.doubts()...)
}

func newConfigCheck(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "check FILE", Short: "Check a configuration file without starting anything", Args: takes(1, 1),
		SuggestFor: []string{"validate", "verify", "test"},
		Long: `Validates FILE as serve or gateway does, together with the environment and any flags. It
reads the certificates, keys and secrets that they name. It does not listen, connect or
create anything, so it can run beside the site. Exits with 2 at the first error.

It also refuses values that serve and gateway only warn about, because they are almost
certainly mistakes: an address that no other host can use, a ${VARIABLE} that nothing
expands, a number with a leading zero.`,
	}
	load := newConfigLoader(c, cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		c.started = true
		var s loaded
		loadAndCheck := func() (err error) {
			if s, err = load(args); err != nil {
				return err
			}
			return s.locate(s.firstError())
		}
		if err := c.preserveFormat(loadAndCheck); err != nil {
			return fault.New(fault.Usage, "%w", err)
		}

		for _, warning := range s.origins.Overrides() {
			c.Infof("warning: %s", warning)
		}
		line := s.file + " is valid"
		if s.command != "serve" {
			line += " for " + s.command
		}
		return c.Show(map[string]string{"checked": s.file, "command": s.command}, func(t *term.Table) { t.Line(line) })
	}
	return cmd
}

// preserveFormat runs load, which loads a configuration, and then restores the output format (--output). The
// configuration may set that flag, but its value is meant for `serve`, and not for the running command.
func (c *cli) preserveFormat(load func() error) error {
	defer func(output string) { c.Format = output }(c.Format)
	return load()
}

// shownSetting is one line of `config show`.
type shownSetting struct {
	Key   string `json:"key"`
	Value any    `json:"value"` // a string, or a list of strings
	config.Origin
	text string
}

func newConfigShow(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show [FILE]", Short: "Show each setting of serve or gateway, and where its value comes from", Args: takes(0, 1),
		Long: `Shows the values that serve or gateway gets from the same flags, environment and file. It
does not ask a running site. Passwords and the secret parts of URLs are hidden. For a
setting without a value, the flag's description says what applies.`,
	}
	load := newConfigLoader(c, cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		c.started = true
		if err := c.checkFlags(); err != nil {
			return err
		}
		var all []shownSetting
		collect := func() error {
			s, err := load(args)
			if err != nil {
				return err
			}
			s.flags.VisitAll(func(f *pflag.Flag) { all = append(all, showSetting(f, s.origins[f.Name])) })
			return nil
		}
		if err := c.preserveFormat(collect); err != nil {
			return err
		}
		return c.Show(all, func(t *term.Table) {
			t.Row("KEY", "VALUE", "SOURCE")
			for _, one := range all {
				t.Row(one.Key, one.text, string(one.Source)+" "+one.Where)
			}
		})
	}
	return cmd
}

// showSetting returns the line of `config show` for one flag: its value with secrets hidden, and origin, which says
// where the value was set.
func showSetting(f *pflag.Flag, origin config.Origin) shownSetting {
	if items, ok := f.Value.(pflag.SliceValue); ok {
		values := []string{}
		for _, item := range items.GetSlice() {
			values = append(values, withoutSecret(f.Name, item))
		}
		return shownSetting{Key: f.Name, Value: values, Origin: origin, text: strings.Join(values, ",")}
	}
	value := withoutSecret(f.Name, f.Value.String())
	if f.Name == "nats-url" && !f.Changed {
		value = "" // serve embeds NATS; the flag's default is for the client commands
	}
	return shownSetting{Key: f.Name, Value: value, Origin: origin, text: value}
}

// withoutSecret hides the passwords and tokens in the value of a setting.
func withoutSecret(key, value string) string {
	const hidden = "xxxxx"
	switch {
	case strings.HasPrefix(value, "@"): // the name of a file
	case key == "notify", key == "heartbeat":
		// The host is hidden too. If a password contains a slash, a URL parser takes a part of it for the host.
		if scheme, _, isURL := strings.Cut(value, "://"); isURL {
			return scheme + "://" + hidden
		}
		return hidden
	case key == "webhook": // many receivers put their token in the path or the query
		if u, err := url.Parse(value); err == nil && u.Host != "" {
			return u.Scheme + "://" + u.Host + "/" + hidden
		}
		return hidden
	case key == "nats-url", key == "nats-monitor", key == "advertise", key == "backup-repo" && strings.Contains(value, "://"):
		return redact.URL(value)
	}
	return value
}
