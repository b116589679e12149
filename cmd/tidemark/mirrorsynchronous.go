package main

import (
	"context"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// synchronousFlags are the flags of `mirror set` that apply to a primary.
type synchronousFlags struct {
	cmd      *cobra.Command
	on       bool
	whenAway string
}

func newSynchronousFlags(cmd *cobra.Command) *synchronousFlags {
	f := &synchronousFlags{cmd: cmd}
	cmd.Flags().BoolVar(&f.on, "synchronous", false, "at the primary: answer a flush only when a replica at another site has it safe; =false ends that")
	cmd.Flags().StringVar(&f.whenAway, "when-away", "", "what synchronous flushes do while no other site confirms: wait (default), or degrade and be answered locally")
	return f
}

func (f *synchronousFlags) given() bool {
	return f.cmd.Flags().Changed("synchronous") || f.cmd.Flags().Changed("when-away")
}

// set stores the settings, waits until the primary applies them, and returns the directory.
func (f *synchronousFlags) set(ctx context.Context, c *cli, s *Client, name events.DirectoryName) (api.Directory, error) {
	r := api.JournalSetRequest{DirectoryName: name, WhenAway: events.WhenAway(f.whenAway)}
	if f.cmd.Flags().Changed("synchronous") {
		r.Synchronous = &f.on
	}
	if f.cmd.Flags().Changed("when-away") && f.whenAway == "" {
		return api.Directory{}, fault.New(fault.Usage, "--when-away is empty: say wait or degrade")
	}
	if err := r.Check(); err != nil {
		return api.Directory{}, err
	}
	if _, err := Call[api.JournalSettings](ctx, s, api.JournalSet, r); err != nil {
		return api.Directory{}, err
	}
	d, err := s.Resolve(ctx, name)
	switch {
	case err != nil:
	case d.Role == events.Master:
		c.awaitSynchrony(ctx, s, d)
	case d.WhenAway != "":
		c.Infof("%s is a replica here: this counts once it is promoted; to protect it now, set it at its primary", d.Name)
	}
	return d, err
}

// awaitSynchrony waits until a primary applies the setting, and warns if it is not synchronous then.
func (c *cli) awaitSynchrony(ctx context.Context, s *Client, d api.Directory) {
	var m overview.Mirror
	_, err := Retry(ctx, s, func() (api.Status, error) {
		status, err := CallHost[api.Status](ctx, s, d, api.DirectoryStatus, api.Nothing{})
		m = overview.Mirrored(d, status)
		var now api.Synchrony
		if status.Synchronous != nil {
			now = *status.Synchronous
		}
		if err == nil && (now.WhenAway != d.WhenAway || now.Starting) {
			err = fault.New(fault.NotReady, "its primary has not taken it up yet")
		}
		return status, err
	})
	if remark := m.SynchronyRemark(); remark != "" {
		c.Infof("%s is not synchronous yet: %s", d.Name, remark)
	} else if err != nil {
		c.Infof("the setting is kept, and not known to be in force yet: %v", err)
	}
}
