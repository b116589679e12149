package admin

import (
	"context"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// PromoteReplacing promotes a directory by force, and records in the journal that the former primary is replaced, so
// that the former primary does not come back as a primary.
func (c *Client) PromoteReplacing(ctx context.Context, name events.DirectoryName) error {
	_, err := c.promote(ctx, api.Promote{DirectoryName: name, Force: true, Replace: true})
	return err
}

// promote requests a promotion, and waits until the directory accepts writes here. The policy service refuses to
// promote a replaced primary, because it still counts that directory as primary. A forced promotion of a replaced
// primary is therefore sent to the directory's owner instead.
func (c *Client) promote(ctx context.Context, r api.Promote) (api.Directory, error) {
	d, err := api.MirrorPromote.Call(ctx, c, r)
	if err == nil {
		return c.AwaitRole(ctx, r.DirectoryName, d, events.Master)
	}
	if fault.CodeOf(err) != fault.Busy {
		return d, err
	}
	primary, _ := c.Resolve(ctx, r.DirectoryName) // if this fails, policy's refusal is returned below
	by := c.ReplacedBy(ctx, primary)
	switch {
	case by == "":
		return d, err
	case !r.Force, r.Replace:
		return d, fault.New(fault.Busy,
			"site %s has replaced this site as the primary of %s: `%s` brings it back with what was written there, and `mirror promote --force` goes on without that",
			by, primary.Name, hints.Command("failback", primary.Name))
	}
	return primary, c.overrule(ctx, primary)
}

// Replacement returns which site has replaced this site as the primary of a directory, and when. It returns nil if the
// directory is not a replaced primary, or if its owner does not answer.
func (c *Client) Replacement(ctx context.Context, d api.Directory) *api.Replacement {
	return c.primaryStatus(ctx, d).Replaced
}

// ReplacedBy returns the site that has replaced a primary here, whether that has given way or is outdated. It returns ""
// if there is none, or if the owner does not answer.
func (c *Client) ReplacedBy(ctx context.Context, d api.Directory) string {
	status := c.primaryStatus(ctx, d)
	return status.ReplacedBy()
}

// primaryStatus returns the status of a directory that is primary at this site. It returns the zero status if the
// directory is not primary, or if its owner does not answer.
func (c *Client) primaryStatus(ctx context.Context, d api.Directory) api.Status {
	if d.Role != events.Master {
		return api.Status{}
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Settle)
	defer cancel()
	status, _ := api.DirectoryStatus.Call(ctx, c.HostOnce(d), api.Nothing{})
	return status
}

// ReplacedAmong reports, by ID, which of the directories are replaced or outdated primaries. All requests share one
// timeout, because a node may hang. A directory whose owner does not answer counts as not replaced.
func (c *Client) ReplacedAmong(ctx context.Context, all []api.Directory) map[events.DirectoryID]bool {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Settle)
	defer cancel()
	replaced := map[events.DirectoryID]bool{}
	primaries := slices.DeleteFunc(slices.Clone(all), func(d api.Directory) bool { return d.Role != events.Master })
	for _, a := range CallHosts(ctx, c, primaries, api.DirectoryStatus) {
		replaced[a.Directory.ID] = a.Reply.ReplacedBy() != ""
	}
	return replaced
}

// overrule makes a replaced primary the primary again, and waits until its journal is open again and accepts writes.
func (c *Client) overrule(ctx context.Context, d api.Directory) error {
	if err := api.MirrorOverrule.Do(ctx, c.HostOnce(d), api.Nothing{}); err != nil {
		return err
	}
	for {
		status, err := api.DirectoryStatus.Call(ctx, c.HostOnce(d), api.Nothing{})
		if err == nil && status.ReplacedBy() == "" && status.Stream != "" {
			return nil
		}
		if !wait.Sleep(ctx, rolePollInterval) {
			return fault.New(fault.Timeout, "directory %s does not take writes yet; repeat the command if it stays replaced", d.Name)
		}
	}
}

// overruledLoss returns what a forced promotion of a replaced primary would discard: everything that the site named by
// has written since it was promoted. since is how long ago that was.
func overruledLoss(by string, since time.Duration) *Loss {
	return &Loss{Site: by, AtRisk: max(0, since.Seconds()), ByClocks: true, NotCovered: NotCovered{Clocks: true}}
}
