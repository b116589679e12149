package main

import (
	"net/url"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/config"
	"tidemark/internal/base/redact"
)

func newConfig(c *cli) *cobra.Command {
	cmd := group("config", "Check and show the configuration of serve", newConfigCheck(c), newConfigShow(c))
	cmd.Long = `A configuration file is YAML (.yaml, .yml) or TOML (.toml), of at most 64 KiB. Its keys
are the flags of serve, with - or _ between words. A flag that can be repeated takes a
list. Relative paths start at the file's folder.

    data: /var/lib/tidemark/east
    site: east
    nbd: ["127.0.0.1:10809", "unix:/var/lib/tidemark/east/nbd.sock"]
    journal-max-bytes: 32GiB

Flags go first, then environment variables, then the file. The variable for --log-level
is TIDEMARK_LOG_LEVEL, and so on; commas separate the items of a list.
TIDEMARK_NATS_URL, TIDEMARK_NATS_LISTEN, TIDEMARK_NATS_MONITOR and TIDEMARK_NODE only
override a key that the file sets, because other programs use them too.
TIDEMARK_SITE applies only together with a file.`
	return cmd
}

func newConfigCheck(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "check FILE", Short: "Check a configuration file without starting anything", Args: takes(1, 1),
		SuggestFor: []string{"validate", "verify", "test"},
		Long: `Validates FILE as serve does, together with the environment and any flags. It reads the
certificates, keys and secrets that they name. It does not listen, connect or create
anything, so it can run beside the site. Exits with 2 at the first error.`,
	}
	s := newSettings(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := c.keepingOutput(func() error { return s.resolve(c, cmd, args) }); err != nil {
			return err
		}
		for _, warning := range s.origins.Overrides() {
			c.Infof("warning: %s", warning)
		}
		if err := s.cfg.CheckStart(); err != nil {
			return s.locate(err)
		}
		return c.Show(map[string]string{"checked": s.file}, func(t *Table) { t.Line(s.file + " is valid") })
	}
	return cmd
}

// keepingOutput runs load and restores the output format, because a configured format is meant for serve.
func (c *cli) keepingOutput(load func() error) error {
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
		Use: "show [FILE]", Short: "Show each setting of serve and where its value comes from", Args: takes(0, 1),
		Long: `Shows the values that serve gets from the same flags, environment and file. It does not
ask a running site. Passwords and the paths of webhook URLs are hidden. For a setting
without a value, the flag's description below says what applies.`,
	}
	s := newSettings(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		c.started = true
		if err := c.checkFlags(); err != nil {
			return err
		}
		var all []shownSetting
		if err := c.keepingOutput(func() error {
			err := s.load(cmd, args)
			if err == nil {
				s.flags.VisitAll(func(f *pflag.Flag) { all = append(all, showSetting(f, s.origins[f.Name])) })
			}
			return err
		}); err != nil {
			return err
		}
		return c.Show(all, func(t *Table) {
			t.Row("KEY", "VALUE", "SOURCE")
			for _, one := range all {
				t.Row(one.Key, one.text, string(one.Source)+" "+one.Where)
			}
		})
	}
	return cmd
}

func showSetting(f *pflag.Flag, origin config.Origin) shownSetting {
	if items, ok := f.Value.(pflag.SliceValue); ok {
		values := []string{}
		for _, item := range items.GetSlice() {
			values = append(values, withoutSecret(f.Name, item))
		}
		return shownSetting{f.Name, values, origin, strings.Join(values, ",")}
	}
	value := withoutSecret(f.Name, f.Value.String())
	if f.Name == "nats-url" && !f.Changed {
		value = "" // serve embeds NATS; the flag's default is for the client commands
	}
	return shownSetting{f.Name, value, origin, value}
}

func withoutSecret(key, value string) string {
	const hidden = "xxxxx"
	switch {
	case strings.HasPrefix(value, "@"): // the name of a file
	case key == "webhook": // many receivers put their token in the path or the query
		if u, err := url.Parse(value); err == nil && u.Host != "" {
			return u.Scheme + "://" + u.Host + "/" + hidden
		}
		return hidden
	case key == "nats-url", key == "nats-monitor", key == "advertise":
		return redact.URL(value)
	}
	return value
}
