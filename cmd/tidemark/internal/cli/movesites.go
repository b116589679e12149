package cli

import (
	"context"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/internal/admin"
	"tidemark/internal/admin/localsite"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/recovery/plan"
	"tidemark/internal/status/overview"
)

// localTarget is where the command would go without a context.
func (c *cli) localTarget() contexts.Context { return contexts.Context{URLs: []string{c.natsURL}} }

// localSite returns the site that runs on this machine, as an alternative to the stored context that the command uses.
// It returns the zero value if the command uses no stored context, if this user cannot read that site's operator key,
// or if that site does not answer.
func (c *cli) localSite(ctx context.Context) (site api.Site) {
	if to, _ := c.site.used(); to.Name == "" {
		return site
	}
	if _, err := localsite.KeyFile(ctx, c.natsURL); err == nil {
		site, _ = c.identify(ctx, c.localTarget()) // a site that does not answer is of no use
	}
	return site
}

// isLocal reports whether a context leads to the site of [cli.localSite].
func (c *cli) isLocal(ctx context.Context, to contexts.Context) bool {
	return to.SiteUUID != "" && c.localSite(ctx).UUID == to.SiteUUID
}

// chooseOperator makes sure that a fail-over or a fail-back runs with an operator's key, and otherwise returns an
// error. A dry run needs no such key.
//
// The user may once have selected a context with a lesser role, such as monitor, for the site that runs on this
// machine. A fail-over in an emergency must not fail for that reason, so chooseOperator switches to that site's local
// operator key. It never replaces a context that --context or TIDEMARK_CONTEXT names.
func (c *cli) chooseOperator(ctx context.Context, dryRun bool) error {
	to, err := c.target()
	if err != nil || isOperator(to) {
		return err
	}

	namedExplicitly := c.site.changed(contextFlag) || envOr(contexts.Variable, "") != ""
	if namedExplicitly || !c.isLocal(ctx, to) {
		if dryRun { // a monitor may look
			return nil
		}
		return fault.New(fault.Denied, "context %s has the role %s, and no permission for this command: name an operator's context, "+
			"or run it as root at the site's host without one", to.Name, to.Role)
	}

	c.Infof("the selected context %s has the role %s, so this command uses the operator's key of site %s on this machine",
		to.Name, to.Role, to.Site)
	c.site.mu.Lock()
	defer c.site.mu.Unlock()
	*c.site.chosen = c.localTarget()
	return nil
}

// otherSites are the ways in which a move may reach the peers as their operator.
type otherSites struct {
	stored []contexts.Context
	local  contexts.Context // without a SiteUUID if there is none

	clientOf func(contexts.Context) *admin.Client
}

// otherSites collects the ways in which a fail-over can act as an operator at other sites: the user's stored contexts
// that have an operator's role, and the site that runs on this machine.
func (c *cli) otherSites(ctx context.Context) otherSites {
	o := otherSites{local: c.localTarget(), clientOf: c.clientOf}
	o.local.SiteUUID = c.localSite(ctx).UUID
	for _, to := range contexts.UserStore().Readable() {
		if isOperator(to) {
			o.stored = append(o.stored, to)
		}
	}
	return o
}

// clientsOfPeer returns the clients through which a fail-over may reach the peer site p as its operator. There is one
// for the site on this machine, if that is the peer, and one for each stored context that matches the peer.
func (o otherSites) clientsOfPeer(p api.Peer) (clients []*admin.Client) {
	for _, to := range append([]contexts.Context{o.local}, o.stored...) {
		// A stored context that lacks the site's identity is tried if its name or an address fits.
		unidentified := to.SiteUUID == "" && to.Name != ""
		likely := unidentified && (to.Name == p.Site || overview.ShareAddress(to.URL(), p.URL))
		if to.SiteUUID == p.Peer || likely {
			clients = append(clients, o.clientOf(to))
		}
	}
	return clients
}

// hypervisors returns the libvirt URIs of other sites' hosts, by site UUID, for [plan.Config.PeerHosts]. A site's host
// is known if a stored context has an ssh login there, or if the site runs on this machine.
func (o otherSites) hypervisors() map[string]string {
	hosts := map[string]string{}
	for _, to := range o.stored {
		if to.SSH != "" {
			hosts[to.SiteUUID] = hypervisorOf(to)
		}
	}
	if o.local.SiteUUID != "" {
		hosts[o.local.SiteUUID] = plan.LocalHypervisor
	}
	return hosts
}
