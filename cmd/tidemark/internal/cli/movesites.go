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

// localSite returns the site on this machine, if the command uses a context and may also read that site's operator's key.
// Otherwise it returns the zero value.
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

// chooseOperator makes sure that a move has an operator's key. An emergency must not fail because the user once selected
// a lesser context of this machine's own site. A context that was named for this command is never replaced.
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

// clientsOfPeer returns a client for each way that may lead to a peer.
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

// hypervisors returns [plan.Config.PeerHosts].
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
