package cli

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/admin/localsite"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/invite"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/redact"
	"tidemark/internal/proto/hints"
)

func newContext(c *cli) *cobra.Command {
	cmd := group("context", "Store how to reach sites, and choose one",
		newContextAdd(c), newContextUse(c), newContextList(c), newContextRemove(c), newContextExport(c))
	cmd.Long = `A context stores a site's addresses, its certificate authority and a key under one
name. Contexts are stored in $XDG_CONFIG_HOME/tidemark, or else in ~/.config/tidemark,
where only you can read them.

A command uses the first of these, and never a mix of two:

  1. --context NAME
  2. --nats-url, --creds and --nats-ca, or their variables
  3. the context that TIDEMARK_CONTEXT names
  4. the context that 'tidemark context use' has selected
  5. the site on this machine

The commands serve and demo use no context.`
	return cmd
}

// shownContext is a context without its secrets.
type shownContext struct {
	Name     string   `json:"name"`
	Selected bool     `json:"selected"`
	Site     string   `json:"site,omitempty"`
	SiteUUID string   `json:"site_uuid,omitempty"`
	Role     string   `json:"role,omitempty"`
	URLs     []string `json:"urls"`
	Creds    string   `json:"creds,omitempty"` // the file's name
	CA       string   `json:"ca,omitempty"`
	SSH      string   `json:"ssh,omitempty"`
	Error    string   `json:"error,omitempty"` // why it cannot be used
}

// showContext loads a stored context, and returns it without its secrets, for printing. If the context cannot be
// loaded, the result has the reason in its field Error.
func showContext(store contexts.Store, name string) shownContext {
	selected, _ := store.Selected() // `context list` reports that error
	one, err := store.Load(name)
	shown := shownContext{
		Name: name, Selected: name == selected, Site: one.Site, SiteUUID: one.SiteUUID, Role: one.Role,
		URLs: []string{}, Creds: one.Creds, CA: one.CA, SSH: one.SSH,
	}
	if err != nil {
		shown.Error = err.Error()
	} else {
		shown.URLs = strings.Split(redact.URL(one.URL()), ",")
	}
	return shown
}

func newContextAdd(c *cli) *cobra.Command {
	var tokenFile, login string
	var force bool
	cmd := &cobra.Command{
		Use: "add NAME", Short: "Store a context, from a token, an ssh login or flags", Args: takes(1, 1),
		SuggestFor: []string{"create", "new", "save"},
		Long: `Stores a context from the token that 'tidemark access invite' printed. The token's file
is not needed afterwards. The context is not selected.

For a site with certificates and keys of your own, give --nats-url, --creds and
--nats-ca instead. The context then refers to those files, and the command connects to
the site to learn its identity.

With --ssh the context stores no key. Each command logs in at the site's host, and has
the operator's key used there. Plans take that host as the site's hypervisor, unless
they name others.`,
		RunE: c.action(func(ctx context.Context, args []string) error {
			name, store := args[0], contexts.UserStore()
			if err := contexts.CheckName(name); err != nil {
				return err
			}
			draft, err := c.draftContext(ctx, name, tokenFile, login)
			if err != nil {
				return err
			}
			draft.Name = name
			if err := store.Add(draft, force); err != nil {
				return err
			}
			if err := refreshExport(store, name); err != nil {
				return err
			}

			shown := showContext(store, name)
			err = c.Show(shown, func(t *term.Table) {
				about := ""
				if shown.Site != "" {
					about = strings.TrimPrefix(shown.Role+" at site "+shown.Site+", ", " at ")
				}
				t.Message("added context " + name + ": " + about + strings.Join(shown.URLs, ","))
			})
			if !worthSelecting(draft.Context) {
				c.Infof("give commands --context %s", name)
			} else if !shown.Selected {
				c.Infof("give commands --context %s, or select it with `%s`", name, hints.Command("context", "use", name))
			}
			return err
		}),
	}
	cmd.Flags().StringVar(&tokenFile, "token-file", "", "`file` with the token; - is standard input")
	cmd.Flags().StringVar(&login, "ssh", "", "a `login` at the site's host that needs no password, such as root@HOST")
	cmd.MarkFlagsMutuallyExclusive("ssh", "token-file")
	cmd.Flags().BoolVar(&force, "force", false, "replace a context of that name")
	return cmd
}

// refreshExport updates the copy of a context that `context export --nats` has written for the nats command, if there
// is such a copy. The copy holds the inbox prefix, at which replies arrive. That prefix depends on the key, so it is
// out of date once the context has been replaced.
func refreshExport(store contexts.Store, name string) error {
	if !store.IsExported(name) {
		return nil
	}
	one, err := store.Load(name)
	if one.SSH != "" { // a context with an ssh login stores no key, so the key that the export names is gone
		return store.RemoveExport(name)
	}
	if err == nil {
		_, err = store.Export(contexts.Draft{Context: one}, false)
	}
	return err
}

// draftContext returns the context (a site's addresses and a key) that `context add` is to store. It takes them from
// the ssh login if one is given, else from the token in tokenFile, and else from --nats-url, --creds and --nats-ca.
func (c *cli) draftContext(ctx context.Context, name, tokenFile, login string) (contexts.Draft, error) {
	switch {
	case login != "":
		return c.draftFromLogin(login)
	case tokenFile != "" && slices.ContainsFunc(connectionFlags(), c.site.changed):
		return contexts.Draft{}, fault.New(fault.Usage, "a token has its own addresses, key and authority: give --token-file without --nats-url, --creds and --nats-ca")
	case tokenFile == "" && !c.site.changed("nats-url"):
		return contexts.Draft{}, fault.New(fault.Usage, "give --token-file with a token from `tidemark access invite`, or --nats-url with any --creds and --nats-ca, or --ssh")
	case tokenFile == "":
		return c.draftFromFlags(ctx, name)
	case invite.Is(tokenFile):
		return contexts.Draft{}, fault.New(fault.Usage, "--token-file takes the name of a file, or - for standard input, and not the token itself")
	}
	text, err := c.ReadText(tokenFile, invite.TextBytesMax)
	if err != nil {
		return contexts.Draft{}, err
	}
	token, err := invite.Parse(text)
	if err != nil {
		return contexts.Draft{}, err
	}
	return contexts.Draft{
		URLs: token.URLs, Site: token.Site, SiteUUID: token.UUID, Role: token.Role,
		Seed: string(token.Seed), Authority: token.Authority,
	}, nil
}

// draftFromFlags returns the context (a site's addresses and a key) that --nats-url, --creds and --nats-ca describe. It
// ignores the environment variables of those flags, because they may hold the key of another site. It asks the site for
// its name and UUID. If the site does not answer, the context lacks them and the command only warns, so that a machine
// can be prepared before the site is reachable.
func (c *cli) draftFromFlags(ctx context.Context, name string) (d contexts.Draft, err error) {
	if err := admin.CheckURL(c.natsURL); err != nil {
		return d, err
	}
	withoutBlanks := strings.Join(strings.Fields(c.natsURL), "")
	d.URLs = strings.Split(withoutBlanks, ",")
	if c.site.changed("creds") && c.creds != "" {
		d.Creds = absolute(c.creds)
		if _, err := keys.Credentials(d.Creds); err != nil {
			return d, fault.New(fault.Usage, "%w", err)
		}
	}
	if c.site.changed("nats-ca") && c.natsCA != "" {
		d.CA = absolute(c.natsCA)
		if _, err := keys.Trust(d.CA); err != nil {
			return d, fault.New(fault.Usage, "%w", err)
		}
	}

	d.Name = name
	site, err := c.identify(ctx, d.Context)
	if err != nil {
		c.Infof("warning: the site could not be asked for its identity: %v", err)
	}
	d.Site = site.Name
	d.SiteUUID = site.UUID
	return d, nil
}

func newContextUse(c *cli) *cobra.Command {
	var none bool
	cmd := &cobra.Command{
		Use: "use [CONTEXT]", Short: "Select the context that commands use by default", Args: takes(0, 1),
		SuggestFor: []string{"select", "switch", "unselect"},
		RunE: c.action(func(_ context.Context, args []string) (err error) {
			name := strings.Join(args, "")
			hasName := len(args) == 1
			switch {
			case none == hasName: // both, or neither
				return fault.New(fault.Usage, "name a context, or select none with --none: `tidemark context list` shows them")
			case none:
				err = contexts.UserStore().SelectNone()
			default:
				err = contexts.UserStore().Select(name)
			}
			if err != nil {
				return err
			}
			c.warnOfVariables()
			if to, err := contexts.Load(name); err == nil && !isOperator(to) {
				c.Infof("warning: the role %s may run few commands; `tidemark context use --none` ends the selection", to.Role)
			}
			return c.Show(map[string]string{"selected": name}, func(t *term.Table) { t.Row("selected " + cmp.Or(name, "no context")) })
		}),
	}
	cmd.Flags().BoolVar(&none, "none", false, "select no context: commands go to the site on this machine")
	return cmd
}

// warnOfVariables names the variables that make commands ignore the selection.
func (c *cli) warnOfVariables() {
	for _, name := range []string{"TIDEMARK_NATS_URL", "TIDEMARK_CREDS", "TIDEMARK_NATS_CA", contexts.Variable} {
		if envOr(name, "") != "" {
			c.Infof("warning: %s is set, and overrides the selection", name)
		}
	}
}

func newContextList(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the stored contexts", Args: takes(0, 0),
		RunE: c.action(func(context.Context, []string) error {
			store := contexts.UserStore()
			names, err := store.Names()
			if err != nil {
				return err
			}
			if selected, err := store.LoadSelected(); err != nil {
				c.Infof("warning: %v", err)
			} else if selected.Name != "" {
				c.warnOfVariables()
			}
			all := []shownContext{}
			for _, name := range names {
				all = append(all, showContext(store, name))
			}
			return c.Show(all, func(t *term.Table) {
				t.Row("NAME", "SELECTED", "SITE", "ROLE", "URL")
				for _, one := range all {
					t.Row(one.Name, yesNo(one.Selected), one.Site, one.Role, cmp.Or(one.Error, strings.Join(one.URLs, ",")))
				}
			})
		}),
	}
}

func newContextRemove(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "remove CONTEXT", Short: "Delete a context and the key that it stores", Args: takes(1, 1),
		Long: `Deletes a context, the key that came with its token, and its export for the nats command.
The site accepts that key until 'tidemark access revoke' is run there. If the context was
selected, none is selected afterwards.`,
		RunE: c.action(func(_ context.Context, args []string) error {
			name, store := args[0], contexts.UserStore()
			if err := store.Remove(name); err != nil {
				return err
			}
			if selected, _ := store.Selected(); selected == name { // a damaged selection names no context
				if err := store.SelectNone(); err != nil {
					return err
				}
				c.Infof("no context is selected now: commands go to the site on this machine")
			}
			if err := store.RemoveExport(name); err != nil {
				return err
			}
			return c.ShowRemoved(name)
		}),
	}
}

func newContextExport(c *cli) *cobra.Command {
	var forNATS, force bool
	cmd := &cobra.Command{
		Use: "export [CONTEXT] --nats", Short: "Write a context for the nats command", Args: takes(0, 1),
		Long: `Writes a context of the same name where the nats command looks for it, so that nats
can read the site's streams. The export has the site's addresses, the files with the
key and the certificate authority, and the key's inbox prefix, which nats needs to
receive replies.

Without CONTEXT it exports what other commands would use. If that is no stored context,
the export is called tidemark.`,
		RunE: c.action(func(ctx context.Context, args []string) error {
			if !forNATS {
				return fault.New(fault.Usage, "say which program the context is for: --nats")
			}
			from, err := c.exportedContext(ctx, args)
			if err != nil {
				return err
			}
			file, err := contexts.UserStore().Export(from, force)
			if err != nil {
				return err
			}
			if from.Role != "" && from.Role != grants.RoleOperator {
				c.Infof("warning: context %s has a %s's key, and only an operator's may read every stream", from.Name, from.Role)
			}
			nats := prose.Words("nats", "--context", from.Name, "stream")
			return c.Show(map[string]string{"context": from.Name, "file": file}, func(t *term.Table) {
				t.Line("wrote " + file)
				t.Line("use it like this:")
				t.Line("  " + nats + " ls")
				t.Line("  " + nats + " view LIFECYCLE --translate 'tidemark decode'")
			})
		}),
	}
	cmd.Flags().BoolVar(&forNATS, "nats", false, "write it for the nats command")
	cmd.Flags().BoolVar(&force, "force", false, "replace a context of that name that was not exported from here")
	return cmd
}

// exportedContext returns the context (a site's addresses and a key) that `context export` writes for the nats command.
// That is the stored context that args name. Without args, it is the address and key that any other command would use,
// under the name "tidemark" unless they come from a stored context.
func (c *cli) exportedContext(ctx context.Context, args []string) (d contexts.Draft, err error) {
	if len(args) > 0 {
		d.Context, err = contexts.Load(args[0])
		return d, err
	}
	if d.Context, err = c.target(); err != nil || d.Name != "" {
		return d, err
	}
	d.Name = "tidemark"
	d.Creds = absolute(d.Creds)
	d.CA = absolute(d.CA)
	if d.Creds != "" {
		return d, admin.CheckURL(d.URL())
	}
	// Without --creds, the site may still need a key. At the site's own host a tidemark command finds that key by itself,
	// but the nats command does not, so the export names it.
	s := c.client()
	defer s.Close()
	site, err := s.Identity(ctx)
	key, keyErr := localsite.KeyFile(ctx, d.URL())
	if err == nil && keyErr == nil {
		d.URLs = strings.Split(site.Endpoint.URL, ",")
		d.Creds = key
		d.Authority = site.Endpoint.Authority
	}
	return d, err
}
