package kvmsetup

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"regexp"
	"time"

	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
)

// gatewayFolder is the configuration folder of the gateway and the watcher.
const gatewayFolder = "/etc"

// store is the contexts in a host's configuration folder.
type store struct {
	host
	folder string
}

// storedContext is a line of `context list`. Its Name is empty if there is no such context.
type storedContext struct {
	Name     string   `json:"name"`
	SiteUUID string   `json:"site_uuid"` // empty if it is not known
	URLs     []string `json:"urls"`
	Creds    string   `json:"creds"`
	SSH      string   `json:"ssh"`
	Error    string   `json:"error"`
}

// isOfAnother reports whether the context is known to be for another site than this one.
func (c storedContext) isOfAnother(than identity) bool {
	return c.SiteUUID != "" && c.SiteUUID != than.UUID
}

func (h host) gatewayStore() store { return store{host: h, folder: gatewayFolder} }

// rootStore returns root's own contexts, also under sudo.
func (h host) rootStore(ctx context.Context) (store, error) {
	home := h.run(ctx, "", "sh", "-c", "echo ~root")
	return store{host: h, folder: lastLine(home.out) + "/.config"}, h.failure(home)
}

// command returns a command of tidemark that uses the store.
func (st store) command(args ...string) []string {
	return append([]string{"env", "XDG_CONFIG_HOME=" + st.folder, "tidemark"}, args...)
}

func (st store) find(ctx context.Context, name string) (storedContext, error) {
	var all []storedContext
	err := st.query(ctx, &all, st.command("context", "list")...)
	found, _ := lists.Find(all, func(c storedContext) bool { return c.Name == name })
	return found, err
}

// logIn checks that the stored context with this name can log in at its site. It lists directories, because every role
// may do that. A success also proves that the right site has answered, because the context's authority admits no other
// site.
func (st store) logIn(ctx context.Context, name string) error {
	return st.query(ctx, new(any), st.command("--context", name, "dir", "list")...)
}

// giveKeysToGateway lets the gateway's user read the contexts that root has stored.
func (h host) giveKeysToGateway(ctx context.Context) error {
	return h.do(ctx, "chown", "-R", "tidemark:", gatewayFolder+"/tidemark/context")
}

// grant is a key that a host needs.
type grant struct {
	of      site
	role    string
	holder  string // begins the key's name
	context string
}

func gatewayGrant(of, at site) grant {
	return grant{of: of, role: grants.RoleGateway, holder: "gateway-" + at.Name, context: of.Name}
}

// newKeyName returns a name that no earlier run has used.
func (g grant) newKeyName() string {
	var number [2]byte
	_, _ = rand.Read(number[:]) // it never fails
	return fmt.Sprintf("%s-%s-%d", g.holder, time.Now().Format(time.DateOnly), binary.BigEndian.Uint16(number[:]))
}

// isKeyName reports whether name has the form HOLDER-DATE-NUMBER, which the set-up of every release gives to the keys
// of this grant's holder.
func (g grant) isKeyName(name string) bool {
	return regexp.MustCompile(`^` + regexp.QuoteMeta(g.holder) + `-\d{4}-\d\d-\d\d-\d+$`).MatchString(name)
}

// ensure makes sure that the host has a stored context whose key logs in at the site that g names. If the context is
// missing, damaged, revoked or for another site, it asks that site for an invitation with g's role, and stores a new
// context. The invitation's token is passed on standard input, so it is never in a file or an argument.
func (st store) ensure(ctx context.Context, g grant) error {
	has, err := st.find(ctx, g.context)
	if err != nil {
		return err
	}
	mayWork := has.Name != "" && has.Error == "" && !has.isOfAnother(g.of.identity)
	if mayWork {
		if err := st.logIn(ctx, g.context); fault.CodeOf(err) != fault.Denied {
			return g.explain(err)
		}
	}

	var invited struct {
		Token string `json:"token"`
	}
	if err := g.of.query(ctx, &invited, atSite("access", "invite", g.role, "--name", g.newKeyName())...); err != nil {
		return err
	}
	add := st.command("context", "add", g.context, "--force", "--token-file", "-")
	if err := st.failure(st.run(ctx, invited.Token+"\n", add...)); err != nil {
		return err
	}
	// Let the gateway's user read the new key at once, because a running gateway may load it at any time.
	if st.folder == gatewayFolder {
		if err := st.giveKeysToGateway(ctx); err != nil {
			return err
		}
	}
	return g.explain(st.logIn(ctx, g.context))
}

// explain completes the error of a login.
func (g grant) explain(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("a %s's key does not log in at site %s (%w): each host must reach the other's address, by default at TCP port %s",
		g.role, g.of.Name, err, defaultPort)
}
