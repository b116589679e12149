package admin

import (
	"context"
	"fmt"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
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
		return fault.New(fault.Busy, "this is site %s, and the command is for site %.100s: run it there, or add --context with a context of that site", site.Name, c.cfg.OnlyAt)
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
