package cli

import (
	"cmp"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/config"
	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
)

// The flags that every command but serve has.
const (
	contextFlag = "context"
	onlyAtFlag  = "only-at"
)

// connectionFlags returns the flags that replace a context.
func connectionFlags() []string { return []string{"nats-url", "creds", "nats-ca"} }

// siteChoice is what a command line says about its site, besides the connection flags.
type siteChoice struct {
	flags   *pflag.FlagSet // those that all commands share
	own     *pflag.FlagSet // those of the command, which may replace shared ones, as the gateway's do
	context string
	onlyAt  string
	urlFile string // of --nats-url @FILE

	mu     sync.Mutex
	chosen *contexts.Context // nil until the command needs a site
	err    error
}

func (s *siteChoice) register(root *cobra.Command) {
	s.flags = root.PersistentFlags()
	s.flags.StringVar(&s.context, contextFlag, "", "`name` of the stored context to use (env "+contexts.Variable+"; default: the selected one)")
	s.flags.StringVar(&s.onlyAt, onlyAtFlag, "", "refuse to run unless the command reaches this `site`, given by name or UUID")
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		s.own = cmd.LocalFlags()
		if isServe(cmd) && (s.changed(contextFlag) || s.changed(onlyAtFlag)) {
			return fault.New(fault.Usage, "serve runs a site, and takes neither --context nor --only-at")
		}
		if s.changed(onlyAtFlag) && s.onlyAt == "" {
			return fault.New(fault.Usage, "--only-at is empty: name a site")
		}
		return nil
	}
}

func isServe(cmd *cobra.Command) bool { return cmd.CommandPath() == "tidemark serve" }

func (s *siteChoice) changed(flag string) bool { return s.flags != nil && s.flags.Changed(flag) }

// checkAlone rejects connection flags next to --context: the result would mix the addresses and keys of two sites.
func (s *siteChoice) checkAlone() error {
	if i := slices.IndexFunc(connectionFlags(), s.changed); i >= 0 {
		return fault.New(fault.Usage, "--context and --%s both say how to reach the site: give one of them", connectionFlags()[i])
	}
	return nil
}

// overridden reports whether --nats-url, --creds or --nats-ca is set, as a flag or by its environment variable. They
// then override TIDEMARK_CONTEXT and the selected context. It also reports true if no flags were registered.
func (s *siteChoice) overridden() bool {
	if s.flags == nil {
		return true
	}
	return slices.ContainsFunc(connectionFlags(), func(flag string) bool {
		given := s.changed(flag) || (s.own != nil && s.own.Changed(flag))
		return given || envOr(config.Variable(flag), "") != ""
	})
}

// used returns the address and key of the site that the command has chosen with [cli.target]. It returns false if the
// command has not needed a site yet, or if the choice has failed.
func (s *siteChoice) used() (contexts.Context, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.chosen == nil || s.err != nil {
		return contexts.Context{}, false
	}
	return *s.chosen, true
}

// target returns the address and key with which the command reaches its site. The first call chooses them, and later
// calls return the same. The result has a Name only if it is a stored context.
func (c *cli) target() (contexts.Context, error) {
	c.site.mu.Lock()
	defer c.site.mu.Unlock()
	if c.site.chosen == nil {
		to, err := c.chooseTarget()
		c.site.chosen = &to
		c.site.err = err
	}
	return *c.site.chosen, c.site.err
}

// chooseTarget decides which address and key the command uses. It takes the first of these that is set: --context, the
// connection flags or their variables, TIDEMARK_CONTEXT, the context selected with `context use`, and the flags'
// defaults. It never combines two of them, so a stored context's key is used only at that context's own addresses.
func (c *cli) chooseTarget() (contexts.Context, error) {
	switch named := envOr(contexts.Variable, ""); {
	case c.site.changed(contextFlag):
		return contexts.Load(c.site.context)
	case c.site.overridden():
		return c.flagTarget(), nil
	case named != "":
		to, err := contexts.Load(named)
		if err != nil {
			err = fault.New(fault.CodeOf(err), "%s: %w", contexts.Variable, err)
		}
		return to, err
	}
	if to, err := contexts.UserStore().LoadSelected(); err != nil || to.Name != "" {
		return to, err
	}
	return c.flagTarget(), nil
}

// unselected returns a remark for a user that has stored contexts (saved ways to reach sites), but has selected none,
// so that the command goes to the default address. In every other case it returns "".
func (c *cli) unselected() string {
	if to, err := c.target(); err != nil || to.Name != "" || c.site.overridden() {
		return ""
	}
	stored := contexts.UserStore().Readable()
	if len(stored) == 0 {
		return ""
	}
	names := lists.Map(stored, func(to contexts.Context) string { return to.Name })
	if !slices.ContainsFunc(stored, worthSelecting) {
		return "no context is selected (stored: " + strings.Join(names, ", ") + "), so the command is for the site on this machine"
	}
	return "no context is selected (stored: " + strings.Join(names, ", ") + "): add --context NAME, or run `tidemark context use NAME`"
}

// worthSelecting reports whether a message may suggest making a stored context the default. A context without an
// operator's role is not suggested, because most commands fail with it. Nor is a context with an ssh login: if a
// replica's site selected its login at the primary's site, a later fail-over would be sent to the very site that is
// lost.
func worthSelecting(to contexts.Context) bool { return isOperator(to) && to.SSH == "" }

// flagTarget returns what the connection flags and their variables say.
func (c *cli) flagTarget() contexts.Context {
	return contexts.Context{URLs: strings.Split(c.natsURL, ","), Creds: c.creds, CA: c.natsCA}
}

// keyName says where the command's key comes from.
func (c *cli) keyName() string {
	to, _ := c.site.used()
	if to.Name != "" {
		return "context " + to.Name
	}
	return cmp.Or(to.Creds, c.creds, "--nats-url")
}

// absolute returns a path that means the same in every folder. An empty path stays empty.
func absolute(path string) string {
	if full, err := filepath.Abs(path); err == nil && path != "" {
		return full
	}
	return path
}
