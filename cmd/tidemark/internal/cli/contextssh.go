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

// newAccessSign is the far end of a context with an ssh login. It ignores the contexts of the user there.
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

// draftFromLogin asks the host of an ssh login for its site.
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

// hypervisorOf returns the libvirt of a context's ssh login, or "" if it has none.
func hypervisorOf(to contexts.Context) string {
	if to.SSH == "" {
		return ""
	}
	return "qemu+ssh://" + to.SSH + "/system"
}

// targetHypervisor is [hypervisorOf] the command's site.
func (c *cli) targetHypervisor() string {
	to, _ := c.site.used()
	return hypervisorOf(to)
}
