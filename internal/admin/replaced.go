package admin

import (
	"context"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// PromoteReplacing is a forced [Client.Promote] that also records which primary it replaces, so that the replaced site does
// not come back as a primary. site is this site's UUID. recorded is false if a service of a release up to 0.3.0 took
// part: its policy refuses the request for the record, and its other services ignore it.
func (c *Client) PromoteReplacing(ctx context.Context, name events.DirectoryName, site string) (recorded bool, err error) {
	d, err := c.promote(ctx, api.Promote{DirectoryName: name, Force: true, Replace: true})
	if rpc.IsUnknownField(err) {
		_, err = c.Promote(ctx, name, true)
		return false, err
	}
	if err != nil {
		return false, err
	}

	// The last promotion in the history decides. An orderly one, which was already under way, needs no record.
	history, err := api.HistoryRead.Call(ctx, c.HostOnce(d), api.HistoryRequest{Site: site})
	for _, t := range history.Tags {
		if t.Reason == events.TagForced || t.Reason == events.TagPromoted {
			recorded = t.Reason == events.TagPromoted || t.Note().Replaces
		}
	}
	return recorded, err
}

// promote sends a promotion and waits for it. Policy refuses to promote a replaced primary, which it still counts as
// primary, so that request goes to the directory's owner instead.
func (c *Client) promote(ctx context.Context, r api.Promote) (api.Directory, error) {
	d, err := api.MirrorPromote.Call(ctx, c, r)
	if err == nil {
		return c.AwaitRole(ctx, r.DirectoryName, d, events.Master)
	}
	if fault.CodeOf(err) != fault.Busy {
		return d, err
	}
	primary, _ := c.Resolve(ctx, r.DirectoryName) // without it, the refusal stands
	replaced := c.Replacement(ctx, primary)
	switch {
	case replaced == nil:
		return d, err
	case !r.Force, r.Replace:
		return d, fault.New(fault.Busy,
			"site %s has replaced this site as the primary of %s: `tidemark failback %s` brings it back with what was written there, and `mirror promote --force` goes on without that",
			replaced.By, primary.Name, primary.Name)
	}
	return primary, c.overrule(ctx, primary)
}

// Replacement returns nil unless a directory is a replaced primary, and its owner says so.
func (c *Client) Replacement(ctx context.Context, d api.Directory) *api.Replacement {
	return c.primaryStatus(ctx, d).Replaced
}

// primaryStatus returns the zero status unless a directory is primary, and its owner answers.
func (c *Client) primaryStatus(ctx context.Context, d api.Directory) api.Status {
	if d.Role != events.Master {
		return api.Status{}
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Settle)
	defer cancel()
	status, _ := api.DirectoryStatus.Call(ctx, c.HostOnce(d), api.Nothing{})
	return status
}

// ReplacedAmong is [Client.Replacement] for many directories, with one timeout for all, because a node may hang.
func (c *Client) ReplacedAmong(ctx context.Context, all []api.Directory) map[events.DirectoryID]bool {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeouts.Settle)
	defer cancel()
	replaced := map[events.DirectoryID]bool{}
	primaries := slices.DeleteFunc(slices.Clone(all), func(d api.Directory) bool { return d.Role != events.Master })
	for _, a := range CallHosts(ctx, c, primaries, api.DirectoryStatus) {
		replaced[a.Directory.ID] = a.Reply.Replaced != nil
	}
	return replaced
}

// overrule promotes a replaced primary, and waits until it is open again.
func (c *Client) overrule(ctx context.Context, d api.Directory) error {
	if err := api.MirrorOverrule.Do(ctx, c.HostOnce(d), api.Nothing{}); err != nil {
		return err
	}
	for {
		status, err := api.DirectoryStatus.Call(ctx, c.HostOnce(d), api.Nothing{})
		if err == nil && status.Replaced == nil && status.Stream != "" {
			return nil
		}
		if !wait.Sleep(ctx, rolePollInterval) {
			return fault.New(fault.Timeout, "directory %s does not take writes yet; repeat the command if it stays replaced", d.Name)
		}
	}
}

// overruledLoss returns what a replaced primary lacks: all that the other site has written since its promotion.
func overruledLoss(by string, since time.Duration) *Loss {
	return &Loss{Site: by, AtRisk: max(0, since.Seconds()), ByClocks: true, NotCovered: NotCovered{Clocks: true}}
}
