package main

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
)

const (
	// roleChangesMax bounds the concurrent role changes in a pool.
	roleChangesMax = 10
	// demotionGrace is how long a demotion may take to reach the other sites before they are reported as lagging.
	demotionGrace = time.Second
	// rolePollInterval is how often a host is polled for its new role.
	rolePollInterval = 10 * time.Millisecond
)

// roleChange is the result of promoting or demoting one directory.
type roleChange struct {
	api.Directory
	// Code is the error code of a failure. The directory's Error field then has the message.
	Code fault.Code `json:"code,omitempty"`
	Lost *Loss      `json:"lost,omitempty"` // by a forced promotion
	// Notes are remarks for the operator.
	Notes []string `json:"notes,omitempty"`
}

// roleVerb holds the differences between promote and demote.
type roleVerb struct {
	role   events.Role // the new role
	done   string
	change func(ctx context.Context, s *Client, name events.DirectoryName) (roleChange, error)
	// notes returns remarks for the operator after the change. It may be nil.
	notes func(ctx context.Context, s *Client, d api.Directory) []string
}

func newMirrorPromote(c *cli) *cobra.Command {
	var force bool
	var keep string
	cmd := &cobra.Command{
		Use: "promote POOL[/DIR]", Short: "Make this site the primary of a directory, or of all that it follows of a pool", Args: takes(1, 1),
		Long: `Promote makes this site the primary of a directory. It is refused while another site
is primary, or has anything of the directory that has not arrived here; with --force it
is not, and what that loses is said first. POOL alone means every replica of the pool,
and POOL/ the pool's root directory.`,
	}
	cmd.Flags().BoolVar(&force, "force", false, "do so although the present primary has not given it up (it may hold writes that are then refused)")
	cmd.Flags().StringVar(&keep, "keep", "", "the `site` that is to be primary: every other refuses, and it does nothing if it is primary already")
	cmd.RunE = c.changeRoles(&roleVerb{
		role: events.Master, done: "promoted",
		change: func(ctx context.Context, s *Client, name events.DirectoryName) (roleChange, error) {
			if keep != "" {
				if d, err := s.ResolveAtSite(ctx, name, keep); err != nil || d.Role == events.Master {
					return roleChange{Directory: d}, err
				}
			}
			var lost *Loss
			if force {
				lost = s.PromotionLoss(ctx, name)
			}
			if lost != nil && !lost.Doubtful {
				c.Infof("%s: %s", name, lost)
			}
			d, err := s.Promote(ctx, name, force)
			if lost != nil && lost.Doubtful && err == nil {
				c.Infof("%s: %s", name, lost)
			}
			return roleChange{Directory: d, Lost: lost}, err
		},
		notes: localImageNotes,
	})
	return cmd
}

// changeRoles returns the command function that changes the role of one directory, or of all directories of a pool that
// have the other role.
func (c *cli) changeRoles(v *roleVerb) func(*cobra.Command, []string) error {
	return c.request(func(ctx context.Context, s *Client, args []string) error {
		name, err := ParseDirectory(args[0])
		if err != nil {
			return err
		}
		if !strings.Contains(args[0], "/") {
			return c.changePoolRoles(ctx, s, v, name.Pool)
		}
		change, err := c.changeRole(ctx, s, v, name)
		if err != nil {
			return err
		}
		return c.Show(change, func(t *Table) { directoryRows(t, change.Directory) })
	})
}

// changePoolRoles continues after failures, and returns the first.
func (c *cli) changePoolRoles(ctx context.Context, s *Client, v *roleVerb, pool string) error {
	all, err := Call[[]api.Directory](ctx, s, api.DirectoryList, api.PoolFilter{Pool: pool})
	if err != nil {
		return err
	}
	var dirs []api.Directory
	for _, d := range all {
		if d.Role != v.role {
			dirs = append(dirs, d)
		}
	}
	changes, errs := make([]roleChange, len(dirs)), make([]error, len(dirs))
	slots := make(chan struct{}, roleChangesMax)
	var changing sync.WaitGroup
	for i, d := range dirs {
		slots <- struct{}{}
		changing.Go(func() {
			defer func() { <-slots }()
			change, err := c.changeRole(ctx, s, v, events.DirectoryName{Pool: d.Pool, Path: d.Path})
			if err != nil {
				change.Directory, change.Code = d, fault.CodeOf(err)
				change.Error = OneLine(err.Error())
			}
			changes[i], errs[i] = change, err
		})
	}
	changing.Wait()
	if err := c.Show(List(changes), func(t *Table) { roleRows(t, changes) }); err != nil {
		return err
	}
	return c.reportPoolRoles(v, pool, errs)
}

// changeRole changes the role of one directory and prints the notes about it.
func (c *cli) changeRole(ctx context.Context, s *Client, v *roleVerb, name events.DirectoryName) (roleChange, error) {
	change, err := v.change(ctx, s, name)
	if err == nil && v.notes != nil {
		change.Notes = append(change.Notes, v.notes(ctx, s, change.Directory)...)
	}
	for _, note := range change.Notes {
		c.Infof("note: %s: %s", name, note)
	}
	return change, err
}

func roleRows(t *Table, changes []roleChange) {
	dirs := make([]api.Directory, len(changes))
	for i, change := range changes {
		dirs[i] = change.Directory
	}
	directoryRows(t, dirs...)
}

// reportPoolRoles prints how many of a pool's directories were changed. It returns an error if any failed, with their
// code if all have the same.
func (c *cli) reportPoolRoles(v *roleVerb, pool string, errs []error) error {
	var first error
	failed, code := 0, fault.Code("")
	for _, err := range errs {
		if err == nil {
			continue
		}
		if failed++; failed == 1 {
			first, code = err, fault.CodeOf(err)
		}
		if fault.CodeOf(err) != code {
			code = fault.Internal
		}
	}
	c.Infof("%s %d of %d directories of pool %s", v.done, len(errs)-failed, len(errs), pool)
	if failed == 0 {
		return nil
	}
	return fault.New(code, "%d of %d directories of pool %s were not %s; the first: %w", failed, len(errs), pool, v.done, first)
}

// Promote requests a promotion and waits until the directory accepts writes here.
func (s *Client) Promote(ctx context.Context, name events.DirectoryName, force bool) (api.Directory, error) {
	d, err := Call[api.Directory](ctx, s, api.MirrorPromote, api.Promote{DirectoryName: name, Force: force})
	if err != nil {
		return d, err
	}
	return s.AwaitRole(ctx, name, d, events.Master)
}

// AwaitRole waits until a directory has a role at this site and its host confirms that. initial is policy's reply to
// the request. An error that policy records after it ends the wait.
func (s *Client) AwaitRole(ctx context.Context, name events.DirectoryName, initial api.Directory, role events.Role) (api.Directory, error) {
	for d := initial; ; {
		if d.Role == role && d.State == overview.Mapped {
			status, err := CallHost[api.Status](ctx, s, d, api.DirectoryStatus, api.Nothing{})
			if err == nil && status.Role == role {
				return d, nil
			}
		}
		if d.Error != "" && d.Error != initial.Error {
			return d, fault.New(fault.NotReady, "directory %s: %s", name, d.Error)
		}
		if !wait.Sleep(ctx, rolePollInterval) {
			return d, fault.New(fault.Timeout, "directory %s is not %s yet (%s); `%s` shows how it goes on", name, overview.RoleName(role), d.State, hints.Command("mirror", "status", name.String()))
		}
		var err error
		if d, err = s.Resolve(ctx, name); err != nil {
			return d, err
		}
	}
}
