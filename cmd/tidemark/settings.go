package main

import (
	"fmt"
	"log/slog"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/config"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/daemon/telemetry"
)

// settings are serve's flags, completed from the environment and a configuration file.
type settings struct {
	cfg      serveConfig
	level    string
	logLevel slog.Level // parsed from level
	file     string
	flags    *pflag.FlagSet // the flags that a file can set
	origins  config.Origins
}

// newSettings gives a command the flags of serve.
func newSettings(cmd *cobra.Command) *settings {
	s := &settings{}
	s.cfg.Register(cmd.Flags())
	cmd.Flags().StringVar(&s.level, "log-level", "info", "debug, info, warn or error")
	cmd.Flags().StringVar(&s.file, "config", "", "YAML or TOML `file` with values for the other flags (env TIDEMARK_CONFIG)")
	return s
}

// settable returns the flags of a command that a file can set, global flags included.
func settable(cmd *cobra.Command) *pflag.FlagSet {
	flags := pflag.NewFlagSet(cmd.Name(), pflag.ContinueOnError)
	flags.AddFlagSet(cmd.InheritedFlags())
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if f.Name != "help" && f.Name != "config" {
			flags.AddFlag(f)
		}
	})
	return flags
}

// load applies the environment and the file, which is the argument if there is one.
func (s *settings) load(cmd *cobra.Command, args []string) (err error) {
	named := cmd.Flags().Changed("config")
	switch {
	case len(args) > 0 && named:
		return fault.New(fault.Usage, "name the file once: as an argument or with --config")
	case len(args) > 0:
		s.file = args[0]
	case !named:
		s.file = envOr(config.Variable("config"), "")
	}
	var file config.File
	if s.file != "" || len(args) > 0 {
		if file, err = readSettings(s.file); err != nil {
			return fault.New(fault.Usage, "%w", err)
		}
	}
	s.flags = settable(cmd)
	if s.origins, err = config.Apply(s.flags, func(key string) string { return s.variableFor(key, file) }, file); err != nil {
		return fault.New(fault.Usage, "%w", err)
	}
	return nil
}

// readSettings reads a file and tries it on spare flags: a malformed value is an error even while a flag overrides it.
func readSettings(name string) (config.File, error) {
	file, err := config.Read(name)
	if err != nil {
		return file, err
	}
	spare := &cobra.Command{}
	new(cli).register(spare.Flags())
	newSettings(spare)
	_, err = config.Apply(settable(spare), func(string) string { return "" }, file)
	return file, err
}

// variableFor returns the value of a key's environment variable. Four variables only override a file,
// because shells and deployments set them for other programs: TIDEMARK_NATS_URL for the client commands,
// the others for nats-server and the units. Alone they must not change a site's NATS server or node name.
// The units' TIDEMARK_SITE needs a file too, but not the key in it.
func (s *settings) variableFor(key string, file config.File) string {
	if slices.Contains([]string{"nats-url", "nats-listen", "nats-monitor", "node"}, key) && !file.Has(key) || key == "site" && s.file == "" {
		return ""
	}
	return envOr(config.Variable(key), "")
}

// resolve loads and validates the configuration. Its errors say where the wrong value was set.
func (s *settings) resolve(c *cli, cmd *cobra.Command, args []string) error {
	c.started = true
	if err := s.load(cmd, args); err != nil {
		return err
	}
	return s.locate(s.check(c))
}

// locate adds the line or variable that an error is about.
func (s *settings) locate(err error) error {
	if err == nil {
		return nil
	}
	if where := s.origins.Locate(err.Error(), s.file); where != "" {
		return fmt.Errorf("%s: %w", where, err)
	}
	return err
}

// check completes and validates the configuration. It reads the files that it names, and changes nothing.
func (s *settings) check(c *cli) (err error) {
	if err := c.checkFlags(); err != nil {
		return err
	}
	cfg := &s.cfg
	if s.flags.Changed("nats-url") {
		if cfg.NATSURL = c.natsURL; cfg.NATSURL != "" && s.flags.Changed("nats-listen") {
			return fault.New(fault.Usage, "--nats-url uses a NATS server, --nats-listen runs one: give one of them")
		}
	}
	cfg.Creds, cfg.NATSCA, cfg.ConnectTimeout = c.creds, c.natsCA, c.timeout
	if s.logLevel, err = telemetry.ParseLevel(s.level); err != nil {
		return fault.New(fault.Usage, "--log-level: %w", err)
	}
	return cfg.Validate(s.flags)
}

func (cfg *serveConfig) checkFiles() error {
	if _, err := cfg.nbdTLS.open(); err != nil {
		return err
	}
	if cfg.NATSURL != "" && cfg.Creds != "" {
		if _, err := keys.Credentials(cfg.Creds); err != nil {
			return fault.New(fault.Usage, "--creds: %w", err)
		}
	}
	if cfg.auth.siteKey != "" {
		if _, err := openSiteKey(cfg); err != nil {
			return err
		}
	}
	if err := cfg.cluster.readSecret(); err != nil {
		return err
	}
	_, err := readCredentials(cfg)
	return err
}
