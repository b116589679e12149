package cli

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/internal/base/privatefile"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

const noKeysWarning = "warning: this site requires no keys, so invited keys protect nothing: every client that reaches it may do everything"

// invitation is the result of `access invite`. It has the token, or the file that holds it.
type invitation struct {
	api.AccessKey
	Site    string   `json:"site"`
	URLs    []string `json:"urls"`
	Token   string   `json:"token,omitempty"`
	Written string   `json:"written,omitempty"`
	// Warnings are the messages that the table format prints to standard error.
	Warnings []string `json:"warnings,omitempty"`
}

func newAccessInvite(c *cli) *cobra.Command {
	var name, out string
	cmd := &cobra.Command{
		Use: "invite ROLE", Short: "Create a secret token for a gateway, driver, operator, monitor or drill", Args: takes(1, 1),
		ValidArgs: grants.Roles(),
		Long: `Creates a key that the site admits until it is revoked, and prints a token with that
key, the site's addresses and its certificate authority. 'tidemark context add'
stores the token on the host that is to use it. ROLE is one of:

  gateway   reads and writes the images of all primary directories
  driver    also creates and removes directories and images, and evicts clients
  operator  runs every command, and reads every stream
  monitor   shows status and lists, but not events or keys
  drill     as a monitor; also runs drills, and changes only their clones and results

The token is a secret, and cannot be shown again. --out writes it to a file that
only you can read, and replaces an existing file.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
			if out == "-" {
				return s.Invite(ctx, args[0], name, func(in admin.Invitation) error { return c.showInvitation(in, "") })
			}
			file, err := prepareTokenFile(out)
			if err != nil {
				return err
			}
			defer file.Discard()
			return s.Invite(ctx, args[0], name, func(in admin.Invitation) error {
				if err := file.Commit(string(in.Line) + "\n"); err != nil {
					return fmt.Errorf("--out %s: %w", out, err)
				}
				return c.showInvitation(in, out)
			})
		}),
	}
	cmd.Flags().StringVar(&name, "name", "", "`name` of the key, such as its host's (default: ROLE-N)")
	cmd.Flags().StringVar(&out, "out", "-", "`file` to write the token to, with mode 0600; - for standard output")
	return cmd
}

// prepareTokenFile prepares the private file to which `access invite --out` writes its token. It is called before the
// token is created, so that a wrong path does not leave the site with a key whose token is lost.
func prepareTokenFile(path string) (*privatefile.Draft, error) {
	info, err := os.Lstat(path)
	isOtherThanFile := err == nil && !info.Mode().IsRegular()
	if path == "" || isOtherThanFile {
		return nil, fault.New(fault.Usage, "--out %q is not a regular file: name a file, or - for standard output", path)
	}
	file, err := privatefile.NewDraft(path)
	if err != nil {
		return nil, fault.New(fault.Usage, "--out %s: %w", path, fileio.WithoutPath(err))
	}
	return file, nil
}

// showInvitation prints the result of `access invite`, its warnings, and the command that stores the secret token at
// the invited host. file is the file that the token was written to. If file is empty, the token itself is printed.
func (c *cli) showInvitation(in admin.Invitation, file string) error {
	result := invitation{AccessKey: in.AccessKey, Site: in.Token.Site, URLs: in.Token.URLs, Written: file, Warnings: invitationWarnings(in)}
	line := "token written to " + file
	source := filepath.Base(file) // the value of --token-file in the advice
	if file == "" {
		result.Token = string(in.Line)
		line = string(in.Line)
		source = "-"
		if fileio.IsPublic(c.Out) {
			result.Warnings = append(result.Warnings, "warning: the token goes to a file that every user can read; --out FILE writes it with mode 0600")
		}
	}
	if err := c.Show(result, func(t *term.Table) { t.Line(line) }); err != nil {
		return err
	}
	for _, warning := range result.Warnings {
		c.Infof("%s", warning)
	}

	contextName := in.Token.Site
	if contexts.CheckName(contextName) != nil {
		contextName = "site"
	}
	c.Infof("invited %s as %s; on its host, give the token to:", in.Name, in.Role)
	c.Infof("  %s", hints.Command("context", "add", contextName, "--token-file", source))
	return nil
}

// invitationWarnings returns the warnings about a token from `access invite`: that the site requires no keys, that its
// addresses work only on its own host, or that the token has failed at an address.
func invitationWarnings(in admin.Invitation) (warnings []string) {
	if in.Token.Seed == "" {
		warnings = append(warnings, noKeysWarning+"; once it requires them, invite again")
	}
	if !slices.ContainsFunc(in.Token.URLs, isBeyondHost) {
		warnings = append(warnings, "warning: the site has only loopback addresses, so the token works on its host alone: other hosts need serve --listen with an address that they reach")
	}
	for _, failure := range in.Failures {
		warnings = append(warnings, "warning: from this host the token does not work at "+failure)
	}
	return warnings
}

// isBeyondHost reports whether another host could use a NATS address.
func isBeyondHost(address string) bool {
	u, err := url.Parse(address)
	return err == nil && u.Hostname() != "localhost" && !net.ParseIP(u.Hostname()).IsLoopback()
}

func newAccessList(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the invited and the built-in keys", Args: takes(0, 0),
		Long: `Lists the keys that were invited and not revoked, and then the built-in keys, which
are the files DATA/NAME.nk. It omits the users that you have configured at an external
NATS server. It also omits peers, which 'tidemark mirror peer list' shows.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, _ []string) error {
			all, err := s.AccessKeys(ctx)
			if err != nil {
				return err
			}
			if s.RequiresNoKeys(ctx) {
				c.Infof(noKeysWarning)
			}
			return c.Show(term.List(all), func(t *term.Table) {
				t.Row("NAME", "ROLE", "INVITED", "PUBLIC KEY")
				for _, k := range all {
					since := "built in"
					if !k.BuiltIn {
						since = k.Since.Time().Format(time.RFC3339)
					}
					t.Row(k.Name, k.Role, since, k.Key)
				}
			})
		}),
	}
}

func newAccessRevoke(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "revoke NAME", Short: "Revoke an invited key, and close its connections", Args: takes(1, 1),
		Long: `Revokes a key for good. Every node closes the key's connections at once, so a gateway
that uses it can no longer serve its guests. An external NATS server closes them once
'tidemark access users --follow' has made it reload its configuration. The name can
then be given to a new key. Built-in keys cannot be revoked.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
			if err := s.Revoke(ctx, args[0]); err != nil {
				return err
			}
			if s.RequiresNoKeys(ctx) {
				c.Infof(noKeysWarning)
			}
			return c.ShowDone("revoked", args[0])
		}),
	}
}
