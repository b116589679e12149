package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/internal/admin/localsite"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/auth/sshsigner"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// newAccessSign returns the hidden command `access sign`. A context with an ssh login stores no key. Instead, each
// command runs `access sign` at the site's host through ssh, and has its NATS logins signed there with the site's key.
// `access sign` ignores the contexts that are stored at that host.
func newAccessSign(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "sign", Short: "Sign the logins of a context that reaches this host by ssh", Hidden: true, Args: takes(0, 0),
		RunE: c.action(func(ctx context.Context, _ []string) error {
			file, err := localsite.KeyFile(ctx, c.natsURL)
			if err != nil {
				return fault.New(fault.NotReady, "this login finds no key of a site that runs with --listen: %w", err)
			}
			key, err := keys.Load(file)
			if err != nil {
				return err
			}
			site, err := c.identify(ctx, c.localTarget())
			if err != nil {
				return err
			}
			hello := sshsigner.Hello{Site: site.Name, UUID: site.UUID, URL: site.Endpoint.URL, Authority: site.Endpoint.Authority}
			return sshsigner.Serve(c.In, c.Out, hello, key)
		}),
	}
}

// draftFromLogin returns the context that `context add --ssh` is to store. It logs in with the ssh login in text, and
// learns the name, the addresses and the certificate authority of the site that runs at that host.
func (c *cli) draftFromLogin(text string) (d contexts.Draft, _ error) {
	if c.site.changed("nats-url") || c.site.changed("creds") {
		return d, fault.New(fault.Usage, "the login's host has the address and the key: give --ssh without --nats-url and --creds")
	}
	login, err := sshsigner.ParseLogin(text)
	if err != nil {
		return d, err
	}
	signer := sshsigner.Signer{Login: login.String()}
	defer signer.Close()
	// If the login fails, hello is empty. The error is returned at the end, with a draft that must not be used.
	hello, err := signer.Hello()
	d.Context = contexts.Context{
		URLs: strings.Split(hello.URL, ","), SSH: signer.Login, Site: hello.Site, SiteUUID: hello.UUID, Role: grants.RoleOperator,
	}
	d.Authority = hello.Authority
	if c.site.changed("nats-ca") {
		d.CA = absolute(c.natsCA)
	}
	return d, err
}

func (c *cli) identify(ctx context.Context, to contexts.Context) (api.Site, error) {
	s := c.clientOf(to)
	defer s.Close()
	return s.Identity(ctx)
}

// hypervisorOf returns the URI of libvirt at the host of a context's ssh login, or "" if the context has no such login.
func hypervisorOf(to contexts.Context) string {
	if to.SSH == "" {
		return ""
	}
	return "qemu+ssh://" + to.SSH + "/system"
}

// targetHypervisor returns the URI of libvirt at the site's host if the command reaches its site through an ssh login,
// and otherwise "".
func (c *cli) targetHypervisor() string {
	to, _ := c.site.used()
	return hypervisorOf(to)
}
