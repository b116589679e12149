package admin

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
)

// checkSite fails unless a new connection leads to the site that [Config.OnlyAt] names.
func (c *Client) checkSite(b *bus.Bus) error {
	if c.cfg.OnlyAt == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.cfg.Timeouts.Settle)
	defer cancel()
	site, err := api.SiteInfo.Call(ctx, api.ToSite(b.Conn()), api.Nothing{})
	if err != nil {
		return fmt.Errorf("whether this is site %.100s is not known: %w", c.cfg.OnlyAt, c.policyError(ctx, api.SiteInfo, err))
	}
	if c.cfg.OnlyAt != site.Name && c.cfg.OnlyAt != site.UUID {
		return fault.New(fault.Busy,
			"this is site %s, and the command is for site %.100s: run it there, or add --context with a context of that site",
			site.Name, c.cfg.OnlyAt)
	}
	return nil
}

// Outline returns the site's identity and its peers, within Timeouts.Details.
func (c *Client) Outline(ctx context.Context) (overview.Map, error) {
	b, err := c.Connect()
	if err != nil {
		return overview.Map{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Details)
	defer cancel()
	m, err := overview.FetchOutline(ctx, b.Conn())
	if err != nil {
		return c.mapWithoutPolicy(ctx, err)
	}
	return m, nil
}

// Identity returns the site's description, within Timeouts.Details.
func (c *Client) Identity(ctx context.Context) (api.Site, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Details)
	defer cancel()
	return api.SiteInfo.Call(ctx, c, api.Nothing{})
}

// Now returns the time on the site's clock, or on this machine's if the site does not tell it.
func (c *Client) Now(ctx context.Context) time.Time {
	if site, err := c.Identity(ctx); err == nil && site.Now != 0 {
		return site.Now.Time()
	}
	return time.Now()
}

// PrimaryPlace returns the site of a directory's primary, so that a suggested command can be addressed to that site.
// The result is zero if this site is the primary, or if no primary is known.
func (c *Client) PrimaryPlace(ctx context.Context, name events.DirectoryName) hints.Place {
	status, err := api.DirectoryStatus.Call(ctx, c.HostOf(name), api.Nothing{})
	if err != nil || status.Role == events.Master {
		return hints.Place{}
	}
	at := hints.Place{Site: cmp.Or(status.Primary, status.LastPrimary)}
	// The peers only add the site's address and pool, so an error is ignored. The site's name alone is enough to keep
	// the suggested command from running at another site.
	peers, _ := api.PeerList.Call(ctx, c, api.Pool{Pool: name.Pool})
	if p, ok := lists.Find(peers, func(p api.Peer) bool { return p.Site == at.Site }); ok {
		at.URL = p.URL
		at.Pool = p.RemotePool
	}
	return at
}
